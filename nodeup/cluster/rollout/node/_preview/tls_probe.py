"""Read from a TLS handshake which certificate a server presents, and which CAs it accepts for clients."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from agents.net.tls import create_unverified_context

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


def probe_tls(address: tuple[str, int]) -> TlsServer | None:
    """Return what the server reveals, or None if it does not use TLS. Raise OSError if it does not respond."""
    messages = _read_server_messages(address)
    if _CERTIFICATE not in messages:
        try:
            return TlsServer(certificate_pem=ssl.get_server_certificate(address, timeout=_TIMEOUT_SECONDS).encode())
        except (ssl.SSLError, ConnectionResetError):
            return None
    _, leaf = next(_split(messages[_CERTIFICATE][3:], header=0, length=3))
    names = b""
    if request := messages.get(_CERTIFICATE_REQUEST):
        _algorithms, (_, names) = _split(request[1 + request[0] :], header=0, length=2)
    return TlsServer(
        certificate_pem=ssl.DER_cert_to_PEM_cert(leaf).encode(),
        client_cas=frozenset(name for _, name in _split(names, header=0, length=2)),
    )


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
