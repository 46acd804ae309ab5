"""The layout of an etcd data directory, and helpers to make a fully independent copy of its files.

    DATA/member/snap/db          the database
    DATA/member/snap/*.snap      raft snapshots; *.snap.db is a database that a leader sent
    DATA/member/wal/*.wal        the write-ahead log, unless etcd ran with --wal-dir

Any part of these paths may be a symbolic link or a mount point, and any file may be read-only or have other hard links.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from agents.errors import AgentError, TransientError, VerificationError
from agents.host import strict_paths
from agents.host.child import run_child
from agents.host.os_errors import translate_os_errors
from etcdmanager.stored.backups.formats.bolt import read_metadata
from etcdmanager.stored.backups.formats.varint import encode_varint, encode_varint_fields, read_varint
from etcdmanager.stored.backups.formats.wal import crc32c, starts_from_snapshot

#: Size of bbolt's two meta pages at the largest page size that machines use.
_META_PAGES_BYTES = 2 * (64 << 10)


@dataclass(frozen=True, slots=True, kw_only=True)
class DataDirectory:
    """The two directories in which one etcd member keeps its data. Neither has to exist."""

    snap: Path
    wal: Path

    @classmethod
    def from_path(cls, path: Path, *, wal_dir: Path | None = None) -> DataDirectory:
        """Build the layout from the path of a data directory or of its (possibly renamed) `member` directory."""
        member = (
            path if strict_paths.is_dir(path / "snap") and not strict_paths.is_dir(path / "member") else path / "member"
        )
        return cls(snap=member / "snap", wal=wal_dir or member / "wal")

    @property
    def database(self) -> Path:
        """The path of the database file."""
        return self.snap / "db"

    def list_raft_snapshots(self) -> list[Path]:
        """Return the raft snapshots, oldest first."""
        return sorted(self.snap.glob("*.snap"))

    def list_snap_files(self) -> list[Path]:
        """Return the files in the `member/snap` directory that etcd reads at startup."""
        return [*self.snap.glob("db"), *self.list_raft_snapshots(), *sorted(self.snap.glob("*.snap.db"))]

    def list_wal_files(self) -> list[Path]:
        """Return the segments of the write-ahead log, oldest first."""
        return sorted(self.wal.glob("*.wal"))

    def lacks_initial_keys(self) -> bool:
        """Return whether etcd would replay the log on an empty database, and serve without the keys from before it."""
        with suppress(OSError, IndexError, VerificationError):  # etcd itself rejects unreadable files.
            # Raft snapshots have no keys, and etcd skips damaged ones. Only a database can supply the keys.
            return starts_from_snapshot(self.wal) and self._is_database_empty() and not self._has_received_database()
        return False

    def lacks_raft_snapshot(self) -> bool:
        """Return whether etcd would take the log for the whole history, although a snapshot precedes it."""
        with suppress(OSError, IndexError, VerificationError):
            return starts_from_snapshot(self.wal) and not any(map(_is_intact, reversed(self.list_raft_snapshots())))
        return False

    def _has_received_database(self) -> bool:
        """Return whether etcd would install a leader's INDEX.snap.db, which it finds through TERM-INDEX.snap."""
        received = (path.name.removesuffix(".db") for path in self.snap.glob("*.snap.db"))
        return any(_is_intact(path) for name in received for path in self.snap.glob(f"*-{name}"))

    def _is_database_empty(self) -> bool:
        """Return whether the database is missing or has no raft position, like the one that etcd then creates."""
        if not strict_paths.exists(self.database) or not self.database.stat().st_size:
            return True
        with self.database.open("rb") as file:
            return not read_metadata(file).consistent_index

    def size_bytes(self) -> int:
        """Return the total size of the files that a copy of this data directory needs."""
        return sum(path.stat().st_size for path in (*self.list_snap_files(), *self.list_wal_files()))

    def read_storage_version(self) -> str:
        """Return the oldest etcd that opens the database, or "" if the database is unreadable or records none."""
        try:
            with self.database.open("rb") as file:
                return read_metadata(file).storage_version
        except OSError, VerificationError:
            return ""

    def read_meta_pages(self) -> bytes:
        """Return the database's meta pages, or b"" if there is no database.

        A bbolt transaction writes a meta page last, and never overwrites pages of the previous transaction before that.
        A copy is therefore consistent if the meta pages did not change while it was made.
        """
        with suppress(OSError), self.database.open("rb") as file:
            return file.read(_META_PAGES_BYTES)
        return b""

    def last_write_time(self) -> datetime | None:
        """Return the time of etcd's last write, or None if there is neither a log nor a database."""
        written = [path.stat().st_mtime for path in (*self.list_snap_files(), *self.list_wal_files())]
        return datetime.fromtimestamp(max(written), UTC) if written else None


def _is_intact(raft_snapshot: Path) -> bool:
    """Return whether etcd would load a *.snap file: a protobuf message of a CRC-32C and the data that it covers."""
    with suppress(OSError):
        content = raft_snapshot.read_bytes()
        size, offset = read_varint(content, read_varint(content, 1)[1] + 1)
        header = encode_varint_fields({1: crc32c(content[offset:])}) + b"\x12" + encode_varint(len(content) - offset)
        return size > 0 and content[:offset] == header
    return False


async def copy_files(sources: Sequence[Path], target: Path) -> None:
    """Copy the contents of files into the directory `target`, which is created if it is missing.

    The copies are new, writable regular files. etcd writes to them, so a link that was copied as a link would let it
    change the original.

    Raises:
        AccessError: A source is not readable.
        TransientError: The copy failed.
    """
    await asyncio.to_thread(target.mkdir, mode=0o700, parents=True, exist_ok=True)
    if not sources:
        return
    for source in sources:
        with translate_os_errors("read", str(source)):
            source.open("rb").close()
    copied = await run_child(
        ["cp", "--dereference", "--no-preserve=mode", "--reflink=auto", "--", *map(str, sources), str(target)]
    )
    if copied.code != 0:
        raise TransientError(f"failed to copy {sources[0].parent}: {copied.said}", code="salvage-copy")


def replace_path_in_error(error: AgentError, temporary: str, original: str) -> None:
    """Replace the path of a temporary copy with the path of its original in the message and the hint of an error."""
    error.args = (str(error).replace(temporary, original),)
    error.hint = error.hint.replace(temporary, original)
