"""Decode, edit and encode the Kubernetes objects that a restore compares.

An object is read from its source whenever a rule needs more than its header, so its size does not affect the memory.
The summaries in the plan of a restore use the same decoder through `read_fields`.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Protocol

from agents.errors import AccessError, NotFoundError
from agents.kube.conditions import list_condition_types
from etcdmanager.stored.backups.contents.cbor import convert_to_json, encode_like, is_cbor
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted, is_protobuf
from etcdmanager.stored.backups.formats.keyspace import StoredValue, format_key
from etcdmanager.stored.backups.kept_objects.headers import (
    Header,
    Owner,
    PodHeader,
    read_document_header,
    read_message_header,
)
from etcdmanager.stored.backups.kept_objects.sources import Source
from etcdmanager.stored.backups.kubernetes.codec import PROTOBUF_PREFIX, open_envelope, parse_document, parse_message
from etcdmanager.stored.backups.kubernetes.kinds import MACHINES, Kind
from etcdmanager.stored.backups.kubernetes.schema import OBJECT, get_class

#: The number of decoded objects that each side holds, because a rule reads several fields in a row.
_RECENT_OBJECTS = 16

#: Headers by key and revision.
HeaderCache = dict[tuple[bytes, int], Header]


class UnreadableObjectError(AccessError):
    """A stored Kubernetes object is encrypted or corrupt."""


class Cipher(Protocol):
    """The API server's encryption at rest. `key` is the key in etcd."""

    def decrypt(self, key: bytes, value: bytes) -> bytes | None:
        """Return the plain form of an encrypted value, or None if only an API server can decrypt it."""

    def encrypt_like(self, key: bytes, plain: bytes, original: bytes) -> bytes:
        """Encrypt a value with the encryption key of `original`, which `decrypt` can read."""


class Side:
    """The backup, the latest state or a version from the history."""

    def __init__(self, source: Source, cipher: Cipher, headers: HeaderCache | None = None) -> None:
        self.source = source
        self.cipher = cipher
        self.headers = {} if headers is None else headers
        self.decode = lru_cache(maxsize=_RECENT_OBJECTS)(_decode)


@dataclass(slots=True, eq=False)
class KubeObject:
    """One version of an object. Two versions are the same only if they are identical."""

    kind: Kind
    #: NAME or NAMESPACE/NAME.
    name: str
    side: Side
    #: The compressed plain value if it differs from the one in the source.
    packed: bytes = field(default=b"", repr=False)
    #: True if `packed` must be encrypted like the value in the source.
    needs_encryption: bool = False
    _header: Header | None = None

    @property
    def key(self) -> bytes:
        """The key in etcd."""
        return self.kind.get_key(self.name)

    @property
    def header(self) -> Header:
        """The facts that stay in memory."""
        if self._header is None:
            key = self.key
            cache = {} if self.packed else self.side.headers
            version = (key, self.side.source.revisions[key])
            self._header = cache[version] = cache.get(version) or self.side.decode(self).header
        return self._header

    @property
    def body(self) -> Any:
        """The fields of the kind's message, which must not be changed. They are empty if the object is opaque."""
        return self.side.decode(self).parse_body(self.kind)

    @property
    def document(self) -> dict[str, Any] | None:
        """The JSON form of a custom resource, which must not be changed. It is None for any other object."""
        return self.side.decode(self).document

    @property
    def plain(self) -> bytes:
        """The decrypted value, or b"" if the object is opaque."""
        return self.side.decode(self).plain

    @property
    def api_version(self) -> str:
        """The group and version in which the object is stored."""
        return self.side.decode(self).api_version

    @property
    def uid(self) -> str:
        """The object's UID."""
        return self.header.uid

    @property
    def namespace(self) -> str:
        """The object's namespace, or "" if its kind has none."""
        path = self.name.split("/")
        if self.kind is Kind.OTHER:
            del path[: 2 if "." in path[0] else 1]
        return path[0] if len(path) > 1 else ""

    @property
    def is_opaque(self) -> bool:
        """Whether only the name is known."""
        return self.header.is_opaque

    @property
    def is_terminating(self) -> bool:
        """Whether the deletion of the object has begun."""
        return self.header.is_terminating

    @property
    def controller(self) -> Owner | None:
        """The owner that manages the object, or None. Some operators do not mark their reference as the controller."""
        owners = self.header.owners
        return owners[0] if owners else None

    @property
    def pod(self) -> PodHeader:
        """The state and the version of a Pod."""
        return self.header.pod

    def __str__(self) -> str:
        """Return a name such as deployment/shop/web."""
        type_name = self.header.type_name.lower()
        if not type_name:
            return f"{self.kind.directory}/{self.name}".removeprefix("/")
        return "/".join(filter(None, (type_name, self.namespace, self.name.rpartition("/")[2])))

    def has_condition(self, *types: str) -> bool:
        """Return True if a condition of one of the types is true."""
        return not list_condition_types(self.body).isdisjoint(types)

    def load_original(self) -> KubeObject:
        """Return the version that the source has, without any edit."""
        return KubeObject(self.kind, self.name, self.side) if self.packed else self

    def copy_body(self) -> Any:
        """Return a copy of `body` to change and to pass to `with_body`."""
        body = self.body
        return type(body).FromString(body.SerializeToString())

    def with_body(self, body: Any) -> KubeObject:
        """Return a version with these fields, and all those that the schema lacks. An opaque object cannot change.

        Of a custom resource, only the deletion, the owners and the finalizers can be changed in this way.
        """
        decoded = self.side.decode(self)
        if decoded.header.is_opaque:
            return self
        if decoded.document is not None:
            metadata = _update_metadata(decoded.document["metadata"], body.metadata)
            return self.with_document({**decoded.document, "metadata": metadata})
        envelope = open_envelope(decoded.plain)
        envelope.raw = body.SerializeToString(deterministic=True)
        return self._with_plain(PROTOBUF_PREFIX + envelope.SerializeToString())

    def with_document(self, document: Mapping[str, Any]) -> KubeObject:
        """Return a version of a custom resource with this content."""
        return self._with_plain(encode_like(document, self.side.decode(self).plain))

    def cancel_deletion(self) -> KubeObject:
        """Return the object as it was before its deletion began."""
        if not self.is_terminating:
            return self
        body = self.copy_body()
        body.metadata.ClearField("deletionTimestamp")
        body.metadata.ClearField("deletionGracePeriodSeconds")
        return self.with_body(body)

    def encode(self) -> bytes:
        """Return the value to store. An edited object keeps its encryption key."""
        key = self.key
        if not self.packed:
            return self.side.source.read(key).value
        plain = zlib.decompress(self.packed)
        if self.needs_encryption:
            return self.side.cipher.encrypt_like(key, plain, self.side.source.read(key).value)
        return plain

    def _with_plain(self, plain: bytes) -> KubeObject:
        needs_encryption = self.side.decode(self).is_encrypted
        return KubeObject(self.kind, self.name, self.side, zlib.compress(plain, 1), needs_encryption)


#: Objects by NAME or NAMESPACE/NAME, in the order of their keys unless a rule has chosen them.
Objects = Mapping[str, KubeObject]


def read_fields(message: str, stored: StoredValue, cipher: Cipher) -> Any:
    """Return the fields of a stored object, even of a built-in one in JSON or CBOR, which a restore cannot edit.

    Raises:
        UnreadableObjectError: If the value cannot be decrypted, is corrupt, or has a field of the wrong type.
    """
    plain = decrypt_stored(stored, cipher)
    try:
        _, body, document = _parse_plain(message, plain)
        return parse_document(message, document) if body is None else body
    except ValueError as error:
        raise UnreadableObjectError(f"{format_key(stored.key)} is corrupt") from error


def decrypt_stored(stored: StoredValue, cipher: Cipher) -> bytes:
    """Return a plain value. Raise UnreadableObjectError if this machine lacks the key or the provider."""
    try:
        plain = cipher.decrypt(stored.key, stored.value) if is_encrypted(stored.value) else stored.value
    except NotFoundError as error:
        raise UnreadableObjectError(str(error)) from error
    if plain is None:
        raise UnreadableObjectError(f"{format_key(stored.key)} is encrypted at rest")
    return plain


@dataclass(slots=True, kw_only=True)
class _Decoded:
    header: Header
    is_encrypted: bool
    plain: bytes = b""
    api_version: str = ""
    body: Any = None
    document: dict[str, Any] | None = None

    def parse_body(self, kind: Kind) -> Any:
        """Return the body. That of a custom resource is built on demand, because that is slow."""
        if self.body is None:
            self.body = get_class(kind.message)()
            # A custom resource can have other types than those in the schema, but its metadata cannot.
            with suppress(ValueError):
                self.body.metadata.CopyFrom(parse_document(OBJECT, self.document or {}).metadata)
                if kind.message != OBJECT:
                    self.body = parse_document(kind.message, self.document or {})
        return self.body


def _decode(one: KubeObject) -> _Decoded:
    if one.packed:
        value = zlib.decompress(one.packed)
        unread = Header(is_opaque=True, size_bytes=len(value))
    else:
        stored = one.side.source.read(one.key)
        value = stored.value
        unread = Header(is_opaque=True, size_bytes=len(value), digest=hash(value), writes=stored.version)
    decoded = _Decoded(header=unread, is_encrypted=one.needs_encryption or is_encrypted(value))
    plain = _decrypt(one, value) if is_encrypted(value) else value
    is_custom = "." in (one.kind.directory or one.name).partition("/")[0]
    # A built-in object that is stored as JSON or CBOR could be read, but not edited.
    if plain is None or (not is_custom and (plain.startswith(b"{") or is_cbor(plain))):
        return decoded
    try:
        _parse(one.kind, plain, decoded)
    except ValueError, RecursionError, AttributeError, KeyError, TypeError:
        return _Decoded(header=unread._replace(is_corrupt=True), is_encrypted=decoded.is_encrypted)
    return decoded


def _decrypt(one: KubeObject, value: bytes) -> bytes | None:
    """Return the plain value, or None if it is opaque.

    A value without its key counts as corrupt, so that it is not kept. The rules for machines and disks would then take
    the object for deleted, so for these kinds it is an error.
    """
    try:
        return one.side.cipher.decrypt(one.key, value)
    except NotFoundError:
        if one.kind.last_step == MACHINES:
            raise
        return b""


def _parse(kind: Kind, plain: bytes, decoded: _Decoded) -> None:
    type_meta, body, document = _parse_plain(kind.message, plain)
    decoded.plain = plain
    if body is None:
        decoded.document = document
        decoded.header = read_document_header(decoded.header, document)
        decoded.api_version = document.get("apiVersion", "")
        return
    if not body.HasField("metadata"):
        raise ValueError("the value is not a Kubernetes object")
    decoded.body = body
    decoded.header = read_message_header(decoded.header, type_meta.kind, body, is_pod=kind is Kind.POD)
    decoded.api_version = type_meta.apiVersion


def _parse_plain(message: str, plain: bytes) -> tuple[Any, Any, Any]:
    """Return (type, message, None) for protobuf, and (None, None, document) for JSON or CBOR."""
    if not is_protobuf(plain):
        return None, None, json.loads(convert_to_json(plain))
    envelope = open_envelope(plain)
    return envelope.typeMeta, parse_message(message, envelope.raw), None


def _update_metadata(stored: Mapping[str, Any], edited: Any) -> dict[str, Any]:
    uids = {(owner.kind, owner.name): owner.uid for owner in edited.ownerReferences}
    metadata = {
        **stored,
        "finalizers": list(edited.finalizers),
        "ownerReferences": [
            {**owner, "uid": uids[owner["kind"], owner["name"]]}
            for owner in stored.get("ownerReferences") or ()
            if (owner["kind"], owner["name"]) in uids
        ],
    }
    removed = {name for name in ("finalizers", "ownerReferences") if not metadata[name]}
    if not edited.HasField("deletionTimestamp"):
        removed |= {"deletionTimestamp", "deletionGracePeriodSeconds"}
    return {name: value for name, value in metadata.items() if name not in removed}
