"""Export all keys of a backup as a tar archive or as text, in the format of upstream's etcd-dump.

    /registry/pods/default/a     registry/           0755 ┐ once each, before their contents
                                 registry/pods/      0755 ┘
                                 registry/pods/default/a  0644, the value
    text                         registry/pods/default/a => the value, and a newline

Names and modes follow pkg/etcd/dump in upstream etcd-manager. Upstream exits on a key without a leading slash, while
this module writes such a key like any other. As in upstream, timestamps and owners are zero, so the same backup always
produces the same archive.
"""

from __future__ import annotations

import gzip
import io
import posixpath
import tarfile
from collections.abc import Iterator
from typing import IO

from etcdmanager.stored.backups.formats.keyspace import Keyspace


def write_archive(keys: Keyspace, prefix: bytes, into: IO[bytes]) -> int:
    """Write the keys that start with `prefix` as a tar.gz archive and return the number of keys."""
    written_dirs: set[str] = set()
    names = keys.keys(prefix)
    with gzip.GzipFile(fileobj=into, mode="wb", mtime=0) as zipped, tarfile.open(fileobj=zipped, mode="w") as archive:
        for key in names:
            # With surrogateescape, tarfile writes the original bytes of a name that is not valid UTF-8.
            name = key.decode(errors="surrogateescape")
            for directory in _iter_parent_directories(name):
                if directory not in written_dirs:
                    written_dirs.add(directory)
                    archive.addfile(_make_tar_entry(f"{directory}/", tarfile.DIRTYPE, 0o755))
            value = keys.get(key).value
            entry = _make_tar_entry(name, tarfile.REGTYPE, 0o644)
            entry.size = len(value)
            archive.addfile(entry, io.BytesIO(value))
    return len(names)


def write_text(keys: Keyspace, prefix: bytes, into: IO[bytes]) -> int:
    """Write a `key => value` line with the raw value for each key under `prefix`, and return the number of keys."""
    names = [key for key in keys.keys(prefix) if key != b"/"]
    for key in names:
        into.write(key.removeprefix(b"/") + b" => " + keys.get(key).value + b"\n")
    return len(names)


def _iter_parent_directories(name: str) -> Iterator[str]:
    """Yield the parent directories of a key, outermost first."""
    parent = posixpath.normpath(posixpath.dirname(name)).lstrip("/")
    if parent in {"", "."}:
        return
    parts = parent.split("/")
    yield from ("/".join(parts[:depth]) for depth in range(1, len(parts) + 1))


def _make_tar_entry(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name.removeprefix("/"))
    entry.type = kind
    entry.mode = mode
    return entry
