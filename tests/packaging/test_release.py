"""Check that a release directory on a plain web server provides nodeup in the form that kops' bootstrap expects."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest
from bundle import open_payload
from kops_files import OPTIONAL_IMAGES, REQUIRED_IMAGES
from parts import ARCHITECTURES, LOCK, parse_lock

from agents.host.elf import HEAD_BYTES, parse_elf_architecture
from tests.packaging.file_server import QuietFileHandler

ROOT = Path(__file__).resolve().parents[2]
pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

#: The steps that kops' bootstrap script runs for each mirror: download, unpack, verify and make executable.
BOOTSTRAP = """
curl --silent --fail --location --output nodeup.xz "$1.xz"
xz -d nodeup.xz
test "$(sha256sum nodeup | awk '{ print $1 }')" = "$2"
chmod +x nodeup
"""


@pytest.fixture(scope="module")
def url(release: Path) -> Iterator[str]:
    """Serve the release on loopback and yield its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietFileHandler, directory=str(release)))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_bootstrap_script_downloads_nodeup_with_published_hash(
    url: str, release: Path, architecture: str, tmp_path: Path
) -> None:
    expected = (release / f"linux/{architecture}/nodeup.sha256").read_text().split()[0]
    script = ["bash", "-euc", BOOTSTRAP, "bootstrap", f"{url}/linux/{architecture}/nodeup", expected]
    subprocess.run(script, check=True, cwd=tmp_path)
    assert os.access(tmp_path / "nodeup", os.X_OK)


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_all_bundled_binaries_match_target_architecture(release: Path, architecture: str, tmp_path: Path) -> None:
    home = unpack_executable(release / f"linux/{architecture}/nodeup", tmp_path)
    made_for = {
        parse_elf_architecture(path.read_bytes()[:HEAD_BYTES]) for path in home.rglob("*") if path.is_file()
    } - {""}
    assert made_for == {architecture}


@pytest.mark.skipif(
    not shutil.which("qemu-aarch64-static"), reason="needs qemu-aarch64-static (Debian's qemu-user-static)"
)
def test_arm64_programs_start_under_qemu(release: Path, tmp_path: Path) -> None:
    home = unpack_executable(release / "linux/arm64/nodeup", tmp_path)
    loader: list[str | Path] = [
        "qemu-aarch64-static",
        home / "lib/ld-linux.so",
        "--argv0",
        home / "bin/python3",
        "--library-path",
        home / "lib",
    ]
    for program in ("nodeup", "protokube", "etcd-manager"):
        command = [
            *loader,
            home / "bin/python3",
            "-I",
            "-S",
            "-B",
            home / "start.py",
            program,
            program,
            "status",
            "--help",
        ]
        assert (
            f"Usage:\n  {program} status" in subprocess.run(command, check=True, capture_output=True, text=True).stdout
        )


def test_all_release_checksums_are_correct(release: Path) -> None:
    subprocess.run(["sha256sum", "--check", "--strict", "--quiet", "SHA256SUMS"], check=True, cwd=release)
    for file in (*release.glob("linux/*/nodeup"), *release.glob("linux/*/nodeup.xz"), *release.glob("images/*.tar.gz")):
        assert file.with_name(file.name + ".sha256").read_text().split() == [
            hashlib.sha256(file.read_bytes()).hexdigest()
        ]
    assert len(list(release.glob("images/*.tar.gz"))) == len(ARCHITECTURES) * len((*REQUIRED_IMAGES, *OPTIONAL_IMAGES))


def test_sbom_lists_every_pinned_dependency_and_the_executable(release: Path) -> None:
    bill = json.loads((release / "linux/arm64/nodeup.spdx.json").read_text())
    digests = {package["checksums"][0]["checksumValue"] for package in bill["packages"] if "checksums" in package}
    parts = {part.sha256 for part in parse_lock(LOCK.read_text()) if part.architecture == "arm64"}
    assert digests == parts | {hashlib.sha256((release / "linux/arm64/nodeup").read_bytes()).hexdigest()}


def test_license_file_covers_bundled_components(release: Path) -> None:
    text = (release / "linux/amd64/nodeup.licences.txt").read_text()
    for component in ("python3.15-minimal", "libc6", "common-licenses/LGPL-2.1", "grpcio", "obstore", "etcd3"):
        assert component in text


def unpack_executable(nodeup: Path, directory: Path) -> Path:
    """Unpack the archive in a single-file executable, as its first start would, and return the directory."""
    with open_payload(nodeup) as archive:
        archive.extractall(directory / "home", filter="data")
    return directory / "home"
