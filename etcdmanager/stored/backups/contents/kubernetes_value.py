"""Classify a stored etcd value for display as Kubernetes protobuf, encrypted data, JSON, CBOR or text. No I/O.

    "k8s", a zero byte, runtime.Unknown    field 1: TypeMeta (1: apiVersion, 2: kind), field 2: the object
    "k8s:enc:<provider>:<version>:<key>:" + ciphertext

The object inside the protobuf envelope is not decoded, because that requires the schema of the matching Kubernetes
version.

Source: k8s.io/apimachinery's protobuf serializer, and "Encrypting Confidential Data at Rest" in the Kubernetes
documentation.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any

from agents.codec.documents import parse_json
from etcdmanager.stored.backups.contents.cbor import convert_to_json, is_cbor

_ENVELOPE = b"k8s\0"
_ENCRYPTED = b"k8s:enc:"


class ValueEncoding(Enum):
    """The encoding of a stored value."""

    EMPTY = "empty"
    KUBERNETES = "protobuf"
    ENCRYPTED = "encrypted"
    JSON = "json"
    TEXT = "text"
    BINARY = "binary"
    CBOR = "cbor"


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueDescription:
    """The detected encoding and type of a stored value."""

    encoding: ValueEncoding
    #: The apiVersion and kind of a Kubernetes object, or the provider and key name of an encrypted value. Otherwise
    #: empty.
    what: str

    def __str__(self) -> str:
        return f"{self.what} ({self.encoding.value})" if self.what else self.encoding.value


def is_protobuf(value: bytes) -> bool:
    """Return True if a value is a Kubernetes object in the protobuf encoding."""
    return value.startswith(_ENVELOPE)


def is_encrypted(value: bytes) -> bool:
    """Return True if kube-apiserver encrypted a value at rest."""
    return value.startswith(_ENCRYPTED)


def describe_value(value: bytes) -> ValueDescription:
    """Detect the encoding and type of a value. Any bytes are accepted."""
    if not value:
        return ValueDescription(encoding=ValueEncoding.EMPTY, what="")
    if is_protobuf(value):
        meta = _read_protobuf_field(value[len(_ENVELOPE) :], 1)
        named = [_read_protobuf_field(meta, number).decode(errors="replace") for number in (1, 2)]
        return ValueDescription(encoding=ValueEncoding.KUBERNETES, what=" ".join(name for name in named if name))
    if is_encrypted(value):
        provider, _, key, *_ = (*value[len(_ENCRYPTED) :].split(b":", 3), b"", b"")
        return ValueDescription(
            encoding=ValueEncoding.ENCRYPTED, what=f"{_decode_truncated(provider)} key {_decode_truncated(key)}"
        )
    try:
        text = convert_to_json(value).decode()
    except ValueError:
        return ValueDescription(encoding=ValueEncoding.BINARY, what="")
    document = _try_parse_json(text)
    if isinstance(document, dict):
        named = [str(document[name]) for name in ("apiVersion", "kind") if name in document]
        encoding = ValueEncoding.CBOR if is_cbor(value) else ValueEncoding.JSON
        return ValueDescription(encoding=encoding, what=" ".join(named))
    is_text = not is_cbor(value) and (text.isprintable() or "\n" in text)
    return ValueDescription(encoding=ValueEncoding.TEXT if is_text else ValueEncoding.BINARY, what="")


def read_kubelet_version(node: bytes) -> str:
    """Return status.nodeInfo.kubeletVersion of a Node that is stored as protobuf, or "" for any other value."""
    return _decode_truncated(read_object_field(node, 3, 7, 7, default=b""))


def read_object_field[Field: (bytes, int)](value: bytes, *path: int, default: Field) -> Field:
    """Return a field of an object that is stored as protobuf, or `default` if it has no such field of that type.

    `path` has the field numbers in the type's generated.proto in k8s.io/api.
    """
    message = value[len(_ENVELOPE) :] if is_protobuf(value) else b""
    for number in (2, *path[:-1]):
        message = _read_protobuf_field(message, number)
    return next((one for one in list_protobuf_fields(message, path[-1]) if isinstance(one, type(default))), default)


def list_protobuf_fields(message: bytes, number: int) -> list[Any]:
    """Return the values of a field as bytes or integers, or [] if the message is invalid."""
    from google.protobuf.empty_pb2 import Empty
    from google.protobuf.message import DecodeError
    from google.protobuf.unknown_fields import UnknownFieldSet

    try:
        fields = UnknownFieldSet(Empty.FromString(message))
    except DecodeError:
        return []
    return [fields[index].data for index in range(len(fields)) if fields[index].field_number == number]


def _try_parse_json(text: str) -> object:
    try:
        return parse_json(text) if text.lstrip().startswith("{") else None
    except ValueError, RecursionError:
        return None


def _decode_truncated(word: bytes) -> str:
    return word[:40].decode(errors="replace")


def _read_protobuf_field(message: bytes, number: int) -> bytes:
    """Return a length-delimited field of a protobuf message, or b"" if it is absent or the message is invalid."""
    return next((field for field in list_protobuf_fields(message, number) if isinstance(field, bytes)), b"")
