# Prometheus scrape configuration for the etcd managers of a kops cluster; see docs/reference/metrics.md.
# It finds the managers through their placeholder pods, and gives each etcd cluster its own job label, as the alerts expect.
scrape_configs:
- job_name: etcd-manager
  kubernetes_sd_configs:
  - role: pod
    namespaces: {names: [kube-system]}
  relabel_configs:
  - {source_labels: [__meta_kubernetes_pod_label_k8s_app], regex: etcd-manager-.+, action: keep}
  - {source_labels: [__meta_kubernetes_pod_label_k8s_app], target_label: job}
  - {source_labels: [__meta_kubernetes_pod_node_name], target_label: instance}
  # The default ports. Change them if you set ETCD_MANAGER_METRICS_PORT.
  - {source_labels: [job], regex: etcd-manager-main, target_label: __tmp_port, replacement: "4011"}
  - {source_labels: [job], regex: etcd-manager-events, target_label: __tmp_port, replacement: "4012"}
  - {source_labels: [job], regex: etcd-manager-cilium, target_label: __tmp_port, replacement: "4013"}
  - {source_labels: [job], regex: etcd-manager-leases, target_label: __tmp_port, replacement: "4014"}
  # IPv4, then IPv6.
  - {source_labels: [__meta_kubernetes_pod_ip, __tmp_port], regex: "([0-9.]+);(.+)", target_label: __address__, replacement: "$1:$2"}
  - {source_labels: [__meta_kubernetes_pod_ip, __tmp_port], regex: "(.*:.*);(.+)", target_label: __address__, replacement: "[$1]:$2"}
# The recorders of packaging/kubernetes/etcd-manager-record.yaml, with ETCD_MANAGER_METRICS_PORT=4015 in their Secret.
- job_name: etcd-manager-record
  kubernetes_sd_configs:
  - role: pod
    namespaces: {names: [kube-system]}
  relabel_configs:
  - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name], regex: etcd-manager-record, action: keep}
  - {source_labels: [__meta_kubernetes_pod_node_name], target_label: instance}
  - {source_labels: [__meta_kubernetes_pod_ip], regex: "([0-9.]+)", target_label: __address__, replacement: "$1:4015"}
  - {source_labels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", target_label: __address__, replacement: "[$1]:4015"}
