"""Unpack a verified tar archive into the cache without letting it write outside its directory.

Only regular files are extracted. Links, devices and ownership are ignored, because no node asset needs them and each
has been used to escape an extraction directory. Lists of the members' hashes and sizes are written last, and a
directory that does not match them is unpacked again. A power failure soon after unpacking can cause such a mismatch,
because nothing here is flushed to disk. Flushing would add one second per 100 MB to the first boot.
"""

from __future__ import annotations

import glob
import hashlib
import json
import os
import shutil
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO

from agents.codec.documents import try_parse_json_object
from agents.errors import VerificationError, none_on_error
from agents.host import strict_paths
from agents.host.archives import open_tar, translate_archive_errors
from agents.host.os_errors import convert_os_error

#: File in the unpacked directory that lists the members and their hashes. An archive that contains a file of this name
#: is rejected.
MANIFEST = ".node-agents-members.json"
#: File in the unpacked directory that lists the members and their sizes in bytes.
SIZES = ".node-agents-sizes.json"
#: Limit on the unpacked size, so that an archive cannot fill the disk. It is far above any real asset (containerd is
#: 120 MB).
MAX_UNPACKED_BYTES = 4 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class UnpackedFile:
    """A regular file of an unpacked archive."""

    path: str
    file: Path
    sha256: str


def unpack(archive: Path, directory: Path) -> tuple[UnpackedFile, ...]:
    """Unpack the regular files of a tar archive (plain, gzip, xz or bzip2) and return them sorted by path.

    `directory` is created atomically, so it is either complete or absent.

    Raises:
        VerificationError: If the archive is corrupt, is too large, or has a member outside its directory.
    """
    temporary = directory.with_name(f".{directory.name}.{os.getpid()}.tmp")
    _delete_stale_temporaries(directory)
    shutil.rmtree(temporary, ignore_errors=True)
    temporary.mkdir(parents=True)
    try:
        with translate_archive_errors(f"cannot unpack {archive}: not a valid archive", code="asset-archive"):
            digests = _extract_all(archive, temporary)
        sizes = {path: (temporary / path).stat().st_size for path in digests}
        for name, document in ((SIZES, sizes), (MANIFEST, digests)):
            (temporary / name).write_text(json.dumps(document, indent=0, sort_keys=True) + "\n")
        shutil.rmtree(directory, ignore_errors=True)
        temporary.replace(directory)
    except OSError as error:
        raise convert_os_error(error, wanted="unpack", path=str(archive)) from error
    finally:
        shutil.rmtree(temporary, ignore_errors=True)
    return _build_members(directory, digests)


def _delete_stale_temporaries(directory: Path) -> None:
    """Delete temporary directories left by processes that were killed while unpacking the same archive."""
    for stale in directory.parent.glob(f".{glob.escape(directory.name)}.*.tmp"):
        if not strict_paths.exists(Path("/proc", stale.name.split(".")[-2])):
            shutil.rmtree(stale, ignore_errors=True)


def read_unpacked_members(directory: Path) -> tuple[UnpackedFile, ...] | None:
    """Return the members of an unpacked archive, or None if the directory is missing or incomplete."""
    digests = _read_listing(directory / MANIFEST)
    # The sizes file is absent if an older nodeup version unpacked the archive.
    sizes = _read_listing(directory / SIZES) if strict_paths.exists(directory / SIZES) else {}
    if digests is None or sizes is None:
        return None
    if not all(_has_expected_size(directory / path, sizes.get(path)) for path in digests):
        return None
    return _build_members(directory, {path: str(digest) for path, digest in digests.items()})


def validate_member_path(name: str) -> str | None:
    """Return a member's normalized relative path, or None for the archive's root.

    Raises:
        VerificationError: If the path points outside the directory or uses a file name that nodeup reserves.
    """
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or path.name in {MANIFEST, SIZES} or "\\" in name or "\0" in name:
        raise VerificationError(
            f"invalid archive member {name!r}: its path points outside the directory or uses a reserved file name",
            code="asset-archive",
        )
    text = str(path)
    return None if text == "." else text


def _extract_all(archive: Path, directory: Path) -> dict[str, str]:
    digests: dict[str, str] = {}
    size = 0
    with open_tar(archive) as tar:
        for member in tar:
            path = validate_member_path(member.name)
            if path is None or not member.isfile():
                continue
            size += member.size
            if size > MAX_UNPACKED_BYTES:
                raise VerificationError(
                    f"{archive} unpacks to more than {MAX_UNPACKED_BYTES} bytes", code="asset-archive"
                )
            source = tar.extractfile(member)
            if source is None:
                continue
            with source:
                digests[path] = _write_and_hash(source, directory / path, executable=bool(member.mode & 0o111))
    return digests


def _write_and_hash(source: IO[bytes], path: Path, *, executable: bool) -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    hasher = hashlib.sha256()
    # A later member replaces an earlier member of the same name, as in tar.
    path.unlink(missing_ok=True)
    with path.open("xb") as file:
        while chunk := source.read(1 << 20):
            file.write(chunk)
            hasher.update(chunk)
    path.chmod(0o755 if executable else 0o644)
    return hasher.hexdigest()


def _read_listing(path: Path) -> dict[str, object] | None:
    return none_on_error(OSError, lambda: try_parse_json_object(path.read_bytes()))


def _has_expected_size(file: Path, size: object) -> bool:
    return strict_paths.is_file(file) and size in {None, file.stat().st_size}


def _build_members(directory: Path, digests: dict[str, str]) -> tuple[UnpackedFile, ...]:
    return tuple(UnpackedFile(path=path, file=directory / path, sha256=digests[path]) for path in sorted(digests))
