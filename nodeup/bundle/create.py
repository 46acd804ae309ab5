"""Create a bundle by downloading and verifying everything that a node's plan needs, and writing it to one file."""

from __future__ import annotations

import hashlib
import io
import logging
import lzma
import os
import re
import tarfile
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from agents.codec.documents import load_yaml
from agents.errors import SpecError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors
from agents.values.sizes import format_size
from nodeup.assets.download import Downloader, build_cache_file_name, create_hasher, format_digest
from nodeup.assets.image import TarEntry, save_image, write_tar
from nodeup.assets.image_names import decompress, normalize_image_name, read_archive_image_names
from nodeup.assets.mirrors import registry_mirrors
from nodeup.assets.transport import DownloadTransport
from nodeup.bundle.manifest import BOOT_CONFIG, MANIFEST, BundledImage, BundleEntry, BundleManifest, encode_manifest
from nodeup.bundle.state_store_replay import StateRecorder
from nodeup.engine.asset_inventory import AssetInventory, InventoryAsset, build_asset_inventory, image_archives
from nodeup.engine.graph import build_graph
from nodeup.facts.facts import Facts
from nodeup.load import get_keyset_and_secret_urls, load_node_spec
from nodeup.planners.context import Profile
from nodeup.planners.node_plan import build_plan_context, plan
from nodeup.planners.warnings import collect_plan_warnings
from nodeup.resources.asset import Asset
from nodeup.resources.package import Package
from nodeup.spec.boot import BootConfig, decode_boot_config
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)

#: Number of parallel downloads, the same as during an apply (`nodeup.engine.converge.LANE_LIMITS`).
PARALLEL_DOWNLOADS = 4

#: The last line of the script that packaging/bundle.py writes.
_ARCHIVE_MARKER = b"\n#=== archive ===\n"
#: The script has a few kilobytes, and the archive starts with the interpreter in an xz stream.
_HEAD_BYTES = 1 << 20
#: The values of e_machine, at offset 18 of an ELF header: EM_X86_64 and EM_AARCH64 in little-endian order.
_ELF_MACHINES = {b"\x3e\x00": "amd64", b"\xb7\x00": "arm64"}


@dataclass(frozen=True, slots=True, kw_only=True)
class BundleOptions:
    """The options that determine a bundle's content."""

    #: The content of kube_env.yaml.
    boot_config: bytes
    environment: Mapping[str, str]
    profile: Profile
    architectures: tuple[str, ...]
    with_secrets: bool
    with_images: bool
    #: The cluster's directory in the state store. A worker normally gets its configuration from kops-controller, so the
    #: configuration is read from this directory instead when its bundle is created.
    config_base: str
    #: Registry mirrors to try before the mirrors in the specification.
    mirrors: tuple[tuple[str, str], ...]
    #: Path of the nodeup executable for each architecture. If this is empty, the bundle has no executable.
    executables: Mapping[str, Path]
    #: The .deb files for each architecture. If this is empty, the bundle only lists the package names.
    packages: Mapping[str, tuple[Path, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanRequirements:
    """The assets, images and packages that the plan for one architecture needs.

    The field named `found` is the inventory of assets and images.
    """

    found: AssetInventory
    packages: tuple[str, ...]
    #: IDs of the images that the specification provides as tar archives. These archives also appear in the asset
    #: inventory (the field named `found`).
    archives: frozenset[str] = frozenset()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BundleDependencies:
    """The cache, progress callback and transport used to create a bundle."""

    #: Directory for downloaded files. A file that is already there with the correct hash is not downloaded again.
    cache: Path
    #: Called with progress messages.
    say: Callable[[str], None]
    transport: DownloadTransport


def load_and_record_spec(wanted: BundleOptions) -> tuple[NodeSpec, StateRecorder]:
    """Load the node's specification, and return it with a recorder of the state store reads.

    Raises:
        SpecError: If the node gets its configuration from kops-controller and `config_base` is not set.
    """
    boot = decode_boot_config(load_yaml(wanted.boot_config, where="boot configuration"), where="boot configuration")
    recorder = StateRecorder(wanted.environment)
    return load_node_spec(
        _redirect_to_state_store(boot, wanted), wanted.environment, open_blobs=recorder.open
    ), recorder


def compute_requirements(spec: NodeSpec, facts: Facts, profile: Profile) -> PlanRequirements:
    """Return the assets, images and packages that a node needs, given its specification and machine properties.

    No I/O.
    """
    resources = plan(spec, facts, profile)
    context = build_plan_context(spec, facts, profile)
    sources = context.catalog.sources
    graph = build_graph(resources, tuple(Asset(key=source.key, url=source.urls[0]) for source in sources))
    packages = tuple(sorted({resource.name for resource in resources if isinstance(resource, Package)}))
    archives = frozenset(archive.id for archive in image_archives(resources))
    asset_inventory = build_asset_inventory(spec, graph, resources, sources)
    return PlanRequirements(
        found=asset_inventory, packages=packages, archives=archives, warnings=collect_plan_warnings(context, resources)
    )


def create_bundle(
    wanted: BundleOptions, spec: NodeSpec, recorder: StateRecorder, facts: Facts, means: BundleDependencies, out: Path
) -> BundleManifest:
    """Download any missing files and write the bundle with mode 0600. The same inputs produce an identical file."""
    by_architecture = {
        name: compute_requirements(spec, replace(facts, architecture=name), wanted.profile)
        for name in wanted.architectures
    }
    for warning in dict.fromkeys(text for planned in by_architecture.values() for text in planned.warnings):
        log.warning("%s", warning)
    files: dict[str, bytes | Path] = {BOOT_CONFIG: wanted.boot_config}
    # A worker gets its configuration from kops-controller, so its bundle needs no state store files.
    uses_kops_controller = bool(wanted.config_base) and spec.boot.config_base == wanted.config_base
    if not uses_kops_controller:
        files |= recorder.recorded_files(without=() if wanted.with_secrets else get_keyset_and_secret_urls(spec))
    rows = {row.hash: row for planned in by_architecture.values() for row in planned.found.assets}
    assets = _download_assets(tuple(rows.values()), means)
    files |= assets
    images = (
        _download_images(by_architecture, assets, (*wanted.mirrors, *registry_mirrors(spec)), means)
        if wanted.with_images
        else ()
    )
    files |= {image.path: _image_archive_path(image.path, means.cache) for image in images}
    files |= {f"bin/{name}/nodeup": path for name, path in wanted.executables.items()}
    files |= {f"packages/{name}/{path.name}": path for name, paths in wanted.packages.items() for path in paths}
    manifest = BundleManifest(
        cluster_name=spec.cluster_name,
        instance_group=spec.boot.instance_group,
        role=spec.boot.role.value,
        kubernetes_version=str(spec.kubernetes_version),
        architectures=wanted.architectures,
        with_secrets=wanted.with_secrets,
        packages=tuple(sorted({name for planned in by_architecture.values() for name in planned.packages})),
        distribution=facts.distribution.id if wanted.packages else "",
        images=images,
        entries=tuple(_build_entry(path, files[path]) for path in sorted(files)),
    )
    means.say(f"writing {out}, {format_size(manifest.size_bytes)}")
    _write_bundle(out, manifest, files)
    return manifest


def read_executable_architecture(path: Path) -> str | None:
    """Return the architecture of the first binary in the executable's archive, or None for a file of another format.

    A single-file nodeup is a shell script followed by a compressed archive.
    """
    with translate_os_errors("read", str(path)), path.open("rb") as file:
        compressed = file.read(_HEAD_BYTES).partition(_ARCHIVE_MARKER)[2]
    try:
        head = lzma.LZMADecompressor().decompress(compressed, _HEAD_BYTES)
        with tarfile.open(fileobj=io.BytesIO(head), mode="r:") as archive:
            for member in archive:
                header = head[member.offset_data :][:20]
                if member.isfile() and header.startswith(b"\x7fELF"):
                    return _ELF_MACHINES.get(header[18:])
    except lzma.LZMAError, tarfile.TarError:
        return None
    return None


def _redirect_to_state_store(boot: BootConfig, wanted: BundleOptions) -> BootConfig:
    """Return a boot configuration that reads from the state store.

    A worker's boot configuration points to kops-controller, which responds only to the node itself.
    """
    if boot.config_server is None:
        return boot
    if not wanted.config_base:
        raise SpecError(
            (
                f"nodes of instance group {boot.instance_group} get their configuration from kops-controller, "
                "which serves it only to those nodes"
            ),
            hint=(
                "specify the cluster's location in the state store with --config-base, e.g. "
                "s3://bucket/cluster.example.com"
            ),
        )
    return replace(boot, config_server=None, config_base=wanted.config_base)


def _download_assets(rows: Sequence[InventoryAsset], means: BundleDependencies) -> dict[str, Path]:
    downloader = Downloader(means.cache, transport=means.transport)

    def download(row: InventoryAsset) -> tuple[str, Path]:
        digest = (row.hash or "").removeprefix("sha256:")
        if row.hash is None:
            raise SpecError(f"cannot use asset {row.urls[0]}: it has no SHA-256 or other hash in the node's asset list")
        name = build_cache_file_name(row.urls, digest)
        file = means.cache / name
        if not strict_paths.is_file(file) or not _has_digest(file, digest):
            means.say(f"downloading {row.name} from {row.urls[0]}")
            downloader.fetch(name, row.urls, digest)
        return _asset_path(row), file

    with ThreadPoolExecutor(max_workers=PARALLEL_DOWNLOADS, thread_name_prefix="bundle") as pool:
        return dict(pool.map(download, rows))


def _download_images(
    by_architecture: Mapping[str, PlanRequirements],
    assets: Mapping[str, Path],
    mirrors: Sequence[tuple[str, str]],
    means: BundleDependencies,
) -> tuple[BundledImage, ...]:
    """Download the required images as archives and return them.

    Images that the specification already provides as archives are skipped, because they may not exist in any registry.
    """
    bundled = []
    blobs = means.cache / "blobs"
    for name, planned in by_architecture.items():
        archived_images = _list_archived_images(planned, assets, means.cache)
        for image in planned.found.images:
            if image.is_run and normalize_image_name(image.reference) in archived_images:
                continue
            path = f"images/{re.sub(r'[^A-Za-z0-9._-]', '_', image.reference)}_{name}.tar"
            means.say(f"fetching image {image.reference} for {name}")
            with translate_os_errors("write", str(means.cache)):
                blobs.mkdir(parents=True, exist_ok=True)
                out = _image_archive_path(path, means.cache)
                save_image(
                    image.reference,
                    architecture=name,
                    mirrors=mirrors,
                    directory=blobs,
                    out=out,
                    access=means.transport.access,
                )
            bundled.append(BundledImage(reference=image.reference, architecture=name, path=path, is_run=image.is_run))
    return tuple(bundled)


def _list_archived_images(planned: PlanRequirements, assets: Mapping[str, Path], cache: Path) -> frozenset[str]:
    """Return the full names of the images in the archives that the specification provides."""
    names: set[str] = set()
    for row in planned.found.assets:
        if planned.archives.intersection(row.used_by):
            file = assets[_asset_path(row)]
            plain = cache / f".{os.getpid()}.plain"
            try:
                names.update(read_archive_image_names(plain if decompress(file, plain) else file))
            finally:
                plain.unlink(missing_ok=True)
    return frozenset(names)


def _asset_path(row: InventoryAsset) -> str:
    return f"assets/{build_cache_file_name(row.urls, (row.hash or '').removeprefix('sha256:'))}"


def _image_archive_path(path: str, cache: Path) -> Path:
    return cache / path.removeprefix("images/")


def _build_entry(path: str, content: bytes | Path) -> BundleEntry:
    if isinstance(content, bytes):
        return BundleEntry(path=path, sha256=hashlib.sha256(content).hexdigest(), size_bytes=len(content))
    with content.open("rb") as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
    return BundleEntry(path=path, sha256=sha256, size_bytes=content.stat().st_size)


def _has_digest(path: Path, expected: str) -> bool:
    with path.open("rb") as file:
        hasher = create_hasher(expected)
        hashlib.file_digest(file, lambda: hasher)
    return format_digest(hasher) == expected


def _write_bundle(out: Path, manifest: BundleManifest, files: Mapping[str, bytes | Path]) -> None:
    part = out.with_name(f".{out.name}.{os.getpid()}.part")
    entries = [TarEntry(path=MANIFEST, content=encode_manifest(manifest), mode=0o600)]
    entries += [
        TarEntry(path=entry.path, content=files[entry.path], mode=_file_mode(entry.path)) for entry in manifest.entries
    ]
    with translate_os_errors("write", str(out)):
        try:
            descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            with os.fdopen(descriptor, "wb") as file:
                write_tar(file, entries)
                file.flush()
                os.fsync(descriptor)
            part.replace(out)
        finally:
            part.unlink(missing_ok=True)


def _file_mode(path: str) -> int:
    if path.startswith("bin/"):
        return 0o755
    return 0o600 if path.startswith(("boot/", "state/")) else 0o644
