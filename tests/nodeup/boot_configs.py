"""Sample boot and node configurations."""

from __future__ import annotations

from nodeup.spec.boot import BootConfig, decode_boot_config

CONFIG = """\
ClusterName: demo.example.com
KubernetesVersion: 1.34.0
KeypairIDs: {service-account: "1", kubernetes-ca: "1", absent-ca: "1"}
CAs: {}
configStore: {keypairs: "%(base)s/pki", secrets: "%(base)s/secrets"}
etcdManifests: ["%(base)s/manifests/etcd/main.yaml", "%(base)s/manifests/etcd/absent.yaml"]
"""


def boot(base: str, **fields: object) -> BootConfig:
    document = {
        "CloudProvider": "metal",
        "ConfigBase": base,
        "InstanceGroupName": "cp",
        "InstanceGroupRole": "ControlPlane",
    }
    return decode_boot_config({**document, **fields}, where="test")
