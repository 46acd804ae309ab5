"""A fake container registry with one image, as a request handler for `tests.support.http`."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import tarfile

from tests.support.http import FakeResponse, Request

IMAGE = "registry.example.com/library/etcd:3.5.16-0"
ETCD = b"the etcd binary"
ETCDCTL = b"the etcdctl binary"


def make_layer(files: dict[str, bytes], *, compressed: bool = True) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    return gzip.compress(buffer.getvalue(), mtime=0) if compressed else buffer.getvalue()


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


class Registry:
    """A registry with one two-layer image for one architecture. It requires a bearer token if `token` is set."""

    def __init__(self, *, token: str = "", architecture: str = "amd64") -> None:
        self.token = token
        layers = [
            make_layer({"usr/local/bin/etcd": b"old", "etc/x": b"y"}),
            make_layer({"usr/local/bin/etcd": ETCD, "usr/local/bin/etcdctl": ETCDCTL}),
        ]
        manifest = json.dumps({"layers": [{"digest": digest(layer), "size": len(layer)} for layer in layers]}).encode()
        index = {"manifests": [{"digest": digest(manifest), "platform": {"os": "linux", "architecture": architecture}}]}
        self.index = json.dumps(index).encode()
        self.blobs = {digest(content): content for content in (*layers, manifest)}
        self.url = ""

    def answer(self, request: Request) -> FakeResponse:
        if request.path.startswith("/token"):
            return FakeResponse(body=json.dumps({"token": self.token}).encode())
        if self.token and request.headers.get("authorization") != f"Bearer {self.token}":
            challenge = f'Bearer realm="{self.url}/token",service="registry",scope="repository:library/etcd:pull"'
            return FakeResponse(status=401, headers={"WWW-Authenticate": challenge})
        # Requests to a mirror name the original registry in the query string.
        *_, kind, name = request.path.partition("?")[0].split("/")
        if kind == "manifests" and name in {"3.5.16-0", digest(self.index)}:
            return FakeResponse(body=self.index)
        return FakeResponse(body=self.blobs[name]) if name in self.blobs else FakeResponse(status=404)
