"""The kinds that a restore keeps or consults, and their places in etcd. No I/O."""

from __future__ import annotations

from enum import Enum


class Kind(Enum):
    """A directory below /registry, and the message in `schema` that describes its objects."""

    NAMESPACE = "namespaces", "Object"
    DEFINITION = "apiextensions.k8s.io/customresourcedefinitions", "Object"
    NODE = "minions", "Node"
    CSI_NODE = "csinodes", "Object"
    NODE_CLAIM = "karpenter.sh/nodeclaims", "NodeClaim"
    NODE_POOL = "karpenter.sh/nodepools", "Object"
    NODE_CLASS = "karpenter.k8s.aws/ec2nodeclasses", "Object"
    VOLUME = "persistentvolumes", "Volume"
    CLAIM = "persistentvolumeclaims", "Claim"
    ATTACHMENT = "volumeattachments", "Object"
    POD = "pods", "Pod"
    JOB = "jobs", "Job"
    CRON_JOB = "cronjobs", "CronJob"
    STATEFUL_SET = "statefulsets", "StatefulSet"
    DEPLOYMENT = "deployments", "Deployment"
    REPLICA_SET = "replicasets", "ReplicaSet"
    DAEMON_SET = "daemonsets", "DaemonSet"
    SERVICE_ACCOUNT = "serviceaccounts", "Object"
    SERVICE = "services/specs", "Service"
    ENDPOINTS = "services/endpoints", "Object"
    ENDPOINT_SLICE = "endpointslices", "Object"
    API_SERVER = "masterleases", "Object"
    DEVICE_CLAIM = "resourceclaims", "Object"
    DEVICE_SLICE = "resourceslices", "Object"
    CILIUM_NODE = "cilium.io/ciliumnodes", "Object"
    CILIUM_ENDPOINT = "cilium.io/ciliumendpoints", "Object"
    CILIUM_ENDPOINT_SLICE = "cilium.io/ciliumendpointslices", "Object"
    CILIUM_IDENTITY = "cilium.io/ciliumidentities", "Object"
    CALICO_BLOCK = "crd.projectcalico.org/ipamblocks", "Object"
    CALICO_HANDLE = "crd.projectcalico.org/ipamhandles", "Object"
    CALICO_AFFINITY = "crd.projectcalico.org/blockaffinities", "Object"

    def __init__(self, directory: str, message: str) -> None:
        self.prefix = f"/registry/{directory}/".encode()
        self.message = message
        self.is_custom = "." in directory

    def get_key(self, name: str) -> bytes:
        """Return the key of the object NAME or NAMESPACE/NAME."""
        return self.prefix + name.encode(errors="surrogateescape")

    def get_name(self, key: bytes) -> str:
        """Return the NAME or NAMESPACE/NAME in a key."""
        return key.removeprefix(self.prefix).decode(errors="surrogateescape")
