"""Tests that image pulls follow containerd's registry settings, and wait for them on a first boot."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from agents.errors import TransientError
from agents.host.rooted import RootedHost
from agents.pki.issue import CertificateUsage
from nodeup.assets.cache import AssetCache
from nodeup.engine.graph import build_graph
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import File
from nodeup.resources.image import ImageFiles
from nodeup.resources.unit import Unit
from tests.fakes.issued_certificates import get_test_ca, leaf
from tests.fakes.registry import ETCD, Registry
from tests.support.http import http_server
from tests.support.ports import free_port

pytestmark = pytest.mark.extended

PATH = "/usr/local/bin/etcd"


@pytest.fixture(scope="module")
def mirror(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    pair = leaf("registry", ("127.0.0.1",), CertificateUsage.SERVER, get_test_ca())
    (file := tmp_path_factory.mktemp("tls") / "server.pem").write_bytes(pair.certificate_pem + pair.key.reveal())
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(file)
    with http_server(Registry().answer, tls=tls) as server:
        yield server.url


@pytest.mark.parametrize(
    ("hosts", "is_trusted"),
    [
        (None, True),
        ('[host."URL"]\nca = ["site.crt"]', True),
        ('server = "URL"\nskip_verify = true', True),
        ('skip_verify = true\n[host."URL"]', False),
        ('[host."https://other.invalid"]\nskip_verify = true', False),
        ("not TOML", False),
    ],
)
def test_download_trusts_only_what_certs_d_names_for_that_host(hosts, is_trusted, mirror, tmp_path) -> None:
    host = RootedHost(tmp_path)
    registry = f"127.0.0.1:{free_port()}"
    host.write(f"/etc/containerd/certs.d/{registry}/site.crt", get_test_ca().certificate_pem)
    if hosts is not None:
        host.write(f"/etc/containerd/certs.d/{registry}/hosts.toml", hosts.replace("URL", mirror).encode())
    cache = AssetCache(host, "/cache", (), digest=str)

    with nullcontext() if is_trusted else pytest.raises(TransientError, match="CERTIFICATE_VERIFY_FAILED"):
        files = cache.fetch_image_files(f"{registry}/etcd:3.5.16-0", [PATH], "amd64", [(registry, mirror)])
        assert host.read(files[PATH]) == ETCD


@pytest.mark.parametrize(("path", "waits"), [("certs.d/a/hosts.toml", True), ("config.toml", False)])
def test_etcd_image_waits_for_containerd_only_with_registry_files(path: str, waits: bool) -> None:
    image = ImageFiles(image="a/b:1", paths=(PATH,), directory="/opt/e", architecture="amd64", before_services=("e",))
    file = File(path=f"/etc/containerd/{path}", content=LiteralContent(b""))
    containerd = Unit(name="containerd.service")

    dependencies = build_graph([image, file, containerd]).dependencies

    assert (containerd.id in {each.on for each in dependencies[image.id]}) is waits
    assert image.id not in {each.on for each in dependencies[containerd.id]}
