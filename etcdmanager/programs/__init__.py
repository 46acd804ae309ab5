"""The releases of etcd and kube-apiserver that commands need on a workstation, and the cache that holds them."""
