"""The kinds that a restore tells apart, and their places in etcd. No I/O."""

from __future__ import annotations

from enum import Enum

REGISTRY = b"/registry/"
#: Indexes into `KEEP_STEPS`. A kind is compared up to and including its step, and is rewound in smaller ones.
PODS, RECORDS, MACHINES = range(3)


class Kind(Enum):
    """A directory below /registry, the message in `schema` that describes its objects, and its last step."""

    NAMESPACE = "namespaces", "Object", MACHINES
    DEFINITION = "apiextensions.k8s.io/customresourcedefinitions", "Object", MACHINES
    NODE = "minions", "Node", MACHINES
    CSI_NODE = "csinodes", "Object", MACHINES
    NODE_CLAIM = "karpenter.sh/nodeclaims", "NodeClaim", MACHINES
    NODE_POOL = "karpenter.sh/nodepools", "Object", MACHINES
    NODE_CLASS = "karpenter.k8s.aws/ec2nodeclasses", "Object", MACHINES
    # The same three in Karpenter 0.31 and earlier.
    MACHINE = "karpenter.sh/machines", "NodeClaim", MACHINES
    PROVISIONER = "karpenter.sh/provisioners", "Object", MACHINES
    NODE_TEMPLATE = "karpenter.k8s.aws/awsnodetemplates", "Object", MACHINES
    VOLUME = "persistentvolumes", "Volume", MACHINES
    CLAIM = "persistentvolumeclaims", "Claim", MACHINES
    ATTACHMENT = "volumeattachments", "Object", MACHINES
    API_SERVER = "masterleases", "Object", MACHINES
    DEVICE_SLICE = "resourceslices", "Object", MACHINES
    CILIUM_NODE = "cilium.io/ciliumnodes", "Object", MACHINES
    CALICO_BLOCK = "crd.projectcalico.org/ipamblocks", "Object", MACHINES
    CALICO_AFFINITY = "crd.projectcalico.org/blockaffinities", "Object", MACHINES

    CALICO_HANDLE = "crd.projectcalico.org/ipamhandles", "Object", RECORDS
    CILIUM_IDENTITY = "cilium.io/ciliumidentities", "Object", RECORDS
    LEASE = "leases", "Lease", RECORDS
    CRON_JOB = "cronjobs", "CronJob", RECORDS
    STATEFUL_SET = "statefulsets", "StatefulSet", RECORDS
    DEPLOYMENT = "deployments", "Deployment", RECORDS
    DAEMON_SET = "daemonsets", "DaemonSet", RECORDS
    REPLICATION_CONTROLLER = "controllers", "ReplicationController", RECORDS
    AUTOSCALER = "horizontalpodautoscalers", "Autoscaler", RECORDS
    SERVICE = "services/specs", "Service", RECORDS
    ENDPOINTS = "services/endpoints", "Endpoints", RECORDS
    INGRESS = "ingress", "Declaration", RECORDS
    DISRUPTION_BUDGET = "poddisruptionbudgets", "Declaration", RECORDS
    QUOTA = "resourcequotas", "Declaration", RECORDS
    SIGNING_REQUEST = "certificatesigningrequests", "Declaration", RECORDS
    CONFIG_MAP = "configmaps", "Data", RECORDS
    SECRET = "secrets", "Data", RECORDS
    SERVICE_ACCOUNT = "serviceaccounts", "Object", RECORDS
    ROLE = "roles", "Role", RECORDS
    CLUSTER_ROLE = "clusterroles", "Role", RECORDS
    BINDING = "rolebindings", "Binding", RECORDS
    CLUSTER_BINDING = "clusterrolebindings", "Binding", RECORDS
    #: Every other key. The name of such an object starts with its directory.
    OTHER = "", "Object", RECORDS

    POD = "pods", "Pod", PODS
    JOB = "jobs", "Job", PODS
    REPLICA_SET = "replicasets", "ReplicaSet", PODS
    ENDPOINT_SLICE = "endpointslices", "Object", PODS
    DEVICE_CLAIM = "resourceclaims", "Object", PODS
    CILIUM_ENDPOINT = "cilium.io/ciliumendpoints", "Object", PODS
    CILIUM_ENDPOINT_SLICE = "cilium.io/ciliumendpointslices", "Object", PODS

    def __init__(self, directory: str, message: str, last_step: int) -> None:
        self.directory = directory
        self.prefix = REGISTRY + f"{directory}/".encode() if directory else REGISTRY
        self.message = message
        self.last_step = last_step
        group, _, plural = directory.partition("/")
        #: The name of the kind's CustomResourceDefinition, or "" if it has none.
        self.definition = f"{plural}.{group}" if "." in group else ""

    # Enum's own hash is written in Python, and the rules look up kinds for every object.
    __hash__ = object.__hash__

    def get_key(self, name: str) -> bytes:
        """Return the key of the object NAME or NAMESPACE/NAME."""
        return self.prefix + name.encode(errors="surrogateescape")

    def get_name(self, key: bytes) -> str:
        """Return the NAME or NAMESPACE/NAME in a key."""
        return key.removeprefix(self.prefix).decode(errors="surrogateescape")


_BY_DIRECTORY = {kind.directory.encode(): kind for kind in Kind}


def find_kind(key: bytes) -> Kind:
    """Return the kind of a key below /registry."""
    parts = key.split(b"/", 4)
    return _BY_DIRECTORY.get(parts[2]) or _BY_DIRECTORY.get(b"/".join(parts[2:4]), Kind.OTHER)
