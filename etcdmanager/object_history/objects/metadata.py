"""Read the metadata of a stored Kubernetes object without the schema of its type. No I/O.

Built-in objects are stored as protobuf, and every one of them has its ObjectMeta in field 1. Custom resources are
stored as JSON or CBOR. Protobuf field numbers never change, because stored objects must stay readable.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from typing import Any

from etcdmanager.stored.backups.contents._internal.cbor import convert_to_json
from etcdmanager.stored.backups.contents._internal.message_classes import build_message_classes

_ENVELOPE = b"k8s\0"
#: The fields that are read, as `name:number:type`. A star marks a repeated field. The numbers are those of
#: runtime.Unknown and meta/v1 in k8s.io/apimachinery.
_MESSAGES = {
    "Envelope": "type:1:Type object:2:Object",
    "Type": "api_version:1:string kind:2:string",
    "Object": "metadata:1:Metadata",
    "Metadata": """uid:5:string created:8:Time deleted:9:Time owners:13:*Owner finalizers:14:*string
        managers:17:*Manager""",
    "Owner": "kind:1:string name:3:string uid:4:string api_version:5:string controller:6:bool",
    "Manager": "name:1:string time:4:Time subresource:8:string",
    "Time": "seconds:1:int64",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerReference:
    """An entry of `metadata.ownerReferences`."""

    api_version: str
    kind: str
    name: str
    uid: str
    controller: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FieldManager:
    """An entry of `metadata.managedFields`: a client, and the second at which it last changed a field."""

    name: str
    subresource: str
    time: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectMetadata:
    """The type of an object, and the parts of its metadata that describe its life cycle."""

    #: The version in which the object is stored, which can differ from the version that kubectl shows.
    api_version: str
    kind: str
    uid: str
    #: None if the object has no creationTimestamp.
    creation_time: datetime | None
    #: The deletionTimestamp, which includes the grace period. None unless the deletion has begun.
    deletion_time: datetime | None
    owner_references: tuple[OwnerReference, ...]
    finalizers: tuple[str, ...]
    #: The entries that have a time, oldest first.
    field_managers: tuple[FieldManager, ...]

    @property
    def field_manager(self) -> str:
        """The name of the newest field manager, or "" if the object has none."""
        return self.field_managers[-1].name if self.field_managers else ""


def read_metadata(value: bytes) -> ObjectMetadata | None:
    """Return the metadata of a stored object, or None if the value is encrypted or is not a Kubernetes object."""
    try:
        if value.startswith(_ENVELOPE):
            return _from_protobuf(value[len(_ENVELOPE) :])
        text = convert_to_json(value)
        return _from_json(json.loads(text)) if text.startswith(b"{") else None
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, OSError, RecursionError):
        return None


def _from_json(document: Any) -> ObjectMetadata:
    metadata = document["metadata"]
    managers = (
        FieldManager(name=str(entry.get("manager", "")), subresource=str(entry.get("subresource", "")), time=time)
        for entry in metadata.get("managedFields") or ()
        if (time := _json_time(entry.get("time")))
    )
    return ObjectMetadata(
        api_version=str(document["apiVersion"]),
        kind=str(document["kind"]),
        uid=str(metadata.get("uid", "")),
        creation_time=_json_time(metadata.get("creationTimestamp")),
        deletion_time=_json_time(metadata.get("deletionTimestamp")),
        owner_references=tuple(
            OwnerReference(
                api_version=str(owner["apiVersion"]),
                kind=str(owner["kind"]),
                name=str(owner["name"]),
                uid=str(owner["uid"]),
                controller=owner.get("controller") is True,
            )
            for owner in metadata.get("ownerReferences") or ()
        ),
        finalizers=tuple(str(name) for name in metadata.get("finalizers") or ()),
        field_managers=tuple(sorted(managers, key=lambda manager: manager.time)),
    )


def _json_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text).astimezone(UTC) if text else None


def _from_protobuf(message: bytes) -> ObjectMetadata | None:
    from google.protobuf.message import DecodeError

    try:
        envelope = _envelope_class().FromString(message)
    except DecodeError:
        return None
    if not envelope.type.kind:
        return None
    metadata = envelope.object.metadata
    managers = (
        FieldManager(name=entry.name, subresource=entry.subresource, time=time)
        for entry in metadata.managers
        if (time := _protobuf_time(entry.time.seconds))
    )
    return ObjectMetadata(
        api_version=envelope.type.api_version,
        kind=envelope.type.kind,
        uid=metadata.uid,
        creation_time=_protobuf_time(metadata.created.seconds),
        deletion_time=_protobuf_time(metadata.deleted.seconds),
        owner_references=tuple(
            OwnerReference(
                api_version=owner.api_version,
                kind=owner.kind,
                name=owner.name,
                uid=owner.uid,
                controller=owner.controller,
            )
            for owner in metadata.owners
        ),
        finalizers=tuple(metadata.finalizers),
        field_managers=tuple(sorted(managers, key=lambda manager: manager.time)),
    )


def _protobuf_time(seconds: int) -> datetime | None:
    return datetime.fromtimestamp(seconds, UTC) if seconds else None


@cache
def _envelope_class() -> Any:
    return build_message_classes(_MESSAGES, syntax="proto3")["Envelope"]
