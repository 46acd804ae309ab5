"""Read the few fields that matter to a restore from Kubernetes objects, as stored in etcd or as JSON. No I/O.

A scratch API server could decode whole objects, but it takes too long to start and may not be installed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from functools import cache
from typing import Any

from agents.errors import AccessError, NotFoundError
from etcdmanager.stored.backups._facts import kinds
from etcdmanager.stored.backups._facts.edits import EDITED_KINDS
from etcdmanager.stored.backups._facts.objects import Cipher
from etcdmanager.stored.backups._facts.schema import _MESSAGES
from etcdmanager.stored.backups.contents._cbor import convert_to_json
from etcdmanager.stored.backups.contents._message_classes import build_message_classes
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted, is_protobuf
from etcdmanager.stored.backups.formats.keyspace import StoredValue, format_key

_ADMISSION = "/apis/admissionregistration.k8s.io/v1"


class UnreadableObjectError(AccessError):
    """A stored Kubernetes object is encrypted or corrupt."""


class Kind(Enum):
    """The types that are read, with their directory in etcd, their path in the API and their message."""

    NODE = "minions", "/api/v1/nodes", "Node"
    NODE_CLAIM = "karpenter.sh/nodeclaims", "/apis/karpenter.sh/v1/nodeclaims", "NodeClaim"
    LEASE = "leases", "/apis/coordination.k8s.io/v1/leases", "Lease"
    VOLUME = "persistentvolumes", "/api/v1/persistentvolumes", "Volume"
    ATTACHMENT = "volumeattachments", "/apis/storage.k8s.io/v1/volumeattachments", "Attachment"
    SERVICE = "services/specs", "/api/v1/services", "Service"
    JOB = "jobs", "/apis/batch/v1/jobs", "Job"
    CRON_JOB = "cronjobs", "/apis/batch/v1/cronjobs", "CronJob"
    POD = "pods", "/api/v1/pods", "Pod"
    ENDPOINTS = "endpointslices", "/apis/discovery.k8s.io/v1/endpointslices", "Slice"
    MUTATING_WEBHOOKS = "mutatingwebhookconfigurations", f"{_ADMISSION}/mutatingwebhookconfigurations", "Webhooks"
    VALIDATING_WEBHOOKS = "validatingwebhookconfigurations", f"{_ADMISSION}/validatingwebhookconfigurations", "Webhooks"

    def __init__(self, directory: str, path: str, message: str) -> None:
        self.prefix = f"/registry/{directory}/".encode()
        self.path = path
        self.message = message


#: The kinds whose edits can survive a restore, and their counterparts in the table of kept kinds.
EDITABLE_KINDS: Mapping[Kind, kinds.Kind] = {
    kind: kept for kind in Kind for kept in EDITED_KINDS if kind.prefix == kept.prefix
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """An entry of an EndpointSlice. The slices are much smaller than the pods, which are too slow to read."""

    #: NAMESPACE/NAME of the Service, and of the pod.
    service: str
    pod: str
    pod_uid: str
    node: str
    is_ready: bool

    @property
    def pod_group(self) -> str:
        """The part of the pod's name that all pods of one ReplicaSet, StatefulSet or DaemonSet share."""
        return self.pod.rpartition("-")[0]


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
    provider_id: str = ""
    #: True for a deleted Node that a restore has brought back, until its kubelet reports.
    is_returned: bool = False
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
    #: The decoded fields of an object of `EDITABLE_KINDS`.
    body: Any = field(default=None, compare=False, repr=False)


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


#: The fields that are read in addition to those of `schema`, in the same notation. JSON inlines a volume's source, so
#: `VolumeSpec` repeats its fields with unused numbers.
_MORE_FIELDS = {
    "NodeStatus": "nodeInfo:7:NodeInfo",
    "NodeInfo": "kubeletVersion:7:string",
    "Lease": "metadata:1:Metadata spec:2:LeaseSpec",
    "LeaseSpec": "holderIdentity:1:string leaseDurationSeconds:2:int64 renewTime:4:Timestamp",
    "VolumeSpec": "csi:1001:CsiSource awsElasticBlockStore:1002:EbsSource",
    "EbsSource": "volumeID:1:string",
    "Attachment": "metadata:1:Metadata spec:2:AttachmentSpec",
    "AttachmentSpec": "source:2:AttachmentSource nodeName:3:string",
    "AttachmentSource": "persistentVolumeName:1:string",
    "Service": "status:3:ServiceStatus",
    "ServiceSpec": "type:4:string",
    "ServiceStatus": "loadBalancer:1:LoadBalancer",
    "LoadBalancer": "ingress:1:*Ingress",
    "Ingress": "ip:1:string hostname:2:string",
    "Slice": "metadata:1:Metadata endpoints:2:*SliceEntry",
    "SliceEntry": "conditions:2:Readiness targetRef:4:Reference nodeName:6:string",
    "Readiness": "ready:1:bool",
    "Webhooks": "metadata:1:Metadata webhooks:2:*Webhook",
    "Webhook": "clientConfig:2:WebhookClient failurePolicy:4:string",
    "WebhookClient": "service:1:WebhookService",
    "WebhookService": "namespace:1:string name:2:string",
}


def summarize_stored(kind: Kind, values: Iterable[StoredValue], cipher: Cipher) -> dict[str, Summary]:
    """Return the objects in etcd values by name. Raise UnreadableObjectError if one cannot be decoded."""
    found = {}
    for stored in values:
        name = format_key(stored.key.removeprefix(kind.prefix))
        try:
            found[name] = _summarize(kind, name, stored.mod_revision, _decode(kind, stored, cipher))
        except UnreadableObjectError:
            # The name of a NodeClaim is enough to identify its machine.
            if kind is not Kind.NODE_CLAIM:
                raise
            found[name] = Summary(name=name)
    return found


def summarize_documents(kind: Kind, documents: Iterable[Mapping[str, Any]]) -> dict[str, Summary]:
    """Return the objects that an API server listed by name."""
    found = {}
    for document in documents:
        metadata = document["metadata"]
        name = f"{metadata.get('namespace', '')}/{metadata['name']}".removeprefix("/")
        found[name] = _summarize(kind, name, int(metadata["resourceVersion"]), _parse_document(kind, document))
    return found


def decrypt_stored(stored: StoredValue, cipher: Cipher) -> bytes:
    """Return a plain value. Raise UnreadableObjectError if this machine lacks the key or the provider."""
    try:
        plain = cipher.decrypt(stored.key, stored.value) if is_encrypted(stored.value) else stored.value
    except NotFoundError as error:
        raise UnreadableObjectError(str(error)) from error
    if plain is None:
        raise UnreadableObjectError(f"{format_key(stored.key)} is encrypted at rest")
    return plain


@cache
def _load_classes() -> dict[str, Any]:
    known = _MESSAGES
    merged = {name: f"{known.get(name, '')} {_MORE_FIELDS.get(name, '')}" for name in known | _MORE_FIELDS}
    return build_message_classes(merged, syntax="proto2")


def _decode(kind: Kind, stored: StoredValue, cipher: Cipher) -> Any:
    from google.protobuf.json_format import ParseError
    from google.protobuf.message import DecodeError

    plain = decrypt_stored(stored, cipher)
    classes = _load_classes()
    try:
        if is_protobuf(plain):
            return classes[kind.message].FromString(classes["Envelope"].FromString(plain[4:]).raw)
        return _parse_document(kind, {**json.loads(convert_to_json(plain))})
    except (DecodeError, ParseError, ValueError, TypeError) as error:
        raise UnreadableObjectError(f"{format_key(stored.key)} is corrupt") from error


def _parse_document(kind: Kind, document: Mapping[str, Any]) -> Any:
    from google.protobuf.json_format import ParseDict

    return ParseDict(dict(document), _load_classes()[kind.message](), ignore_unknown_fields=True)


def _summarize(kind: Kind, name: str, revision: int, body: Any) -> Summary:
    read = _READERS.get(kind)
    return Summary(
        name=name,
        revision=revision,
        uid=body.metadata.uid,
        body=body if kind in EDITABLE_KINDS else None,
        **(read(body) if read else {}),
    )


def _read_node(node: Any) -> dict[str, Any]:
    return {
        "conditions": _list_conditions(node),
        "pod_range": node.spec.podCIDR,
        "kubelet_version": node.status.nodeInfo.kubeletVersion,
        "is_returned": any(one.reason == "RestoredFromBackup" for one in node.status.conditions),
    }


def _read_lease(lease: Any) -> dict[str, Any]:
    spec = lease.spec
    return {
        "holder": spec.holderIdentity,
        "lease_seconds": spec.leaseDurationSeconds,
        "active_at": spec.renewTime.seconds,
    }


def _read_volume(volume: Any) -> dict[str, Any]:
    spec = volume.spec
    stored_disk = spec.source.csi.volumeHandle or spec.source.awsElasticBlockStore.name
    return {
        "disk": stored_disk or spec.csi.volumeHandle or spec.awsElasticBlockStore.volumeID,
        "reclaim_policy": spec.persistentVolumeReclaimPolicy,
        "claim_uid": spec.claimRef.uid,
    }


def _read_service(service: Any) -> dict[str, Any]:
    addresses = (one.hostname or one.ip for one in service.status.loadBalancer.ingress)
    return {"service_type": service.spec.type, "address": next(addresses, "")}


def _read_webhooks(configuration: Any) -> dict[str, Any]:
    clients = (webhook.clientConfig for webhook in configuration.webhooks if webhook.failurePolicy == "Fail")
    services = (client.service for client in clients if client.HasField("service"))
    return {"services": frozenset(f"{service.namespace}/{service.name}" for service in services)}


def _list_conditions(body: Any) -> frozenset[str]:
    return frozenset(one.type for one in body.status.conditions if one.status == "True")


def _list_endpoints(endpoint_slice: Any) -> Iterator[Endpoint]:
    namespace = endpoint_slice.metadata.namespace
    service = endpoint_slice.metadata.labels.get("kubernetes.io/service-name", "")
    for entry in endpoint_slice.endpoints:
        yield Endpoint(
            service=f"{namespace}/{service}",
            pod=f"{namespace}/{entry.targetRef.name}",
            pod_uid=entry.targetRef.uid,
            node=entry.nodeName,
            # An endpoint without the condition counts as ready.
            is_ready=entry.conditions.ready or not entry.conditions.HasField("ready"),
        )


#: The functions that return the fields of a `Summary` that are specific to a kind.
_READERS: Mapping[Kind, Callable[[Any], dict[str, Any]]] = {
    Kind.NODE: _read_node,
    Kind.NODE_CLAIM: lambda claim: {"provider_id": claim.status.providerID},
    Kind.LEASE: _read_lease,
    Kind.VOLUME: _read_volume,
    Kind.ATTACHMENT: lambda one: {"node": one.spec.nodeName, "volume": one.spec.source.persistentVolumeName},
    Kind.SERVICE: _read_service,
    Kind.JOB: lambda job: {"conditions": _list_conditions(job)},
    Kind.CRON_JOB: lambda cron_job: {"active_at": cron_job.status.lastScheduleTime.seconds},
    Kind.POD: lambda pod: {"node": pod.spec.nodeName},
    Kind.ENDPOINTS: lambda one: {"endpoints": tuple(_list_endpoints(one))},
    Kind.MUTATING_WEBHOOKS: _read_webhooks,
    Kind.VALIDATING_WEBHOOKS: _read_webhooks,
}
