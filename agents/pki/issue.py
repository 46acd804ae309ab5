"""Issue X.509 certificates signed by a CA. `agents.pki.expiry` decides when a new certificate is needed.

    usage           key usage                             extended key usage
    CLIENT          digital signature                     client
    SERVER          digital signature, key encipherment   server
    CLIENT_SERVER   digital signature, key encipherment   client, server
    CA              certificate sign, CRL sign            -                     (basic constraints: CA)

kops' pkg/pki sets the same usages, so these certificates are interchangeable with upstream's.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import TYPE_CHECKING

from agents.errors import InvariantError, SpecError, VerificationError
from agents.pki.keypair import Keypair, allow_long_common_names, is_matching_key, load_certificate, load_private_key
from agents.secret import Secret

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.x509.oid import ObjectIdentifier

    from agents.pki.keypair import PrivateKey


#: Maximum length of a common name (ub-common-name in RFC 5280).
_MAX_COMMON_NAME_LENGTH = 64


class CertificateUsage(Enum):
    """The purpose of a certificate. The values are the names that kops uses."""

    CLIENT = "client"
    SERVER = "server"
    CLIENT_SERVER = "clientServer"
    CA = "ca"


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateRequest:
    """The subject, alternative names and usage of a certificate to be issued."""

    common_name: str
    organization: tuple[str, ...] = ()
    #: DNS names and IP addresses. An entry that parses as an IP address is treated as one, and duplicates are ignored.
    alternate_names: tuple[str, ...] = ()
    usage: CertificateUsage = CertificateUsage.CLIENT


def issue_certificate(
    request: CertificateRequest, *, signer: Keypair, key: Secret, not_before: datetime, not_after: datetime
) -> bytes:
    """Issue a certificate for `key`, signed by `signer`, and return only the leaf certificate as PEM.

    The serial number is random. The times must be timezone-aware and have a resolution of one second. They are not
    limited to the signer's validity period, so the caller must make sure that the leaf does not outlive its CA.

    Raises:
        SpecError: If a name is not valid in a certificate.
        VerificationError: If the signer's key does not match its certificate.
    """
    issuer = load_certificate(signer.certificate_pem)
    if not is_matching_key(signer.certificate_pem, signer.key):
        raise VerificationError(
            f"the private key of CA {issuer.subject.rfc4514_string()!r} does not match its certificate",
            code="ca-mismatch",
        )
    builder = _prepare_certificate(request, load_private_key(key), not_before, not_after)
    return _sign(builder, issuer=issuer.subject, key_id=get_subject_key_id(issuer), key=load_private_key(signer.key))


def create_self_signed_ca(
    common_name: str, *, key: Secret, not_before: datetime, not_after: datetime, serial: int | None = None
) -> bytes:
    """Create a self-signed CA certificate and return it as PEM.

    `serial` is random if None. It becomes the certificate's ID in a keyset, which orders its items by ID.
    """
    request = CertificateRequest(common_name=common_name, usage=CertificateUsage.CA)
    return create_self_signed_certificate(request, key=key, not_before=not_before, not_after=not_after, serial=serial)


def create_self_signed_certificate(
    request: CertificateRequest, *, key: Secret, not_before: datetime, not_after: datetime, serial: int | None = None
) -> bytes:
    """Create a self-signed certificate as PEM, for a CA or for a leaf that the peer pins in advance."""
    own_key = load_private_key(key)
    builder = _prepare_certificate(request, own_key, not_before, not_after, serial=serial)
    return _sign(builder, issuer=_build_subject(request), key_id=None, key=own_key)


def get_key_usages(usage: CertificateUsage) -> frozenset[str]:
    """Return the key usages for a certificate type, as field names of cryptography's x509.KeyUsage."""
    match usage:
        case CertificateUsage.CA:
            return frozenset({"key_cert_sign", "crl_sign"})
        case CertificateUsage.CLIENT:
            return frozenset({"digital_signature"})
        case CertificateUsage.SERVER | CertificateUsage.CLIENT_SERVER:
            return frozenset({"digital_signature", "key_encipherment"})


def get_extended_key_usages(usage: CertificateUsage) -> tuple[ObjectIdentifier, ...]:
    """Return the extended key usages for a certificate type."""
    from cryptography.x509.oid import ExtendedKeyUsageOID

    match usage:
        case CertificateUsage.CA:
            return ()
        case CertificateUsage.CLIENT:
            return (ExtendedKeyUsageOID.CLIENT_AUTH,)
        case CertificateUsage.SERVER:
            return (ExtendedKeyUsageOID.SERVER_AUTH,)
        case CertificateUsage.CLIENT_SERVER:
            return (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)


def parse_alternate_name(text: str) -> x509.GeneralName:
    """Parse a subject alternative name as an IP address if possible, or otherwise as a DNS name.

    Raises:
        SpecError: If a DNS name is not ASCII.
    """
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        pass
    try:
        return x509.DNSName(text)
    except ValueError as error:
        raise SpecError(f"invalid alternative name {text!r}: expected an IP address or an ASCII DNS name") from error


def _prepare_certificate(
    request: CertificateRequest,
    key: PrivateKey,
    not_before: datetime,
    not_after: datetime,
    *,
    serial: int | None = None,
) -> x509.CertificateBuilder:
    from cryptography import x509

    if not_after <= not_before:
        raise InvariantError(
            f"certificate {request.common_name!r} would expire ({not_after}) before it becomes valid ({not_before})"
        )
    builder = (
        x509.CertificateBuilder()
        .subject_name(_build_subject(request))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number() if serial is None else serial)
        .not_valid_before(not_before)
        .not_valid_after(not_after)
        .add_extension(_build_key_usage(request.usage), critical=True)
        .add_extension(x509.BasicConstraints(ca=request.usage is CertificateUsage.CA, path_length=None), critical=True)
    )
    if request.usage is CertificateUsage.CA:
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    if extended := get_extended_key_usages(request.usage):
        builder = builder.add_extension(x509.ExtendedKeyUsage(extended), critical=False)
    if request.alternate_names:
        names = dict.fromkeys(parse_alternate_name(text) for text in request.alternate_names)
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder


def _sign(
    builder: x509.CertificateBuilder, *, issuer: x509.Name, key_id: x509.SubjectKeyIdentifier | None, key: PrivateKey
) -> bytes:
    from cryptography import x509
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding

    builder = builder.issuer_name(issuer)
    if key_id is not None:
        builder = builder.add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id), critical=False
        )
    return builder.sign(key, SHA256()).public_bytes(Encoding.PEM)


def get_subject_key_id(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier | None:
    """Return the identifier of a certificate's key, or None if the certificate has none."""
    from cryptography import x509

    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return None


def _build_subject(request: CertificateRequest) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    try:
        with allow_long_common_names():
            organizations = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, name) for name in request.organization]
            # Skip validation only for names that exceed RFC 5280's limit, which occurs for kubelets on hosts with long
            # names.
            common_name = x509.NameAttribute(
                NameOID.COMMON_NAME, request.common_name, _validate=len(request.common_name) <= _MAX_COMMON_NAME_LENGTH
            )
            return x509.Name([*organizations, common_name])
    except ValueError as error:
        raise SpecError(f"invalid certificate subject {request.common_name!r}: {error}") from error


def _build_key_usage(usage: CertificateUsage) -> x509.KeyUsage:
    from cryptography import x509

    usages = get_key_usages(usage)
    return x509.KeyUsage(
        digital_signature="digital_signature" in usages,
        content_commitment=False,
        key_encipherment="key_encipherment" in usages,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign="key_cert_sign" in usages,
        crl_sign="crl_sign" in usages,
        encipher_only=False,
        decipher_only=False,
    )
