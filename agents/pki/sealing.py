"""Encrypt data to a public key with HPKE (RFC 9180) in base mode, which does not authenticate the sender. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from agents.errors import VerificationError

_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_INFO = b"node-agents/v1 sealed"
_KEY_BYTES = 32


@dataclass(frozen=True, slots=True)
class SealingKey:
    """A recipient's X25519 key."""

    private: bytes = field(repr=False)

    @classmethod
    def parse_or_generate(cls, content: bytes | None = None) -> Self:
        """Return the key in `content`, or a new key if `content` is missing or corrupt."""
        if content is None or len(content) != _KEY_BYTES:
            content = X25519PrivateKey.generate().private_bytes_raw()
        return cls(content)

    @property
    def public(self) -> str:
        """The public key in hexadecimal."""
        return X25519PrivateKey.from_private_bytes(self.private).public_key().public_bytes_raw().hex()

    def unseal(self, sealed: bytes) -> bytes:
        """Decrypt the result of `seal`. Raise VerificationError if it is corrupt or has another recipient."""
        try:
            return _SUITE.decrypt(sealed, X25519PrivateKey.from_private_bytes(self.private), info=_INFO)
        except (InvalidTag, ValueError) as error:
            raise VerificationError("the data is corrupt, or was encrypted to another sealing key") from error


def seal(content: bytes, recipient: str) -> bytes:
    """Encrypt `content` to a `SealingKey.public`. Raise VerificationError if that key is invalid."""
    try:
        return _SUITE.encrypt(content, X25519PublicKey.from_public_bytes(bytes.fromhex(recipient)), info=_INFO)
    except ValueError as error:
        raise VerificationError(f"invalid sealing key {recipient[: 2 * _KEY_BYTES]!r}") from error
