"""Decode, edit and encode the Kubernetes objects that a restore compares. No I/O."""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Protocol, Self

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.schema import load_message_classes
from etcdmanager.stored.backups.contents._cbor import convert_to_json, encode_like, is_cbor
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted, is_protobuf

_PROTOBUF_PREFIX = b"k8s\0"


class Cipher(Protocol):
    """The API server's encryption at rest. `key` is the key in etcd."""

    def decrypt(self, key: bytes, value: bytes) -> bytes | None:
        """Return the plain form of an encrypted value, or None if only an API server can decrypt it."""

    def encrypt_like(self, key: bytes, plain: bytes, original: bytes) -> bytes:
        """Encrypt a value with the encryption key of `original`, which `decrypt` can read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeObject:
    """One version of an object."""

    #: NAME or NAMESPACE/NAME.
    name: str
    #: The fields in `schema`. They are empty if the object is opaque.
    body: Any
    #: The value in etcd, before any edit.
    value: bytes = b""
    #: True if the value is encrypted or encoded in a way that this project cannot read and write.
    is_opaque: bool = False
    is_edited: bool = False

    @property
    def uid(self) -> str:
        """The object's UID."""
        return str(self.body.metadata.uid)

    @property
    def namespace(self) -> str:
        """The object's namespace, or "" if its kind has none."""
        return self.name.rpartition("/")[0]

    @property
    def is_terminating(self) -> bool:
        """Whether the deletion of the object has begun."""
        return bool(self.body.metadata.HasField("deletionTimestamp"))

    @property
    def controller(self) -> Any:
        """The reference to the owner that manages the object, or None."""
        return next((owner for owner in self.body.metadata.ownerReferences if owner.controller), None)

    def has_condition(self, *types: str) -> bool:
        """Return True if a condition of one of the types is true."""
        return any(one.type in types and one.status == "True" for one in self.body.status.conditions)

    def edit(self) -> Self:
        """Return a copy whose `body` may be changed."""
        return replace(self, body=copy.deepcopy(self.body), is_edited=True)

    def cancel_deletion(self) -> Self:
        """Return the object as it was before its deletion began."""
        if not self.is_terminating:
            return self
        one = self.edit()
        one.body.metadata.ClearField("deletionTimestamp")
        one.body.metadata.ClearField("deletionGracePeriodSeconds")
        return one


#: Objects by NAME or NAMESPACE/NAME.
Objects = Mapping[str, KubeObject]


def decode_object(kind: Kind, key: bytes, value: bytes, cipher: Cipher) -> KubeObject | None:
    """Decode a value from etcd, or return None if it is corrupt. Errors of `cipher` propagate."""
    from google.protobuf.message import DecodeError

    name = kind.get_name(key)
    plain = cipher.decrypt(key, value) if is_encrypted(value) else value
    # A built-in object that is stored as JSON or CBOR could be read, but not edited.
    if plain is None or ((plain.startswith(b"{") or is_cbor(plain)) and not kind.is_custom):
        return make_opaque(kind, name, value)
    classes = load_message_classes()
    try:
        if not is_protobuf(plain):
            return replace(parse_document(kind, json.loads(convert_to_json(plain))), name=name, value=value)
        envelope = classes["Envelope"].FromString(plain.removeprefix(_PROTOBUF_PREFIX))
        body = classes[kind.message].FromString(envelope.raw)
    except (DecodeError, ValueError, RecursionError):
        return None
    return KubeObject(name=name, body=body, value=value) if body.HasField("metadata") else None


def make_opaque(kind: Kind, name: str, value: bytes) -> KubeObject:
    """Return an object of which only the name is known."""
    return KubeObject(name=name, body=load_message_classes()[kind.message](), value=value, is_opaque=True)


def parse_document(kind: Kind, document: object) -> KubeObject:
    """Read the JSON form of an object. Raise ValueError if it is invalid."""
    from google.protobuf import json_format

    if not isinstance(document, dict) or "metadata" not in document:
        raise ValueError("the document is not a Kubernetes object")
    body = load_message_classes()[kind.message]()
    try:
        json_format.ParseDict(document, body, ignore_unknown_fields=True)
    except json_format.ParseError as error:
        raise ValueError(str(error)) from error
    return KubeObject(name=f"{body.metadata.namespace}/{body.metadata.name}".removeprefix("/"), body=body)


def encode_object(kind: Kind, one: KubeObject, cipher: Cipher) -> bytes:
    """Return the value to store. An edited object keeps all fields that `schema` lacks, and its encryption key."""
    if not one.is_edited:
        return one.value
    key = kind.get_key(one.name)
    decrypted = cipher.decrypt(key, one.value) if is_encrypted(one.value) else None
    encode = _encode_custom_resource if kind.is_custom else _encode_protobuf
    plain = encode(one.body, decrypted or one.value)
    return cipher.encrypt_like(key, plain, one.value) if decrypted else plain


def _encode_protobuf(body: Any, original: bytes) -> bytes:
    envelope = load_message_classes()["Envelope"].FromString(original.removeprefix(_PROTOBUF_PREFIX))
    envelope.raw = body.SerializeToString(deterministic=True)
    return _PROTOBUF_PREFIX + bytes(envelope.SerializeToString())


def _encode_custom_resource(body: Any, original: bytes) -> bytes:
    """Apply the only edits of a custom resource: a canceled deletion, and the UIDs of its owners."""
    document = json.loads(convert_to_json(original))
    metadata = document["metadata"]
    if not body.metadata.HasField("deletionTimestamp"):
        metadata.pop("deletionTimestamp", None)
        metadata.pop("deletionGracePeriodSeconds", None)
    for stored, owner in zip(metadata.get("ownerReferences") or (), body.metadata.ownerReferences, strict=True):
        stored["uid"] = owner.uid
    return encode_like(document, original)
