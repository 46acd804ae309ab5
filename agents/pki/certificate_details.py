"""Extract a certificate's details as plain values: its names and validity, and its public key."""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache
from typing import TYPE_CHECKING

from agents.errors import SpecError, VerificationError
from agents.pki.keypair import get_alternate_names, load_certificate, load_certificates

if TYPE_CHECKING:
    from cryptography import x509


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateFacts:
    """The details of one certificate.

    `names` holds the subject alternative names, with IP addresses in their shortest form.
    """

    subject: str
    issuer: str
    not_before: datetime
    not_after: datetime
    names: tuple[str, ...]
    #: True if the certificate is a CA.
    is_authority: bool = False


def read_certificate_facts(pem: bytes) -> tuple[CertificateFacts, ...]:
    """Return the details of all certificates in a PEM bundle, in order.

    Raises:
        VerificationError: If the bundle has no certificate or a corrupt certificate.
    """
    certificates = load_certificates(pem)
    if not certificates:
        raise VerificationError("no certificate found", code="certificate-unreadable")
    return tuple(
        CertificateFacts(
            subject=certificate.subject.rfc4514_string(),
            issuer=certificate.issuer.rfc4514_string(),
            not_before=certificate.not_valid_before_utc,
            not_after=certificate.not_valid_after_utc,
            names=get_alternate_names(certificate),
            is_authority=_is_ca(certificate),
        )
        for certificate in certificates
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RsaPublicNumbers:
    """An RSA modulus (`n`) and exponent (`e`) as big-endian, unpadded URL-safe base64, and the key owner's name."""

    n: str
    e: str
    #: The certificate's common name, or "" if it has none.
    common_name: str


def get_rsa_public_numbers(certificate_pem: bytes) -> RsaPublicNumbers:
    """Return the modulus and exponent of a certificate's RSA public key, for a JSON Web Key (RFC 7518, 6.3.1).

    Raises:
        SpecError: If the key is not an RSA key.
        VerificationError: If the certificate cannot be parsed.
    """
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
    from cryptography.x509.oid import NameOID

    certificate = load_certificate(certificate_pem)
    key = certificate.public_key()
    if not isinstance(key, RSAPublicKey):
        raise SpecError(f"expected a certificate with an RSA key, found {type(key).__name__}")
    numbers = key.public_numbers()
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return RsaPublicNumbers(
        n=_encode_base64url_uint(numbers.n),
        e=_encode_base64url_uint(numbers.e),
        common_name=str(names[0].value) if names else "",
    )


@lru_cache(maxsize=4)
def digest_public_keys(bundle: bytes) -> tuple[str, ...]:
    """Return a short digest of the public key of each certificate in a PEM bundle.

    The digest identifies a CA by its key, so that a reissued certificate counts as the same CA.
    """
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    keys = (
        c.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) for c in load_certificates(bundle)
    )
    return tuple(hashlib.sha256(key).hexdigest()[:12] for key in keys)


def _is_ca(certificate: x509.Certificate) -> bool:
    from cryptography import x509

    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return False


def _encode_base64url_uint(number: int) -> str:
    octets = number.to_bytes((number.bit_length() + 7) // 8, "big")
    return base64.urlsafe_b64encode(octets).rstrip(b"=").decode()
