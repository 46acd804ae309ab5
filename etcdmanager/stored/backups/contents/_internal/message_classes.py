"""Build protobuf classes for the few fields of Kubernetes' types that this project uses. No I/O.

protobuf's C parser then does the decoding, and preserves all other fields when a message is serialized again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_SCALARS = {"string", "bytes", "bool", "int64"}


def build_message_classes(schema: Mapping[str, str], *, syntax: str) -> dict[str, Any]:
    """Return a class for each message of `schema`.

    A message is a list of fields of the form `name:number:type`. A star before the type marks a repeated field. The
    type is a scalar, another message, `Map` for a map of strings, or `Timestamp`, which matches meta/v1's Time.
    """
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

    file = descriptor_pb2.FileDescriptorProto(
        name="schema.proto", syntax=syntax, dependency=[timestamp_pb2.DESCRIPTOR.name]
    )
    for name, fields in schema.items():
        message = file.message_type.add(name=name)
        for field in fields.split():
            _add_field(message, *field.split(":"))
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in schema}


def _add_field(message: Any, name: str, number: str, declared: str) -> None:
    kind = declared.removeprefix("*")
    field = message.field.add(name=name, number=int(number))
    field.label = "LABEL_REPEATED" if kind != declared or kind == "Map" else "LABEL_OPTIONAL"
    field.type = f"TYPE_{kind.upper()}" if kind in _SCALARS else "TYPE_MESSAGE"
    if kind == "Map":
        entry = message.nested_type.add(name=f"{name.capitalize()}Entry", options={"map_entry": True})
        _add_field(entry, "key", "1", "string")
        _add_field(entry, "value", "2", "string")
        field.type_name = f".{message.name}.{entry.name}"
    elif kind == "Timestamp":
        field.type_name = ".google.protobuf.Timestamp"
    elif kind not in _SCALARS:
        field.type_name = f".{kind}"
