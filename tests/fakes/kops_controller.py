"""A fake kops-controller that serves the bootstrap endpoint over TLS.

    controller = KopsController(cluster_name="c.example.com", now=clock.now)
    with controller.serve() as url:
        …                                  # url is https://127.0.0.1:<port>/
    controller.statuses                    # the response statuses, in order

    python -m tests.fakes.kops_controller --help       # run it as a process, for machine tests

It verifies tokens, rejects Ready nodes and wrong keypair IDs, calls nodes back, and issues certificates as kops does.
Tests can set a rate limit or queue scripted responses.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
import socket
import ssl
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from agents.pki.issue import CertificateUsage
from agents.pki.keypair import Keypair
from tests.fakes.callback import CallbackFailedError, call_back
from tests.fakes.issued_certificates import (
    CERTIFICATES,
    CILIUM_CA,
    CLUSTER_CA,
    NotIssuedError,
    Signer,
    certificate_validity,
    get_test_ca,
    leaf,
)
from tests.fakes.node_tokens import Identity, InvalidTokenError, Inventory, NodeAlreadyRegisteredError

KEYPAIR_ID = "6982820025135291416230495506"
CILIUM_KEYPAIR_ID = "6982820025135291416230495507"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """An HTTP response of the fake kops-controller."""

    status: int
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)


class RefusedError(Exception):
    """Rejects the current request with this status and message."""

    def __init__(self, status: int, text: str, headers: dict[str, str] | None = None) -> None:
        super().__init__(text)
        self.reply = Reply(status=status, body=f"{text}\n".encode(), headers=headers or {})


def cluster_ca(name: str = CLUSTER_CA) -> Keypair:
    """Return a cached test CA that is valid for many years around 2026."""
    return get_test_ca(name)


def caller_certificate(cluster_name: str, *, common_name: str | None = None, ca: str = CLUSTER_CA) -> Keypair:
    """Return kops-controller's client certificate for callbacks. Another name or CA makes it untrusted."""
    return leaf(common_name or f"kops-controller.{cluster_name}", (), CertificateUsage.CLIENT, cluster_ca(ca))


@dataclass(slots=True, kw_only=True)
class RateLimit:
    """A token bucket whose burst size equals its rate per second. Excess requests get a Retry-After header."""

    per_second: float
    retry_after: str
    _tokens: float = 0.0
    _seen: float = 0.0

    def __post_init__(self) -> None:
        self._tokens = self.per_second

    def try_acquire(self, now: float) -> bool:
        self._tokens = min(self.per_second, self._tokens + (now - self._seen) * self.per_second)
        self._seen = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class KopsController:
    """A fake kops-controller, with its CAs, cloud inventory and request log."""

    def __init__(
        self, *, cluster_name: str, now: Callable[[], datetime], node_config: str = "", ca: Keypair | None = None
    ) -> None:
        self.cluster_name = cluster_name
        self.inventory = Inventory(now=now)
        #: The configuration of every instance group, unless `node_config_of` is replaced.
        self.node_config = node_config
        #: Returns the group configuration for a verified identity. Raises OSError or KeyError if there is none.
        self.node_config_of: Callable[[Identity], str] = lambda _identity: self.node_config
        self.node_secrets: dict[str, bytes] = {}
        self.keypair_ids = {CLUSTER_CA: KEYPAIR_ID, CILIUM_CA: CILIUM_KEYPAIR_ID}
        #: Names of nodes that are registered and Ready.
        self.ready: set[str] = set()
        self.limit: RateLimit | None = None
        self.monotonic: Callable[[], float] = lambda: 0.0
        #: Scripted responses, which are returned in order before any normal handling.
        self.replies: list[Reply] = []
        #: The decoded requests and the response statuses, in order.
        self.requests: list[dict[str, object]] = []
        self.statuses: list[int] = []
        #: The reasons for rejected requests, which are not revealed to the node.
        self.log: list[str] = []
        #: Called for each request with the client address, the request body and the response.
        self.on_reply: Callable[[str, bytes, Reply], None] = lambda _remote, _body, _reply: None
        #: The names in the server's certificate. Clients that use any other name fail TLS verification.
        self.server_names: tuple[str, ...] = (f"kops-controller.internal.{cluster_name}", "127.0.0.1", "::1")
        #: Returns the certificate validity period for a node name.
        self.validity_of: Callable[[str], timedelta] = certificate_validity
        self._ca = cluster_ca() if ca is None else ca
        self.signers = {CLUSTER_CA: Signer(self._ca)}
        self.now = now
        self._lock = threading.Lock()

    @property
    def ca_pem(self) -> bytes:
        return self._ca.certificate_pem

    # Request handling

    def reply(self, token: str, body: bytes, remote: str = "") -> Reply:
        with self._lock:
            admitted = self.limit is None or self.limit.try_acquire(self.monotonic())
            scripted = self.replies.pop(0) if self.replies else None
        if scripted is not None:
            return scripted
        if not admitted and self.limit is not None:
            return Reply(status=429, body=b"too many requests\n", headers={"Retry-After": self.limit.retry_after})
        try:
            response = self._bootstrap(token, body, remote)
        except RefusedError as refused:
            return refused.reply
        headers = {"Content-Type": "application/json"}
        return Reply(status=200, body=json.dumps(response).encode() + b"\n", headers=headers)

    def _bootstrap(self, token: str, body: bytes, remote: str) -> dict[str, object]:
        identity = self._authenticate(token, body, remote)
        if identity.node_name in self.ready:
            raise RefusedError(409, f"node {identity.node_name} is already registered")
        request = self._decode_request(body)
        if identity.callback_port is not None:
            self._call_back(identity, request.get("challenge"))
        response: dict[str, object] = {"Certs": {}}
        if request.get("includeNodeConfig"):
            response["nodeConfig"] = self._node_config(identity)
        certs = request.get("certs") or {}
        keypair_ids = request.get("keypairIDs") or {}
        if isinstance(certs, dict) and isinstance(keypair_ids, dict):
            response["Certs"] = {name: self._issue(name, pem, identity, keypair_ids) for name, pem in certs.items()}
        return response

    def _authenticate(self, token: str, body: bytes, remote: str) -> Identity:
        try:
            return self.inventory.identify(token, body, remote)
        except NodeAlreadyRegisteredError as error:
            self.log.append(f"{error}")
            raise RefusedError(409, f"{error}") from error
        except (InvalidTokenError, KeyError, ValueError, TypeError) as error:
            self.log.append(f"{error}")
            raise RefusedError(403, "failed to verify token") from error

    def _decode_request(self, body: bytes) -> dict[str, object]:
        try:
            request = json.loads(body)
        except ValueError as error:
            raise RefusedError(400, f"failed to decode: {error}") from error
        if not isinstance(request, dict):
            raise RefusedError(400, "failed to decode: no object")
        with self._lock:
            self.requests.append(request)
        if request.get("apiVersion") != "bootstrap.kops.k8s.io/v1alpha1":
            raise RefusedError(400, "unexpected APIVersion")
        return request

    def _node_config(self, identity: Identity) -> dict[str, object]:
        try:
            config = self.node_config_of(identity)
        except (OSError, KeyError) as error:
            self.log.append(f"configuration of {identity.instance_group}: {error}")
            raise RefusedError(500, "failed to build node config") from error
        encoded = {name: base64.b64encode(content).decode() for name, content in self.node_secrets.items()}
        return {"nodeupConfig": config, "nodeSecrets": encoded}

    def _issue(self, name: str, public_key_pem: str, identity: Identity, keypair_ids: dict[str, str]) -> str:
        profile = CERTIFICATES.get(name)
        if profile is None or profile.signer not in self.signers:
            raise RefusedError(400, f'failed to issue "{name}": key name not enabled')
        expected = keypair_ids.get(profile.signer, "")
        found = self.keypair_ids.get(profile.signer, "")
        if keypair_ids and expected != found:
            # Clients that predate the keypairIDs field send an empty map.
            raise RefusedError(
                400,
                (
                    f'failed to issue "{name}": request\'s keypair ID "{expected}" for {profile.signer}, '
                    f'server\'s "{found}"'
                ),
            )
        try:
            return (
                self.signers[profile.signer]
                .sign(
                    profile,
                    public_key_pem,
                    node_name=identity.node_name,
                    names=identity.alternate_names,
                    now=self.now(),
                    validity=self.validity_of(identity.node_name),
                )
                .decode()
            )
        except NotIssuedError as error:
            raise RefusedError(400, f'failed to issue "{name}": {error}') from error

    def _call_back(self, identity: Identity, challenge: object) -> None:
        """Call the node back at its cloud address, and verify that it knows the challenge secret."""
        if not isinstance(challenge, dict):
            raise RefusedError(400, "challenge not set")
        random = secrets.token_bytes(32)
        caller = leaf(f"kops-controller.{self.cluster_name}", (), CertificateUsage.CLIENT, self._ca)
        try:
            challenge_response = call_back(
                identity.callback_port or 0,
                ca=base64.b64decode(challenge["ca"]),
                server_name=f"challenge-server.{self.cluster_name}",
                caller=caller,
                challenge_id=challenge["challengeID"],
                random=random,
                address=identity.callback_address,
            )
            expected = hashlib.sha256(base64.b64decode(challenge["challengeSecret"]) + random).digest()
        except (CallbackFailedError, KeyError, ValueError, TypeError) as error:
            self.log.append(f"callback: {error}")
            raise RefusedError(400, "failed to verify challenge") from error
        if not hmac.compare_digest(challenge_response, expected):
            raise RefusedError(400, "failed to verify challenge")

    # HTTP server

    @contextmanager
    def serve(self, address: str = "127.0.0.1", port: int = 0) -> Iterator[str]:
        controller = self

        class Handler(BaseHTTPRequestHandler):
            timeout = 10

            def do_GET(self) -> None:
                self._send(
                    Reply(status=200, body=b"ok") if self.path == "/healthz" else Reply(status=404, body=b"not found\n")
                )

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
                if self.path != "/bootstrap":
                    self._send(Reply(status=404, body=b"not found\n"))
                    return
                remote = str(self.client_address[0])
                reply = controller.reply(self.headers.get("Authorization", ""), body, remote)
                controller.statuses.append(reply.status)
                controller.on_reply(remote, body, reply)
                self._send(reply)

            def _send(self, reply: Reply) -> None:
                self.send_response(reply.status)
                for name, value in reply.headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(reply.body)))
                self.end_headers()
                self.wfile.write(reply.body)

            def date_time_string(self, timestamp: float | None = None) -> str:
                return super().date_time_string(controller.now().timestamp() if timestamp is None else timestamp)

            # The signature is that of the standard library.
            def log_message(self, format: str, *args: object) -> None:  # noqa: A002
                pass

        server = _Server((address, port), Handler, tls=self._tls())
        thread = threading.Thread(
            target=server.serve_forever, kwargs={"poll_interval": 0.02}, name="kops-controller", daemon=True
        )
        thread.start()
        try:
            yield f"https://{address}:{server.server_port}/"
        finally:
            server.shutdown()
            thread.join(timeout=10)
            server.server_close()

    def _tls(self) -> ssl.SSLContext:
        own = leaf("kops-controller", self.server_names, CertificateUsage.SERVER, self._ca)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        with tempfile.TemporaryDirectory() as directory:
            pem = Path(directory) / "server.pem"
            pem.write_bytes(own.key.reveal() + own.certificate_pem)
            context.load_cert_chain(pem)
        return context


class _Server(ThreadingHTTPServer):
    """An HTTPS server that performs each TLS handshake in the connection's own thread."""

    daemon_threads = True
    request_queue_size = 512

    def __init__(self, address: tuple[str, int], handler: type[BaseHTTPRequestHandler], *, tls: ssl.SSLContext) -> None:
        self._tls = tls
        super().__init__(address, handler)

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        request.settimeout(10)
        try:
            with self._tls.wrap_socket(request, server_side=True) as secured:
                super().finish_request(secured, client_address)
        except OSError:
            return  # The client rejected the certificate or disconnected.


if __name__ == "__main__":
    from tests.fakes.kops_controller_program import main

    sys.exit(main())
