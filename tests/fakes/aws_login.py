"""The AWS services that issue credentials, and an S3 bucket and an EC2 API that accept only the keys they issued.

A key's name shows how it was obtained: `ADMIN_BY_BASE` is the role `admin`, assumed with the key `BASE`.

Source: botocore's service models for sts, sso and sso-oidc.
"""

from __future__ import annotations

import hashlib
import json
import re
import select
import socket
import socketserver
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import parse_qsl

from agents.pki.issue import CertificateUsage
from tests.fakes.issued_certificates import get_test_ca, leaf
from tests.support.http import FakeResponse, Request

START_URL = "https://login.example.com"
FUTURE = "2099-01-01T00:00:00Z"
PAST = "2020-01-01T00:00:00Z"
_OBJECT_HEADERS = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}


def sso_token(name: str, expires: str = FUTURE, **fields: str) -> dict[str, str]:
    """Return the file that `aws sso login` writes for a session name or a start URL."""
    path = f".aws/sso/cache/{hashlib.sha1(name.encode(), usedforsecurity=False).hexdigest()}.json"
    token = {"startUrl": START_URL, "region": "eu-west-1", "accessToken": "valid", "expiresAt": expires}
    return {path: json.dumps(token | fields)}


def create_tls_context(directory: Path, name: str = "127.0.0.1") -> ssl.SSLContext:
    """Return a context for a server with this name, and write its private CA to ca.pem in `directory`."""
    pair = leaf("server", (name,), CertificateUsage.SERVER, get_test_ca())
    (directory / "ca.pem").write_bytes(get_test_ca().certificate_pem)
    (directory / "server.pem").write_bytes(pair.certificate_pem + pair.key.reveal())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context


@contextmanager
def redirecting_proxy(url: str) -> Iterator[str]:
    """Yield the URL of a proxy that connects every tunnel to the loopback server at `url`, whatever host is named."""

    class Tunnel(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            while self.rfile.readline().strip():
                pass
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))) as server, suppress(OSError):
                peers = {server: self.connection, self.connection: server}
                while data := (source := select.select(peers, [], [])[0][0]).recv(1 << 16):
                    peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


@dataclass
class AwsLogin:
    """Pass `answer` to `http_server`."""

    #: The access keys that signed requests to S3, SSM and EC2, in order.
    used: list[str] = field(default_factory=list)
    #: The parameters of the requests to STS.
    assumed: list[dict[str, str]] = field(default_factory=list)
    lifetime: timedelta = timedelta(hours=1)
    is_logged_in: bool = True

    def answer(self, request: Request) -> FakeResponse:
        form = dict(parse_qsl(request.body.decode(errors="replace")))
        signer = "".join(re.findall(r"Credential=(\w+)", request.headers.get("authorization", "")))
        if request.path.startswith(("/federation/", "/token")):
            return self._answer_sso(request)
        if request.path.startswith(("/latest/", "/container")):
            return self._answer_metadata(request)
        if form.get("Action", "").startswith("AssumeRole"):
            return self._assume_role(form, signer or form["WebIdentityToken"].strip())
        self.used.append(signer)
        return self._answer_signed(request, form)

    def _answer_signed(self, request: Request, form: dict[str, str]) -> FakeResponse:
        if form.get("Action") == "DescribeInstances":
            return FakeResponse(body=b"<DescribeInstancesResponse><reservationSet/></DescribeInstancesResponse>")
        if "x-amz-target" in request.headers:
            return FakeResponse(body=b'{"Parameter": {"Value": "v"}}')
        if "?" in request.path:
            return FakeResponse(body=b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
        return FakeResponse(body=b"content", headers=_OBJECT_HEADERS)

    def _answer_sso(self, request: Request) -> FakeResponse:
        if request.path == "/token":
            if json.loads(request.body)["refreshToken"] != "valid":
                return FakeResponse(status=400, headers={"x-amzn-ErrorType": "InvalidGrantException"}, body=b"{}")
            return FakeResponse(body=b'{"accessToken": "valid", "expiresIn": 3600, "refreshToken": "next"}')
        if not self.is_logged_in or request.headers["x-amz-sso_bearer_token"] != "valid":
            return FakeResponse(status=401, headers={"x-amzn-ErrorType": "UnauthorizedException"}, body=b"{}")
        expiration = int((datetime.now(UTC) + self.lifetime).timestamp() * 1000)
        keys = {"accessKeyId": "SSO", "secretAccessKey": "s", "sessionToken": "t", "expiration": expiration}
        return FakeResponse(body=json.dumps({"roleCredentials": keys}).encode())

    def _answer_metadata(self, request: Request) -> FakeResponse:
        if request.method == "PUT":
            return FakeResponse(body=b"token", headers={"x-aws-ec2-metadata-token-ttl-seconds": "21600"})
        if request.path.endswith("security-credentials/"):
            return FakeResponse(body=b"role")
        is_container = request.path == "/container"
        if request.headers.get("authorization" if is_container else "x-aws-ec2-metadata-token") != "token":
            return FakeResponse(status=401)
        keys = {"AccessKeyId": "CONTAINER" if is_container else "INSTANCE", "SecretAccessKey": "s", "Token": "t"}
        return FakeResponse(body=json.dumps({"Code": "Success", "Expiration": self._expiry()} | keys).encode())

    def _assume_role(self, form: dict[str, str], caller: str) -> FakeResponse:
        self.assumed.append(form)
        action = form["Action"]
        role = form["RoleArn"].rpartition("/")[2].upper()
        if role == "DENIED":
            error = b"<ErrorResponse><Error><Code>AccessDenied</Code><Message>no</Message></Error></ErrorResponse>"
            return FakeResponse(status=403, body=error)
        keys = (
            f"<AccessKeyId>{role}_BY_{caller}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>"
            f"<SessionToken>t</SessionToken><Expiration>{self._expiry()}</Expiration>"
        )
        user = "<AssumedRoleUser><Arn>arn:aws:sts::111122223333:assumed-role/a/b</Arn></AssumedRoleUser>"
        result = f"<{action}Result><Credentials>{keys}</Credentials>{user}</{action}Result>"
        return FakeResponse(body=f"<{action}Response>{result}</{action}Response>".encode())

    def _expiry(self) -> str:
        return f"{datetime.now(UTC) + self.lifetime:%Y-%m-%dT%H:%M:%SZ}"
