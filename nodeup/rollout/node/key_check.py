"""Compare what this node's running servers trust and present with the keysets of a configuration.

A TLS handshake shows which certificate a server presents, and which CAs it accepts for clients.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from agents.errors import TransientError
from agents.host.protocol import Host
from agents.host.reading import read_bytes_if_exists
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from agents.kube.options import NODE_ADMIN_KUBECONFIG
from agents.net.tls import create_unverified_context
from agents.pki.keypair import is_signed_by, load_certificate
from agents.pki.keyset import Keyset
from nodeup.rollout.model.keys import SERVICE_ACCOUNT
from nodeup.rollout.model.tokens import compute_key_id, find_jwks_problems, read_key_id
from nodeup.spec.node import NodeSpec

_SERVERS = frozenset({"kubelet", "kube-apiserver", "kops-controller", "etcd"})
#: With rotateCertificates, the kubelet prefers this file to the certificate in its kubeconfig.
_ROTATED_KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"
_TOKEN_PATH = "/api/v1/namespaces/kube-system/serviceaccounts/default/token"  # noqa: S105 - a path
#: No service accepts a token for this audience. The lifetime is the shortest that is allowed.
_TOKEN_REQUEST = {"spec": {"audiences": ["node-agents.kops.k8s.io/key-check"], "expirationSeconds": 600}}

_TIMEOUT_SECONDS = 5
#: The record and message types of TLS 1.2.
_HANDSHAKE_RECORD = b"\x16"
_CERTIFICATE = b"\x0b"
_CERTIFICATE_REQUEST = b"\x0d"
_SERVER_HELLO_DONE = b"\x0e"


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsServer:
    """The certificates that a server names before the client has authenticated."""

    certificate_pem: bytes
    #: The subjects of the accepted CAs in DER format. Empty if the server names none, or requires TLS 1.3.
    client_cas: frozenset[bytes] = frozenset()


def check_running_keys(host: Host, spec: NodeSpec, keysets: Mapping[str, Keyset]) -> dict[str, tuple[str, ...]]:
    """Return the differences from each keyset. Raise TransientError if a server does not respond."""
    servers = dict(_probe_servers())
    expected = {"kubelet"}
    if spec.api_server:
        expected |= {"kube-apiserver", "etcd"} if spec.config.texts("etcdManifests") else {"kube-apiserver"}
    if missing := sorted(expected - {name.split()[0] for name in servers}):
        raise TransientError(f"cannot check the certificates of {', '.join(missing)}: no TLS port is open")
    if spec.kubelet.boolean("rotateCertificates") and (pem := read_bytes_if_exists(host, _ROTATED_KUBELET_CERTIFICATE)):
        servers[f"kubelet (delete {_ROTATED_KUBELET_CERTIFICATE} and restart it)"] = TlsServer(certificate_pem=pem)
    return {
        name: tuple(_check_tokens(host, keyset) if name == SERVICE_ACCOUNT else find_tls_problems(servers, keyset))
        for name, keyset in keysets.items()
    }


def find_tls_problems(servers: Mapping[str, TlsServer], keyset: Keyset) -> Iterator[str]:
    """Yield how the servers differ from a keyset. A server that has none of its CAs does not use it."""
    items = [item for item in keyset.items if item.certificate_pem]
    subjects = {item.id: load_certificate(item.certificate_pem).subject.public_bytes() for item in items}
    trusted = {subjects[item.id] for item in items if item.distrusted_at is None}
    for name, server in servers.items():
        issuers = [item.id for item in items if is_signed_by(server.certificate_pem, item.certificate_pem)]
        if issuers and keyset.primary.id not in issuers:
            yield f"{name} presents a certificate from key {issuers[0]}"
        if server.client_cas.isdisjoint(subjects.values()):
            continue
        for key, subject in subjects.items():
            if (subject in trusted) != (subject in server.client_cas):
                yield f"{name} {'does not trust' if subject in trusted else 'still trusts'} key {key}"


def probe_tls(address: tuple[str, int]) -> TlsServer | None:
    """Return what the server reveals, or None if it does not use TLS. Raise OSError if it does not respond."""
    messages = _read_server_messages(address)
    if _CERTIFICATE not in messages:
        try:
            return TlsServer(certificate_pem=ssl.get_server_certificate(address, timeout=_TIMEOUT_SECONDS).encode())
        except ssl.SSLError, ConnectionResetError:
            return None
    _, leaf = next(_split(messages[_CERTIFICATE][3:], header=0, length=3))
    names = b""
    if request := messages.get(_CERTIFICATE_REQUEST):
        _algorithms, (_, names) = _split(request[1 + request[0] :], header=0, length=2)
    return TlsServer(
        certificate_pem=ssl.DER_cert_to_PEM_cert(leaf).encode(),
        client_cas=frozenset(name for _, name in _split(names, header=0, length=2)),
    )


def _probe_servers() -> Iterator[tuple[str, TlsServer]]:
    for name, address in sorted(_list_listeners()):
        try:
            server = probe_tls(address)
        except OSError as error:
            raise TransientError(f"cannot check the certificates of {name}: {error}") from error
        if server is not None:
            yield name, server


def _list_listeners() -> Iterator[tuple[str, tuple[str, int]]]:
    import psutil

    for connection in psutil.net_connections("tcp"):
        if connection.status == psutil.CONN_LISTEN and connection.pid and connection.laddr:
            with suppress(psutil.NoSuchProcess):
                if (name := psutil.Process(connection.pid).name()) in _SERVERS:
                    ip, port = connection.laddr
                    yield f"{name} on port {port}", ("127.0.0.1" if ip in {"::", "0.0.0.0"} else ip, port)  # noqa: S104


def _check_tokens(host: Host, keyset: Keyset) -> Iterator[str]:
    # This kubeconfig points to the node's own API server.
    with KubeApi(read_kubeconfig_access(host, NODE_ADMIN_KUBECONFIG)) as api:
        token = api.create(_TOKEN_PATH, _TOKEN_REQUEST)["status"]["token"]
        jwks = api.get_text("/openid/v1/jwks")
    yield from (f"kube-apiserver {problem}" for problem in find_jwks_problems(jwks.encode(), keyset))
    if read_key_id(token.encode()) != compute_key_id(keyset.primary):
        yield f"kube-apiserver does not sign tokens with key {keyset.primary.id}"


def _read_server_messages(address: tuple[str, int]) -> dict[bytes, bytes]:
    """Return the server's handshake messages by type, or nothing if it rejects TLS 1.2.

    The ssl module does not expose the certificate request, but TLS 1.2 sends it unencrypted.
    """
    context = create_unverified_context()
    hello = ssl.MemoryBIO()
    received = b""
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    with socket.create_connection(address, _TIMEOUT_SECONDS) as stream, suppress(ConnectionResetError):
        stream.sendall(hello.read())
        while (chunk := stream.recv(1 << 16)) and (received := received + chunk).startswith(_HANDSHAKE_RECORD):
            records = b"".join(body for _, body in _split(received, header=3, length=2))
            if _SERVER_HELLO_DONE in (messages := dict(_split(records, header=1, length=3))):
                return messages
    return {}


def _split(content: bytes, *, header: int, length: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the header and the body of each complete item. The arguments are the sizes of its first two fields."""
    start = header + length
    while len(content) >= (end := start + int.from_bytes(content[header:start])):
        yield content[:header], content[start:end]
        content = content[end:]
