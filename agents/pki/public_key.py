"""Extract the public key of a certificate."""

from __future__ import annotations

from agents.errors import VerificationError
from agents.pki.keypair import load_certificate


def export_certificate_key_der(certificate_pem: bytes) -> bytes:
    """Return a certificate's public key as SPKI DER. Raise VerificationError if it cannot be parsed."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    try:
        public = load_certificate(certificate_pem).public_key()
    except (ValueError, UnsupportedAlgorithm) as error:
        raise VerificationError(
            f"the certificate's public key is corrupt: {error}", code="certificate-unreadable"
        ) from error
    return public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
