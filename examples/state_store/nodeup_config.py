"""Build the nodeup configuration (nodeupconfig.yaml) and the boot configuration (kube_env.yaml) that points to it.

Both match the files that kops generates. On bare metal kops stores no nodeupconfig.yaml, but the example does.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping

from agents.codec.documents import dump_yaml
from agents.pki.keyset import Keyset
from examples.state_store import components
from examples.state_store.assets import ARCHITECTURES
from examples.state_store.cluster import ETCD_CLUSTERS, ExampleCluster, InstanceGroup
from examples.state_store.keysets import format_service_account_public_keys

SCHEDULER_CONFIG = """\
apiVersion: kubescheduler.config.k8s.io/v1
clientConnection:
  kubeconfig: /var/lib/kube-scheduler/kubeconfig
kind: KubeSchedulerConfiguration
"""


def build_nodeup_config(
    cluster: ExampleCluster, group: InstanceGroup, keysets: Mapping[str, Keyset]
) -> dict[str, object]:
    """Return the nodeup configuration for an instance group."""
    networking: dict[str, object] = {
        "nonMasqueradeCIDR": components.NON_MASQUERADE_CIDR,
        "serviceClusterIPRange": components.SERVICE_CIDR,
    }
    if cluster.cloud == "aws":
        networking["kindnet"] = {}
    shared: dict[str, object] = {
        "Assets": {
            architecture: [str(asset) for asset in cluster.assets if asset.architecture == architecture]
            for architecture in ARCHITECTURES
            if any(asset.architecture == architecture for asset in cluster.assets)
        },
        "CAs": {},
        "ClusterName": cluster.name,
        "Hooks": [None, None],
        "InstallCNIAssets": True,
        "KeypairIDs": {"kubernetes-ca": keysets["kubernetes-ca"].primary.id},
        "KubeProxy": components.build_kube_proxy_settings(cluster),
        "KubeletConfig": components.build_group_kubelet_settings(cluster, group),
        "KubernetesVersion": str(cluster.kubernetes_version),
        "Networking": networking,
        "UpdatePolicy": "automatic",
        "containerdConfig": components.build_containerd_settings(cluster),
        "usesNoneDNS": True,
    }
    return shared | _build_control_plane_config(cluster, group, keysets) if group.role == "ControlPlane" else shared


def build_boot_config(
    cluster: ExampleCluster, group: InstanceGroup, keysets: Mapping[str, Keyset], nodeup_config_content: bytes
) -> dict[str, object]:
    """Return the boot configuration for an instance group, with the hash of the stored nodeup configuration."""
    document: dict[str, object] = {
        "CloudProvider": cluster.cloud,
        "ClusterName": cluster.name,
        "InstanceGroupName": group.name,
        "InstanceGroupRole": group.role,
        "NodeupConfigHash": base64.b64encode(hashlib.sha256(nodeup_config_content).digest()).decode(),
    }
    if cluster.cloud == "metal" and cluster.addresses:
        document["APIServerIPs"] = list(cluster.addresses)
    if group.role == "ControlPlane":
        return document | {"ConfigBase": cluster.base}
    server: dict[str, object] = {
        "CACertificates": keysets["kubernetes-ca"].build_trust_bundle().decode(),
        "servers": [f"https://kops-controller.internal.{cluster.name}:3988/"],
    }
    return document | {"ConfigServer": server}


def serialize_document(document: Mapping[str, object]) -> bytes:
    """Serialize a document as YAML bytes for the state store."""
    return dump_yaml(document).encode()


def _build_control_plane_config(
    cluster: ExampleCluster, group: InstanceGroup, keysets: Mapping[str, Keyset]
) -> dict[str, object]:
    """Return the settings that only control-plane machines receive."""
    trusted = {
        name: keyset.build_trust_bundle().decode() for name, keyset in keysets.items() if name != "service-account"
    }
    document: dict[str, object] = {
        "APIServerConfig": {
            "API": {},
            "ClusterDNSDomain": "cluster.local",
            "KubeAPIServer": components.build_apiserver_settings(cluster),
            "ServiceAccountPublicKeys": format_service_account_public_keys(keysets),
        },
        "CAs": trusted,
        "ControlPlaneConfig": {
            "KubeControllerManager": components.build_controller_manager_settings(cluster),
            "KubeScheduler": components.build_scheduler_settings(cluster),
        },
        "EtcdClusterNames": [etcd.name for etcd in ETCD_CLUSTERS],
        "FileAssets": [{"content": SCHEDULER_CONFIG, "path": "/var/lib/kube-scheduler/config.yaml"}],
        "KeypairIDs": {name: keyset.primary.id for name, keyset in keysets.items()},
        "channelsManifest": f"{cluster.base}/manifests/channels/kops-channels.yaml",
        "configStore": {"keypairs": f"{cluster.base}/pki", "secrets": f"{cluster.base}/secrets"},
        "etcdManifests": [f"{cluster.base}/manifests/etcd/{etcd.name}-{group.name}.yaml" for etcd in ETCD_CLUSTERS],
        "staticManifests": [
            {"key": "kube-apiserver-healthcheck", "path": "manifests/static/kube-apiserver-healthcheck.yaml"}
        ],
    }
    if cluster.addresses:
        document["ApiserverAdditionalIPs"] = [cluster.addresses[0]]
    return document
