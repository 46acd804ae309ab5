"""Renew a certificate through a node that holds the CA's key.

The requester signs a request with the certificate's private key. The signer returns a copy of the certificate with the
same content and key but a later expiry. The signer does not have to trust any field of the request, because the copy
grants only the access that the requester's valid certificate already grants.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING

from agents.errors import VerificationError
from agents.pki.expiry import compute_validity_period, get_issued_lifetime
from agents.pki.issue import get_subject_key_id
from agents.pki.keypair import Keypair, allow_long_common_names, is_signed_by, load_certificate, load_private_key
from agents.secret import Secret

if TYPE_CHECKING:
    from cryptography import x509

#: Prefix of the subject alternative name that holds the UID of a Node object, as a URN (RFC 4122).
NODE_UID_PREFIX = "urn:uuid:"


def build_renewal_csr(certificate_pem: bytes, key: Secret) -> bytes:
    """Return a PKCS#10 request in PEM format for renewing a certificate, signed with the certificate's key."""
    from cryptography import x509
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding

    with allow_long_common_names():
        builder = x509.CertificateSigningRequestBuilder().subject_name(load_certificate(certificate_pem).subject)
        return builder.sign(load_private_key(key), SHA256()).public_bytes(Encoding.PEM)


def renew_certificate(
    certificate_pem: bytes,
    request_pem: bytes,
    *,
    signer: Keypair,
    now: datetime,
    node_uid: str = "",
    trusted: bytes = b"",
) -> bytes:
    """Return a renewed copy of a certificate as PEM, valid from `now` for the same lifetime as the original.

    If `node_uid` is given, it becomes the copy's only subject alternative name. Pass it only for client certificates.
    `trusted` is a bundle of other CAs whose certificates `signer` renews, as it must during a rotation.

    Raises:
        VerificationError: If the certificate is not currently valid, was issued by none of these CAs or is a CA, or if
            the request is not signed with the certificate's key.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding

    certificate = load_certificate(certificate_pem)
    issuer = load_certificate(signer.certificate_pem)
    # Verify the signature first, because the certificate's content is safe to parse only after that.
    if not is_signed_by(certificate_pem, signer.certificate_pem + b"\n" + trusted):
        raise VerificationError(f"{certificate.subject.rfc4514_string()} is not signed by this node's CA")
    _validate_renewal(certificate, _load_csr(request_pem), now)
    start, end = compute_validity_period(get_issued_lifetime(certificate_pem), now)
    builder = (
        x509.CertificateBuilder()
        .subject_name(certificate.subject)
        .issuer_name(issuer.subject)
        .public_key(certificate.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
    )
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.AuthorityKeyIdentifier):
            if (key_id := get_subject_key_id(issuer)) is not None:
                authority = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)
                builder = builder.add_extension(authority, critical=False)
        elif not (node_uid and isinstance(extension.value, x509.SubjectAlternativeName)):
            builder = builder.add_extension(extension.value, critical=extension.critical)
    if node_uid:
        name = x509.UniformResourceIdentifier(f"{NODE_UID_PREFIX}{node_uid}")
        builder = builder.add_extension(x509.SubjectAlternativeName([name]), critical=False)
    return builder.sign(load_private_key(signer.key), SHA256()).public_bytes(Encoding.PEM)


def _load_csr(request_pem: bytes) -> x509.CertificateSigningRequest:
    from cryptography import x509

    try:
        return x509.load_pem_x509_csr(request_pem)
    except (ValueError, x509.InvalidVersion) as error:
        raise VerificationError("cannot parse the certificate signing request") from error


def _validate_renewal(certificate: x509.Certificate, request: x509.CertificateSigningRequest, now: datetime) -> None:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    subject = certificate.subject.rfc4514_string()
    if not certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc:
        raise VerificationError(
            f"{subject} is not currently valid: its validity period is {certificate.not_valid_before_utc} to "
            f"{certificate.not_valid_after_utc}"
        )
    try:
        is_ca = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        is_ca = False
    if is_ca:
        raise VerificationError(f"{subject} is a CA certificate and cannot be renewed by request from a node")
    try:
        is_signed_with_key = request.is_signature_valid and request.public_key() == certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        is_signed_with_key = False
    if not is_signed_with_key:
        raise VerificationError(f"the renewal request is not signed with the private key of {subject}")
