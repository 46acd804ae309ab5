"""Read the metadata of a stored Kubernetes object without the schema of its type. No I/O.

Built-in objects are stored as protobuf, and every one of them has its ObjectMeta in field 1. Custom resources are
stored as JSON or CBOR. Protobuf field numbers never change, because stored objects must stay readable.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from etcdmanager.stored.backups.contents.cbor import convert_to_json
from etcdmanager.stored.backups.kubernetes.codec import PROTOBUF_PREFIX, parse_message


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerReference:
    """An entry of `metadata.ownerReferences`."""

    name: str
    uid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FieldManager:
    """An entry of `metadata.managedFields`: a client, and the second at which it last changed a field."""

    name: str
    subresource: str
    time: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectMetadata:
    """The type of an object, and the parts of its metadata that describe its life cycle."""

    kind: str
    uid: str
    #: None if the object has no creationTimestamp.
    creation_time: datetime | None
    #: The deletionTimestamp, which includes the grace period. None unless the deletion has begun.
    deletion_time: datetime | None
    owner_references: tuple[OwnerReference, ...]
    #: The entries that have a time, oldest first.
    field_managers: tuple[FieldManager, ...]


def read_metadata(value: bytes) -> ObjectMetadata | None:
    """Return the metadata of a stored object, or None if the value is encrypted or is not a Kubernetes object."""
    try:
        if value.startswith(PROTOBUF_PREFIX):
            return _from_protobuf(value[len(PROTOBUF_PREFIX) :])
        text = convert_to_json(value)
        return _from_json(json.loads(text)) if text.startswith(b"{") else None
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, OSError, RecursionError:
        return None


def _from_json(document: Any) -> ObjectMetadata:
    metadata = document["metadata"]
    managers = (
        FieldManager(name=str(entry.get("manager", "")), subresource=str(entry.get("subresource", "")), time=time)
        for entry in metadata.get("managedFields") or ()
        if (time := _json_time(entry.get("time")))
    )
    return ObjectMetadata(
        kind=str(document["kind"]),
        uid=str(metadata.get("uid", "")),
        creation_time=_json_time(metadata.get("creationTimestamp")),
        deletion_time=_json_time(metadata.get("deletionTimestamp")),
        owner_references=tuple(
            OwnerReference(name=str(owner["name"]), uid=str(owner["uid"]))
            for owner in metadata.get("ownerReferences") or ()
        ),
        field_managers=tuple(sorted(managers, key=lambda manager: manager.time)),
    )


def _json_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text).astimezone(UTC) if text else None


def _from_protobuf(message: bytes) -> ObjectMetadata | None:
    envelope = parse_message("any.Envelope", message)
    if not envelope.typeMeta.kind:
        return None
    metadata = envelope.object.metadata
    managers = (
        FieldManager(name=_text(entry.manager), subresource=_text(entry.subresource), time=time)
        for entry in metadata.managedFields
        if (time := _protobuf_time(entry.time.seconds))
    )
    return ObjectMetadata(
        kind=_text(envelope.typeMeta.kind),
        uid=_text(metadata.uid),
        creation_time=_protobuf_time(metadata.creationTimestamp.seconds),
        deletion_time=_protobuf_time(metadata.deletionTimestamp.seconds),
        owner_references=tuple(
            OwnerReference(name=_text(owner.name), uid=_text(owner.uid)) for owner in metadata.ownerReferences
        ),
        field_managers=tuple(sorted(managers, key=lambda manager: manager.time)),
    )


def _text(value: str | bytes) -> str:
    """Raise ValueError for a string that is not valid UTF-8, which protobuf returns as bytes."""
    return value if isinstance(value, str) else value.decode()


def _protobuf_time(seconds: int) -> datetime | None:
    return datetime.fromtimestamp(seconds, UTC) if seconds else None
