"""Resources that import or pull container images into containerd, or extract files from an image."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

from agents.codec.documents import parse_json
from agents.errors import AgentError, NotFoundError, RefusedError, TransientError
from agents.host.protocol import CommandResult, Host
from nodeup.assets.ctr import build_ctr_command, transfer_image
from nodeup.paths import STATE_DIRECTORY
from nodeup.render.containerd_config import CERTS_DIRECTORY
from nodeup.resources.context import RunContext

QUERY_DEADLINE = timedelta(seconds=20)
#: Directory with one record file for each imported image archive. The file is named after the archive's hash and lists
#: the names that its images have in containerd.
IMPORTS = f"{STATE_DIRECTORY}/images"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageArchive:
    """An image tarball to import into containerd, downloaded from the first source that has the expected hash."""

    sources: tuple[str, ...]
    #: The hash in the form "sha256:<hex>", as in the cluster spec.
    hash: str
    runtime: str = "containerd"

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"image-archive:{self.sources[0].rsplit('/', 1)[-1]}"

    def read(self, host: Host, context: RunContext) -> ImageArchive | None:
        """Return this resource if all images from an earlier import are still in containerd, and None otherwise."""
        try:
            names = parse_json(host.read(self._record_path))
        except NotFoundError, ValueError:
            return None
        present = _list_image_names(host)
        return self if isinstance(names, list) and names and present.issuperset(str(name) for name in names) else None

    def apply(self, host: Host, context: RunContext, actual: ImageArchive | None) -> None:
        """Download the archive, import it, and record the names of its images."""
        from nodeup.assets.image_names import read_archive_image_names

        archive = context.assets.fetch(self.sources, self.hash.removeprefix("sha256:"))
        with _as_plain_tar(archive, host) as plain:
            names = read_archive_image_names(Path(host.local_path(plain)))
            # containerd keeps an unnamed image only if the import assigns it a name.
            unnamed = () if names else ("--index-name", self._fallback_name)
            result = _import_archive(host, *unnamed, plain)
        if not result.ok:
            raise TransientError(f"failed to import {self.sources[0]} into containerd: {result.stderr.strip()[-2000:]}")
        host.write(self._record_path, json.dumps(names or (self._fallback_name,)).encode() + b"\n", mode=0o600)

    @property
    def _fallback_name(self) -> str:
        """The name for an archive's unnamed images, based on its hash. No registry uses this domain."""
        return f"node-agents.local/import:{self.hash.removeprefix('sha256:')}"

    @property
    def _record_path(self) -> str:
        return f"{IMPORTS}/{self.hash.removeprefix('sha256:')}.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class PulledImage:
    """An image that is pulled before it is needed, for warm pools."""

    name: str
    #: (registry host, mirror) pairs for the fallback download, which is used if ctr cannot pull the image.
    mirrors: tuple[tuple[str, str], ...] = ()

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"image:{self.name}"

    def read(self, host: Host, context: RunContext) -> PulledImage | None:
        """Return this resource if containerd has an image with this name, and None otherwise."""
        from nodeup.assets.image_names import normalize_image_name

        return self if {self.name, normalize_image_name(self.name)} & _list_image_names(host) else None

    def apply(self, host: Host, context: RunContext, actual: PulledImage | None) -> None:
        """Pull the image as the kubelet would, or else with ctr as upstream does, or else download and import it.

        Each way can succeed alone. Only CRI reads config.toml, ctr reads certs.d even if config.toml does not name it,
        and only the download sends a mirror its own credentials from `dockerconfig`.
        """
        try:
            context.assets.pull_image(self.name)
        except AgentError as error:
            self._pull_without_cri(host, context, error)

    def _pull_without_cri(self, host: Host, context: RunContext, cri_error: AgentError) -> None:
        pulled = transfer_image(host, "pull", "--hosts-dir", CERTS_DIRECTORY, self.name)
        if pulled.ok:
            return
        pull_error = f"failed to pull {self.name} with containerd: {cri_error}; {pulled.stderr.strip()[-2000:]}"
        try:
            with context.assets.download_image_archive(self.name, self.mirrors) as archive:
                imported = _import_archive(host, archive)
        except AgentError as error:
            raise TransientError(f"{pull_error}; the direct download also failed: {error}", hint=error.hint) from error
        if not imported.ok:
            raise TransientError(
                f"{pull_error}; importing the downloaded image also failed: {imported.stderr.strip()[-2000:]}"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageFiles:
    """Files extracted from a registry image and installed in `directory` under their base names.

    The native profile runs etcd without containers, and takes the binaries from the image named in kops' etcd
    manifests.
    """

    #: The image reference, such as "registry.k8s.io/etcd:3.5.16-0", optionally with a digest.
    image: str
    #: Absolute paths in the image.
    paths: tuple[str, ...]
    directory: str
    architecture: str
    mode: int = 0o755
    before_services: tuple[str, ...] = ()
    #: (registry host, mirror) pairs. Mirrors are tried before the registry itself.
    mirrors: tuple[tuple[str, str], ...] = ()
    #: The paths whose installed files are missing or differ. Only `read` sets this field, and it is empty in a plan.
    differing: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"image-files:{self.directory}"

    def read(self, host: Host, context: RunContext) -> ImageFiles | None:
        """Compare the installed files with the record of the last extraction. Return None if there is no record."""
        try:
            record = parse_json(host.read(self._record_path))
        except NotFoundError, ValueError:
            return None
        if not isinstance(record, dict) or record.get("image") != self.image:
            return replace(self, image=str(record.get("image")) if isinstance(record, dict) else "")
        digests = record.get("files")
        return replace(
            self, differing=tuple(p for p in self.paths if not self._is_installed(p, digests, host, context))
        )

    def apply(self, host: Host, context: RunContext, actual: ImageFiles | None) -> None:
        """Download and verify the image's layers, install the files, and record their digests."""
        digests = {}
        sources = context.assets.fetch_image_files(self.image, self.paths, self.architecture, self.mirrors)
        for path, source in sources.items():
            destination = self.destination(path)
            host.install(source, destination, mode=self.mode)
            digests[path] = context.digest(destination)
        record = {"image": self.image, "files": digests}
        host.write(self._record_path, json.dumps(record, indent=1, sort_keys=True).encode() + b"\n", mode=0o600)

    @property
    def _record_path(self) -> str:
        return f"{STATE_DIRECTORY}/image-files/{self.directory.strip('/').replace('/', '_')}.json"

    def destination(self, path: str) -> str:
        """Return the path at which a file from the image is installed."""
        return f"{self.directory.rstrip('/')}/{path.rsplit('/', 1)[-1]}"

    def _is_installed(self, path: str, digests: object, host: Host, context: RunContext) -> bool:
        destination = self.destination(path)
        stat = host.stat(destination)
        if stat is None or stat.mode != self.mode or not isinstance(digests, dict):
            return False
        return context.digest(destination) == digests.get(path)


def _import_archive(host: Host, *arguments: str) -> CommandResult:
    """Import an archive with `ctr images import --local`.

    By default containerd 2 uses its transfer service, which takes three times as much CPU time. containerd 1.6 always
    imports locally and does not know `--local`, so the command is retried without the flag.
    """
    result = transfer_image(host, "import", "--local", *arguments)
    if not result.ok and "flag provided but not defined" in result.stderr:
        return transfer_image(host, "import", *arguments)
    return result


def _list_image_names(host: Host) -> frozenset[str]:
    """Return the image names in containerd, or an empty set if containerd is not running."""
    try:
        result = host.run([*build_ctr_command(host), "images", "list", "--quiet"], timeout=QUERY_DEADLINE)
    except NotFoundError, RefusedError:
        return frozenset()
    return frozenset(result.stdout.split()) if result.ok else frozenset()


@contextmanager
def _as_plain_tar(archive: str, host: Host) -> Iterator[str]:
    """Yield the path of an uncompressed version of the archive. A temporary copy is removed afterwards.

    containerd 1 imports only plain tar files. containerd 2 also accepts gzip and zstd.
    """
    from nodeup.assets.image_names import decompress

    # Use a file name that cache pruning recognizes, so that the temporary copy is removed if a crash leaves it behind.
    copy = f"{archive}_plain"
    local = Path(host.local_path(archive))
    local_copy = Path(host.local_path(copy))
    try:
        yield copy if decompress(local, local_copy) else archive
    finally:
        local_copy.unlink(missing_ok=True)
