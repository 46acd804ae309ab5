"""Export all keys of a backup as a tar archive or as text, in the format of upstream's etcd-dump.

    /registry/pods/default/a     registry/           0755 ┐ once each, before their contents
                                 registry/pods/      0755 ┘
                                 registry/pods/default/a  0644, the value
    text                         registry/pods/default/a => the value, and a newline

Names and modes follow pkg/etcd/dump in upstream etcd-manager. Upstream exits on a key that does not start with a slash,
or that ends with one. This module writes both. A final slash becomes `%2F`, or tar would see a directory.
As in upstream, timestamps and owners are zero, so the same backup always produces the same archive.
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterable, Iterator
from typing import IO

from etcdmanager.stored.backups.formats.compression import deflate
from etcdmanager.stored.backups.formats.keyspace import Keyspace

_CHUNK_BYTES = 1 << 20
#: The fields of a tar header between the name and the checksum: mode, owner, group, size and time.
_NUMBERS = b"%07o\x000000000\x000000000\x00%011o\x0000000000000\x00"
#: The fields after the type. Only the magic number, which follows the link's name, is set.
_HEADER_END = bytes(tarfile.LENGTH_LINK) + tarfile.GNU_MAGIC + bytes(247)
_MAGIC_SUM = sum(tarfile.GNU_MAGIC)
_END_OF_ARCHIVE = bytes(2 * tarfile.BLOCKSIZE)


def write_archive(keys: Keyspace, prefix: bytes, into: IO[bytes]) -> int:
    """Write the keys that start with `prefix` as a tar.gz archive and return the number of keys."""
    names = keys.keys(prefix)
    into.writelines(deflate(_iter_archive_chunks(keys, names)))
    return len(names)


def write_text(keys: Keyspace, prefix: bytes, into: IO[bytes]) -> int:
    """Write a `key => value` line with the raw value for each key under `prefix`, and return the number of keys."""
    names = [key for key in keys.keys(prefix) if key != b"/"]
    for key in names:
        into.write(key.removeprefix(b"/") + b" => " + keys.get(key).value + b"\n")
    return len(names)


def _iter_archive_chunks(keys: Keyspace, names: Iterable[bytes]) -> Iterator[bytes]:
    pending = bytearray()
    for entry in _iter_tar_entries(keys, names):
        pending += entry
        if len(pending) > _CHUNK_BYTES:
            yield bytes(pending)
            pending.clear()
    yield bytes(pending) + _END_OF_ARCHIVE


def _iter_tar_entries(keys: Keyspace, names: Iterable[bytes]) -> Iterator[bytes]:
    written_directories: set[bytes] = set()
    previous_parent = b""
    for key in names:
        name = key[:-1] + b"%2F" if key.endswith(b"/") else key
        if (parent := name.rpartition(b"/")[0]) != previous_parent:
            previous_parent = parent
            for directory in _list_directories(parent):
                if directory not in written_directories:
                    written_directories.add(directory)
                    yield _encode_tar_entry(directory + b"/", tarfile.DIRTYPE, b"")
        yield _encode_tar_entry(name.removeprefix(b"/"), tarfile.REGTYPE, keys.get(key).value)


def _list_directories(path: bytes) -> list[bytes]:
    """Return a directory and its parents, outermost first."""
    parts = posixpath.normpath(path).lstrip(b"/").split(b"/")
    return [b"/".join(parts[:depth]) for depth in range(1, len(parts) + 1) if parts[0] not in {b"", b"."}]


def _encode_tar_entry(name: bytes, kind: bytes, content: bytes) -> bytes:
    """Return an entry in GNU tar's format. With `tarfile`, the headers took most of the time of an export."""
    long_name = b""
    if len(name) > tarfile.LENGTH_NAME:
        long_name = _encode_tar_entry(b"././@LongLink", tarfile.GNUTYPE_LONGNAME, name + b"\0")
    mode = 0o755 if kind == tarfile.DIRTYPE else 0o644
    start = name[: tarfile.LENGTH_NAME].ljust(tarfile.LENGTH_NAME, b"\0") + _NUMBERS % (mode, len(content))
    # The checksum is the sum of the header's bytes, with spaces in its own field.
    checksum = sum(start) + 8 * ord(" ") + ord(kind) + _MAGIC_SUM
    header = b"%b%06o\0 %b%b" % (start, checksum, kind, _HEADER_END)
    return long_name + header + content + bytes(-len(content) % tarfile.BLOCKSIZE)
