"""Create the cluster as users of kops do: without KOPS_BASE_URL, and therefore with upstream's agents.

The region serves upstream's nodeup at its official URL, and the registry mirror has kops' images. kops pins every image
to a digest, which it does not do with KOPS_BASE_URL.

KOPS_PROGRAMS must include `nodeup`. A control plane that keeps upstream's agents also needs GO_ETCD_MANAGER.
"""

from __future__ import annotations

import hashlib
import lzma
import os
from pathlib import Path

from tests.aws.kops_installation import KopsInstallation
from tests.aws.region.region import Region
from tests.kubernetes import kops_files
from tests.kubernetes.images import Image
from tests.kubernetes.kops_site import WEB
from tests.kubernetes.programs import kops_programs
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import host

GO_ETCD_MANAGER = os.environ.get("GO_ETCD_MANAGER", "")


class UpstreamInstallation(KopsInstallation):
    def __init__(self, bed: Bed, region: Region, executable: Path) -> None:
        super().__init__(bed, region, executable)
        nodeup = ((kops_programs() or Path()) / "nodeup").read_bytes()
        files = list_release_files(nodeup) | {"linux/amd64/nodeup.xz": lzma.compress(nodeup, preset=0)}
        for path, content in files.items():
            region.endpoint.files[f"artifacts.k8s.io/binaries/kops/{self.version}/{path}"] = content

    def publish_agents(self, name: str, nodeup: bytes) -> str:
        """Put a release of the node agents into a directory of the web server, and return its URL."""
        for path, content in list_release_files(nodeup).items():
            file = self._web / name / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
        return f"{WEB}/{name}"

    def _push(self, reference: str) -> None:
        """Put an image into the registry mirror, and serve its manifest at the official registry, where kops asks."""
        name = self._push_original(reference)
        registry, _, path = reference.partition("/")
        repository, _, tag = path.rpartition(":")
        manifest = host(self._crane, "manifest", name, "--insecure").stdout.encode()
        self._region.endpoint.files |= {
            f"{registry}/v2/": b"{}",
            f"{registry}/v2/{repository}/manifests/{tag}": manifest,
        }

    def _push_original(self, reference: str) -> str:
        """Put an image into the registry mirror, and return its name there."""
        return self._push_image(self._build_image(reference))

    def _build_image(self, reference: str) -> Image:
        if "/etcd-manager/" in reference and GO_ETCD_MANAGER:
            image = kops_files.etcd_manager_image(reference, Path(GO_ETCD_MANAGER))
        else:
            image = super()._build_image(reference)
        return kops_files.with_ca(image, self._region.ca_file)


def list_release_files(nodeup: bytes) -> dict[str, bytes]:
    """Return the files of a release, by path. The arm64 files are the same as the amd64 files, and are never run."""
    files = {"nodeup": nodeup, "nodeup.sha256": hashlib.sha256(nodeup).hexdigest().encode()}
    return {
        f"linux/{architecture}/{name}": content
        for architecture in ("amd64", "arm64")
        for name, content in files.items()
    }
