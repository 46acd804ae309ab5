"""Credentials are renewed in the middle of a command, which stays with the server that it started with."""

from __future__ import annotations

import base64
import json
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from urllib.parse import parse_qs

import pytest

from agents.codec.documents import load_yaml
from agents.errors import AccessError
from agents.host.local import LocalHost
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from tests.fakes.login_servers import ApiHandler, Server, serve
from tests.fakes.workstation import (
    ADMIN,
    CA,
    OTHER_CA,
    PROXY_VARIABLES,
    build_kubeconfig,
    build_server_context,
    encode,
    issue,
    open_api,
    write_file,
)
from tests.support.http import FakeResponse, Request, http_server

pytestmark = pytest.mark.extended

RENEWED = issue("renewed", CA)
EXPIRED = issue("admin", CA, hours=-1)


@dataclass(frozen=True)
class Cluster:
    server: Server
    config: Path

    def export(self, user: dict, name: str = "demo", **cluster: object) -> None:
        settings = {"server": f"https://127.0.0.1:{self.server.port}", **cluster}
        write_file(self.config, build_kubeconfig(settings, user, name))

    def export_plugin(self, **status: str) -> Path:
        """Export a plugin whose nth run returns the token tn. Return the file that has a line for each run."""
        response = json.dumps({"status": {"token": "t$((n))", **status}})
        runs = self.config.with_name("runs")
        script = (
            f"#!/bin/sh\necho >>{runs}; n=$(wc -l <{runs})\ntest -e {runs}.fail && exit 1\ncat <<E\n{response}\nE\n"
        )
        write_file(self.config.with_name("plugin"), script)
        self.export({"exec": {"command": "./plugin"}})
        return runs

    def accept_only(self, value: str) -> None:
        self.server.accepts = lambda login: value in login.values()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    for name in PROXY_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with serve(ApiHandler, tls=build_server_context()) as server:
        yield Cluster(server, tmp_path / "config")


def test_plugin_runs_again_if_a_read_write_or_watch_is_rejected(cluster: Cluster) -> None:
    runs = cluster.export_plugin()
    with open_api(cluster.config) as api:
        assert [api.get("/")["login"]["authorization"] for _ in range(2)] == ["Bearer t1"] * 2
        cluster.accept_only("Bearer t2")
        assert api.create("/", {"a": 1})["login"]["body"] == '{"a": 1}'
        cluster.accept_only("Bearer t3")
        assert [kind for kind, _ in api.watch("/", timeout=timedelta(seconds=1))] == ["ADDED"]
        cluster.accept_only("nothing")
        with pytest.raises(AccessError, match="rejects what the credential plugin of user 'demo'"):
            api.get("/")
    assert runs.read_text().count("\n") == 4


def test_expired_plugin_token_is_not_sent_again(cluster: Cluster) -> None:
    cluster.export_plugin(expirationTimestamp="2001-01-01T00:00:00Z")
    with open_api(cluster.config) as api:
        assert api.get("/")["login"] != api.get("/")["login"]


def test_threads_share_one_login(cluster: Cluster) -> None:
    runs = cluster.export_plugin()
    all_rejected = threading.Barrier(8)
    cluster.server.accepts = lambda login: "Bearer t2" in login.values() or all_rejected.wait(60) < 0

    def get(api: KubeApi) -> str:
        with api:
            return api.get("/")["login"]["authorization"]

    with open_api(cluster.config) as api, ThreadPoolExecutor(8) as pool:
        assert set(pool.map(get, [api.clone() for _ in range(8)])) == {"Bearer t2"}
    assert runs.read_text().count("\n") == 2


def test_client_recovers_after_the_plugin_failed(cluster: Cluster) -> None:
    failure = cluster.export_plugin().with_suffix(".fail")
    with open_api(cluster.config) as api:
        cluster.accept_only("Bearer t3")
        failure.touch()
        with pytest.raises(AccessError, match="failed with exit code 1"):
            api.get("/")
        failure.unlink()
        cluster.config.unlink()
        assert api.get("/")["login"]["authorization"] == "Bearer t3"


def test_token_and_certificate_files_are_read_again(cluster: Cluster, tmp_path: Path) -> None:
    write_file(tmp_path / "token", "old")
    write_file(tmp_path / "pair", ADMIN.pem + ADMIN.key())
    cluster.export({"tokenFile": "token", "client-certificate": "pair", "client-key": "pair"})
    with open_api(cluster.config) as api:
        write_file(tmp_path / "token", "new")
        cluster.accept_only("Bearer new")
        assert api.get("/")["login"]["certificate"] == "admin"
        write_file(tmp_path / "pair", RENEWED.pem + RENEWED.key())
        cluster.accept_only("renewed")
        assert api.get("/")["login"]["certificate"] == "renewed"


def test_expired_certificate_gets_one_line_and_a_new_export_is_used(cluster: Cluster) -> None:
    cluster.export(EXPIRED.as_user())
    # kube-apiserver checks certificates after the handshake. This server cannot, so it does not ask for one.
    cluster.server.tls, verifying = build_server_context(), cluster.server.tls
    cluster.server.tls.verify_mode = ssl.CERT_NONE
    cluster.accept_only("renewed")
    with open_api(cluster.config) as api:
        with pytest.raises(AccessError, match=r"^.* expired at 20.*; run `kops export kubeconfig --admin`$"):
            api.get("/")
        cluster.server.tls = verifying
        cluster.export(RENEWED.as_user())
        assert api.get("/")["login"]["certificate"] == "renewed"


def test_export_without_admin_is_explained(cluster: Cluster) -> None:
    cluster.export({})
    cluster.accept_only("admin")
    with open_api(cluster.config) as api, pytest.raises(AccessError, match=r"has no credentials; run `kops export"):
        api.get("/")


@pytest.mark.parametrize(
    "change",
    [{"server": "https://127.0.0.1:1"}, {"certificate-authority-data": encode(OTHER_CA.pem)}, {"name": "other"}],
    ids=["server", "ca", "context"],
)
def test_credentials_for_another_cluster_are_not_used(cluster: Cluster, change: dict) -> None:
    cluster.export({"token": "old"})
    with open_api(cluster.config) as api:
        cluster.export({"token": "new"}, **change)
        cluster.accept_only("Bearer new")
        with pytest.raises(AccessError, match="invalid or have expired"):
            api.get("/")
    assert [login["authorization"] for login in cluster.server.seen] == ["Bearer old"]


def test_node_agents_ignore_proxy_variables(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{cluster.server.port}")
    cluster.export(ADMIN.as_user(), server=f"https://0.0.0.0:{cluster.server.port}")
    with KubeApi(read_kubeconfig_access(LocalHost(), str(cluster.config))) as api:
        assert api.get("/")["login"]["certificate"] == "admin"


@pytest.mark.parametrize("secret_in_header", [True, False])
def test_oidc_token_is_refreshed_and_saved_for_kubectl(cluster: Cluster, secret_in_header: bool) -> None:
    token = "e30." + base64.urlsafe_b64encode(b'{"exp": 4102444800}').decode().rstrip("=") + ".x"

    def answer(request: Request) -> FakeResponse:
        """Respond as OpenID Connect Discovery and RFC 6749, sections 2.3.1 and 6, specify."""
        if request.path == "/.well-known/openid-configuration":
            return FakeResponse(body=json.dumps({"token_endpoint": f"{issuer.url}/token"}).encode())
        form = {"grant_type": ["refresh_token"], "refresh_token": ["r1"]}
        form |= {} if secret_in_header else {"client_id": ["id"], "client_secret": ["a&b"]}
        header = f"Basic {encode(b'id:a%26b')}" if secret_in_header else None
        if (parse_qs(request.body.decode()), request.headers.get("authorization")) != (form, header):
            return FakeResponse(status=401)
        return FakeResponse(body=json.dumps({"id_token": token, "refresh_token": "r2"}).encode())

    with http_server(answer, tls=build_server_context()) as issuer:
        config = {"idp-issuer-url": issuer.url, "idp-certificate-authority-data": encode(CA.pem)}
        config |= {"client-id": "id", "client-secret": "a&b", "refresh-token": "r1"}
        cluster.export({"auth-provider": {"name": "oidc", "config": config}})
        link = cluster.config.with_name("link")
        link.symlink_to(cluster.config)
        with open_api(link) as api:
            assert api.get("/")["login"]["authorization"] == f"Bearer {token}"

    saved = load_yaml(cluster.config.read_bytes(), where="config")["users"][0]["user"]["auth-provider"]["config"]
    assert saved == config | {"id-token": token, "refresh-token": "r2"}
    assert cluster.config.stat().st_mode & 0o777 == 0o600
