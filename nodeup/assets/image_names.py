"""Determine the names that containerd gives the images in an archive, and decompress archives.

    oci-layout exists      index.json: the annotations of its manifests, unchanged
    otherwise              manifest.json of `docker save`: its RepoTags, normalized as Docker does

The names are read from the archive because ctr's import output changes with every release. Source: containerd's
importer (core/images/archive), and test imports into 1.6 and 2.1.
"""

from __future__ import annotations

import bz2
import gzip
import lzma
import posixpath
import re
import shutil
import tarfile
from collections.abc import Callable, Iterator, Mapping
from compression import zstd
from functools import partial
from pathlib import Path

from agents.codec.documents import as_list, as_mapping, parse_json
from agents.errors import SpecError, TransientError, VerificationError
from agents.host.archives import ZSTD_OPTIONS, translate_archive_errors
from agents.host.os_errors import translate_os_errors

#: The image name annotations of containerd and of the OCI image layout. The OCI annotation may hold only a tag.
_NAME = "io.containerd.image.name"
_REFERENCE = "org.opencontainers.image.ref.name"
#: containerd's size limit for these JSON documents.
_LARGEST_DOCUMENT_BYTES = 20 << 20
#: The opener for each compression format, keyed by its magic bytes.
_COMPRESSIONS: Mapping[bytes, Callable[[Path], gzip.GzipFile | lzma.LZMAFile | bz2.BZ2File | zstd.ZstdFile]] = {
    b"\x1f\x8b": gzip.GzipFile,
    b"\xfd7zXZ\0": lzma.LZMAFile,
    b"BZh": bz2.BZ2File,
    b"\x28\xb5\x2f\xfd": partial(zstd.ZstdFile, options=ZSTD_OPTIONS),
}


def normalize_image_name(text: str) -> str:
    """Return an image's fully qualified name, so that "hello" becomes docker.io/library/hello:latest.

    If the name has both a tag and a digest, only the digest is kept. Source: Docker's reference rules, which containerd
    and kubelet also follow.
    """
    first, slash, rest = text.partition("/")
    if not slash or not (re.search(r"[.:]", first) or first == "localhost" or first != first.lower()):
        first = "docker.io"
        rest = text
    if first in {"docker.io", "index.docker.io"}:
        first = "docker.io"
        rest = rest if "/" in rest else f"library/{rest}"
    path, at, digest = rest.partition("@")
    repository, colon, tag = path.rpartition(":")
    if not colon:
        repository = path
        tag = "latest"
    return f"{first}/{repository}@{digest}" if at else f"{first}/{repository}:{tag}"


def read_archive_image_names(archive: Path) -> tuple[str, ...]:
    """Return the sorted names that containerd will give the images in an archive.

    Images that have only a tag are omitted, because containerd names them after the date of the import.
    """
    try:
        with tarfile.open(archive, "r:") as tar:
            documents = dict(_iter_metadata_documents(tar))
        if "oci-layout" in documents:
            return tuple(sorted(set(_iter_oci_index_names(documents["index.json"]))))
        return tuple(sorted(set(_iter_docker_manifest_names(documents["manifest.json"]))))
    except (tarfile.TarError, EOFError, ValueError, LookupError, SpecError) as error:
        raise VerificationError(
            f"{archive} is not a valid image archive, as written by `docker save` or `nodeup bundle create`: {error}",
            code="image-archive",
        ) from error


def decompress(archive: Path, plain: Path) -> bool:
    """Decompress a gzip, xz, bzip2 or zstd file to `plain`. For any other file, write nothing and return False."""
    head = _read_magic_bytes(archive)
    opened = next((opener for magic, opener in _COMPRESSIONS.items() if head.startswith(magic)), None)
    if opened is None:
        return False
    corruption_check = translate_archive_errors(f"{archive} is corrupt", code="image-archive")
    with (
        translate_os_errors("write", str(plain)),
        corruption_check,
        opened(archive) as source,
        plain.open("wb") as target,
    ):
        shutil.copyfileobj(source, target, 1 << 20)
    return True


def _read_magic_bytes(archive: Path) -> bytes:
    try:
        with archive.open("rb") as file:
            return file.read(8)
    except OSError as error:
        raise TransientError(f"{archive}: {error.strerror}", code="disk") from error


def _iter_metadata_documents(tar: tarfile.TarFile) -> Iterator[tuple[str, object]]:
    for member in tar:
        name = posixpath.normpath(member.name)
        if (
            name in {"oci-layout", "index.json", "manifest.json"}
            and member.isfile()
            and member.size <= _LARGEST_DOCUMENT_BYTES
        ):
            source = tar.extractfile(member)
            if source is not None:
                yield name, parse_json(source.read())


def _iter_oci_index_names(index: object) -> Iterator[str]:
    for row in as_list(as_mapping(index, where="index.json").get("manifests"), where="index.json: manifests"):
        annotations = as_mapping(
            as_mapping(row, where="index.json: manifest").get("annotations"), where="index.json: annotations"
        )
        name = str(annotations.get(_NAME) or "")
        reference = str(annotations.get(_REFERENCE) or "")
        if name or any(mark in reference for mark in "/:@"):
            yield name or reference


def _iter_docker_manifest_names(manifests: object) -> Iterator[str]:
    for row in as_list(manifests, where="manifest.json"):
        tags = as_mapping(row, where="manifest.json: image").get("RepoTags")
        yield from (normalize_image_name(str(tag)) for tag in as_list(tags, where="manifest.json: RepoTags"))
