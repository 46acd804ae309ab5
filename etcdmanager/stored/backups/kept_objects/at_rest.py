"""Decrypt and encrypt values as kube-apiserver's providers aescbc and aesgcm do.

    k8s:enc:aescbc:v1:NAME: | IV (16 bytes) | ciphertext, with PKCS #7 padding
    k8s:enc:aesgcm:v1:NAME: | nonce (12 bytes) | ciphertext | tag, which also covers the key in etcd

Source: kubernetes/apiserver, pkg/storage/value/encrypt/aes/aes.go. secretbox needs a
cipher that `cryptography` lacks, and KMS needs the plugin, so their values stay opaque.
"""

from __future__ import annotations

import base64
import binascii
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from agents.errors import NotFoundError
from agents.kube.encryption_config import EncryptionConfig
from etcdmanager.stored.backups.contents.cbor import CBOR_PREFIX
from etcdmanager.stored.backups.contents.kubernetes_value import describe_value
from etcdmanager.stored.backups.formats.keyspace import format_key

_CBC = "aescbc"
_GCM = "aesgcm"
_BLOCK_BYTES = 16
_NONCE_BYTES = 12
#: aescbc does not authenticate, so a wrong key is recognized by a result that is not protobuf, JSON or CBOR.
_OBJECT_PREFIXES = (b"k8s\0", b'{"', CBOR_PREFIX)


class AtRestCipher:
    """Implements `objects.Cipher`. `find_configs` is called once, when the first encrypted value is read."""

    def __init__(self, find_configs: Callable[[], Sequence[EncryptionConfig]]) -> None:
        self._find_configs = find_configs

    def decrypt(self, key: bytes, value: bytes) -> bytes | None:
        """Return the plain value, or None if it has another provider or no configuration was found.

        Raises:
            NotFoundError: If the configuration lacks the value's key, so that no API server can read it either.
        """
        if not value.startswith((_build_prefix(_CBC), _build_prefix(_GCM))) or self._keys is None:
            return None
        return self._find_key(key, value)[1]

    def encrypt_like(self, key: bytes, plain: bytes, original: bytes) -> bytes:
        """Encrypt a value with the key that decrypts `original`."""
        return self._find_key(key, original)[0].encrypt(key, plain)

    def _find_key(self, key: bytes, value: bytes) -> tuple[_Key, bytes]:
        for candidate in self._keys or ():
            if value.startswith(candidate.prefix) and (plain := candidate.decrypt(key, value)):
                return candidate, plain
        raise NotFoundError(
            f"cannot decrypt {format_key(key)}: the encryption configuration lacks its {describe_value(value).what}",
            code="encryption-key-retired",
        )

    @cached_property
    def _keys(self) -> tuple[_Key, ...] | None:
        configs = self._find_configs()
        return tuple(dict.fromkeys(key for config in configs for key in _list_keys(config))) if configs else None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Key:
    provider: str
    prefix: bytes
    secret: bytes = field(repr=False)

    def decrypt(self, key: bytes, value: bytes) -> bytes | None:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives import ciphers, padding
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        data = value.removeprefix(self.prefix)
        try:
            if self.provider == _GCM:
                return AESGCM(self.secret).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], key)
            cipher = ciphers.Cipher(ciphers.algorithms.AES(self.secret), ciphers.modes.CBC(data[:_BLOCK_BYTES]))
            unpadder = padding.PKCS7(_BLOCK_BYTES * 8).unpadder()
            plain = unpadder.update(cipher.decryptor().update(data[_BLOCK_BYTES:])) + unpadder.finalize()
        except InvalidTag, ValueError:
            return None
        return plain if plain.startswith(_OBJECT_PREFIXES) else None

    def encrypt(self, key: bytes, plain: bytes) -> bytes:
        from cryptography.hazmat.primitives import ciphers, padding
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        if self.provider == _GCM:
            nonce = secrets.token_bytes(_NONCE_BYTES)
            return self.prefix + nonce + AESGCM(self.secret).encrypt(nonce, plain, key)
        vector = secrets.token_bytes(_BLOCK_BYTES)
        cipher = ciphers.Cipher(ciphers.algorithms.AES(self.secret), ciphers.modes.CBC(vector))
        padder = padding.PKCS7(_BLOCK_BYTES * 8).padder()
        return self.prefix + vector + cipher.encryptor().update(padder.update(plain) + padder.finalize())


def _list_keys(config: EncryptionConfig) -> Iterator[_Key]:
    for readers in config.readers.values():
        for description, material in readers:
            provider, _, name = description.partition(" key ")
            if provider in {_CBC, _GCM}:
                with suppress(binascii.Error):
                    prefix = _build_prefix(provider) + f"{name}:".encode()
                    yield _Key(provider=provider, prefix=prefix, secret=base64.b64decode(material))


def _build_prefix(provider: str) -> bytes:
    return f"k8s:enc:{provider}:v1:".encode()
