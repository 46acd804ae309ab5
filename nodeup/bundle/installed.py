"""Install a bundle's files on the target machine, and give later runs access to them.

The files are installed at these paths:

    /var/lib/node-agents/nodeup/bundle/   manifest.json, boot/ and state/ (mode 0600, as they hold keys and secrets)
    <cache>/                              assets, under the same names as downloads
    <cache>/images/, <cache>/packages/    image archives and packages
    /opt/kops/bin/nodeup                  the nodeup executable (in /var/lib/toolbox/kops/bin if user data uses that)
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from agents.errors import AgentError, NotFoundError, SpecError, TransientError, none_on_error
from agents.host import strict_paths
from agents.host.atomic import durable_write, make_directories
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import FileKind, Host
from agents.host.reading import hash_file, read_text_if_exists
from agents.values.sizes import format_size
from nodeup.assets.cache import CACHE_DIRECTORY, detect_architecture
from nodeup.assets.download import DISK_FULL, build_cache_file_name
from nodeup.bundle.archive import read_bundle, verify_bundle
from nodeup.bundle.manifest import (
    BOOT_CONFIG,
    MANIFEST,
    BundledImage,
    BundleEntry,
    BundleManifest,
    decode_manifest,
    encode_manifest,
)
from nodeup.bundle.state_store_replay import BundledState
from nodeup.paths import NODEUP_EXECUTABLE, STATE_DIRECTORY, TOOLBOX_DIRECTORY, TOOLBOX_EXECUTABLE
from nodeup.resources.image import ImageArchive, PulledImage
from nodeup.resources.kinds import AnyResource

BUNDLE_DIRECTORY = f"{STATE_DIRECTORY}/bundle"
#: File that records which cache directory the bundle's assets were installed in.
_CACHE_LOCATION_FILE = f"{BUNDLE_DIRECTORY}/cache"
#: The path at which user data installs nodeup, and which the other agents' symlinks point to.
EXECUTABLE = NODEUP_EXECUTABLE


@dataclass(frozen=True, slots=True, kw_only=True)
class InstalledBundle:
    """A bundle whose files have been installed on this machine."""

    host: Host
    cache: str
    manifest: BundleManifest

    @property
    def boot_config_path(self) -> str:
        """The path of the boot configuration, as seen by this process."""
        return self.host.local_path(f"{BUNDLE_DIRECTORY}/{BOOT_CONFIG}")

    def open_state(self, environment: Mapping[str, str]) -> BundledState:
        """Return a substitute for the state stores that reads from the bundle."""
        return BundledState(host=self.host, directory=BUNDLE_DIRECTORY, manifest=self.manifest, environment=environment)

    def image_imports(self) -> tuple[ImageArchive, ...]:
        """Return the images that must be imported into containerd before kubelet starts."""
        return tuple(self._build_import_resource(image) for image in self._images_for_architecture() if image.is_run)

    def replace_image_pulls(self, planned: Iterable[AnyResource]) -> tuple[AnyResource, ...]:
        """Return the plan with its image pulls replaced by imports of the bundled images.

        If the bundle was created without images, the plan is unchanged and images are pulled from their registries.
        """
        if not self.manifest.images:
            return tuple(planned)
        return (*(step for step in planned if not isinstance(step, PulledImage)), *self.image_imports())

    def image_archives(self) -> dict[str, str]:
        """Return the host path of each image's archive, keyed by image reference."""
        return {
            image.reference: _install_path(self._get_entry(image.path), self.cache)
            for image in self._images_for_architecture()
        }

    def package_paths(self) -> tuple[str, ...]:
        """Return the host paths of the bundled packages for this machine's architecture."""
        return tuple(
            _install_path(entry, self.cache)
            for entry in self.manifest.entries_under(f"packages/{detect_architecture()}")
        )

    def _images_for_architecture(self) -> Iterator[BundledImage]:
        return (image for image in self.manifest.images if image.architecture == detect_architecture())

    def _build_import_resource(self, image: BundledImage) -> ImageArchive:
        # The "bundle:" URL is never opened, because the archive is already in the cache under its hash.
        return ImageArchive(sources=(f"bundle:{image.path}",), hash=f"sha256:{self._get_entry(image.path).sha256}")

    def _get_entry(self, path: str) -> BundleEntry:
        return next(entry for entry in self.manifest.entries if entry.path == path)


def install_bundle(path: Path, host: Host, cache: str, *, sha256: str = "") -> InstalledBundle:
    """Verify a bundle file completely, then install each of its files atomically.

    Files that are already in the cache are not rewritten. The manifest is written last, so an interrupted installation
    is never used.

    Raises:
        SpecError: If the bundle does not support this machine's architecture.
        TransientError: With code "disk-full" if there is not enough free space.
    """
    manifest = verify_bundle(path, sha256=sha256)
    if detect_architecture() not in manifest.architectures:
        raise SpecError(
            f"{path} was created for {', '.join(manifest.architectures)}, but this machine is {detect_architecture()}",
            code="bundle",
        )
    images = {image.path for image in manifest.images if image.architecture == detect_architecture()}
    to_install = frozenset(
        entry
        for entry in manifest.entries
        if _matches_architecture(entry, images) and not _is_cached(entry, host, cache)
    )
    _check_free_space(sum(entry.size_bytes for entry in to_install), host, cache)
    old_packages = none_on_error(AgentError, lambda: open_installed_bundle(host, cache).package_paths()) or ()
    host.remove(f"{BUNDLE_DIRECTORY}/{MANIFEST}")
    host.make_directory(BUNDLE_DIRECTORY, mode=0o700)

    def install_entry(entry: BundleEntry, chunks: Iterator[bytes]) -> None:
        if entry not in to_install:
            return
        host_path = _find_executable_path(host) if entry.path.startswith("bin/") else _install_path(entry, cache)
        target = Path(host.local_path(host_path))
        with translate_os_errors("write", host_path):
            make_directories(target.parent, mode=0o700 if host_path.startswith(BUNDLE_DIRECTORY) else 0o755)
            durable_write(target, chunks, mode=_file_mode(entry, host_path))

    read_bundle(path, install_entry, expected=manifest)
    _remove_obsolete_state(manifest, host)
    host.write(_CACHE_LOCATION_FILE, f"{cache}\n".encode(), mode=0o600)
    host.write(f"{BUNDLE_DIRECTORY}/{MANIFEST}", encode_manifest(manifest), mode=0o600)
    installed = InstalledBundle(host=host, cache=cache, manifest=manifest)
    for package in set(old_packages).difference(installed.package_paths()):
        host.remove(package)
    return installed


def open_installed_bundle(host: Host, cache: str) -> InstalledBundle:
    """Return the bundle that was installed on this machine earlier.

    If `cache` is the default cache directory, it is ignored in favor of the directory that was recorded when the bundle
    was installed.

    Raises:
        NotFoundError: If no bundle has been installed.
    """
    try:
        content = host.read(f"{BUNDLE_DIRECTORY}/{MANIFEST}")
    except NotFoundError as error:
        raise NotFoundError(
            "no bundle has been applied to this machine", hint="to apply a bundle, run: nodeup bundle apply FILE"
        ) from error
    if cache == CACHE_DIRECTORY:
        cache = read_text_if_exists(host, _CACHE_LOCATION_FILE).strip() or cache
    return InstalledBundle(
        host=host, cache=cache, manifest=decode_manifest(content, where=f"{BUNDLE_DIRECTORY}/{MANIFEST}")
    )


def _install_path(entry: BundleEntry, cache: str) -> str:
    """Return the host path at which a bundle entry is installed."""
    top_directory, _, rest = entry.path.partition("/")
    match top_directory:
        case "assets" | "packages":
            return f"{cache.rstrip('/')}/{rest if top_directory == 'assets' else entry.path}"
        case "images":
            return f"{cache.rstrip('/')}/{build_cache_file_name((entry.path,), entry.sha256)}"
        case "bin":
            return EXECUTABLE
        case _:
            return f"{BUNDLE_DIRECTORY}/{entry.path}"


def _find_executable_path(host: Host) -> str:
    """Return the path at which user data would install nodeup, unless nodeup is already installed in /opt."""
    existing = host.stat(EXECUTABLE)
    is_in_opt = existing is not None and existing.kind is FileKind.FILE
    return TOOLBOX_EXECUTABLE if host.stat(TOOLBOX_DIRECTORY) is not None and not is_in_opt else EXECUTABLE


def _matches_architecture(entry: BundleEntry, images: Collection[str]) -> bool:
    """Return whether an entry applies to this machine's architecture.

    `images` are the paths of the image archives for this architecture. Assets always apply, because their paths do not
    indicate an architecture.
    """
    top_directory, _, rest = entry.path.partition("/")
    return (
        entry.path in images
        if top_directory == "images"
        else top_directory not in {"bin", "packages"} or rest.startswith(f"{detect_architecture()}/")
    )


def _is_cached(entry: BundleEntry, host: Host, cache: str) -> bool:
    """Return whether the cache already has the entry, from an earlier bundle or an interrupted installation."""
    host_path = _install_path(entry, cache)
    stat = host.stat(host_path) if host_path.startswith(f"{cache.rstrip('/')}/") else None
    if stat is None or stat.kind is not FileKind.FILE or stat.size_bytes != entry.size_bytes:
        return False
    return hash_file(host, host_path) == entry.sha256


def _file_mode(entry: BundleEntry, host_path: str) -> int:
    if entry.path.startswith("bin/"):
        return 0o755
    return 0o600 if host_path.startswith(BUNDLE_DIRECTORY) else 0o644


def _check_free_space(size_bytes: int, host: Host, cache: str) -> None:
    directory = Path(host.local_path(cache))
    while not strict_paths.exists(directory):
        directory = directory.parent
    free = shutil.disk_usage(directory).free
    if size_bytes > free:
        raise TransientError(
            (
                f"not enough disk space: the bundle needs {format_size(size_bytes)}, "
                f"but {cache} has {format_size(free)} free; nothing was changed"
            ),
            code=DISK_FULL,
            hint=f"free up disk space (`df -h {cache}`), or choose another directory with --cache",
        )


def _remove_obsolete_state(manifest: BundleManifest, host: Host) -> None:
    """Remove state files from an earlier bundle that are not in this bundle."""
    current_paths = {entry.path for entry in manifest.entries}
    local = Path(host.local_path(BUNDLE_DIRECTORY))
    for file in sorted(local.glob("state/**/*"), reverse=True):
        path = str(file.relative_to(local))
        if strict_paths.is_file(file) and path not in current_paths:
            host.remove(f"{BUNDLE_DIRECTORY}/{path}")
