"""Build the user's cluster spec (`config`), the completed spec (`cluster-completed.spec`) and the instance groups.

Nodes read none of these, but `nodeup rollout` and kops do. They match the files in real kops state stores.
"""

from __future__ import annotations

from agents.values.timestamps import format_timestamp
from examples.state_store import components
from examples.state_store.cluster import ETCD_CLUSTERS, ExampleCluster, ExampleEtcdCluster, InstanceGroup

ANYWHERE = ["0.0.0.0/0", "::/0"]


def build_user_config(cluster: ExampleCluster) -> dict[str, object]:
    """Return the Cluster object as an operator would have created it."""
    return _build_cluster_object(cluster, _build_user_spec(cluster))


def build_completed_config(cluster: ExampleCluster) -> dict[str, object]:
    """Return the Cluster object with all the defaults that kops fills in."""
    filled_in: dict[str, object] = {
        "cloudConfig": {"manageStorageClasses": True},
        "clusterDNSDomain": "cluster.local",
        "containerd": components.build_containerd_settings(cluster),
        "etcdClusters": [
            {
                **_build_etcd_cluster_spec(cluster, etcd),
                "backups": {"backupStore": f"{cluster.base}/backups/etcd/{etcd.name}"},
                "version": str(cluster.etcd_version),
            }
            for etcd in ETCD_CLUSTERS
        ],
        "keyStore": f"{cluster.base}/pki",
        "kubeAPIServer": components.build_apiserver_settings(cluster),
        "kubeControllerManager": components.build_controller_manager_settings(cluster),
        "kubeDNS": _build_dns_settings(),
        "kubeProxy": components.build_kube_proxy_settings(cluster),
        "kubeScheduler": components.build_scheduler_settings(cluster),
        "kubelet": components.build_kubelet_settings(cluster, control_plane=False),
        "masterKubelet": components.build_kubelet_settings(cluster, control_plane=True),
        "podCIDR": components.POD_CIDR,
        "secretStore": f"{cluster.base}/secrets",
        "serviceClusterIPRange": components.SERVICE_CIDR,
    }
    if cluster.cloud == "aws":
        filled_in |= _build_aws_defaults(cluster)
    return _build_cluster_object(cluster, _build_user_spec(cluster) | filled_in)


def build_instance_group_object(cluster: ExampleCluster, group: InstanceGroup) -> dict[str, object]:
    """Return the InstanceGroup object. In v1alpha2, the control-plane role is named Master."""
    spec: dict[str, object] = {
        "image": "dummy-metal-image",
        "maxSize": 1,
        "minSize": 1,
        "nodeLabels": {"kops.k8s.io/instancegroup": group.name},
        "role": "Master" if group.role == "ControlPlane" else "Node",
        "subnets": [group.zone],
    }
    if cluster.cloud == "aws":
        spec |= {"image": "ami-00000000", "machineType": "m5.large"}
    return {
        "apiVersion": "kops.k8s.io/v1alpha2",
        "kind": "InstanceGroup",
        "metadata": {"creationTimestamp": format_timestamp(cluster.created), "name": group.name},
        "spec": spec,
    }


def _build_cluster_object(cluster: ExampleCluster, spec: dict[str, object]) -> dict[str, object]:
    metadata: dict[str, object] = {"creationTimestamp": format_timestamp(cluster.created), "name": cluster.name}
    if cluster.cloud == "metal":
        metadata |= {"generation": 1, "labels": {"alpha.kops.k8s.io/cloud": "metal"}}
    return {"apiVersion": "kops.k8s.io/v1alpha2", "kind": "Cluster", "metadata": metadata, "spec": spec}


def _build_user_spec(cluster: ExampleCluster) -> dict[str, object]:
    """Return the part of the spec that an operator writes."""
    spec: dict[str, object] = {
        "api": {"loadBalancer": {"type": "Public"}},
        "authorization": {"rbac": {}},
        "channel": "stable",
        "configBase": cluster.base,
        "etcdClusters": [_build_etcd_cluster_spec(cluster, etcd) for etcd in ETCD_CLUSTERS],
        "iam": {"allowContainerRegistry": True, "legacy": False},
        "kubelet": {"anonymousAuth": False},
        "kubernetesApiAccess": list(ANYWHERE),
        "kubernetesVersion": str(cluster.kubernetes_version),
        "nonMasqueradeCIDR": components.NON_MASQUERADE_CIDR,
        "sshAccess": list(ANYWHERE),
        "topology": {"dns": {"type": "None"}},
    }
    if cluster.cloud == "aws":
        spec["api"] = {"loadBalancer": {"class": "Network", "type": "Public"}}
        return spec | {
            "cloudProvider": "aws",
            "networkCIDR": "172.20.0.0/16",
            "networking": {"kindnet": {}},
            "subnets": _build_subnets(cluster),
        }
    public_name = cluster.addresses[0] if cluster.addresses else f"api.{cluster.name}"
    subnets = [{"name": "main", "type": "Public", "zone": "main"}]
    return spec | {"masterPublicName": public_name, "networking": {"cni": {}}, "subnets": subnets}


def _build_etcd_cluster_spec(cluster: ExampleCluster, etcd: ExampleEtcdCluster) -> dict[str, object]:
    encrypted: dict[str, object] = {"encryptedVolume": True} if cluster.cloud == "aws" else {}
    return {
        "cpuRequest": etcd.cpu_request,
        "etcdMembers": [
            {**encrypted, "instanceGroup": group.name, "name": group.member} for group in cluster.control_plane
        ],
        "manager": {"backupRetentionDays": 90},
        "memoryRequest": "100Mi",
        "name": etcd.name,
    }


def _build_subnets(cluster: ExampleCluster) -> list[object]:
    zones = [group.zone for group in cluster.control_plane]
    return [
        {"cidr": f"172.20.{64 * number}.0/18", "name": zone, "type": "Public", "zone": zone}
        for number, zone in enumerate(zones)
    ]


def _build_dns_settings() -> dict[str, object]:
    return {
        "cacheMaxConcurrent": 150,
        "cacheMaxSize": 1000,
        "cpuRequest": "100m",
        "domain": "cluster.local",
        "memoryLimit": "170Mi",
        "memoryRequest": "70Mi",
        "nodeLocalDNS": {
            "cpuRequest": "25m",
            "enabled": False,
            "image": "registry.k8s.io/dns/k8s-dns-node-cache:1.26.0",
            "memoryRequest": "5Mi",
        },
        "provider": "CoreDNS",
        "serverIP": components.DNS_ADDRESS,
    }


def _build_aws_defaults(cluster: ExampleCluster) -> dict[str, object]:
    """Return the defaults that kops fills in only for clusters on AWS."""
    return {
        "cloudConfig": {"awsEBSCSIDriver": {"version": "v1.58.0"}, "manageStorageClasses": True},
        "cloudControllerManager": {
            "allocateNodeCIDRs": True,
            "clusterCIDR": components.POD_CIDR,
            "clusterName": cluster.name,
            "configureCloudRoutes": False,
            "image": "registry.k8s.io/provider-aws/cloud-controller-manager:v1.36.1",
            "leaderElection": {"leaderElect": True},
        },
        "networking": {
            "kindnet": {
                "fastPathThreshold": 0,
                "logLevel": 2,
                "masquerade": {
                    "enabled": True,
                    "nonMasqueradeCIDRs": ["172.20.0.0/16", components.POD_CIDR, components.SERVICE_CIDR],
                },
                "version": "v1.0.1",
            }
        },
        "nodeTerminationHandler": {
            "cpuRequest": "50m",
            "deleteSQSMsgIfNodeNotFound": False,
            "enableOutOfServiceTaint": False,
            "enableRebalanceDraining": False,
            "enableRebalanceMonitoring": False,
            "enableScheduledEventDraining": True,
            "enableSpotInterruptionDraining": True,
            "enabled": True,
            "excludeFromLoadBalancers": True,
            "managedASGTag": "aws-node-termination-handler/managed",
            "memoryRequest": "64Mi",
            "podTerminationGracePeriod": -1,
            "prometheusEnable": False,
            "taintNode": False,
            "version": "v1.25.5",
        },
    }
