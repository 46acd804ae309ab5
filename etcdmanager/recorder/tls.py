"""Create a client for etcd with its TLS files, and explain why a connection failed.

gRPC does not report which file is invalid, and reports most other causes as "Socket closed" or "Handshake failed". The
diagnosis therefore repeats the handshake. It sends no credentials other than the client certificate.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from agents.errors import AccessError, VerificationError
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from agents.net.ca_bundle import find_system_ca_bundle
from agents.net.tls import create_client_context, create_unverified_context, load_client_certificate
from agents.pki.certificate_details import CertificateFacts, read_certificate_facts
from agents.secret import Secret
from agents.values.timestamps import format_second
from etcdmanager.etcd.client import ClientTls, EtcdClient, EtcdLogin
from etcdmanager.recorder.connection import EtcdConnection, uses_tls

_PEM_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)

_TIMEOUT_SECONDS = 2
#: X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED in OpenSSL's x509_vfy.h.
_VALIDITY_ERRORS = frozenset({9, 10})
#: X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH.
_NAME_ERRORS = frozenset({62, 64})
_RENEWAL_HINT = "renew the certificate, or correct this machine's clock"

#: A cause and its fix.
_Finding = tuple[str, str]


def create_client(connection: EtcdConnection, endpoint: str) -> EtcdClient:
    """Return a client for one endpoint. Every call reads the certificate files, so that renewals take effect.

    Raises:
        AgentError: If a file is unreadable or invalid, or if the key does not belong to the certificate. That can be
            temporary, while a certificate is being renewed.
    """
    tls = _load_client_tls(connection, endpoint) if uses_tls(endpoint) else None
    login = None if connection.secret is None else EtcdLogin(user=connection.user, secret=connection.secret)
    return EtcdClient([endpoint], tls=tls, login=login, diagnose=partial(_diagnose, connection, endpoint, tls))


def _load_client_tls(settings: EtcdConnection, endpoint: str) -> ClientTls:
    authorities = b""
    if ca_file := settings.ca_file:
        authorities = _read_pem(ca_file, "CA certificate", b"CERTIFICATE")
        try:
            create_client_context(authorities)
        except ssl.SSLError as error:
            raise _make_error(f"etcd's CA certificate {ca_file} is corrupt") from error
    elif isinstance(bundle := find_system_ca_bundle(), str):
        authorities = _read_pem(bundle, "CA certificate", b"CERTIFICATE")
    certificate, key = _load_keypair(settings) if settings.certificate_file else (b"", Secret(b""))
    # Like etcd's own client, expect the name of a Unix socket in the certificate.
    socket_name = PurePosixPath(endpoint).name.partition(":")[0] if endpoint.startswith("unixs:") else None
    return ClientTls(
        ca_pem=authorities, certificate_pem=certificate, key=key, server_name=settings.server_name or socket_name
    )


def _diagnose(settings: EtcdConnection, endpoint: str, tls: ClientTls | None) -> AccessError | None:
    """Return an error that names the cause, or None if etcd is unreachable or TLS is not the cause. This blocks."""
    if endpoint.startswith("unix"):
        return None
    try:
        finding = _check_plain_endpoint(endpoint) if tls is None else _check_tls_endpoint(settings, endpoint, tls)
    except OSError, UnicodeError, VerificationError:
        return None
    if finding is None:
        return None
    return AccessError(f"cannot connect to etcd at {endpoint}: {finding[0]}", code="etcd-tls", hint=finding[1])


def _load_keypair(settings: EtcdConnection) -> tuple[bytes, Secret]:
    certificate_file = settings.certificate_file
    key_file = settings.key_file
    certificate = _read_pem(certificate_file, "client certificate", b"CERTIFICATE")
    key = Secret(_read_pem(key_file, "client key", b"PRIVATE KEY"))
    if re.search(rb"BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED", key.reveal()):
        raise _make_error(f"etcd's client key {key_file} is protected by a passphrase", "decrypt it with openssl pkey")
    try:
        load_client_certificate(create_unverified_context(), certificate, key)
    except ssl.SSLError as error:
        if error.reason in {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:
            raise _make_error(f"the key {key_file} does not belong to the certificate {certificate_file}") from error
        raise _make_error(f"cannot load {certificate_file} and {key_file}: {error.reason or 'corrupt PEM'}") from error
    return certificate, key


def _read_pem(path: str, what: str, label: bytes) -> bytes:
    """Return the blocks whose label ends with `label`, without the marks and spaces that editors add."""
    with translate_os_errors(f"read etcd's {what}", path):
        content = read_user_file(Path(path))
    blocks = [block[0] for block in _PEM_BLOCK.finditer(content) if block[1].endswith(label)]
    if not blocks:
        raise _make_error(f"etcd's {what} {path} has no {label.decode().lower()} in PEM format")
    return b"".join(line.strip() + b"\n" for block in blocks for line in block.splitlines() if line.strip())


def _make_error(message: str, hint: str = "check --cacert, --cert and --key") -> AccessError:
    return AccessError(message, code="etcd-tls", hint=hint)


def _check_plain_endpoint(endpoint: str) -> _Finding | None:
    try:
        with _shake_hands(endpoint, create_unverified_context(), None):
            pass
    except ssl.SSLError as error:
        if not _is_alert(error):
            return None
    return "the server expects TLS", f"use https://{urlsplit(endpoint).netloc}, with --cacert, --cert and --key"


def _check_tls_endpoint(settings: EtcdConnection, endpoint: str, tls: ClientTls) -> _Finding | None:
    try:
        with _shake_hands(endpoint, create_client_context(tls.ca_pem or None), tls) as stream:
            # In TLS 1.3, the server rejects a client certificate only after the handshake.
            stream.recv(1)
    except ssl.SSLCertVerificationError as error:
        return _explain_server_certificate(settings, endpoint, tls, error)
    except (ssl.SSLError, ConnectionResetError) as error:
        if isinstance(error, ssl.SSLError) and _is_alert(error):
            return _explain_alert(settings, tls, error)
        if _responds_without_tls(endpoint):
            return "the server does not use TLS", f"use http://{urlsplit(endpoint).netloc}"
    return None


def _explain_server_certificate(
    settings: EtcdConnection, endpoint: str, tls: ClientTls, error: ssl.SSLCertVerificationError
) -> _Finding:
    with _shake_hands(endpoint, create_unverified_context(), tls) as stream:
        server = read_certificate_facts(ssl.DER_cert_to_PEM_cert(stream.getpeercert(True) or b"").encode())[0]
    if error.verify_code in _NAME_ERRORS:
        wanted = tls.server_name or urlsplit(endpoint).hostname
        return (
            f"the server's certificate is not valid for {wanted}, only for: {', '.join(server.names) or 'no name'}",
            "use one of these names in --endpoints, or pass it with --tls-server-name",
        )
    authorities = settings.ca_file or "the system's CAs"
    if error.verify_code in _VALIDITY_ERRORS:
        if problem := _describe_invalid_period(server):
            return f"the server's certificate {problem}", _RENEWAL_HINT
        return f"a CA certificate in {authorities} has expired or is not valid yet", _RENEWAL_HINT
    return (
        (
            f"the server's certificate, issued by {server.issuer}, cannot be verified with {authorities} "
            f"({error.verify_message})"
        ),
        "pass etcd's CA with --cacert; it usually differs from the CA of Kubernetes",
    )


def _explain_alert(settings: EtcdConnection, tls: ClientTls, error: ssl.SSLError) -> _Finding:
    if "PROTOCOL_VERSION" in error.reason:
        return "the server accepts no common TLS version", "check etcd's --tls-min-version and --tls-max-version"
    if not tls.certificate_pem:
        return "the server requires a client certificate", "pass --cert and --key"
    client = read_certificate_facts(tls.certificate_pem)[0]
    if problem := _describe_invalid_period(client):
        return f"the client certificate {settings.certificate_file} {problem}", _RENEWAL_HINT
    return (
        (
            f"the server rejected the client certificate {settings.certificate_file}, issued by {client.issuer} "
            f"({error.reason})"
        ),
        "use a certificate for client authentication from the CA in etcd's --trusted-ca-file",
    )


def _describe_invalid_period(certificate: CertificateFacts) -> str:
    now = datetime.now(UTC)
    if now > certificate.not_after:
        return f"expired at {format_second(certificate.not_after)}"
    return f"is not valid before {format_second(certificate.not_before)}" if now < certificate.not_before else ""


def _is_alert(error: ssl.SSLError) -> bool:
    return "ALERT" in (error.reason or "")


def _responds_without_tls(endpoint: str) -> bool:
    with suppress(OSError), _connect(endpoint) as stream:
        stream.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        # Go's HTTPS servers respond to plain HTTP with the status 400.
        return stream.recv(12) in {b"HTTP/1.0 200", b"HTTP/1.1 200"}
    return False


@contextmanager
def _shake_hands(endpoint: str, context: ssl.SSLContext, tls: ClientTls | None) -> Iterator[ssl.SSLSocket]:
    if tls is not None and tls.certificate_pem:
        load_client_certificate(context, tls.certificate_pem, tls.key)
    name = (tls.server_name if tls else None) or urlsplit(endpoint).hostname
    with _connect(endpoint) as plain, context.wrap_socket(plain, server_hostname=name) as stream:
        yield stream


def _connect(endpoint: str) -> socket.socket:
    url = urlsplit(endpoint)
    return socket.create_connection((url.hostname, url.port or 0), timeout=_TIMEOUT_SECONDS)
