"""Read the write-ahead log (`member/wal`) of a stopped etcd, and mark all of its entries as committed.

    <sequence>-<index>.wal     length u64 (the upper byte: 0x80 | padding) | record | padding to 8 bytes, … | zeros
    record (protobuf)          1 type | 2 CRC-32C, which runs on over the data of all records | 3 data
    data of an entry           1 type | 2 term | 3 index | …
    data of a state            1 term | 2 vote | 3 commit index
    data of a snapshot         1 index | 2 term | 3 members

With --force-new-cluster, etcd discards the log entries after the stored commit index. That index is stored late: etcd
3.5 writes it with the next entry, and 3.6 rarely writes it on its own. The entries after it may have been acknowledged
to clients, and no other member is left to confirm them.

Source: etcd's documented log format, which is the same in 3.4 to 3.7. From 3.7, a field that is zero may be omitted.
"""

from __future__ import annotations

import mmap
import struct
from array import array
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import islice, pairwise
from pathlib import Path

from agents.errors import VerificationError
from etcdmanager.peering.messages import LogEnd
from etcdmanager.stored.backups.formats.sectors import require_readable
from etcdmanager.stored.backups.formats.varint import encode_varint, encode_varint_fields, read_varint

_LENGTH = struct.Struct("<Q")
_METADATA = 1
_ENTRY = 2
_STATE = 3
_CRC = 4
_SNAPSHOT = 5
_POLYNOMIAL = 0x82F63B78
#: The unit that a disk writes atomically. Same as etcd's minSectorSize, which etcd also uses to detect torn writes.
_SECTOR_BYTES = 512

#: The file is checked for unreadable sectors this far ahead of the current record.
_PROBE_BYTES = 16 << 10

Bytes = bytes | mmap.mmap


@dataclass(frozen=True, slots=True, kw_only=True)
class _WalRecord:
    kind: int
    crc: int
    #: The leading varint fields of the record's data, by field number.
    numbers: Mapping[int, int]
    #: Whether the data has more than these fields. An entry without more is the no-op of a new leader.
    has_payload: bool
    #: The position of the record's data in the file.
    data: slice
    #: File offset of the next record.
    end: int


def commit_all_entries(directory: Path) -> int:
    """Mark all entries of the log in `directory` as committed, and return the number of newly committed entries.

    Never call this on the only copy of a log, or on a log that etcd has open.

    Raises:
        VerificationError: If the directory does not contain a valid etcd log.
    """
    paths = sorted(directory.glob("*.wal"))
    state: Mapping[int, int] | None = None
    last = LogEnd()
    end = None
    for path in paths:
        end = None
        for record in _iter_records(path):
            state = record.numbers if record.kind == _STATE else state
            last = _advance_log_end(last, record)
            end = record
    if end is None:
        raise VerificationError(f"no valid etcd write-ahead log found in {directory}", code="wal-unreadable")
    if state is None or last.index <= state.get(3, 0):
        return 0
    committed = encode_varint_fields({1: state.get(1, 0), 2: state.get(2, 0), 3: last.index})
    _append_record(paths[-1], end, _STATE, committed)
    return last.index - state.get(3, 0)


def repeat_snapshot_record(directory: Path, index: int) -> None:
    """Append a copy of the newest snapshot record up to the raft index `index`, if the log has one.

    etcd 3.7 ignores the *.snap files, and reads the log from the snapshot that it finds last in the log itself.
    Never call this on the only copy of a log, or on a log that etcd has open.
    """
    paths = sorted(directory.glob("*.wal"))
    for path in reversed(paths):
        found = [each for each in _iter_records(path) if each.kind == _SNAPSHOT and each.numbers.get(1, 0) <= index]
        if found:
            for last in deque(_iter_records(paths[-1]), maxlen=1):
                _append_record(paths[-1], last, _SNAPSHOT, path.read_bytes()[found[-1].data])
            return


def read_log_end(directory: Path) -> LogEnd:
    """Return the term and index of the last log entry in `directory`, or zeros if the log is empty.

    Segments are read newest first, and only until an entry is found.
    """
    last = LogEnd()
    for path in sorted(directory.glob("*.wal"), reverse=True):
        segment_end = LogEnd()
        has_entry = False
        for record in _iter_records(path):
            segment_end = _advance_log_end(segment_end, record)
            has_entry = has_entry or record.kind == _ENTRY
        last = max(last, segment_end)
        if has_entry:
            break
    return last


def has_changes_after(directory: Path, index: int) -> bool:
    """Return whether the log may have a change that a database at the raft index `index` lacks.

    Uncommitted entries count too, because they may have been acknowledged. Segments are read newest first, and only
    until one reaches back to `index`, because an entry replaces all entries from its own index on.
    """
    for path in sorted(directory.glob("*.wal"), reverse=True):
        reaches_index = False
        for record in _iter_records(path):
            if record.kind == _SNAPSHOT and record.numbers.get(1, 0) > index:
                return True
            if record.kind == _ENTRY:
                entry_index = record.numbers.get(3, 0)
                if entry_index > index and record.has_payload:
                    return True
                reaches_index = reaches_index or entry_index <= index + 1
        if reaches_index:
            break
    return False


def read_log_terms(directory: Path) -> tuple[range, Sequence[int]]:
    """Return the indexes in the last part of the log that has no gap, and the term of each.

    A snapshot from the leader leaves a gap. Python computes checksums slowly, so only those of the last segment are
    verified, and etcd verifies the others.

    Raises:
        VerificationError: If a record is corrupt.
    """
    paths = sorted(directory.glob("*.wal"))
    terms = array("Q")
    first = 0
    last = LogEnd()
    for path in paths:
        for record in _iter_records(path, verify=path == paths[-1]):
            if (end := _advance_log_end(last, record)) != last:
                if record.kind == _SNAPSHOT or not (terms and first <= end.index <= last.index + 1):
                    first = end.index
                del terms[end.index - first :]
                terms.append(end.term)
                last = end
    return range(first, first + len(terms)), terms


def read_log_member_id(directory: Path) -> int:
    """Return the ID of the member that wrote the log in `directory`, or 0 if the log does not record it."""
    return _read_log_metadata(directory).get(1, 0)


def read_log_cluster_id(directory: Path) -> int:
    """Return the ID of the cluster that the log in `directory` belongs to, or 0 if the log does not record it."""
    return _read_log_metadata(directory).get(2, 0)


def _read_log_metadata(directory: Path) -> Mapping[int, int]:
    starts = (record for path in sorted(directory.glob("*.wal")) for record in islice(_iter_records(path), 2))
    return next((record.numbers for record in starts if record.kind == _METADATA), {})


def starts_from_snapshot(directory: Path) -> bool:
    """Return whether the log in `directory` continues a database that was restored, or that a leader sent.

    Such a log has a snapshot before the first entry of an elected leader. Term 1 has only the founding members.
    """
    for path in sorted(directory.glob("*.wal"))[:1]:
        for record in _iter_records(path):
            if record.kind == _SNAPSHOT and record.numbers.get(1, 0):
                return True
            if record.kind == _ENTRY and record.numbers.get(2, 0) > 1:
                break
    return False


def has_only_header_records(path: Path) -> bool:
    """Return whether a log contains only the records that etcd writes when it creates a log.

    The etcd that wrote such a log was stopped before it stored or acknowledged anything. An etcd that starts on it
    assumes that it is an existing member, and waits for its peers forever.
    """
    first = [(record.kind, record.numbers.get(1, 0)) for record in islice(_iter_records(path), 4)]
    return [kind for kind, _ in first] == [_CRC, _METADATA, _SNAPSHOT] and first[-1] == (_SNAPSHOT, 0)


def _advance_log_end(last: LogEnd, record: _WalRecord) -> LogEnd:
    """Return the end of the log after applying `record`.

    An entry replaces all entries from its index on. A snapshot with a later term or index replaces the whole log.
    """
    if record.kind == _ENTRY:
        return LogEnd(term=record.numbers.get(2, 0), index=record.numbers.get(3, 0))
    if record.kind == _SNAPSHOT:
        snapshot_end = LogEnd(term=record.numbers.get(2, 0), index=record.numbers.get(1, 0))
        return snapshot_end if snapshot_end.term > last.term or snapshot_end.index > last.index else last
    return last


def _iter_records(path: Path, *, verify: bool = False) -> Iterator[_WalRecord]:
    """Yield the records of one log segment, stopping at a record that was torn by a power failure.

    etcd truncates the file at the same point, and detects any other corruption itself. A log has millions of records,
    so at most two are held in memory. With `verify`, other corruption raises VerificationError.
    """
    if not path.stat().st_size:
        return
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        before: _WalRecord | None = None
        last: _WalRecord | None = None
        offset = 0
        readable = _PROBE_BYTES
        require_readable(file.fileno(), 0, readable)
        while offset + _LENGTH.size <= len(content):
            size, padding = _read_frame_header(content, offset)
            begin = offset + _LENGTH.size
            if size == 0 or begin + size > len(content):
                _require_intact(path, is_intact=not verify or size <= len(content))
                break
            if (next_begin := begin + size + padding + _LENGTH.size) > readable:
                require_readable(file.fileno(), readable, readable := next_begin + _PROBE_BYTES)
            if last is not None:
                yield last
            fields, at = _read_varint_fields(content, begin, begin + size)
            length, at = read_varint(content, at + 1) if at < begin + size else (0, at)
            data = slice(at, min(at + length, begin + size))
            offset = begin + size + padding
            numbers, at = _read_varint_fields(content, data.start, data.stop)
            before = last
            last = _WalRecord(
                kind=fields.get(1, 0),
                crc=fields.get(2, 0),
                numbers=numbers,
                has_payload=at < data.stop,
                data=data,
                end=offset,
            )
            may_be_torn = _has_unwritten_sector(content, begin, offset)
            if before is not None and (verify or may_be_torn) and crc32c(content[data], before.crc) != last.crc:
                _require_intact(path, is_intact=may_be_torn)
                return
        if last is not None and (before is None or crc32c(content[last.data], before.crc) == last.crc):
            yield last


def _require_intact(path: Path, *, is_intact: bool) -> None:
    if not is_intact:
        raise VerificationError(f"{path.name} has a corrupt record", code="wal-unreadable")


def _has_unwritten_sector(content: Bytes, begin: int, end: int) -> bool:
    """Return whether a record may be only partly written, because its bytes in one disk sector are still all zero."""
    cuts = (begin, *range(begin - begin % _SECTOR_BYTES + _SECTOR_BYTES, end, _SECTOR_BYTES), end)
    return any(not any(content[start:stop]) for start, stop in pairwise(cuts))


def _read_frame_header(content: Bytes, offset: int) -> tuple[int, int]:
    """Return the size of the record at `offset` and the size of its padding."""
    (length,) = _LENGTH.unpack_from(content, offset)
    return length & ((1 << 56) - 1), (length >> 56) & 7


def _append_record(path: Path, last: _WalRecord, kind: int, data: bytes) -> None:
    """Write a record after the record `last`, and zero the rest of the file."""
    record = encode_varint_fields({1: kind, 2: crc32c(data, last.crc)}) + b"\x1a" + encode_varint(len(data)) + data
    padding = -len(record) % 8
    framed = _LENGTH.pack(len(record) | ((0x80 | padding) << 56 if padding else 0)) + record + bytes(padding)
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.seek(last.end)
        file.write(framed)
        file.truncate()
        # Restore the file size, because etcd preallocates its segments and continues writing to this one.
        file.truncate(max(size, file.tell()))


def _read_varint_fields(content: Bytes, offset: int, end: int) -> tuple[Mapping[int, int], int]:
    """Return the leading varint fields of a message by field number, and the offset that follows them.

    The messages of the log have their varint fields before their byte fields.
    """
    fields: dict[int, int] = {}
    while offset < end and content[offset] & 7 == 0:
        tag = content[offset]
        fields[tag >> 3], offset = read_varint(content, offset + 1)
    return fields, offset


@cache
def _build_crc_table() -> tuple[int, ...]:
    table = list(range(256))
    for _ in range(8):
        table = [value >> 1 ^ (_POLYNOMIAL if value & 1 else 0) for value in table]
    return tuple(table)


def crc32c(data: bytes, before: int = 0) -> int:
    """Return the CRC-32C (Castagnoli) of `data`, continuing from the running CRC `before`."""
    table = _build_crc_table()
    crc = before ^ 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF
