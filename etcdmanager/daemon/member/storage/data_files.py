"""Read the identity and the membership records of a data directory, whether or not etcd runs in it."""

from __future__ import annotations

import os
import re
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from agents.errors import VerificationError
from agents.host import strict_paths
from etcdmanager.peering.reports import DataReport, RecordedMember
from etcdmanager.stored.backups.formats.bolt import open_bolt, read_metadata, read_summary
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from etcdmanager.stored.backups.formats.wal import read_log_cluster_id, read_log_member_id

#: The errors from a file that is missing or corrupt, or that etcd changed during the read.
READ_ERRORS = (OSError, ValueError, IndexError, struct.error, VerificationError)

_VARINT = rb"[\x80-\xff]{0,9}[\x00-\x7f]"
#: A raftpb.Entry{Type: EntryConfChange} whose data is a raftpb.ConfChange{ID, Type: RemoveNode, NodeID}. etcd's API
#: gives every change a request ID, whereas --force-new-cluster leaves it zero. From 3.7, etcd omits the unset field.
_REMOVAL_ENTRY = re.compile(rb"\x08\x01\x10%b\x18%b\x22[\x04-\x20](?:\x08(%b))?\x10\x01\x18(%b)" % ((_VARINT,) * 4))
_MAX_ENTRY_BYTES = 64
_CHUNK_BYTES = 1 << 20


def read_data_report(directory: DataDirectory) -> DataReport:
    """Read a few pages of the log and the database. The result does not say how members were removed."""
    report = DataReport()
    with suppress(*READ_ERRORS):
        if not strict_paths.exists(directory.database) and not directory.list_wal_files():
            return DataReport(is_missing=True)
        report = DataReport(cluster_id=read_log_cluster_id(directory.wal), member_id=read_log_member_id(directory.wal))
    with suppress(*READ_ERRORS), directory.database.open("rb") as file, open_bolt(file) as bolt:
        stored = read_metadata(file)
        report = replace(
            report,
            revision=max(read_summary(file).revision, stored.compacted_revision),
            applied_index=stored.consistent_index,
            members=tuple(RecordedMember(id=m.id, name=m.name, peer_urls=m.peer_urls) for m in stored.members),
            removed_ids=tuple(int(key, 16) for key in bolt.read_bucket(b"members_removed")),
        )
        # An etcd that could never join its cluster leaves an empty database, and no log.
        if report.revision <= 1 and not (report.applied_index or report.members or directory.list_wal_files()):
            return DataReport(is_missing=True)
    return report


class RemovalSearch:
    """Finds the log entries of removals. Each call reads at most one segment, so that it ends within a request."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._identity: object = None
        self._trigger: object = None
        self._unread: list[Path] = []
        #: Whether the removal was requested, by member ID.
        self._found: dict[int, bool] = {}

    def complete(self, report: DataReport, directory: DataDirectory, *, pid: int = 0) -> DataReport:
        """Return the report with the requested and forced removals that have been found so far.

        The newest segment is read for each new etcd process, because the database can lack a forced removal.
        """
        with self._lock:
            if (identity := (directory, report.cluster_id, report.member_id)) != self._identity:
                self._identity = identity
                self._found = {}
            with suppress(OSError):
                if is_due := (identity, report.removed_ids, pid) != self._trigger:
                    self._trigger = (identity, report.removed_ids, pid)
                    self._unread = directory.list_wal_files()
                    self._found = {key: value for key, value in self._found.items() if key in report.removed_ids}
                if self._unread and (is_due or not self._found.keys() >= set(report.removed_ids)):
                    self._found = dict(_iter_removals(self._unread.pop())) | self._found
            return replace(
                report,
                requested_removals=tuple(each for each in report.removed_ids if self._found.get(each)),
                forced_removals=tuple(each for each, is_requested in self._found.items() if not is_requested),
            )


def _iter_removals(segment: Path) -> Iterator[tuple[int, bool]]:
    """Yield the member ID of each removal in a segment, and whether it was requested."""
    window = b""
    with segment.open("rb") as file:
        # etcd preallocates each segment, and the file system knows where the written part ends.
        written_bytes = os.lseek(file.fileno(), 0, os.SEEK_HOLE)
        for offset in range(0, written_bytes, _CHUNK_BYTES):
            chunk = os.pread(file.fileno(), _CHUNK_BYTES, offset)
            window = window[-_MAX_ENTRY_BYTES:] + chunk
            for request_id, member_id in _REMOVAL_ENTRY.findall(window):
                yield sum((byte & 0x7F) << 7 * at for at, byte in enumerate(member_id)), any(request_id)
