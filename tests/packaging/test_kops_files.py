"""Check that upstream's files are copied unchanged from a kops release, and that a missing or corrupt file fails."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator
from functools import partial
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest
from kops_files import KopsReleaseError, copy_release_files, resolve_base_url

from tests.packaging.file_server import QuietFileHandler, write_with_checksum
from tests.support.http import FakeResponse, Request, http_server


@pytest.fixture
def kops(tmp_path: Path) -> Path:
    """Return a directory with the layout of a kops release."""
    for name in ("kops-controller", "kops-channels", "dns-controller", "kube-apiserver-healthcheck"):
        write_with_checksum(tmp_path / "kops" / f"images/{name}-arm64.tar.gz", name.encode())
    return tmp_path / "kops"


@pytest.fixture
def url(kops: Path) -> Iterator[str]:
    """Serve the kops release on loopback and yield its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietFileHandler, directory=str(kops)))
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


def test_images_are_copied_with_their_checksums(url: str, kops: Path, tmp_path: Path) -> None:
    names = copy_release_files(url, tmp_path / "out", "arm64")
    assert len(names) == 4
    for name in names:
        for file in (name, f"{name}.sha256"):
            assert (tmp_path / "out" / file).read_bytes() == (kops / file).read_bytes()


def test_optional_binaries_are_copied_if_release_has_them(url: str, kops: Path, tmp_path: Path) -> None:
    write_with_checksum(kops / "linux/arm64/protokube", b"\x7fELF")
    assert "linux/arm64/protokube" in copy_release_files(url, tmp_path / "out", "arm64")


def test_release_without_the_health_check_sidecar_is_copied(kops: Path, tmp_path: Path) -> None:
    for file in kops.glob("images/kube-apiserver-healthcheck-*"):
        file.unlink()
    assert len(copy_release_files(str(kops), tmp_path / "out", "arm64")) == 3


def test_kops_release_can_be_local_directory(kops: Path, tmp_path: Path) -> None:
    assert len(copy_release_files(str(kops), tmp_path / "out", "arm64")) == 4


def test_kops_version_resolves_to_official_release_url() -> None:
    assert resolve_base_url("v1.37.0") == resolve_base_url("1.37.0") == "https://artifacts.k8s.io/binaries/kops/1.37.0"


def test_error_for_missing_image_mentions_the_file(url: str, kops: Path, tmp_path: Path) -> None:
    (kops / "images/dns-controller-arm64.tar.gz.sha256").unlink()
    with pytest.raises(KopsReleaseError, match=r"images/dns-controller-arm64\.tar\.gz"):
        copy_release_files(url, tmp_path / "out", "arm64")


def test_image_with_checksum_mismatch_is_discarded(url: str, kops: Path, tmp_path: Path) -> None:
    (kops / "images/dns-controller-arm64.tar.gz").write_bytes(b"another")
    with pytest.raises(KopsReleaseError, match="expected SHA-256"):
        copy_release_files(url, tmp_path / "out", "arm64")
    assert not (tmp_path / "out/images/dns-controller-arm64.tar.gz").exists()


def test_interrupted_download_keeps_existing_file(tmp_path: Path) -> None:
    name = "images/kops-controller-arm64.tar.gz"
    content = b"the new one" * 1000
    write_with_checksum(tmp_path / "out" / name, b"the former one")

    def half(request: Request) -> FakeResponse:
        if request.path.endswith(".sha256"):
            return FakeResponse(body=hashlib.sha256(content).hexdigest().encode())
        return FakeResponse(body=content[:5000], claimed_bytes=len(content))

    with http_server(half) as server, pytest.raises(KopsReleaseError, match="kops-controller"):
        copy_release_files(server.url, tmp_path / "out", "arm64")

    assert (tmp_path / "out" / name).read_bytes() == b"the former one"
    assert [path.name for path in (tmp_path / "out/images").iterdir() if path.name.startswith(".")] == []
