"""Read a certificate's validity period without a cryptography library, which would cost a daemon 10 MB.

The validity period has a fixed position in the DER encoding of X.509 (RFC 5280, section 4.1):

    Certificate ▸ TBSCertificate ▸ [version] serial algorithm issuer Validity subject …
    Validity ▸ notBefore notAfter
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from agents.errors import VerificationError

PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_SEQUENCE = 0x30
_VERSION = 0xA0
_UTC_TIME = 0x17
_GENERALIZED_TIME = 0x18


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateLifetime:
    """The validity period of a certificate, in UTC."""

    begin: datetime
    end: datetime
    #: True if the certificate is self-issued, which identifies it as a CA. CAs are not renewed.
    is_authority: bool


def read_validity_period(certificate_pem: bytes) -> tuple[datetime, datetime]:
    """Return (not_before, not_after) of the first certificate in a PEM, in UTC.

    Raises:
        VerificationError: If the certificate cannot be parsed.
    """
    first = next(_iter_lifetimes(certificate_pem))
    return first.begin, first.end


def read_certificate_lifetime(certificate_pem: bytes) -> CertificateLifetime:
    """Return the validity period of the first certificate in a PEM.

    A CA bundle also contains previous CAs, so for a bundle this returns the period that ends last.
    """
    lifetimes = _iter_lifetimes(certificate_pem)
    first = next(lifetimes)
    return max((first, *lifetimes), key=lambda lifetime: lifetime.end) if first.is_authority else first


def _iter_lifetimes(certificate_pem: bytes) -> Iterator[CertificateLifetime]:
    blocks = PEM_CERTIFICATE.findall(certificate_pem)
    if not blocks:
        raise VerificationError("no certificate found in the PEM data", code="certificate-unreadable")
    for block in blocks:
        try:
            ((_, certificate),) = _iter_der_elements(base64.b64decode(block))
            to_be_signed = next(content for tag, content in _iter_der_elements(certificate) if tag == _SEQUENCE)
            _, _, issuer, times, subject, *_ = (
                content for tag, content in _iter_der_elements(to_be_signed) if tag != _VERSION
            )
            begin, end = (_parse_der_time(tag, content) for tag, content in _iter_der_elements(times))
        except (ValueError, IndexError, StopIteration) as error:
            raise VerificationError(f"cannot parse a certificate: {error}", code="certificate-unreadable") from error
        yield CertificateLifetime(begin=begin, end=end, is_authority=issuer == subject)


def _iter_der_elements(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each DER element."""
    position = 0
    while position < len(content):
        tag = content[position]
        length = content[position + 1]
        position += 2
        if length & 0x80:
            size = length & 0x7F
            length = int.from_bytes(content[position : position + size], "big")
            position += size
        if position + length > len(content):
            raise ValueError("the DER data is truncated")
        yield tag, content[position : position + length]
        position += length


def _parse_der_time(tag: int, content: bytes) -> datetime:
    text = content.decode("ascii")
    if tag == _UTC_TIME:
        # UTCTime has a two-digit year, which covers 1950 to 2049.
        text = f"{'19' if text >= '50' else '20'}{text}"
    elif tag != _GENERALIZED_TIME:
        raise ValueError("the validity period is missing")
    if not text.endswith("Z"):
        raise ValueError(f"expected a UTC time such as 20260131235959Z, found {text!r}")
    # Avoid strptime, which imports the calendar and locale modules.
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}")
