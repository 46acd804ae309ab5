"""Generate private keys, and load and verify PEM keys and certificates. See `agents.pki.issue` for issuing."""

from __future__ import annotations

import itertools
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from agents.errors import VerificationError
from agents.secret import Secret

# Each function imports cryptography lazily, because the import takes 42 ms of the 150 ms startup budget.
if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.x509 import Certificate

    PrivateKey = RSAPrivateKey | EllipticCurvePrivateKey

#: PEM labels of PKCS#8, PKCS#1 and SEC1 keys. As in kops, other blocks such as "EC PARAMETERS" are skipped.
_KEY_LABELS = (b"PRIVATE KEY", b"RSA PRIVATE KEY", b"EC PRIVATE KEY")


@dataclass(frozen=True, slots=True, kw_only=True)
class Keypair:
    """A PEM certificate and its private key. If the PEM has several certificates, the first is used."""

    certificate_pem: bytes
    key: Secret


#: The key size that kops uses for CAs and certificates (`KOPS_RSA_PRIVATE_KEY_SIZE`). Upstream etcd-manager uses 4096
#: bits for leaf certificates (see decision 0010).
RSA_BITS = 2048


def generate_rsa_key(bits: int = RSA_BITS) -> Secret:
    """Generate an RSA key in PKCS#1 PEM, the format that kops and etcd-manager write."""
    from cryptography.hazmat.primitives.asymmetric import rsa

    return _export_traditional_pem(rsa.generate_private_key(public_exponent=65537, key_size=bits))


def generate_ec_key() -> Secret:
    """Generate a P-256 key in SEC1 PEM, for leaf certificates.

    This takes well under a millisecond, compared with tens to hundreds of milliseconds for RSA.
    """
    from cryptography.hazmat.primitives.asymmetric import ec

    return _export_traditional_pem(ec.generate_private_key(ec.SECP256R1()))


def load_private_key(key: Secret, *, validated: bool = True) -> PrivateKey:
    """Load the first private key in a PEM.

    With `validated`, the parameters of an RSA key are checked for consistency. Otherwise a corrupt key may be returned.
    The primality test is always skipped, because it takes 40 to 70 ms and nodeup loads forty keys on a control-plane
    node.

    Raises:
        VerificationError: If the key is missing, corrupt, or neither RSA nor EC.
    """
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    # Sort the blocks by offset to find the first key. Offsets are unique.
    blocks = sorted(
        block for label in _KEY_LABELS for block in itertools.islice(_iter_pem_blocks(key.reveal(), label), 1)
    )
    if not blocks:
        raise VerificationError("no private key found in the PEM data", code="key-unreadable")
    try:
        loaded = load_pem_private_key(blocks[0][1], password=None, unsafe_skip_rsa_key_validation=True)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise VerificationError("the private key's PEM block is corrupt or encrypted", code="key-unreadable") from error
    if not isinstance(loaded, RSAPrivateKey | EllipticCurvePrivateKey):
        raise VerificationError(f"expected an RSA or EC key, found {type(loaded).__name__}", code="key-unreadable")
    if validated and isinstance(loaded, RSAPrivateKey) and not _is_consistent_rsa_key(loaded):
        raise VerificationError(
            "the private key is corrupt: its RSA parameters are inconsistent", code="key-unreadable"
        )
    return loaded


def get_rsa_key_size(key: Secret) -> int:
    """Return an RSA key's size in bits, or 0 for an EC key. Raise VerificationError for an invalid key."""
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

    loaded = load_private_key(key, validated=False)
    return loaded.key_size if isinstance(loaded, RSAPrivateKey) else 0


def load_certificate(pem: bytes) -> Certificate:
    """Load the first certificate in a PEM. Raise VerificationError if it is missing or corrupt."""
    certificates = load_certificates(pem)
    if not certificates:
        raise VerificationError("no certificate found in the PEM data", code="certificate-unreadable")
    return certificates[0]


def load_certificates(pem: bytes) -> tuple[Certificate, ...]:
    """Load all certificates of a PEM bundle in order, skipping other text.

    Raises:
        VerificationError: If a certificate is corrupt.
    """
    from cryptography import x509

    try:
        with allow_long_common_names():
            certificates = tuple(
                x509.load_pem_x509_certificate(block) for _, block in _iter_pem_blocks(pem, b"CERTIFICATE")
            )
            # Access the names now, because cryptography parses them lazily and raises errors or warnings on first
            # access.
            _ = [(certificate.subject, certificate.issuer) for certificate in certificates]
    except (ValueError, x509.InvalidVersion) as error:
        raise VerificationError(
            f"a certificate's PEM block is corrupt: {error}", code="certificate-unreadable"
        ) from error
    return certificates


def _iter_pem_blocks(pem: bytes, label: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and content of each complete PEM block with this label."""
    begin = b"-----BEGIN %s-----" % label
    end = b"-----END %s-----" % label
    start = pem.find(begin)
    while start >= 0 and (stop := pem.find(end, start)) >= 0:
        stop += len(end)
        yield start, pem[start:stop]
        start = pem.find(begin, stop)


@contextmanager
def allow_long_common_names() -> Iterator[None]:
    """Suppress cryptography's warning about common names longer than RFC 5280's limit of 64 characters.

    A kubelet's common name is "system:node:" plus a hostname of up to 63 characters. Go and OpenSSL accept such names.
    """
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message="Attribute's length must be")
        yield


def get_common_name(certificate: Certificate) -> str:
    """Return the common name of a certificate's subject. Several names are joined with commas."""
    from cryptography.x509.oid import NameOID

    with allow_long_common_names():
        return ", ".join(str(name.value) for name in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME))


def get_alternate_names(certificate: Certificate) -> tuple[str, ...]:
    """Return a certificate's subject alternative names, or () if it has none or they cannot be parsed."""
    from cryptography import x509

    try:
        extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return ()
    return tuple(str(name.value) for name in extension.value)


def export_public_key_pem(key: Secret) -> bytes:
    """Return the public key of a private key as SPKI PEM ("PUBLIC KEY")."""
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return load_private_key(key).public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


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


def is_matching_key(certificate_pem: bytes, key: Secret) -> bool:
    """Return True if `key` is the certificate's private key. An RSA key with inconsistent parameters never matches.

    Raises:
        VerificationError: If the certificate or the key cannot be parsed.
    """
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    private = load_private_key(key, validated=False)
    public_der = export_certificate_key_der(certificate_pem)
    if isinstance(private, RSAPrivateKey) and not _is_consistent_rsa_key(private):
        return False
    return private.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) == public_der


def is_signed_by(certificate_pem: bytes, authorities: bytes) -> bool:
    """Return True if a CA in the PEM bundle `authorities` signed the certificate.

    Raises:
        VerificationError: If the certificate or the bundle cannot be parsed.
    """
    certificate = load_certificate(certificate_pem)
    return any(is_issued_by(certificate, issuer) for issuer in load_certificates(authorities))


def is_issued_by(certificate: Certificate, issuer: Certificate) -> bool:
    """Return True if `issuer` signed the certificate. Return False if the signature cannot be verified."""
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _is_consistent_rsa_key(key: RSAPrivateKey) -> bool:
    """Return True if an RSA key's parameters are consistent with its primes (RFC 8017, section 3.2)."""
    numbers = key.private_numbers()
    public = numbers.public_numbers
    p = numbers.p
    q = numbers.q
    d = numbers.d
    return (
        min(p, q) > 1
        and p * q == public.n
        and public.e * d % (p - 1) == public.e * d % (q - 1) == 1
        and (numbers.dmp1, numbers.dmq1) == (d % (p - 1), d % (q - 1))
        and numbers.iqmp * q % p == 1
    )


def _export_traditional_pem(key: PrivateKey) -> Secret:
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    return Secret(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
