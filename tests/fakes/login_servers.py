"""An API server that reports who logged in, and proxies in front of it.

As kube-apiserver does (k8s.io/apiserver, pkg/authentication/request/x509), the server authenticates each request, not
the connection. The proxies follow RFC 9110 (CONNECT), RFC 1928 and RFC 1929, and relay only to that server.
"""

from __future__ import annotations

import base64
import json
import select
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from urllib.parse import urlsplit

#: What a server saw of a request: path, host, sni, certificate, authorization and impersonate-*, if they were sent.
Login = dict[str, str]


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, handler: type, *, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, 0), handler)
        self.port = self.server_address[1]
        self.tls = tls
        self.seen: list[Login] = []
        #: For an API server: whether a login is valid.
        self.accepts: Callable[[Login], bool] = lambda _: True
        #: For a proxy: the port of the API server, and the required "USER:PASSWORD" if it is not empty.
        self.target_port = 0
        self.password = ""
        if tls:
            tls.sni_callback = lambda stream, name, _: setattr(stream, "sni", name)

    def finish_request(self, request, client_address) -> None:
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) if self.tls else request as stream:
            self.RequestHandlerClass(stream, client_address, self)


@contextmanager
def serve(handler: type, **options) -> Iterator[Server]:
    with Server(handler, **options) as server:
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class ApiHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        peer = self.request.getpeercert() if self.server.tls else None
        login = {
            "path": urlsplit(self.path).path,
            "host": self.headers["Host"],
            "sni": getattr(self.request, "sni", None),
            "certificate": peer and dict(part[0] for part in peer["subject"])["commonName"],
            "authorization": self.headers["Authorization"],
            "body": self.rfile.read(int(self.headers["Content-Length"] or 0)).decode(),
        }
        for name in {name.lower() for name in self.headers if name.lower().startswith("impersonate-")}:
            login[name] = "|".join(self.headers.get_all(name)).encode("latin-1").decode()
        login = {name: value for name, value in login.items() if value}
        self.server.seen.append(login)
        if not self.server.accepts(login):
            self.respond(401, {"kind": "Status", "apiVersion": "v1", "message": "Unauthorized", "code": 401})
        elif "watch=true" in self.path:
            self.respond(200, {"type": "ADDED", "object": login})
        else:
            self.respond(200, {"major": "1", "minor": "34", "gitVersion": "v1.34.3", "login": login})

    do_POST = do_GET  # noqa: N815

    def respond(self, status: int, document: object) -> None:
        body = json.dumps(document).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class HttpProxyHandler(ApiHandler):
    def do_CONNECT(self) -> None:
        if self._admit():
            self.wfile.write(b"HTTP/1.0 200 Connection established\r\n\r\n")
            _relay(self.request, self.server.target_port)

    def do_GET(self) -> None:
        if self._admit():
            head = "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
            _relay(self.request, self.server.target_port, f"{self.requestline}\r\n{head}\r\n".encode())

    def _admit(self) -> bool:
        self.close_connection = True
        expected = f"Basic {base64.b64encode(self.server.password.encode()).decode()}"
        if self.server.password and self.headers["Proxy-Authorization"] != expected:
            self.respond(407, {})
            return False
        self.server.seen.append({"proxy": f"{self.command} {urlsplit(self.path).netloc or self.path}"})
        return True


class SocksProxyHandler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        read = self.rfile.read
        write = self.wfile.write
        assert read(1) == b"\5"
        method = 2 if self.server.password else 0
        if method not in self._read_field():
            write(b"\5\xff")
            return
        write(bytes([5, method]))
        if method:
            assert read(1) == b"\1"
            is_valid = b":".join((self._read_field(), self._read_field())).decode() == self.server.password
            write(b"\1\0" if is_valid else b"\1\1")
            if not is_valid:
                return
        assert read(3) == b"\5\1\0"
        if (kind := read(1)) == b"\3":
            host = self._read_field().decode()
        else:
            host = socket.inet_ntoa(read(4)) if kind == b"\1" else socket.inet_ntop(socket.AF_INET6, read(16))
        self.server.seen.append({"proxy": f"SOCKS {host}:{int.from_bytes(read(2))}"})
        write(b"\5\0\0\1" + bytes(6))
        _relay(self.request, self.server.target_port)

    def _read_field(self) -> bytes:
        return self.rfile.read(self.rfile.read(1)[0])


def _relay(client: socket.socket, port: int, first: bytes = b"") -> None:
    with socket.create_connection(("127.0.0.1", port)) as server:
        server.sendall(first)
        while data := (ready := select.select([client, server], [], [])[0][0]).recv(1 << 16):
            (server if ready is client else client).sendall(data)
