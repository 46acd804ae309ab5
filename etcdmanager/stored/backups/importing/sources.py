"""Locate the snapshot or data directory at a path that an operator supplies.

    a file or a pipe ──decompress──▶ a database                 the snapshot
                                 └─▶ tar or zip ──unpack──┐
    a directory ◀─────────────────────────────────────────┘
        ├─ is a data directory, or its member/            the data directory
        └─ holds exactly one of all these                 that one; if there are several, an error lists them

A path may continue inside an archive, as in `backup.tar.gz/etcd/snapshot.db`. The source is never modified.
"""

from __future__ import annotations

import math
import os
import re
import stat
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from agents.errors import AgentError, NotFoundError, RefusedError, SpecError, VerificationError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors
from agents.values.backup_layout import CONTROL, SNAPSHOT, SPEC_KEY
from agents.values.counts import count_of
from agents.values.timestamps import format_second
from etcdmanager.stored.backups.formats.bolt import is_etcd_database, read_contents
from etcdmanager.stored.backups.formats.data_directory import DataDirectory, replace_path_in_error
from etcdmanager.stored.backups.formats.encryption import KeySource, no_keys
from etcdmanager.stored.backups.formats.sectors import read_chunks
from etcdmanager.stored.backups.formats.wal import read_log_member_id
from etcdmanager.stored.backups.importing import archives as unpacking
from etcdmanager.stored.backups.importing.file_formats import (
    FileFormat,
    build_not_a_snapshot_error,
    diagnose_wrong_file_by_content,
    diagnose_wrong_file_by_paths,
)
from etcdmanager.stored.backups.scratch_directory import PREFIX, blocking_scratch_directory

_STDIN = Path("/dev/stdin")
_MAX_NESTED_ARCHIVES = 4
#: Limit on the files and directories to search, in case the path is too broad, such as the root of a disk.
_MAX_SEARCHED = 50_000
_MAX_LISTED = 10
#: Maximum size of an archive that is inspected during a directory search. A larger archive is assumed to be a possible
#: snapshot source without being read.
_INSPECTED_ARCHIVE_BYTES = 16 << 20
_GARDENER_NAME = re.compile(r"(Full|Incr)-\d+-(\d+)-\d+")
#: k3s, RKE2 and gardener end the name of a snapshot with the Unix time at which it was taken.
_TIME_IN_NAME = re.compile(r"-(1\d{9})(\.[A-Za-z]+)*$")


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotSource:
    """An uncompressed snapshot file or a data directory on this machine."""

    path: Path
    #: The path to show to the operator, because `path` may be a temporary copy.
    name: str
    #: The time at which the data was written, or None if it is unknown, as for a pipe.
    written_at: datetime | None
    #: The layout of the data directory, or None if the source is a snapshot file.
    directory: DataDirectory | None = None
    #: Warnings that the operator should read before relying on this source.
    warnings: tuple[str, ...] = ()


@contextmanager
def find_source(path: Path, *, scratch: Path, keys: KeySource) -> Iterator[SnapshotSource]:
    """Yield the snapshot or data directory at `path`, or the snapshot on stdin if `path` is `-`.

    Files that are unpacked into the `scratch` directory are deleted afterwards. All errors, including those raised
    inside the `with` block, name the operator's path instead of a temporary copy.

    Raises:
        NotFoundError: The path does not exist.
        SpecError: The path holds no etcd data, or more than one snapshot or data directory.
        VerificationError: The file is corrupt, or its format is unknown.
    """
    _refuse_source_in_scratch(path, scratch)
    with ExitStack() as stack:
        finder = _SourceFinder(stack, scratch, keys)
        try:
            yield finder.find(_STDIN if str(path) == "-" else path)
        except AgentError as error:
            for copy, name in finder.originals.items():
                replace_path_in_error(error, str(copy), name)
            raise


def source_may_exist(path: Path) -> bool:
    """Return whether `path` exists, or may be a path inside an archive."""
    outer, inner = _split_existing_prefix(path)
    return not inner.parts or not strict_paths.is_dir(outer)


def resolve_wal_directory(source: SnapshotSource, wal_dir: Path | None) -> DataDirectory:
    """Return the layout of a data directory, including the location of its write-ahead log.

    Raises:
        SpecError: If the log is missing or belongs to another member.
    """
    usual = DataDirectory.from_path(source.path)
    directory = replace(usual, wal=wal_dir) if wal_dir else source.directory or usual
    if wal_dir or strict_paths.is_dir(directory.wal):
        with translate_os_errors("read", str(directory.wal)):
            next(directory.wal.iterdir(), None)
    if not directory.list_wal_files():
        raise SpecError(
            f"{source.name} has no write-ahead log: there is no *.wal file in {directory.wal}",
            code="wal-missing",
            hint=(
                "if etcd ran with --wal-dir, pass the same option; to continue with the database alone, "
                f"without the last writes, use {directory.database} as the path"
            ),
        )
    if directory.wal != usual.wal and strict_paths.is_file(directory.database):
        with (
            prefix_errors_with_name(str(directory.database)),
            translate_os_errors("read", source.name),
            directory.database.open("rb") as file,
        ):
            members = {member.id for member in read_contents(file).members}
            owner = read_log_member_id(directory.wal)
        if members and owner not in members:
            raise SpecError(
                f"the write-ahead log in {directory.wal} was written by member {owner:x}, "
                f"which is not a member in {source.name}",
                code="wal-mismatch",
                hint="pass the --wal-dir of the same etcd member",
            )
    return directory


@contextmanager
def prefix_errors_with_name(name: str) -> Iterator[None]:
    """Prefix the message of a VerificationError with the file name, unless it already starts with that name."""
    try:
        yield
    except VerificationError as error:
        if not str(error).startswith(name):
            error.args = (f"{name}: {error}",)
        raise


class _SourceFinder:
    """A resolver that finds the snapshot or data directory at a path, searching directories and unpacking archives."""

    def __init__(self, stack: ExitStack, scratch: Path, keys: KeySource) -> None:
        self._stack = stack
        self._scratch = scratch
        self._keys = keys
        self._archives = 0
        #: Maps each temporary file and directory to the original path to show in messages.
        self.originals: dict[Path, str] = {}

    def find(self, path: Path) -> SnapshotSource:
        outer, inner = _split_existing_prefix(path)
        with translate_os_errors("read", self._display_name(path)):
            if not strict_paths.is_dir(outer):
                return self._find_in_file(outer, inner)
            if not inner.parts:
                return self._find_in_directory(outer)
        is_url = re.match(r"[a-z0-9]+:/", str(path))
        hint = "download it first, or use a pipe: `aws s3 cp URL - | etcd-manager add-backup -`" if is_url else ""
        raise NotFoundError(f"file not found: {path}", code="file-missing", hint=hint)

    def _find_in_file(self, path: Path, inner: Path) -> SnapshotSource:
        name = self._display_name(path)
        if path == _STDIN and sys.stdin.isatty():
            raise SpecError("stdin is a terminal; pipe a snapshot into the command, or give its path", code="usage")
        with (
            nullcontext(sys.stdin.buffer) if path == _STDIN else path.open("rb") as file,
            prefix_errors_with_name(name),
        ):
            is_regular = path != _STDIN and stat.S_ISREG(os.fstat(file.fileno()).st_mode)
            with unpacking.decode_layers(read_chunks(file), name=name, keys=self._keys) as content:
                if content.format is FileFormat.OTHER:
                    raise build_not_a_snapshot_error(name, content.head)
                plain = path if is_regular and not content.is_decoded else None
                local = self._unpack_content(content, plain, name)
        if content.format is not FileFormat.DATABASE:
            return self.find(local / inner)
        if inner.parts:
            raise NotFoundError(f"file not found: {name}/{inner} ({name} is not an archive)", code="file-missing")
        return SnapshotSource(
            path=local,
            name=name,
            written_at=_estimate_write_time(path) if is_regular else None,
            warnings=_warn_about_gardener_increments(path),
        )

    def _unpack_content(self, content: unpacking.DetectedStream, plain: Path | None, name: str) -> Path:
        """Return the path of the database file, or of the directory that an archive was unpacked into.

        `plain` is an existing file that already holds the decoded content, if there is one.
        """
        if content.format is FileFormat.TAR:
            return self._unpack_archive(unpacking.iter_tar_entries(content.pieces), name)
        if plain is None:
            plain = self._allocate_temp_path(name)
            with translate_os_errors(f"unpack {name} into", str(self._scratch)):
                unpacking.write_stream(content.pieces, plain)
        if content.format is FileFormat.DATABASE:
            return plain
        with plain.open("rb") as file:
            return self._unpack_archive(unpacking.iter_zip_entries(file, name=name), name)

    def _unpack_archive(self, entries: Iterator[unpacking.ArchiveEntry], name: str) -> Path:
        self._archives += 1
        if self._archives > _MAX_NESTED_ARCHIVES:
            raise RefusedError(f"{name} is nested in more than {_MAX_NESTED_ARCHIVES} archives", code="archive-limit")
        directory = self._allocate_temp_path(name)
        directory.mkdir()
        unpacking.unpack_archive(entries, directory, name=name)
        return directory

    def _find_in_directory(self, path: Path) -> SnapshotSource:
        name = self._display_name(path)
        if _is_data_directory(path):
            return self._load_data_directory(path)
        if path.name == "snap" and _is_data_directory(path.parent):
            return self._load_data_directory(path.parent)
        if strict_paths.is_file(path / SNAPSHOT):
            return self.find(path / SNAPSHOT)
        if strict_paths.is_file(path / f"{CONTROL}/{SPEC_KEY}"):
            raise SpecError(
                f"{name} is a backup store, but a single backup was expected",
                hint=f"to read from a store, use --backup-store {name} latest",
            )
        directories, files = _search_directory(path)
        candidates = [*directories, *filter(_may_be_source, files)]
        if not candidates:
            raise self._no_source_error(path, files)
        if len(candidates) > 1:
            raise _ambiguous_source_error(name, candidates)
        source = self.find(candidates[0])
        logs = {file.parent for file in files if file.suffix == ".wal"}
        if directories and source.directory and not source.directory.list_wal_files() and len(logs) == 1:
            (wal,) = logs
            warning = f"{source.name} has no write-ahead log of its own; using the one in {self._display_name(wal)}"
            return replace(source, directory=replace(source.directory, wal=wal), warnings=(warning,))
        return source

    def _load_data_directory(self, path: Path) -> SnapshotSource:
        name = self._display_name(path)
        directory = DataDirectory.from_path(path)
        if strict_paths.is_symlink(directory.snap) or strict_paths.is_symlink(directory.database):
            with translate_os_errors("follow the symbolic link to", str(directory.database)):
                directory.database.stat()
        has_v3 = (
            _may_be_etcd_database(directory.database)
            if strict_paths.exists(directory.database)
            else any(directory.snap.glob("*.snap.db"))
        )
        if not has_v3:
            raise SpecError(
                f"{name} has no v3 database in {directory.database}: it is etcd v2 data, "
                "as `etcdctl backup` writes, or an incomplete copy",
                code="not-a-snapshot",
                hint=(
                    "Kubernetes keeps its data in v3; use a file from `etcdctl snapshot save`, "
                    "or a complete data directory"
                ),
            )
        return SnapshotSource(path=path, name=name, written_at=directory.last_write_time(), directory=directory)

    def _no_source_error(self, path: Path, files: Sequence[Path]) -> AgentError:
        name = self._display_name(path)
        contents = (
            diagnose_wrong_file_by_content(self._display_name(file), _read_decoded_head(file))
            for file in files[:_MAX_LISTED]
        )
        listed = ", ".join(str(file.relative_to(path)) for file in files[:_MAX_LISTED]) or "no regular file"
        return (
            diagnose_wrong_file_by_paths(name, (str(file.relative_to(path)) for file in files))
            or next(filter(None, contents), None)
            or SpecError(f"no etcd snapshot or data directory in {name}; found {listed}", code="not-a-snapshot")
        )

    def _allocate_temp_path(self, name: str) -> Path:
        """Return an unused path below the scratch directory, which errors report as `name`."""
        with translate_os_errors(f"unpack {name} into", str(self._scratch)):
            work_dir = self._stack.enter_context(blocking_scratch_directory(self._scratch))
        self.originals[work_dir / "source"] = name
        # In error messages, replace the path of the temporary work directory with its parent, the scratch directory.
        # Only errors about free disk space mention this path.
        self.originals[work_dir] = str(self._scratch)
        return work_dir / "source"

    def _display_name(self, path: Path) -> str:
        copy = next((copy for copy in self.originals if path.is_relative_to(copy)), None)
        return str(path if copy is None else self.originals[copy] / path.relative_to(copy))


def _refuse_source_in_scratch(path: Path, scratch: Path) -> None:
    """Refuse to read a snapshot or data directory from a scratch directory that a killed command left behind.

    Abandoned scratch directories are deleted whenever a new one is created, so this command would delete its own input.
    """
    real = Path(os.path.realpath(path))
    work_dir = Path(os.path.realpath(scratch))
    if any(ancestor.parent == work_dir and ancestor.name.startswith(PREFIX) for ancestor in (real, *real.parents)):
        raise RefusedError(
            f"{path} is in a scratch directory that this command would delete",
            code="source-in-scratch",
            hint=f"move the source out of {scratch} first",
        )


def _split_existing_prefix(path: Path) -> tuple[Path, Path]:
    """Return the longest part of `path` that exists, and the rest."""
    for outer in (path, *path.parents):
        with translate_os_errors("read", str(path)):
            if outer == _STDIN or strict_paths.exists(outer) or strict_paths.is_symlink(outer):
                return outer, path.relative_to(outer)
    return path, Path()


def _is_data_directory(path: Path) -> bool:
    directory = DataDirectory.from_path(path)
    is_linked = directory.snap.parent != path and (
        strict_paths.is_symlink(directory.snap) or strict_paths.is_symlink(directory.snap.parent)
    )
    return (
        is_linked
        or strict_paths.is_file(directory.database)
        or (strict_paths.is_dir(directory.snap) and strict_paths.is_dir(directory.wal))
        or any(directory.list_raft_snapshots())
    )


def _search_directory(root: Path) -> tuple[list[Path], list[Path]]:
    """Return the data directories under `root`, and the regular files outside of them.

    A target that is reachable through several symbolic links is returned once.
    """
    directories: list[Path] = []
    files: list[Path] = []
    pending = deque([root])
    seen = {root.resolve()}
    while pending:
        parent = pending.popleft()
        # An unreadable directory is an error, because it may hold a newer snapshot. The exception is a volume's
        # lost+found directory, which never holds one and is skipped.
        with translate_os_errors("search", str(parent)):
            for path in sorted(parent.iterdir(), key=lambda path: (strict_paths.is_symlink(path), path)):
                if path.name == "lost+found" or not strict_paths.exists(path) or (real := path.resolve()) in seen:
                    continue
                seen.add(real)
                if strict_paths.is_dir(path):
                    (directories if _is_data_directory(path) else pending).append(path)
                elif strict_paths.is_file(path):
                    files.append(path)
        if len(seen) > _MAX_SEARCHED:
            raise SpecError(
                f"{root} has more than {_MAX_SEARCHED} files",
                hint="give the path of the snapshot or the data directory",
            )
    return directories, files


def _may_be_source(path: Path) -> bool:
    """Return whether a file may hold etcd data.

    A file that cannot be inspected counts as a possible source, so that another file is not silently chosen instead.
    """
    if path.name.startswith(("Incr-", "static_kuberesources_")) or path.suffix == ".part":
        return False
    try:
        with (
            path.open("rb") as file,
            unpacking.decode_layers(read_chunks(file), name=str(path), keys=no_keys) as content,
        ):
            if content.format is FileFormat.DATABASE:
                return content.is_decoded or _may_be_etcd_database(path)
            if content.format is FileFormat.OTHER:
                return False
            if path.stat().st_size > _INSPECTED_ARCHIVE_BYTES or (
                content.format is FileFormat.ZIP and content.is_decoded
            ):
                return True
            is_tar = content.format is FileFormat.TAR
            entries = (
                unpacking.iter_tar_entries(content.pieces)
                if is_tar
                else unpacking.iter_zip_entries(file, name=str(path))
            )
            return any(unpacking.sniff_format(entry.pieces).format is not FileFormat.OTHER for entry in entries)
    except AgentError, OSError:
        return True


def _may_be_etcd_database(path: Path) -> bool:
    """Return whether a bbolt file may be an etcd database.

    The result is False only for an intact bbolt file of another program. Corruption is reported when the file is read.
    """
    with translate_os_errors("read", str(path)), path.open("rb") as file:
        try:
            return is_etcd_database(file)
        except VerificationError:
            return True


def _read_decoded_head(path: Path) -> bytes:
    """Return the first bytes of a file after decompression, or b"" if it is corrupt."""
    with (
        suppress(VerificationError),
        path.open("rb") as file,
        unpacking.decode_layers(read_chunks(file), name=str(path), keys=no_keys) as content,
    ):
        return content.head
    return b""


def _ambiguous_source_error(name: str, candidates: Sequence[Path]) -> SpecError:
    times = {
        path: (DataDirectory.from_path(path).last_write_time() if strict_paths.is_dir(path) else None)
        or _estimate_write_time(path)
        for path in candidates
    }
    newest = sorted(candidates, key=lambda path: (times[path], path), reverse=True)[:_MAX_LISTED]
    listed = ", ".join(f"{path} ({format_second(times[path])})" for path in newest)
    return SpecError(
        f"{name} holds {count_of(len(candidates), 'snapshot or data directory', 'snapshots or data directories')}, "
        f"newest first: {listed}",
        code="several-sources",
        hint=f"specify one of them, for example {newest[0]}",
    )


def _estimate_write_time(path: Path) -> datetime:
    """Estimate when a snapshot file was written.

    A download changes the modification time, so a timestamp in the file name is used if it is earlier.
    """
    named = _TIME_IN_NAME.search(path.name)
    return datetime.fromtimestamp(
        max(0, min(path.stat().st_mtime, time.time(), int(named[1]) if named else math.inf)), UTC
    )


def _warn_about_gardener_increments(path: Path) -> tuple[str, ...]:
    """Return a warning if `path` is a gardener full snapshot with later incremental snapshots next to it."""
    if not (full := _GARDENER_NAME.match(path.name)):
        return ()
    names = filter(None, (_GARDENER_NAME.match(other.name) for other in path.parent.glob("Incr-*")))
    last = max((int(name[2]) for name in names), default=0)
    if last <= int(full[2]):
        return ()
    missing = (
        f"the incremental snapshots next to {path.name} are not included: "
        f"revisions {int(full[2]) + 1} to {last} are missing"
    )
    return (f"{missing}; to include them, run `etcdbrctl restore` and use the data directory that it writes",)
