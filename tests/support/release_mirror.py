"""Build the files of etcd and Kubernetes releases at their official paths, for a mirror on loopback.

The archives and SHA256SUMS follow etcd's scripts/build-binary.sh and scripts/release.sh. A Kubernetes .sha256 file has
only the hash, as kops' pkg/assets/builder.go expects.
"""

from __future__ import annotations

import hashlib
import io
import tarfile
import zipfile
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

from tests.support.http import FakeResponse, Request


def build_kubernetes_files(version: str, platform: str, binary: bytes) -> dict[str, bytes]:
    path = f"/release/v{version}/bin/{platform.replace('-', '/')}/kube-apiserver"
    return {path: binary, f"{path}.sha256": hashlib.sha256(binary).hexdigest().encode()}


def build_etcd_files(version: str, platform: str, binaries: Mapping[str, bytes]) -> dict[str, bytes]:
    stem = f"etcd-v{version}-{platform}"
    archive = io.BytesIO()
    members = {f"{stem}/{name}": content for name, content in {"README.md": b"etcd", **binaries}.items()}
    if platform.startswith("linux"):
        name = f"{stem}.tar.gz"
        with tarfile.open(fileobj=archive, mode="w:gz", compresslevel=0) as tar:
            for path, content in members.items():
                member = tarfile.TarInfo(path)
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
    else:
        name = f"{stem}.zip"
        with zipfile.ZipFile(archive, "w") as zipped:
            for path, content in members.items():
                zipped.writestr(path, content)
    sums = f"{'0' * 64}  etcd-v{version}-windows-amd64.zip\n{hashlib.sha256(archive.getvalue()).hexdigest()}  {name}\n"
    directory = f"/etcd-io/etcd/releases/download/v{version}"
    return {f"{directory}/{name}": archive.getvalue(), f"{directory}/SHA256SUMS": sums.encode()}


def serve_files(files: Mapping[str, bytes]) -> Callable[[Request], FakeResponse]:
    """Return a handler for `http_server`. Like both official sites, it redirects each request once."""

    def answer(request: Request) -> FakeResponse:
        url = urlsplit(request.path)
        if url.path not in files:
            return FakeResponse(status=404)
        if not url.query:
            return FakeResponse(status=302, headers={"Location": f"{url.path}?signed"})
        return FakeResponse(body=files[url.path])

    return answer
