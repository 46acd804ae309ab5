"""A small threaded HTTP and HTTPS server that hands each request to a function."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.aws.region.calls import Call


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


@contextmanager
def serve_http(
    address: str, port: int, respond: Callable[[Call, str], Response], tls: ssl.SSLContext | None = None
) -> Iterator[None]:
    """Serve until the block ends. `respond` gets the request and the client's address."""
    server = _Server((address, port), _Handler)
    server.respond = respond
    server.tls = tls
    threading.Thread(target=server.serve_forever, name=f"server-{address}:{port}", daemon=True).start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


class _Server(ThreadingHTTPServer):
    request_queue_size = 256
    respond: Callable[[Call, str], Response]
    tls: ssl.SSLContext | None

    def server_bind(self) -> None:
        # Overridden to skip the base class's DNS lookup of the address.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)

    def finish_request(self, request: Any, client_address: Any) -> None:
        # The handshake runs in the connection's own thread, because a machine may lose power in the middle of it.
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) if self.tls else request as connection:
            super().finish_request(connection, client_address)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    #: S3 closes idle connections after about this many seconds.
    timeout = 20
    server: _Server

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        headers = {name.lower(): ",".join(self.headers.get_all(name, ())) for name in self.headers}
        chunked = "chunked" in headers.get("transfer-encoding", "")
        body = read_chunks(self.rfile) if chunked else self.rfile.read(int(headers.get("content-length", "0")))
        response = self.server.respond(
            Call(method=self.command, path=path, query=query, headers=headers, body=body), self.client_address[0]
        )
        self.send_response_only(response.status)
        fields = {"date": self.date_time_string(), "content-length": str(len(response.body))}
        for name, value in (fields | {name.lower(): value for name, value in response.headers.items()}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 - names of the base class

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - signature of the base class
        pass


def read_chunks(stream: Any) -> bytes:
    """Decode a body in chunked transfer coding or in S3's aws-chunked coding, and discard its trailers."""
    parts = []
    while size := int(stream.readline().partition(b";")[0], 16):
        parts.append(stream.read(size))
        stream.readline()
    while stream.readline().strip():
        pass
    return b"".join(parts)
