"""The built-in resource types of Kubernetes, and the types that CustomResourceDefinitions add. No I/O.

`tests/etcdmanager/object_history/objects/test_real_api_server.py` compares the table with a real API server's
discovery documents and with the keys that it writes to etcd.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceType:
    """A type of object, as `kubectl api-resources` lists it."""

    #: The plural name, such as "deployments".
    resource: str
    #: "" for the core group.
    group: str
    kind: str
    singular: str
    short_names: tuple[str, ...]
    namespaced: bool
    #: The path between "/registry/" and the namespace or name in an etcd key.
    directory: str

    @property
    def names(self) -> tuple[str, ...]:
        """All lowercase names that kubectl accepts for the type."""
        return (self.resource, self.singular, self.kind.lower(), *self.short_names)

    def __str__(self) -> str:
        return f"{self.resource}.{self.group}" if self.group else self.resource


def custom_resource_type(definition: Mapping[str, Any]) -> ResourceType | None:
    """Return the type that a CustomResourceDefinition defines, or None if the document is not a valid definition."""
    try:
        spec = definition["spec"]
        names = spec["names"]
        return ResourceType(
            resource=str(names["plural"]),
            group=str(spec["group"]),
            kind=str(names["kind"]),
            singular=str(names.get("singular") or names["kind"]).lower(),
            short_names=tuple(str(name) for name in names.get("shortNames") or ()),
            namespaced=spec["scope"] == "Namespaced",
            directory=f"{spec['group']}/{names['plural']}",
        )
    except KeyError, TypeError, AttributeError:
        return None


#: The kinds that each group stores in etcd. Short names follow a colon.
_NAMESPACED = {
    "": """ConfigMap:cm Endpoints:ep Event:ev LimitRange:limits PersistentVolumeClaim:pvc Pod:po PodTemplate
        ReplicationController:rc ResourceQuota:quota Secret Service:svc ServiceAccount:sa""",
    "apps": "ControllerRevision DaemonSet:ds Deployment:deploy ReplicaSet:rs StatefulSet:sts",
    "autoscaling": "HorizontalPodAutoscaler:hpa",
    "batch": "CronJob:cj Job",
    "certificates.k8s.io": "PodCertificateRequest",
    "coordination.k8s.io": "Lease LeaseCandidate",
    "discovery.k8s.io": "EndpointSlice",
    "networking.k8s.io": "Ingress:ing NetworkPolicy:netpol",
    "policy": "PodDisruptionBudget:pdb",
    "rbac.authorization.k8s.io": "Role RoleBinding",
    "resource.k8s.io": "ResourceClaim ResourceClaimTemplate",
    "storage.k8s.io": "CSIStorageCapacity",
}
_CLUSTER_SCOPED = {
    "": "Namespace:ns Node:no PersistentVolume:pv",
    "admissionregistration.k8s.io": """MutatingAdmissionPolicy MutatingAdmissionPolicyBinding
        MutatingWebhookConfiguration ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding
        ValidatingWebhookConfiguration""",
    "apiextensions.k8s.io": "CustomResourceDefinition:crd:crds",
    "apiregistration.k8s.io": "APIService",
    "certificates.k8s.io": "CertificateSigningRequest:csr ClusterTrustBundle",
    "flowcontrol.apiserver.k8s.io": "FlowSchema PriorityLevelConfiguration",
    "networking.k8s.io": "IngressClass IPAddress:ip ServiceCIDR",
    "node.k8s.io": "RuntimeClass",
    "rbac.authorization.k8s.io": "ClusterRole ClusterRoleBinding",
    "resource.k8s.io": "DeviceClass ResourceSlice",
    "scheduling.k8s.io": "PriorityClass:pc",
    "storage.k8s.io": "CSIDriver CSINode StorageClass:sc VolumeAttachment VolumeAttributesClass:vac",
}
#: Every other built-in type is stored under its plural name, without its group.
_IRREGULAR_DIRECTORIES = {
    "apiservices": "apiregistration.k8s.io/apiservices",
    "customresourcedefinitions": "apiextensions.k8s.io/customresourcedefinitions",
    "endpoints": "services/endpoints",
    "ingresses": "ingress",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "services": "services/specs",
}


def _plural(singular: str) -> str:
    if singular == "endpoints":
        return singular
    if singular.endswith("y"):
        return f"{singular[:-1]}ies"
    return f"{singular}es" if singular.endswith("s") else f"{singular}s"


def _built_in_type(group: str, entry: str, *, namespaced: bool) -> ResourceType:
    kind, *short_names = entry.split(":")
    resource = _plural(kind.lower())
    return ResourceType(
        resource=resource,
        group=group,
        kind=kind,
        singular=kind.lower(),
        short_names=tuple(short_names),
        namespaced=namespaced,
        directory=_IRREGULAR_DIRECTORIES.get(resource, resource),
    )


BUILT_IN_TYPES = tuple(
    _built_in_type(group, entry, namespaced=table is _NAMESPACED)
    for table in (_NAMESPACED, _CLUSTER_SCOPED)
    for group, entries in table.items()
    for entry in entries.split()
)
_BY_NAME = {(known.resource, known.group): known for known in BUILT_IN_TYPES}


def built_in_type(resource: str, group: str) -> ResourceType | None:
    """Return the built-in type with this plural name and group, or None if the table has no such type."""
    return _BY_NAME.get((resource, group))
