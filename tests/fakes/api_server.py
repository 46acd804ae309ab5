"""Fake API servers for the balancer's tests, with TLS, /readyz, the Endpoints list, and sudden death.

    python -m tests.fakes.api_server DIRECTORY ADDRESS OTHER…

The command runs one server at ADDRESS:443, for the cluster whose CA is in DIRECTORY.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import socket
import ssl
import sys
import threading
import time
from datetime import UTC, datetime, timedelta
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Self
from urllib.parse import parse_qs, urlsplit

import yaml

from agents.pki.issue import CertificateRequest, CertificateUsage, create_self_signed_ca, issue_certificate
from agents.pki.keypair import Keypair, generate_rsa_key
from agents.secret import Secret
from tests.support.ports import free_port

#: Duration of each etcd health check in a real API server if etcd is down. The checks run sequentially.
ETCD_CHECK = timedelta(seconds=2)
#: The etcd health checks of kops' API servers, each with the group name that also excludes it.
ETCD_CHECKS = {
    "etcd": "etcd",
    "etcd-override-0": "etcd",
    "etcd-readiness": "etcd-readiness",
    "etcd-override-readiness-0": "etcd-readiness",
}
_BEGIN = datetime(2020, 1, 1, tzinfo=UTC)
_END = datetime(2040, 1, 1, tzinfo=UTC)


class ApiServers:
    """A context manager for one cluster's control plane: a CA in `directory`, and servers that list each other."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        certificate = directory / "ca.crt"
        key = directory / "ca.key"
        if not key.exists():
            made = generate_rsa_key()
            certificate.write_bytes(create_self_signed_ca("kubernetes-ca", key=made, not_before=_BEGIN, not_after=_END))
            key.write_bytes(made.reveal())
        self._key = Secret(key.read_bytes())
        self._ca = Keypair(certificate_pem=certificate.read_bytes(), key=self._key)
        self.running: list[ApiServer] = []
        #: The addresses in the cluster's Endpoints object. None means the addresses of the running servers.
        self.told: list[str] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for server in tuple(self.running):
            server.kill()

    def start(self, port: int = 0, *, name: str = "127.0.0.1", host: str = "127.0.0.1") -> ApiServer:
        """Start an API server at `host`, with a certificate for `name`.

        Its port stays reserved after it is killed, so it can be restarted on the same port.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.serving_pair(name))
        context.load_verify_locations(cadata=self._ca.certificate_pem.decode())
        # Client certificates are optional, as on a real API server.
        context.verify_mode = ssl.CERT_OPTIONAL
        server = ApiServer(self, context, host, port or free_port())
        self.running.append(server)
        return server

    def serving_pair(self, name: str = "127.0.0.1") -> Path:
        """Return the file with a server's certificate and key."""
        return self._ensure_keypair_file(
            name,
            CertificateRequest(common_name="kubernetes-master", alternate_names=(name,), usage=CertificateUsage.SERVER),
        )

    @cached_property
    def kubeconfig(self) -> bytes:
        """The kubelet's kubeconfig."""
        request = CertificateRequest(
            common_name="system:node:node-1", organization=("system:nodes",), usage=CertificateUsage.CLIENT
        )
        pair = self._ensure_keypair_file("kubelet", request).read_bytes()
        certificate, begin, key = pair.partition(b"-----BEGIN RSA PRIVATE KEY")
        fields = {
            "client-certificate-data": _encode_base64(certificate),
            "client-key-data": _encode_base64(begin + key),
        }
        cluster = {
            "certificate-authority-data": _encode_base64(self._ca.certificate_pem),
            "server": "https://127.0.0.1:7445",
        }
        document = {
            "clusters": [{"name": "local", "cluster": cluster}],
            "contexts": [{"name": "here", "context": {"cluster": "local", "user": "kubelet"}}],
            "current-context": "here",
            "users": [{"name": "kubelet", "user": fields}],
        }
        return yaml.safe_dump(document).encode()

    def client(self) -> ssl.SSLContext:
        """Return a client TLS context that trusts only this cluster's CA."""
        return ssl.create_default_context(cadata=self._ca.certificate_pem.decode())

    def _ensure_keypair_file(self, name: str, request: CertificateRequest) -> Path:
        path = self._directory / f"{name}.pem"
        if not path.exists():
            certificate = issue_certificate(request, signer=self._ca, key=self._key, not_before=_BEGIN, not_after=_END)
            # Several server processes may get here at once, and none may read a partly written file.
            partial = path.with_suffix(f".{os.getpid()}")
            partial.write_bytes(certificate + self._key.reveal())
            partial.replace(path)
        return path


class ApiServer:
    """One fake API server, which runs in its own threads."""

    def __init__(self, cluster: ApiServers, context: ssl.SSLContext, host: str, port: int) -> None:
        self._cluster = cluster
        #: The name of the check that /readyz reports as failed. Empty means ready.
        self.failing = ""
        self.looks = 0
        #: Clear this event to simulate an etcd outage. Requests then block, as on a real API server.
        self.has_etcd = threading.Event()
        self.has_etcd.set()
        self.connections: set[socket.socket] = set()
        self._server = _create_http_server(self, context, host, port)
        self.address = f"{host}:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()

    @property
    def port(self) -> int:
        return self._server.server_port

    def kill(self) -> None:
        """Stop the server abruptly and close its connections, like `kill -9`."""
        self._cluster.running.remove(self)
        self._server.shutdown()
        self._server.server_close()
        self.has_etcd.set()
        for connection in tuple(self.connections):
            try:
                connection.shutdown(socket.SHUT_RDWR)
            except OSError:
                continue

    def answer(self, path: str, *, is_known: bool) -> tuple[int, bytes]:
        """Return the response's status and body. Like kops' API servers, reject anonymous clients."""
        if not is_known and not path.startswith(("/who", "/zeros/")):
            return 401, b"Unauthorized\n"
        if urlsplit(path).path == "/readyz":
            self.looks += 1
            if not self.has_etcd.is_set():
                excluded = parse_qs(urlsplit(path).query).get("exclude", ())
                failing = [check for check, group in ETCD_CHECKS.items() if not {check, group} & set(excluded)]
                time.sleep(len(failing) * ETCD_CHECK.total_seconds())
                return 500, "".join(f"[-]{check} failed: reason withheld\n" for check in failing).encode()
            return (
                (500, f"[+]ping ok\n[-]{self.failing} failed: reason withheld\n".encode())
                if self.failing
                else (200, b"ok")
            )
        self.has_etcd.wait()
        if path.endswith("/endpoints/kubernetes"):
            addresses = (
                self._cluster.told if self._cluster.told is not None else [one.address for one in self._cluster.running]
            )
            pairs = [address.rsplit(":", 1) for address in addresses]
            subsets = [
                {"addresses": [{"ip": ip}], "ports": [{"name": "https", "port": int(port)}]} for ip, port in pairs
            ]
            return 200, json.dumps({"kind": "Endpoints", "subsets": subsets}).encode()
        if path.startswith("/zeros/"):
            return 200, bytes(int(path.rpartition("/")[2]) << 20)
        return 200, self.address.encode()


def _create_http_server(api: ApiServer, context: ssl.SSLContext, host: str, port: int) -> ThreadingHTTPServer:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def setup(self) -> None:
            api.connections.add(self.request)
            super().setup()

        def finish(self) -> None:
            api.connections.discard(self.request)
            super().finish()

        def do_GET(self) -> None:
            if self.path.startswith("/api/v1/nodes?watch=true") and self.request.getpeercert():
                _serve_node_watch(self)
                return
            status, body = api.answer(self.path, is_known=bool(self.request.getpeercert()))
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            if self.request_version == "HTTP/1.0" and not self.close_connection:
                self.send_header("Connection", "keep-alive")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002
            """Suppress request logging."""

    class Server(ThreadingHTTPServer):
        daemon_threads = True

        def handle_error(self, request: object, client_address: object) -> None:
            """Ignore errors, because the tests disconnect clients on purpose."""

    made = Server((host, port), Handler)
    made.socket = context.wrap_socket(made.socket, server_side=True, do_handshake_on_connect=False)
    return made


def _serve_node_watch(handler: BaseHTTPRequestHandler) -> None:
    """Send the Node as the first event, and stay silent until either side closes the connection."""
    node = {"kind": "Node", "metadata": {"name": "node-1", "uid": "1", "resourceVersion": "1"}}
    event = json.dumps({"type": "ADDED", "object": node}).encode() + b"\n"
    handler.send_response(200)
    handler.send_header("Transfer-Encoding", "chunked")
    handler.end_headers()
    handler.wfile.write(b"%x\r\n%s\r\n" % (len(event), event))
    handler.rfile.read()


def _encode_base64(content: bytes) -> str:
    return base64.b64encode(content).decode()


def main() -> None:
    """Run one API server until the process is terminated."""
    directory, address, *others = sys.argv[1:]
    with ApiServers(Path(directory)) as cluster:
        cluster.told = [f"{one}:443" for one in (address, *others)]
        cluster.start(443, host=address)
        signal.pause()


if __name__ == "__main__":
    main()
