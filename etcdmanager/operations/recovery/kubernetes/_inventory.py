"""Read the few fields that matter to a restore from Kubernetes objects, as stored in etcd or as JSON. No I/O.

A scratch API server could decode whole objects, but it takes too long to start and may not be installed.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import Any

from agents.errors import AccessError
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted, is_protobuf, list_protobuf_fields
from etcdmanager.stored.backups.formats.keyspace import StoredValue, format_key

_ADMISSION = "/apis/admissionregistration.k8s.io/v1"


class UnreadableObjectError(AccessError):
    """A stored Kubernetes object is encrypted or corrupt."""


class Kind(Enum):
    """The types that are read, with their directory in etcd and their path in the API."""

    NODE = "minions", "/api/v1/nodes"
    LEASE = "leases", "/apis/coordination.k8s.io/v1/leases"
    VOLUME = "persistentvolumes", "/api/v1/persistentvolumes"
    ATTACHMENT = "volumeattachments", "/apis/storage.k8s.io/v1/volumeattachments"
    SERVICE = "services/specs", "/api/v1/services"
    JOB = "jobs", "/apis/batch/v1/jobs"
    CRON_JOB = "cronjobs", "/apis/batch/v1/cronjobs"
    POD = "pods", "/api/v1/pods"
    ENDPOINTS = "endpointslices", "/apis/discovery.k8s.io/v1/endpointslices"
    MUTATING_WEBHOOKS = "mutatingwebhookconfigurations", f"{_ADMISSION}/mutatingwebhookconfigurations"
    VALIDATING_WEBHOOKS = "validatingwebhookconfigurations", f"{_ADMISSION}/validatingwebhookconfigurations"

    def __init__(self, directory: str, path: str) -> None:
        self.prefix, self.path = f"/registry/{directory}/".encode(), path


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """An entry of an EndpointSlice. The slices are much smaller than the pods, which are too slow to read."""

    #: NAMESPACE/NAME of the Service, and of the pod.
    service: str
    pod: str
    pod_uid: str
    node: str
    is_ready: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """One object. A field has its default if the object or its kind lacks it."""

    #: NAME or NAMESPACE/NAME.
    name: str
    revision: int = 0
    uid: str = ""
    #: The types of the conditions that are true.
    conditions: frozenset[str] = frozenset()
    #: The Unix time at which a Lease was last renewed, or a CronJob was last scheduled.
    active_at: int = 0
    lease_seconds: int = 0
    pod_range: str = ""
    kubelet_version: str = ""
    holder: str = ""
    disk: str = ""
    reclaim_policy: str = ""
    claim_uid: str = ""
    service_type: str = ""
    address: str = ""
    node: str = ""
    volume: str = ""
    endpoints: tuple[Endpoint, ...] = ()
    #: The Services without which the webhooks of a configuration reject requests.
    services: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """The objects of a cluster at one time, by kind and name."""

    #: The UID of the namespace kube-system, or "" if the data is not that of a Kubernetes cluster.
    cluster_uid: str
    objects: Mapping[Kind, Mapping[str, Summary]]
    #: The resources with an object that is encrypted at rest, such as `secrets`. Only recorded data shows them.
    encrypted: frozenset[str] = frozenset()

    def __getitem__(self, kind: Kind) -> Mapping[str, Summary]:
        return self.objects.get(kind, {})

    @property
    def endpoints(self) -> list[Endpoint]:
        """The endpoints of all Services."""
        return [endpoint for one in self[Kind.ENDPOINTS].values() for endpoint in one.endpoints]


#: Each step of a path is a JSON name and its field number in k8s.io/api's generated.proto. A step without a name is a
#: message that JSON inlines. Spaces separate alternatives.
_TEXTS = {
    Kind.NODE: {"pod_range": "spec:2.podCIDR:1", "kubelet_version": "status:3.nodeInfo:7.kubeletVersion:7"},
    Kind.LEASE: {"holder": "spec:2.holderIdentity:1"},
    Kind.VOLUME: {
        "disk": "spec:2.:2.csi:22.volumeHandle:2 spec:2.:2.awsElasticBlockStore:2.volumeID:1",
        "reclaim_policy": "spec:2.persistentVolumeReclaimPolicy:5",
        "claim_uid": "spec:2.claimRef:4.uid:4",
    },
    Kind.ATTACHMENT: {"node": "spec:2.nodeName:3", "volume": "spec:2.source:2.persistentVolumeName:1"},
    Kind.SERVICE: {
        "service_type": "spec:2.type:4",
        "address": "status:3.loadBalancer:1.ingress:1.hostname:2 status:3.loadBalancer:1.ingress:1.ip:1",
    },
    Kind.POD: {"node": "spec:2.nodeName:10"},
}
_TIMES = {Kind.LEASE: "spec:2.renewTime:4.:1", Kind.CRON_JOB: "status:3.lastScheduleTime:4.:1"}
_CONDITIONS = {Kind.NODE: "status:3.conditions:4", Kind.JOB: "status:3.conditions:1"}


def summarize_stored(kind: Kind, values: Iterable[StoredValue]) -> dict[str, Summary]:
    """Return the objects in etcd values by name. Raise UnreadableObjectError if one cannot be decoded."""
    found = {}
    for stored in values:
        name, value = format_key(stored.key.removeprefix(kind.prefix)), stored.value
        try:
            message = _select(value[4:], "raw:2")[0] if is_protobuf(value) else json.loads(value)
            found[name] = _summarize(kind, name, stored.mod_revision, message)
        except (ValueError, LookupError, AttributeError) as error:
            cause = "encrypted at rest" if is_encrypted(value) else "corrupt"
            raise UnreadableObjectError(f"{format_key(stored.key)} is {cause}") from error
    return found


def summarize_documents(kind: Kind, documents: Iterable[Mapping[str, Any]]) -> dict[str, Summary]:
    """Return the objects that an API server listed by name."""
    found = {}
    for document in documents:
        metadata = document["metadata"]
        name = f"{metadata.get('namespace', '')}/{metadata['name']}".removeprefix("/")
        found[name] = _summarize(kind, name, int(metadata["resourceVersion"]), document)
    return found


def _summarize(kind: Kind, name: str, revision: int, message: object) -> Summary:
    conditions = _select(message, _CONDITIONS[kind]) if kind in _CONDITIONS else []
    time = next(iter(_select(message, _TIMES[kind])), 0) if kind in _TIMES else 0
    return Summary(
        name=name,
        revision=revision,
        uid=_read_text(message, "metadata:1.uid:5"),
        conditions=frozenset(_read_text(one, "type:1") for one in conditions if _read_text(one, "status:2") == "True"),
        active_at=int(datetime.fromisoformat(time).timestamp()) if isinstance(time, str) else time,
        lease_seconds=int(_read_text(message, "spec:2.leaseDurationSeconds:2") or 0) if kind is Kind.LEASE else 0,
        endpoints=tuple(_list_endpoints(name.partition("/")[0], message)) if kind is Kind.ENDPOINTS else (),
        services=frozenset(_list_required_services(kind, message)),
        **{field: _read_text(message, paths) for field, paths in _TEXTS.get(kind, {}).items()},
    )


def _list_endpoints(namespace: str, message: object) -> Iterator[Endpoint]:
    service = _read_label(message, "kubernetes.io/service-name")
    for entry in _select(message, "endpoints:2"):
        yield Endpoint(
            service=f"{namespace}/{service}",
            pod=f"{namespace}/{_read_text(entry, 'targetRef:4.name:3')}",
            pod_uid=_read_text(entry, "targetRef:4.uid:4"),
            node=_read_text(entry, "nodeName:6"),
            # An endpoint without the condition counts as ready.
            is_ready=all(_select(entry, "conditions:2.ready:1")),
        )


def _list_required_services(kind: Kind, message: object) -> Iterator[str]:
    if kind in {Kind.MUTATING_WEBHOOKS, Kind.VALIDATING_WEBHOOKS}:
        for webhook in _select(message, "webhooks:2"):
            if _read_text(webhook, "failurePolicy:4") == "Fail":
                for service in _select(webhook, "clientConfig:2.service:1"):
                    yield f"{_read_text(service, 'namespace:1')}/{_read_text(service, 'name:2')}"


def _read_label(message: object, key: str) -> str:
    """Read a label from JSON's map, or from protobuf's list of pairs."""
    for entry in _select(message, "metadata:1.labels:11"):
        if isinstance(entry, dict):
            return str(entry.get(key, ""))
        if _read_text(entry, "key:1") == key:
            return _read_text(entry, "value:2")
    return ""


def _read_text(message: object, paths: str) -> str:
    value = next((value for path in paths.split() for value in _select(message, path) if value), "")
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


def _select(message: object, path: str) -> list[Any]:
    """Return all values at a path in a protobuf message or a JSON object."""
    values = [message]
    for step in path.split("."):
        name, number = step.split(":")
        values = [child for value in values for child in _list_children(value, name, int(number))]
    return values


def _list_children(message: Any, name: str, number: int) -> list[Any]:
    if isinstance(message, bytes):
        return list_protobuf_fields(message, number)
    child = message.get(name) if name else message
    return child if isinstance(child, list) else [] if child is None else [child]
