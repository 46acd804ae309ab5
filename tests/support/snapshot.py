"""Build sample backups from a tiny synthetic bbolt database, so that command tests need no etcd."""

from __future__ import annotations

import gzip
import hashlib
import struct
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from agents.stores.local import LocalStore
from etcdmanager.stored.backups.formats.manifest import BackupManifest, VerificationRecord
from etcdmanager.stored.backups.storage.store import BackupStore
from tests.fakes.leader import make_upstream_meta

_PAGE_SIZE = 4096
_KEYS = 7


@dataclass(frozen=True, slots=True, kw_only=True)
class SampleBackups:
    """Three backups. The oldest and newest have a manifest, and the middle one is in upstream's format."""

    directory: Path
    oldest: str
    bare: str
    newest: str
    keys: int

    def corrupt(self, name: str) -> None:
        """Corrupt a backup by truncating its data."""
        path = self.directory / name / "etcd.backup.gz"
        path.write_bytes(path.read_bytes()[:-40])


def sample_backups(directory: Path, *, server_version: str = "3.5.16") -> SampleBackups:
    """Write the three backups into a store in `directory`."""
    sample = SampleBackups(
        directory=directory,
        oldest="2026-01-01T00:00:00Z-000001",
        bare="2026-01-02T00:00:00Z-000002",
        newest="2026-01-03T00:00:00Z-000003",
        keys=_KEYS,
    )
    backups = BackupStore(LocalStore(directory))
    for name in (sample.oldest, sample.newest):
        content = snapshot(_KEYS)
        backups.write_snapshot(name, [content])
        backups.commit(name, make_upstream_meta(), replace(manifest(content), server_version=server_version))
    backups.write_snapshot(sample.bare, [snapshot(_KEYS - 1)])
    backups.store.write(f"{sample.bare}/_etcd_backup.meta", b'{"etcdVersion":"3.5.16","timestamp":"1767312000"}')
    return sample


def manifest(content: bytes) -> BackupManifest:
    """Return the manifest of a compressed snapshot of _KEYS keys."""
    database = gzip.decompress(content)[:-32]
    return BackupManifest(
        cluster="prod.example.com",
        etcd_cluster="etcd",
        taken_at=datetime(2026, 1, 1, tzinfo=UTC),
        reason="schedule",
        label="",
        server_version="3.5.16",
        cluster_id=1,
        member_id=2,
        members=(),
        raft_term=1,
        raft_index=1,
        gz_size_bytes=len(content),
        gz_sha256=hashlib.sha256(content).hexdigest(),
        db_size_bytes=len(database),
        db_sha256=hashlib.sha256(database).hexdigest(),
        revision=1 + _KEYS,
        compacted_revision=0,
        keys=_KEYS,
        versions=_KEYS,
        leases=0,
        hash_kv=0,
        hash_compact_revision=0,
        took_seconds=0.1,
        checks=(VerificationRecord(checked_at=datetime(2026, 1, 1, tzinfo=UTC), kind="capture", by="test"),),
    )


def snapshot(keys: int) -> bytes:
    """Return a compressed snapshot with the given number of keys, each with one revision."""
    database = bolt_database(keys)
    return gzip.compress(database + hashlib.sha256(database).digest(), mtime=0)


def bolt_database(keys: int) -> bytes:
    """Return a bbolt database with two meta pages, a root page with one bucket, and that bucket's leaf.

    The leaf overflows into more pages if necessary.
    """
    pairs = []
    for number in range(keys):
        key = b"key%d" % number
        pairs.append((0, struct.pack(">QcQ", number + 2, b"_", 0), b"\x0a" + bytes([len(key)]) + key))
    bucket = _leaf(3, pairs)
    root = _leaf(2, [(1, b"key", struct.pack("<QQ", 3, 0))])
    pages = 3 + len(bucket) // _PAGE_SIZE
    return _meta(0, 1, pages) + _meta(1, 2, pages) + root + bucket


def _leaf(page: int, pairs: list[tuple[int, bytes, bytes]]) -> bytes:
    elements = b""
    content = b""
    for index, (flags, key, value) in enumerate(pairs):
        position = (len(pairs) - index) * 16 + len(content)
        elements += struct.pack("<IIII", flags, position, len(key), len(value))
        content += key + value
    body = elements + content
    pages = -(-(16 + len(body)) // _PAGE_SIZE)
    return (struct.pack("<QHHI", page, 2, len(pairs), pages - 1) + body).ljust(pages * _PAGE_SIZE, b"\0")


def _meta(page: int, transaction: int, pages: int) -> bytes:
    body = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, _PAGE_SIZE, 0, 2, 0, 0, pages, transaction)
    digest = 0xCBF29CE484222325
    for byte in body:
        digest = ((digest ^ byte) * 0x100000001B3) & 0xFFFFFFFFFFFFFFFF
    return (struct.pack("<QHHI", page, 4, 0, 0) + body + struct.pack("<Q", digest)).ljust(_PAGE_SIZE, b"\0")
