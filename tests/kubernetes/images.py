"""Write archives in the formats that kops expects: .tar.gz files of binaries, and `docker save` images."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

#: The contents of an archive by path. A `Path` is a local file to copy, and a string is a symlink target.
Members = Mapping[str, Path | str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """A container image, and the name of the `docker save` archive that holds it."""

    reference: str
    file: str
    entry_point: str
    members: Members


def tree_members(tree: Path) -> dict[str, Path | str]:
    """Return the binaries and libraries of an unpacked tree, preserving symlinks."""
    found: dict[str, Path | str] = {}
    for path in sorted(tree.rglob("*")):
        relative = path.relative_to(tree).as_posix()
        if relative.startswith("usr/share/"):
            continue
        if path.is_symlink():
            found[relative] = path.readlink().as_posix()
        elif path.is_file():
            found[relative] = path
    return found


def pack(path: Path, members: Members) -> None:
    """Write a .tar.gz file. The compression level is 1, because the archive is read only once."""
    with tarfile.open(path, "w:gz", compresslevel=1) as archive:
        add_all(archive, members)


def save(path: Path, image: Image) -> None:
    """Write an image with one layer."""
    layer = path.with_suffix(".layer")
    with tarfile.open(layer, "w") as archive:
        add_all(archive, image.members)
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    settings = {
        "Entrypoint": [image.entry_point],
        "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
    }
    config = json.dumps(
        {
            "architecture": "amd64",
            "os": "linux",
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
    ).encode()
    config_name = f"{hashlib.sha256(config).hexdigest()}.json"
    manifest = json.dumps([{"Config": config_name, "RepoTags": [image.reference], "Layers": ["layer.tar"]}]).encode()
    with tarfile.open(path, "w") as archive:
        archive.add(layer, "layer.tar")
        for name, content in ((config_name, config), ("manifest.json", manifest)):
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    layer.unlink()


def add_all(archive: tarfile.TarFile, members: Members) -> None:
    """Add files and symlinks, owned by root, together with their parent directories."""
    for directory in sorted({str(parent) for name in members for parent in Path(name).parents} - {"."}):
        entry = tarfile.TarInfo(directory)
        entry.type = tarfile.DIRTYPE
        entry.mode = 0o755
        archive.addfile(entry)
    for name, source in members.items():
        entry = tarfile.TarInfo(name)
        if isinstance(source, str):
            entry.type = tarfile.SYMTYPE
            entry.linkname = source
            entry.mode = 0o777
            archive.addfile(entry)
            continue
        entry.size, entry.mode = source.stat().st_size, source.stat().st_mode & 0o777
        with source.open("rb") as file:
            archive.addfile(entry, file)
