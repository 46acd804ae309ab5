"""Tests that a real containerd serves CRI, and uses the mirrors, with the configuration for an older kops.

Run them once for each containerd release of interest:

    CONTAINERD_PROGRAMS=… .venv/bin/pytest tests/nodeup/render/test_real_containerd.py
"""

from __future__ import annotations

import os
import re
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from nodeup.planners.containerd import plan_containerd
from nodeup.render.containerd_config import CERTS_DIRECTORY
from nodeup.resources.file import File
from tests.fakes.older_kops import older_context
from tests.fakes.plan_context import file_text
from tests.support.http import FakeResponse, http_server

PROGRAMS = os.environ.get("CONTAINERD_PROGRAMS", "")

pytestmark = [
    pytest.mark.tools,
    pytest.mark.skipif(not PROGRAMS, reason="set CONTAINERD_PROGRAMS to a directory that contains containerd"),
    pytest.mark.root,
]

CRI = 'plugins."io.containerd.grpc.v1.cri"'
#: A registry at which nothing listens, so that a pull cannot leave the machine.
REGISTRY = "127.0.0.1:9"
#: containerd does not verify the certificate of 127.0.0.1.
MIRROR = ("127.0.0.2", 0)


@pytest.fixture(scope="module")
def version() -> str:
    output = subprocess.run([f"{PROGRAMS}/containerd", "--version"], capture_output=True, text=True, check=True).stdout
    return re.findall(r"\d+\.\d+\.\d+", output)[0]


@contextmanager
def run_containerd(
    directory: Path, minor: int, settings: Mapping[str, object], **options: str
) -> Iterator[grpc.Channel]:
    """Run containerd with the planned files, all moved to `directory`."""
    additions = {
        "root": f"{directory}/root",
        "state": f"{directory}/state",
        'plugins."io.containerd.internal.v1.opt".path': f"{directory}/opt",
        'plugins."io.containerd.nri.v1.nri".disable': "true",
        f"{CRI}.cni.conf_dir": f"{directory}/cni",
        f"{CRI}.containerd.snapshotter": "native",
    }
    containerd = {**settings, "configAdditions": additions | dict(settings.get("configAdditions", {}))}
    planned = tuple(plan_containerd(older_context(minor, containerd=containerd, **options)))
    for file in planned:
        if isinstance(file, File) and file.path.startswith("/etc/containerd/"):
            path = Path(f"{directory}{file.path}")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(file_text(planned, file.path).replace(CERTS_DIRECTORY, f"{directory}{CERTS_DIRECTORY}"))
    command = [f"{PROGRAMS}/containerd", "-c", f"{directory}/etc/containerd/config.toml", "-a", f"{directory}/s"]
    with subprocess.Popen(command) as process, grpc.insecure_channel(f"unix://{directory}/s") as channel:
        try:
            grpc.channel_ready_future(channel).result(timeout=60)
            yield channel
        finally:
            process.kill()


def pull(channel: grpc.Channel, image: str) -> None:
    """Request an image through CRI, as the kubelet does. The mirrors have no images, so the pull fails."""
    spec = bytes((0x0A, len(image))) + image.encode()
    with pytest.raises(grpc.RpcError, match=r"failed to (pull|resolve)"):
        channel.unary_unary("/runtime.v1.ImageService/PullImage")(bytes((0x0A, len(spec))) + spec, timeout=60)


@pytest.mark.parametrize("minor", [33, 35])
@pytest.mark.parametrize("registry", [REGISTRY, "*"])
@pytest.mark.parametrize("distribution", ["ubuntu2404", "flatcar"])
def test_pull_goes_to_the_mirror(tmp_path: Path, version: str, minor: int, registry: str, distribution: str) -> None:
    with http_server(lambda _: FakeResponse(status=404), address=MIRROR) as mirror:
        settings = {"version": version, "registryMirrors": {registry: [mirror.url]}}
        with run_containerd(tmp_path, minor, settings, distribution=distribution) as channel:
            pull(channel, f"{REGISTRY}/app:1")

    assert mirror.requests[0].path.startswith("/v2/app/manifests/1")


@pytest.mark.parametrize("minor", [33, 35])
@pytest.mark.parametrize("setting", ["ca_file", "insecure_skip_verify"])
def test_mirror_with_tls_setting_is_used_by_containerd_1(
    tmp_path: Path, version: str, minor: int, setting: str
) -> None:
    certificate = tmp_path / "mirror.crt"
    key = tmp_path / "mirror.key"
    request = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=mirror"]
    subprocess.run(
        [*request, "-addext", "subjectAltName=IP:127.0.0.2", "-out", certificate, "-keyout", key], check=True
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)

    with http_server(lambda _: FakeResponse(status=404), tls=tls, address=MIRROR) as mirror:
        path = f'{CRI}.registry.configs."{mirror.url.removeprefix("https://")}".tls.{setting}'
        additions = {path: str(certificate) if setting == "ca_file" else "true"}
        settings = {"version": version, "registryMirrors": {REGISTRY: [mirror.url]}, "configAdditions": additions}
        with run_containerd(tmp_path, minor, settings) as channel:
            pull(channel, f"{REGISTRY}/app:1")

    # containerd 2 serves CRI but ignores the setting, as it does with upstream's file.
    assert bool(mirror.requests) is version.startswith("1.")
