"""The VPC's DNS resolver: A records only, over UDP (RFC 1035)."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from socketserver import BaseRequestHandler, UDPServer

_HEADER = struct.Struct("!HHHHHH")
_TYPE_A = 1
#: An authoritative response with recursion available, and the code for a name that does not exist.
_RESPONSE_FLAGS = 0x8580
_NXDOMAIN = 3
#: A pointer to the name in the question, type A, class IN, a TTL of five seconds, and the length of an address.
_A_RECORD = struct.pack("!HHHIH", 0xC000 | _HEADER.size, _TYPE_A, 1, 5, 4)


@contextmanager
def serve_dns(address: str, lookup: Callable[[str], Sequence[str]]) -> Iterator[None]:
    """Serve DNS until the block exits. `lookup` returns the addresses of a name, or none if the name does not exist."""

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            query, connection = self.request
            connection.sendto(_build_response(query, lookup), self.client_address)

    with UDPServer((address, 53), Handler) as server:
        threading.Thread(target=server.serve_forever, name="dns", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def _build_response(query: bytes, lookup: Callable[[str], Sequence[str]]) -> bytes:
    labels = []
    position = _HEADER.size
    while length := query[position]:
        labels.append(query[position + 1 : position + 1 + length].decode().lower())
        position += 1 + length
    (record_type,) = struct.unpack_from("!H", query, position + 1)
    addresses = lookup(".".join(labels))
    records = [_A_RECORD + socket.inet_aton(address) for address in addresses if record_type == _TYPE_A]
    flags = _RESPONSE_FLAGS | (0 if addresses else _NXDOMAIN)
    return (
        _HEADER.pack(_HEADER.unpack_from(query)[0], flags, 1, len(records), 0, 0)
        + query[_HEADER.size : position + 5]
        + b"".join(records)
    )
