"""Serve the test's binaries at the URLs from which a cluster with a plain `kubernetesVersion` downloads them."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from pathlib import Path

_KUBERNETES = "dl.k8s.io/release/"
_ECR_PROVIDER = "artifacts.k8s.io/binaries/cloud-provider-aws/"
#: The version that kops 1.37 installs.
_ECR_PROVIDER_VERSION = "1.31.7"


def copy_kops_without_hashes(kops: Path, directory: Path) -> Path:
    """Return a copy of kops that reads the hashes of these downloads from their `.sha256` files.

    kops embeds the hashes of the official builds, by base URL (pkg/assets/assetdata). The test's builds differ.
    """
    content = kops.read_bytes()
    for location in (_KUBERNETES, _ECR_PROVIDER):
        known = f"base: https://{location}".encode()
        assert known in content, f"{kops} embeds no hashes for {location}"
        content = content.replace(known, known.replace(b"https", b"never"))
    copy = directory / "kops"
    copy.write_bytes(content)
    copy.chmod(0o755)
    return copy


def list_files(releases: Mapping[str, Path]) -> dict[str, bytes]:
    """Return the downloads and their hashes by "HOST/PATH". `releases` has the binaries of each Kubernetes version."""
    # The kubelet only needs the credential provider to exist, because no image comes from ECR.
    files = {
        f"{_ECR_PROVIDER}v{_ECR_PROVIDER_VERSION}/linux/amd64/ecr-credential-provider-linux-amd64": b"#!/bin/false\n"
    }
    for version, programs in releases.items():
        for name in ("kubelet", "kubectl"):
            files[f"{_KUBERNETES}v{version}/bin/linux/amd64/{name}"] = (programs / name).read_bytes()
    hashes = {
        f"{url.replace('amd64', architecture)}.sha256": hashlib.sha256(content).hexdigest().encode()
        for url, content in files.items()
        for architecture in ("amd64", "arm64")
    }
    return files | hashes
