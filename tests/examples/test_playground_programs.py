"""Tests for the playground's choice of Kubernetes programs, with a mirror on loopback."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from agents.errors import NotFoundError
from etcdmanager.etcd.binaries import PLATFORM
from examples.demo_kit.report import DemoCheckError
from examples.playground_kit.programs import find_programs
from tests.support.http import http_server
from tests.support.release_mirror import serve_files

NAMES = ("kube-apiserver", "kube-controller-manager", "kubectl")


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    etcd = tmp_path / "checkout/etcd/default/etcd"
    etcd.parent.mkdir(parents=True)
    etcd.touch()
    return {"NODE_AGENTS_CACHE": str(tmp_path / "checkout"), "XDG_CACHE_HOME": str(tmp_path / "cache")}


def publish(*names: str) -> dict[str, bytes]:
    directory = f"/release/v1.34.3/bin/{PLATFORM.replace('-', '/')}"
    programs = {f"{directory}/{name}": name.encode() for name in names}
    return programs | {f"{path}.sha256": hashlib.sha256(data).hexdigest().encode() for path, data in programs.items()}


def test_programs_are_downloaded_once(environment: dict[str, str]) -> None:
    with http_server(serve_files(publish(*NAMES))) as mirror:
        environment["NODE_AGENTS_DOWNLOAD_MIRROR"] = mirror.url
        downloaded = find_programs(environment)

    assert [downloaded[name].read_text() for name in NAMES] == list(NAMES)
    assert find_programs(environment) == downloaded


def test_failed_download_names_a_variable_that_avoids_it(environment: dict[str, str], tmp_path: Path) -> None:
    with http_server(serve_files(publish("kube-apiserver"))) as mirror:
        environment["NODE_AGENTS_DOWNLOAD_MIRROR"] = mirror.url
        with pytest.raises(NotFoundError, match="kube-controller-manager") as raised:
            find_programs(environment)
    assert "set KUBERNETES_PROGRAMS" in raised.value.hint

    for name in NAMES:
        (tmp_path / name).touch(mode=0o755)

    assert find_programs(environment | {"KUBERNETES_PROGRAMS": str(tmp_path)})["kubectl"] == tmp_path / "kubectl"


def test_incomplete_directory_is_reported_and_not_replaced(environment: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "kubectl").touch(mode=0o755)

    with pytest.raises(DemoCheckError, match=r"lacks kube-apiserver, kube-controller-manager$"):
        find_programs(environment | {"KUBERNETES_PROGRAMS": str(tmp_path)})
