"""Convert the values in `messages` to protobuf and back, matching fields by name.

`messages` defines the fields, and the .proto files define their numbers. The types are mapped as follows:

    a string, a number, a bool   unchanged
    a value, or a tuple of them  a message, or a repeated message
    an Enum                      its value
    started: datetime            started_unix_ms; in seconds if the protobuf field has the same name, as upstream's do
    promise: timedelta           promise_ms, rounded up, so that a lease is never reported as shorter than it is

Fields that a value does not have, such as a request's header, are passed as keyword arguments. Two responses are
structured differently from their values, and their converters are at the end of this module.
"""

from __future__ import annotations

import functools
import operator
import typing
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, is_dataclass, replace
from datetime import datetime, timedelta
from enum import Enum
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from agents.codec.fields import get_document_fields
from agents.errors import SpecError
from agents.values.timestamps import MILLISECOND, SECOND, duration_from_count, from_unix, to_unix
from etcdmanager.peering import messages as m
from etcdmanager.peering.proto import cluster_pb2, manager_pb2, member_pb2

#: Upstream's two services and this project's own. Method names are unique across all three.
SERVICES = tuple(
    service
    for proto in (cluster_pb2, manager_pb2, member_pb2)
    for service in proto.DESCRIPTOR.services_by_name.values()
)


#: Dataclass fields whose protobuf field has a different name.
_WIRE_FIELD_NAMES = {
    "token": "cluster_token",
    "epoch": "leadership_epoch",
    "node": "node_configuration",
    "state": "etcd_state",
}
#: For each nested message type, the field that must be set for the message to count as present. For example, upstream's
#: idle state has a cluster without a token, which counts as no cluster.
_REQUIRED_FIELDS = {m.EtcdCluster: "token", m.EtcdState: "cluster"}


def to_wire[M: Message](kind: type[M], value: object = None, **others: object) -> M:
    """Build a protobuf message of type `kind` from the fields of `value` and the extra fields in `others`.

    The values in `others` may be scalars, protobuf messages or dataclasses from `messages`.
    """
    message = typing.cast("Descriptor", kind.DESCRIPTOR)
    encoded = {} if value is None else _encode_fields(value, message)
    return kind(
        **encoded,
        **{
            name: _encode_extra_field(other, message.fields_by_name[name].message_type)
            for name, other in others.items()
        },
    )


def from_wire[T](kind: type[T], message: Message) -> T:
    """Convert a protobuf message to a dataclass of type `kind`.

    Raises:
        SpecError: If the message has an unknown enum value, or an invalid time or duration.
    """
    return kind(
        **{
            mapping.name: mapping.read(message)
            for mapping in _map_fields(typing.cast("type", kind), message.DESCRIPTOR)
        }
    )


def _encode_fields(value: object, message: Descriptor) -> dict[str, object]:
    return {
        mapping.wire: mapping.write(getattr(value, mapping.name))
        for mapping in _map_fields(typing.cast("type", type(value)), message)
    }


def _encode_extra_field(value: object, message: Descriptor | None) -> object:
    """Encode the value of an extra field. Dataclasses are converted to the fields of `message`."""
    if message is None or isinstance(value, Message):
        return _escape_if_string(value)
    return (
        _encode_fields(value, message)
        if is_dataclass(value)
        else [_encode_fields(item, message) for item in typing.cast("Iterable[object]", value)]
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _FieldMapping:
    """A dataclass field, its protobuf field, and the functions that convert between them."""

    name: str
    wire: str
    read: Callable[[Any], object]
    write: Callable[[Any], object]


@functools.cache
def _map_fields(kind: type, message: Descriptor) -> tuple[_FieldMapping, ...]:
    """Return the mappings for the fields of dataclass `kind` that also exist in `message`."""
    mappings = []
    for field in get_document_fields(kind):
        names = (field.name, _WIRE_FIELD_NAMES.get(field.name, ""), f"{field.name}_unix_ms", f"{field.name}_ms")
        wire = next((message.fields_by_name[name] for name in names if name in message.fields_by_name), None)
        if wire is not None:
            mappings.append(_build_field_mapping(field.name, field.kind, wire))
    return tuple(mappings)


def _build_field_mapping(name: str, kind: object, wire: FieldDescriptor) -> _FieldMapping:
    get = operator.attrgetter(wire.name)
    inner = (*typing.get_args(kind), kind)[0]
    decode_value, encode_value = _get_converters(typing.cast("type", inner), wire)
    make_mapping = functools.partial(_FieldMapping, name=name, wire=wire.name)
    if wire.is_repeated:
        return make_mapping(
            read=lambda message: _decode_known_items(decode_value, get(message)),
            write=lambda value: [encode_value(each) for each in value],
        )
    if wire.message_type is not None and inner is not kind:
        return make_mapping(
            read=lambda message: _none_if_empty(decode_value(get(message))) if message.HasField(wire.name) else None,
            write=lambda value: None if value is None else encode_value(value),
        )
    return make_mapping(
        read=get if decode_value is _identity else lambda message: decode_value(get(message)), write=encode_value
    )


def _get_converters(kind: type, wire: FieldDescriptor) -> tuple[Callable[[Any], object], Callable[[Any], object]]:
    """Return the functions that decode and encode a single value of type `kind`."""
    if (part := wire.message_type) is not None:
        return functools.partial(from_wire, kind), lambda value: _encode_fields(value, part)
    if kind is datetime:
        unit = MILLISECOND if wire.name.endswith("_ms") else SECOND
        return lambda count: from_unix(count, unit), lambda moment: to_unix(moment, unit)
    if kind is timedelta:
        return lambda count: duration_from_count(count, MILLISECOND), lambda length: -(-length // MILLISECOND)
    if issubclass(kind, Enum):
        return functools.partial(_parse_enum, kind), operator.attrgetter("value")
    return _identity, _escape_if_string


def _identity(value: object) -> object:
    return value


def _escape_if_string(value: object) -> object:
    return to_valid_utf8(value) if isinstance(value, str) else value


def to_valid_utf8(text: str) -> str:
    """Escape the characters that gRPC cannot transmit, such as those from file names that are not valid UTF-8."""
    return text.encode(errors="backslashreplace").decode()


def _parse_enum(kind: type[Enum], value: object) -> Enum:
    try:
        return kind(value)
    except ValueError:
        raise SpecError(f"unknown {kind.__name__} value: {value}") from None


def _decode_known_items(read: Callable[[Any], object], items: Iterable[object]) -> tuple[object, ...]:
    """Decode the items, skipping any that cannot be parsed, such as kinds of work added by a newer manager."""
    if read is _identity:
        return tuple(items)
    decoded = []
    for item in items:
        with suppress(SpecError):
            decoded.append(read(item))
    return tuple(decoded)


def _none_if_empty(part: object) -> object:
    key = _REQUIRED_FIELDS.get(type(part))
    return part if key is None or getattr(part, key) else None


def leadership_response_to_wire(answer: m.LeadershipResponse) -> cluster_pb2.LeaderNotificationResponse:
    """Convert a leadership response to protobuf, where the healthy peers are nested in a `View` message."""
    return to_wire(
        cluster_pb2.LeaderNotificationResponse, answer, view=to_wire(cluster_pb2.View, healthy=answer.healthy)
    )


def leadership_response_from_wire(message: cluster_pb2.LeaderNotificationResponse) -> m.LeadershipResponse:
    """Convert a protobuf `LeaderNotificationResponse` to a leadership response."""
    return replace(from_wire(m.LeadershipResponse, message), healthy=from_wire(m.LeadershipClaim, message.view).healthy)


def description_to_wire(description: m.MemberDescription) -> member_pb2.DescribeResponse:
    """Convert a member description to protobuf, flattening the blocking reason (`hold`) into three fields."""
    hold = description.hold or m.MemberBlockingReason(code="", reason="")
    return to_wire(
        member_pb2.DescribeResponse, description, hold_code=hold.code, hold_reason=hold.reason, hold_hint=hold.hint
    )


def description_from_wire(message: member_pb2.DescribeResponse) -> m.MemberDescription:
    """Convert a protobuf `DescribeResponse` to a member description."""
    hold = (
        m.MemberBlockingReason(code=message.hold_code, reason=message.hold_reason, hint=message.hold_hint)
        if message.hold_code
        else None
    )
    return replace(from_wire(m.MemberDescription, message), hold=hold)
