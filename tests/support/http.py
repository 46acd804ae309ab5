"""A small HTTP server on loopback that calls a test's handler and records all requests."""

from __future__ import annotations

import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A received HTTP request. Header names are in lower case."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FakeResponse:
    """An HTTP response to send.

    If `claimed_bytes` is set, it is sent as the Content-Length, and the connection is closed after the shorter body.
    """

    status: int = 200
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    claimed_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpServer:
    """A running server's URL, and the requests that it has received so far."""

    url: str
    requests: list[Request]


def _read_body(handler: BaseHTTPRequestHandler) -> bytes | None:
    """Return a request's body, or None if the client disconnected while sending it."""
    if handler.headers.get("Transfer-Encoding", "").lower() != "chunked":
        return handler.rfile.read(int(handler.headers.get("Content-Length", "0")))
    chunks = []
    while line := handler.rfile.readline():
        size = int(line.split(b";")[0], 16)
        chunks.append(handler.rfile.read(size))
        handler.rfile.readline()
        if size == 0:
            return b"".join(chunks)
    return None


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    #: Tests race up to sixteen threads, which exceeds the default backlog of five.
    request_queue_size = 128

    def handle_error(self, request: object, client_address: object) -> None:
        """Print the exception, unless the client disconnected. Crash tests kill their clients."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


@contextmanager
def http_server(
    answer: Callable[[Request], FakeResponse],
    *,
    tls: ssl.SSLContext | None = None,
    address: tuple[str, int] = ("127.0.0.1", 0),
) -> Iterator[HttpServer]:
    """Serve until the block exits, over TLS if `tls` is given. `answer` is called in the server's threads."""
    requests: list[Request] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        # Headers and body are separate writes. With Nagle's algorithm, the second would wait for the first one's ACK.
        disable_nagle_algorithm = True

        def respond(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = _read_body(self)
            if body is None:
                self.close_connection = True
                return
            request = Request(method=self.command, path=self.path, headers=headers, body=body)
            requests.append(request)
            response = answer(request)
            self.send_response(response.status)
            for name, value in response.headers.items():
                self.send_header(name, value)
            self.send_header(
                "Content-Length", str(len(response.body) if response.claimed_bytes is None else response.claimed_bytes)
            )
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(response.body)
            self.close_connection = response.claimed_bytes is not None or self.close_connection

        # http.server dispatches to these method names.
        do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = do_DELETE = respond  # noqa: N815

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the signature of the standard library
            pass

    server = _Server(address, Handler)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(
        target=server.serve_forever, kwargs={"poll_interval": 0.02}, name="http-server", daemon=True
    )
    thread.start()
    try:
        yield HttpServer(url=f"{'https' if tls else 'http'}://{address[0]}:{server.server_port}", requests=requests)
    finally:
        server.shutdown()
        thread.join(timeout=10)
        server.server_close()
