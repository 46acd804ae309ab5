"""Tests that a real containerd imports a nodeup image archive once, and again after the image is removed."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nodeup.assets.image import save_image
from tests.fakes.registry import digest
from tests.machines.containerd_packages import download_containerd_packages
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually
from tests.support.http import FakeResponse, Request, http_server

pytestmark = [pytest.mark.machine, pytest.mark.slow]

IMAGE = "registry.example.com/library/hello:1.0"
BUNDLED_PYTHON = "cd /opt/kops/agents/*; lib/ld-linux.so --argv0 $PWD/bin/python3 --library-path lib bin/python3 -S"

#: A script that applies one step with nodeup's engine and prints the outcome.
CONVERGE = """\
import json, sys
sys.path.insert(0, sys.prefix + "/site")
from agents.clock import SystemClock
from agents.host.distribution import parse_os_release
from agents.host.local import LocalHost
from nodeup.assets.cache import AssetCache
from nodeup.resources.context import RunContext
from nodeup.engine.converge import converge
from nodeup.engine.graph import build_graph
from nodeup.resources.journal import ActionJournal, DigestCache
from nodeup.resources.image import ImageArchive, PulledImage
host = LocalHost()
digests = DigestCache(host)
context = RunContext(
    distribution=parse_os_release(host.read("/etc/os-release").decode()), clock=SystemClock(),
    digests=digests, journal=ActionJournal(host),
    assets=AssetCache(host, "/var/cache/nodeup", (), digest=digests.digest), keysets={}, probe=lambda _: "",
)
image = ImageArchive(sources=("file:///root/hello.tar",), hash=sys.argv[1])
result = converge(build_graph([image]), host, context)
pulled = PulledImage(name=sys.argv[2]).read(host, context)
outcome = result.outcomes[0]
print(json.dumps({"status": outcome.status.value, "error": str(outcome.error or ""), "found": pulled is not None}))
"""


def make_image_blobs() -> dict[str, bytes]:
    """Return the blobs of a one-file image by digest, and its manifest under the key "manifest"."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        info = tarfile.TarInfo("hello.txt")
        info.size = 6
        tar.addfile(info, io.BytesIO(b"hello\n"))
    layer = gzip.compress(buffer.getvalue(), mtime=0)
    rootfs = {"type": "layers", "diff_ids": [digest(buffer.getvalue())]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "config": {}, "rootfs": rootfs}).encode()
    kinds = ("config.v1+json", "layer.v1.tar+gzip")
    described = [
        {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest(blob), "size": len(blob)}
        for kind, blob in zip(kinds, (config, layer), strict=True)
    ]
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": described[0],
        "layers": [described[1]],
    }
    return {digest(config): config, digest(layer): layer, "manifest": json.dumps(manifest).encode()}


def fetch_image_archive(directory: Path) -> Path:
    """Fetch the image from a registry on loopback, as `nodeup bundle create` does."""
    blobs = make_image_blobs()

    def answer(request: Request) -> FakeResponse:
        name = request.path.partition("?")[0].rsplit("/", 1)[-1]
        return FakeResponse(body=blobs["manifest"] if "/manifests/" in request.path else blobs[name])

    with http_server(answer) as server:
        mirrors = (("registry.example.com", server.url),)
        save_image(IMAGE, architecture="amd64", mirrors=mirrors, directory=directory, out=directory / "hello.tar")
    return directory / "hello.tar"


@pytest.fixture
def machine(executable: Path, tmp_path: Path) -> Iterator[Machine]:
    if platform.machine() != "x86_64":
        pytest.skip("the test image is built for amd64")
    packages = download_containerd_packages()
    with Bed("containerd") as bed:
        machine = bed.machine("images")
        machine.put("/opt/kops/bin/nodeup", (executable / "nodeup").read_bytes(), mode=0o755)
        machine.put("/root/hello.tar", fetch_image_archive(tmp_path).read_bytes())
        machine.put("/root/converge.py", CONVERGE)
        for package_file in packages:
            machine.put(f"/root/debs/{package_file.name}", package_file.read_bytes())
        machine.boot(user_data="#!/bin/sh\ntrue\n")
        machine.wait_for_boot()
        machine.run("dpkg --install /root/debs/*.deb && systemctl start containerd", timeout=120)
        machine.run("/opt/kops/bin/nodeup --version")
        eventually(
            lambda: machine.run("ctr version", check=False).returncode == 0, within=30, what="containerd", every=0.2
        )
        yield machine


def apply_image_step(machine: Machine, sha256: str) -> dict[str, object]:
    outcome: dict[str, object] = json.loads(
        machine.run(f"{BUNDLED_PYTHON} /root/converge.py sha256:{sha256} {IMAGE}", timeout=90).stdout
    )
    return outcome


def test_image_archive_is_imported_once_and_reimported_after_removal(machine: Machine, tmp_path: Path) -> None:
    sha256 = hashlib.sha256((tmp_path / "hello.tar").read_bytes()).hexdigest()

    assert apply_image_step(machine, sha256) == {"status": "changed", "error": "", "found": True}
    assert apply_image_step(machine, sha256) == {"status": "unchanged", "error": "", "found": True}

    assert IMAGE in machine.run("ctr --namespace k8s.io images list --quiet").stdout.split()
    machine.run(f"mkdir /tmp/m && ctr --namespace k8s.io images mount {IMAGE} /tmp/m")
    assert machine.run("cat /tmp/m/hello.txt").stdout == "hello\n"
    machine.run(f"ctr --namespace k8s.io images unmount /tmp/m && ctr --namespace k8s.io images remove {IMAGE}")

    assert apply_image_step(machine, sha256) == {"status": "changed", "error": "", "found": True}
    machine.run("systemctl stop containerd")
    assert apply_image_step(machine, sha256)["status"] == "failed"
