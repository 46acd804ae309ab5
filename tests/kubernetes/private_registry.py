"""A mirror of registry.k8s.io that only containerd can use. It has a private CA and requires a client certificate.

It serves one etcd image for every tag. Run it inside the test bed's network:

    python -m tests.kubernetes.private_registry DIRECTORY ETCD_BINARIES
"""

from __future__ import annotations

import json
import signal
import ssl
import sys
from collections.abc import Callable
from pathlib import Path

from agents.pki.issue import CertificateUsage
from tests.fakes.issued_certificates import get_test_ca, leaf
from tests.fakes.registry import digest, make_layer
from tests.machines.harness.network import GATEWAY
from tests.support.http import FakeResponse, Request, http_server

PORT = 5443
#: The name of the directory with the registry's certificates, in the test bed's directory.
DIRECTORY = "registry"
HOSTS = f"""\
[host."https://{GATEWAY}:{PORT}"]
  capabilities = ["pull", "resolve"]
  ca = "ca.pem"
  client = "client.pem"
"""
OCI = "application/vnd.oci.image"


def write_settings(directory: Path) -> None:
    """Write the registry's certificate, and the files that containerd needs to use the registry."""
    (directory / "node").mkdir(parents=True)
    (directory / "node/hosts.toml").write_text(HOSTS)
    (directory / "node/ca.pem").write_bytes(get_test_ca().certificate_pem)
    for name, usage in (("server.pem", CertificateUsage.SERVER), ("node/client.pem", CertificateUsage.CLIENT)):
        pair = leaf("registry", (GATEWAY,), usage, get_test_ca())
        (directory / name).write_bytes(pair.certificate_pem + pair.key.reveal())


def list_file_assets(directory: Path) -> list[dict[str, str]]:
    """Return containerd's files as file assets. There are none if the test bed has no registry."""
    return [
        {"path": f"/etc/containerd/certs.d/registry.k8s.io/{file.name}", "content": file.read_text(), "mode": "0600"}
        for file in sorted(directory.glob("node/*"))
    ]


def make_handler(binaries: Path) -> Callable[[Request], FakeResponse]:
    """Return a handler for the pull requests of the OCI distribution specification."""
    blobs: dict[str, bytes] = {}

    def store(kind: str, blob: bytes) -> dict[str, object]:
        blobs[digest(blob)] = blob
        return {"mediaType": f"{OCI}.{kind}", "digest": digest(blob), "size": len(blob)}

    files = {f"usr/local/bin/{file.name}": file.read_bytes() for file in binaries.iterdir()}
    layer = store("layer.v1.tar", make_layer(files, compressed=False))
    settings = {"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
    config, kind = store("config.v1+json", json.dumps(settings).encode()), f"{OCI}.manifest.v1+json"
    manifest = json.dumps({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer]}).encode()

    def answer(request: Request) -> FakeResponse:
        if "/etcd/manifests/" in request.path:
            return FakeResponse(
                body=manifest, headers={"Content-Type": kind, "Docker-Content-Digest": digest(manifest)}
            )
        name = request.path.partition("?")[0].rpartition("/")[2]
        return FakeResponse(body=blobs[name]) if name in blobs else FakeResponse(status=404)

    return answer


def serve(directory: Path, binaries: Path) -> None:
    """Serve until the process is terminated."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "server.pem")
    tls.load_verify_locations(directory / "node/ca.pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    with http_server(make_handler(binaries), tls=tls, address=(GATEWAY, PORT)):
        (directory / "ready").touch()
        signal.pause()


if __name__ == "__main__":
    serve(*map(Path, sys.argv[1:]))
