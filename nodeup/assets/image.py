"""Extract files from container images, and save images as archives, without a container runtime.

Files are read directly from the registry, or from an archive on a machine without registry access:

    reference ──► manifest for this architecture ──► layers, last first ──► files

An archive is a tar file in the OCI image layout:

    oci-layout · index.json (one image, by its name) · blobs/sha256/<hex>: manifest, configuration, layers

Both `ctr images import` and `extract_archive_files` can read the archive. The output is reproducible, because members
are sorted and their timestamps are 0.
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import shutil
import tarfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from agents.codec.documents import parse_json
from agents.errors import NotFoundError, VerificationError
from agents.host import strict_paths
from agents.host.archives import open_tar, translate_archive_errors
from agents.host.os_errors import translate_os_errors
from nodeup.assets.archive import validate_member_path
from nodeup.assets.image_names import normalize_image_name
from nodeup.assets.registry import (
    BlobDescriptor,
    ImageManifest,
    ImageReference,
    RegistryClient,
    parse_reference,
    pull_from_any_registry,
)
from nodeup.assets.registry_access import RegistryAccess

_BLOBS = "blobs/sha256/"
#: Size limit for the JSON documents in an archive.
MAX_DOCUMENT_BYTES = 4 << 20


def extract_image_files(
    image: str,
    paths: Sequence[str],
    *,
    architecture: str,
    mirrors: Sequence[tuple[str, str]] = (),
    directory: Path,
    access: RegistryAccess | None = None,
) -> Mapping[str, Path]:
    """Extract verified files from an image into `directory`, and return them keyed by their path in the image.

    `mirrors` are (registry, base URL) pairs, which are tried before the registry itself.

    Raises:
        NotFoundError: If the image does not contain one of the files.
        VerificationError: If a blob does not match its digest.
        TransientError: If no registry responds.
    """
    reference = parse_reference(image)
    return pull_from_any_registry(
        image,
        mirrors,
        access,
        lambda registry: _extract_from_registry(registry, reference, paths, architecture, directory),
    )


def extract_archive_files(archive: Path, paths: Sequence[str], directory: Path) -> Mapping[str, Path]:
    """Extract files from an image archive into `directory`, and return them keyed by their path in the image.

    Every blob is verified before it is opened.
    """
    try:
        with tarfile.open(archive, "r:") as tar:
            index = parse_json(_read_document(tar, "index.json"))
            manifest = parse_json(_read_verified_blob(tar, str(index["manifests"][0]["digest"])))
            layers = [str(layer["digest"]) for layer in manifest["layers"]]

            def open_layer(digest: str, layer: Path) -> None:
                with layer.open("wb") as file:
                    _copy_verified(tar, digest, file)

            return extract_from_layers(layers, paths, open_layer, directory, where=str(archive))
    except (tarfile.TarError, EOFError, ValueError, LookupError, TypeError) as error:
        raise VerificationError(f"{archive} is not a valid image archive: {error}", code="image-archive") from error


def save_image(
    image: str,
    *,
    architecture: str,
    mirrors: Sequence[tuple[str, str]],
    directory: Path,
    out: Path,
    access: RegistryAccess | None = None,
) -> None:
    """Download an image for one architecture and write it as an archive to `out`.

    Blobs are stored in `directory` during the download. The errors are the same as for `extract_image_files`.
    """

    def save(registry: RegistryClient) -> None:
        manifest = registry.fetch_manifest(architecture)
        blobs = [*([manifest.config] if manifest.config else []), *manifest.layers]
        files = {blob.digest: _download_blob(registry, blob, directory) for blob in blobs}
        with out.open("wb") as file:
            write_tar(file, _build_tar_entries(image, manifest, architecture, files))

    pull_from_any_registry(image, mirrors, access, save)


def extract_from_layers(
    layers: Sequence[str], paths: Sequence[str], fetch: Callable[[str, Path], None], target: Path, *, where: str
) -> dict[str, Path]:
    """Extract files from image layers into `target`, using the topmost layer that has each file.

    `layers` are digests, lowest layer first. `fetch` must write a layer to a file and verify all of it, because the
    layer is opened right afterward. `where` is the image's name for error messages.

    Raises:
        NotFoundError: If no layer has one of the files.
    """
    requested = {path.strip("/"): path for path in paths}
    extracted: dict[str, Path] = {}
    for digest in reversed(layers):
        if not requested:
            break
        for image_path, file in _fetch_and_extract_layer(digest, fetch, requested, target):
            extracted[requested.pop(image_path)] = file
    if requested:
        raise NotFoundError(f"file not found in {where}: {', '.join(sorted(requested.values()))}")
    return extracted


def image_directory(directory: Path, reference: ImageReference) -> Path:
    """Return the subdirectory of `directory` that stores the files extracted from an image."""
    return directory / re.sub(r"[^A-Za-z0-9._-]", "_", f"{reference.repository}_{reference.name}")


@dataclass(frozen=True, slots=True, kw_only=True)
class TarEntry:
    """A regular file to add to a tar archive, given as bytes or as the path of a local file."""

    path: str
    content: bytes | Path
    mode: int = 0o644


def write_tar(out: IO[bytes], entries: Sequence[TarEntry]) -> None:
    """Write a reproducible tar archive of regular files, in the given order, owned by root and with no timestamps."""
    with tarfile.open(fileobj=out, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for entry in entries:
            info = tarfile.TarInfo(entry.path)
            info.mode = entry.mode
            info.uname = info.gname = "root"
            if isinstance(entry.content, Path):
                info.size = entry.content.stat().st_size
                with entry.content.open("rb") as file:
                    tar.addfile(info, file)
            else:
                info.size = len(entry.content)
                tar.addfile(info, io.BytesIO(entry.content))


def _extract_from_registry(
    registry: RegistryClient, reference: ImageReference, paths: Sequence[str], architecture: str, directory: Path
) -> dict[str, Path]:
    layers = {blob.digest: blob for blob in registry.fetch_manifest(architecture).layers}

    def fetch(digest: str, file: Path) -> None:
        with file.open("wb") as output:
            registry.download(layers[digest], output)

    where = f"image {reference.repository}:{reference.name}"
    return extract_from_layers(tuple(layers), paths, fetch, image_directory(directory, reference), where=where)


def _fetch_and_extract_layer(
    digest: str, fetch: Callable[[str, Path], None], requested: Mapping[str, str], target: Path
) -> list[tuple[str, Path]]:
    with translate_os_errors(f"write layer {digest} to", str(target)):
        target.mkdir(parents=True, exist_ok=True)
        layer = target / f".{digest.removeprefix('sha256:')}.layer"
        try:
            fetch(digest, layer)
            return list(_extract_layer_files(layer, requested, target))
        finally:
            layer.unlink(missing_ok=True)


def _extract_layer_files(layer: Path, requested: Mapping[str, str], target: Path) -> Iterator[tuple[str, Path]]:
    """Extract and yield the requested files that a plain or gzip layer contains. Links are not followed."""
    with (
        translate_archive_errors("cannot open image layer: not a valid archive", code="image-digest"),
        open_tar(layer) as tar,
    ):
        for member in tar:
            path = validate_member_path(member.name.lstrip("/"))
            if path is None or path not in requested or not member.isfile():
                continue
            source = tar.extractfile(member)
            if source is None:
                continue
            file = target / path.rsplit("/", 1)[-1]
            with source, file.open("wb") as copy:
                shutil.copyfileobj(source, copy, 1 << 20)
            file.chmod(0o755)
            yield path, file


def _build_tar_entries(
    image: str, manifest: ImageManifest, architecture: str, files: Mapping[str, Path]
) -> list[TarEntry]:
    descriptor = {
        "mediaType": manifest.media_type or "application/vnd.oci.image.manifest.v1+json",
        "digest": manifest.digest,
        "size": len(manifest.content),
        "platform": {"architecture": architecture, "os": "linux"},
        # containerd's importer takes the image name from the first annotation, and other tools take it from the second.
        # kubelet finds an image only by its fully qualified name.
        "annotations": dict.fromkeys(
            ("io.containerd.image.name", "org.opencontainers.image.ref.name"), normalize_image_name(image)
        ),
    }
    index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [descriptor]}
    blobs: dict[str, bytes | Path] = {manifest.digest: manifest.content, **files}
    return [
        TarEntry(path="oci-layout", content=b'{"imageLayoutVersion":"1.0.0"}'),
        TarEntry(path="index.json", content=json.dumps(index, separators=(",", ":")).encode()),
        *(TarEntry(path=_BLOBS + digest.removeprefix("sha256:"), content=blobs[digest]) for digest in sorted(blobs)),
    ]


def _download_blob(registry: RegistryClient, blob: BlobDescriptor, directory: Path) -> Path:
    file = directory / blob.digest.removeprefix("sha256:")
    if not strict_paths.is_file(file):
        part = directory / f".{file.name}.part"
        with part.open("wb") as output:
            registry.download(blob, output)
        part.replace(file)
    return file


def _read_document(tar: tarfile.TarFile, name: str) -> bytes:
    member = tar.getmember(name)
    source = tar.extractfile(member) if member.isfile() and member.size <= MAX_DOCUMENT_BYTES else None
    if source is None:
        raise LookupError(f"{name} is not a regular file or is too large")
    with source:
        return source.read()


def _read_verified_blob(tar: tarfile.TarFile, digest: str) -> bytes:
    content = _read_document(tar, _BLOBS + digest.removeprefix("sha256:"))
    if f"sha256:{hashlib.sha256(content).hexdigest()}" != digest:
        raise ValueError(f"blob {digest} does not match its digest")
    return content


def _copy_verified(tar: tarfile.TarFile, digest: str, file: IO[bytes]) -> None:
    source = tar.extractfile(_BLOBS + digest.removeprefix("sha256:"))
    if source is None:
        raise LookupError(f"blob {digest} is not a regular file")
    with source:
        shutil.copyfileobj(source, file, 1 << 20)
    file.flush()
    with Path(str(file.name)).open("rb") as copy:
        if f"sha256:{hashlib.file_digest(copy, 'sha256').hexdigest()}" != digest:
            raise ValueError(f"layer {digest} does not match its digest")
