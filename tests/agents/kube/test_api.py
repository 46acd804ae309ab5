"""Tests for the Kubernetes API client against loopback servers, including one that requires mutual TLS."""

from __future__ import annotations

import json
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest

from agents.codec.documents import dump_yaml
from agents.errors import (
    AccessError,
    AgentError,
    ConflictError,
    NotFoundError,
    SpecError,
    TransientError,
    VerificationError,
)
from agents.kube.access import KubeAccess, read_kubeconfig_access
from agents.kube.api import KubeApi, PatchType
from agents.kube.resources import ApiDiscovery
from agents.pki.issue import CertificateUsage
from agents.pki.keypair import Keypair
from agents.secret import Secret
from tests.fakes.host import FakeHost
from tests.fakes.issued_certificates import get_test_ca, leaf
from tests.support.http import FakeResponse, HttpServer, Request, http_server

NODE = {"kind": "Node", "metadata": {"name": "node-0"}}


def _json_response(document: object, status: int = 200) -> FakeResponse:
    return FakeResponse(status=status, body=json.dumps(document).encode())


@contextmanager
def _tls_server(tmp_path: Path, answer: Callable[[Request], FakeResponse], *names: str) -> Iterator[HttpServer]:
    serving = leaf("kubernetes", names or ("127.0.0.1",), CertificateUsage.SERVER, get_test_ca())
    (tmp_path / "server.pem").write_bytes(serving.certificate_pem + serving.key.reveal())
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=get_test_ca().certificate_pem.decode())
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_cert_chain(tmp_path / "server.pem")
    with http_server(answer, tls=tls) as server:
        yield server


def _build_kubeconfig(server: str, *, ca_pem: bytes, client: Keypair, **cluster: str) -> bytes:
    """Return a kubeconfig in the form that nodeup writes."""
    user = {
        "client-certificate-data": b64encode(client.certificate_pem).decode(),
        "client-key-data": b64encode(client.key.reveal()).decode(),
    }
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {
                "name": "local",
                "cluster": {"server": server, "certificate-authority-data": b64encode(ca_pem).decode(), **cluster},
            }
        ],
        "users": [{"name": "kops", "user": user}],
        "contexts": [{"name": "service-account-context", "context": {"cluster": "local", "user": "kops"}}],
        "current-context": "service-account-context",
    }
    return dump_yaml(document).encode()


def _client_keypair() -> Keypair:
    return leaf("kops", (), CertificateUsage.CLIENT, get_test_ca())


def test_client_connects_with_kubeconfig_written_by_nodeup(tmp_path: Path) -> None:
    with _tls_server(tmp_path, lambda _: _json_response(NODE)) as server:
        kubeconfig = _build_kubeconfig(server.url, ca_pem=get_test_ca().certificate_pem, client=_client_keypair())
        access = read_kubeconfig_access(FakeHost({"/var/lib/kops/kubeconfig": kubeconfig}), "/var/lib/kops/kubeconfig")
        with KubeApi(access) as api:
            assert api.get("/api/v1/nodes/node-0") == NODE
            assert api.get("/api/v1/nodes/node-0") == NODE


def test_kubeconfig_file_references_are_resolved_relative_to_kubeconfig(tmp_path: Path) -> None:
    client = _client_keypair()
    document = """
        clusters: [{name: c, cluster: {server: "https://10.0.0.1", certificate-authority: ../ca.crt}}]
        users: [{name: u, user: {client-certificate: kubelet.pem, client-key: /keys/kubelet.pem}}]
        contexts: [{name: x, context: {cluster: c, user: u}}]
        current-context: x"""
    files = {
        "/k/config": document.encode(),
        "/ca.crt": b"CA",
        "/k/kubelet.pem": client.certificate_pem,
        "/keys/kubelet.pem": b"KEY",
    }
    access = read_kubeconfig_access(FakeHost(files), "/k/config")
    assert access == KubeAccess(
        server="https://10.0.0.1", authority=b"CA", certificate=client.certificate_pem, key=Secret(b"KEY")
    )


@pytest.mark.parametrize(
    ("cluster", "user", "named"),
    [
        ("{server: 'https://a', insecure-skip-tls-verify: true}", "{token: t}", "insecure-skip-tls-verify"),
        ("{server: 'https://a'}", "{exec: {command: aws}}", "exec"),
        ("{}", "{token: t}", "URL"),
        ("{server: 'https://a', certificate-authority-data: '%%%'}", "{token: t}", "certificate-authority-data"),
    ],
)
def test_error_mentions_the_unsupported_or_invalid_kubeconfig_field(cluster: str, user: str, named: str) -> None:
    text = f"""
        clusters: [{{name: c, cluster: {cluster}}}]
        users: [{{name: u, user: {user}}}]
        contexts: [{{name: x, context: {{cluster: c, user: u}}}}]
        current-context: x"""
    with pytest.raises(SpecError, match=f"/config.*{named}"):
        read_kubeconfig_access(FakeHost({"/config": text.encode()}), "/config")


def test_no_request_is_sent_to_server_signed_by_untrusted_ca(tmp_path: Path) -> None:
    client = _client_keypair()
    with _tls_server(tmp_path, lambda _: _json_response(NODE)) as server:
        access = KubeAccess(
            server=server.url,
            authority=get_test_ca("other").certificate_pem,
            certificate=client.certificate_pem,
            key=client.key,
        )
        with (
            KubeApi(access) as api,
            pytest.raises(VerificationError, match="cannot verify the TLS certificate of the API server"),
        ):
            api.get("/api/v1/nodes/node-0")
        assert server.requests == []


def test_server_name_overrides_address_for_tls_verification(tmp_path: Path) -> None:
    client = _client_keypair()
    ca_pem = get_test_ca().certificate_pem
    with _tls_server(tmp_path, lambda _: _json_response(NODE), "kubernetes.default") as server:
        access = KubeAccess(
            server=server.url,
            authority=ca_pem,
            certificate=client.certificate_pem,
            key=client.key,
            server_name="kubernetes.default",
        )
        with KubeApi(access) as api:
            assert api.get("/api/v1/nodes/node-0") == NODE


def test_credentials_are_refused_without_tls() -> None:
    with pytest.raises(SpecError, match="without TLS"):
        KubeApi(KubeAccess(server="http://127.0.0.1:1", token=Secret(b"t")))


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (401, AccessError),
        (403, AccessError),
        (404, NotFoundError),
        (409, ConflictError),
        (422, SpecError),
        (410, TransientError),
        (429, TransientError),
        (503, TransientError),
    ],
)
def test_http_status_maps_to_error_type_and_keeps_server_message(status: int, kind: type[AgentError]) -> None:
    with (
        http_server(lambda _: _json_response({"kind": "Status", "message": "the server's sentence"}, status)) as server,
        KubeApi(KubeAccess(server=server.url)) as api,
        pytest.raises(kind, match=f"GET /version to {server.url} failed with HTTP {status}: the server's sentence"),
    ):
        api.get("/version")


def test_readyz_error_lists_only_failed_checks() -> None:
    body = b"[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed\n"
    with (
        http_server(lambda _: FakeResponse(status=500, body=body)) as server,
        KubeApi(KubeAccess(server=server.url)) as api,
        pytest.raises(TransientError, match=r"with HTTP 500: \[-\]etcd failed: reason withheld; readyz check failed$"),
    ):
        api.get_text("/readyz")


def test_connection_refused_raises_transient_error() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        with (
            KubeApi(KubeAccess(server=f"http://127.0.0.1:{taken.getsockname()[1]}")) as api,
            pytest.raises(TransientError, match="refused"),
        ):
            api.get("/version")


def test_request_to_unresponsive_server_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        access = KubeAccess(server=f"http://127.0.0.1:{silent.getsockname()[1]}")
        with (
            KubeApi(access, timeout=timedelta(milliseconds=50)) as api,
            pytest.raises(TransientError, match="timed out"),
        ):
            api.get("/version")


def test_client_reconnects_after_server_closes_connection() -> None:
    closing = FakeResponse(body=b"{}", headers={"Connection": "close"})
    with http_server(lambda _: closing) as server, KubeApi(KubeAccess(server=server.url)) as api:
        assert [api.get("/version"), api.get("/version")] == [{}, {}]


def test_iter_objects_follows_pagination() -> None:
    def answer(request: Request) -> FakeResponse:
        if "continue=next" in request.path:
            return _json_response({"items": [{"a": 3}]})
        return _json_response({"metadata": {"continue": "next"}, "items": [{"a": 1}, {"a": 2}]})

    with http_server(answer) as server, KubeApi(KubeAccess(server=server.url)) as api:
        assert [one["a"] for one in api.iter_objects("/api/v1/nodes", labels="x=y,z")] == [1, 2, 3]
        assert all("labelSelector=x%3Dy%2Cz" in request.path for request in server.requests)


def test_patch_sends_content_type_for_patch_type() -> None:
    with http_server(lambda _: _json_response(NODE)) as server, KubeApi(KubeAccess(server=server.url)) as api:
        api.patch("/api/v1/nodes/node-0", NODE, PatchType.APPLY, {"fieldManager": "kops", "force": "true"})
        request = server.requests[0]
        assert (request.method, request.path) == ("PATCH", "/api/v1/nodes/node-0?fieldManager=kops&force=true")
        assert request.headers["content-type"] == "application/apply-patch+yaml"
        assert json.loads(request.body) == NODE


def _serve_discovery(request: Request) -> FakeResponse:
    apps = [
        {"name": "deployments", "kind": "Deployment", "namespaced": True},
        {"name": "deployments/scale", "kind": "Scale", "namespaced": True},
    ]
    documents: dict[str, object] = {
        "/api/v1": {"resources": [{"name": "nodes", "kind": "Node", "namespaced": False}]},
        "/apis/apps/v1": {"resources": apps},
        "/apis/apps/v2beta1": {"resources": []},
        "/apis/apps": {
            "preferredVersion": {"groupVersion": "apps/v2beta1"},
            "versions": [{"groupVersion": "apps/v2beta1"}, {"groupVersion": "apps/v1"}],
        },
    }
    return (
        _json_response(documents[request.path])
        if request.path in documents
        else _json_response({"message": "no such path"}, 404)
    )


def test_discovery_resolves_kind_to_resource_path() -> None:
    with http_server(_serve_discovery) as server, KubeApi(KubeAccess(server=server.url)) as api:
        resources = ApiDiscovery(api)
        assert (
            resources.find_resource("apps/v1", "Deployment").path("kube-system", "dns")
            == "/apis/apps/v1/namespaces/kube-system/deployments/dns"
        )
        assert resources.find_resource("v1", "Node").path("ignored", "node-0") == "/api/v1/nodes/node-0"
        assert resources.find_preferred_resource("apps", "Deployment").base == "/apis/apps/v1"
        for version, kind in (("apps/v1", "Scale"), ("apps/v1", "Nothing"), ("example.com/v1", "Nothing")):
            with pytest.raises(NotFoundError):
                resources.find_resource(version, kind)


def test_ca_bundle_may_contain_non_ascii_comment() -> None:
    commented = "# Émetteur : démo\n".encode() + get_test_ca().certificate_pem
    KubeApi(KubeAccess(server="https://127.0.0.1:1", authority=commented)).close()
