"""Helpers of the modules in `etcdmanager.etcd`."""
