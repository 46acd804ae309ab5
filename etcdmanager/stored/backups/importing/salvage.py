"""Create a regular backup from an etcd data directory.

data-trashcan/<name> ─┬─ the database has every log entry: read the file ────────────────────┬─> a pinned backup
                          └─ otherwise: copy, commit the whole log, etcd --force-new-cluster ────┘

The first path needs no disk space (`stopped_member`). On the second, the copy is started as a single-member etcd on
unix sockets. That path also backs up a member that is running without quorum, because its log may hold writes that were
acknowledged to clients. The backup is named after the time of the last write.

The original directory is only read. The result is restored like any other backup, with verification, on all members,
and with a pre-restore backup. Moving the directory back into place would skip all of that, and would return one member
to a cluster that the other members have left.

A backup is a database that records its raft index. etcd starts on it as it does after a crash: it reads the log from
the newest raft snapshot on, and applies the entries after that index. It refuses a database that is older than that
snapshot, so later snapshots are left out of the copy, and its log is made to end with an earlier one.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING

from agents.clock import Clock
from agents.errors import AgentError, NotFoundError, RefusedError, TransientError, VerificationError
from agents.host import strict_paths
from agents.host.local import LocalHost
from agents.host.locks import try_lock
from agents.host.os_errors import translate_os_errors
from agents.values.counts import count_of
from etcdmanager.etcd.binaries import EtcdBinaryFinder
from etcdmanager.etcd.snapshot import SnapshotVerifier
from etcdmanager.peering.messages import OperationProgress, TakenBackup
from etcdmanager.stored.backups.formats.bolt_writer import edit_snapshot, set_auth
from etcdmanager.stored.backups.formats.data_directory import DataDirectory, copy_files, replace_path_in_error
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.formats.restorable import parse_data_version
from etcdmanager.stored.backups.formats.wal import (
    commit_all_entries,
    read_log_cluster_id,
    read_log_terms,
    repeat_snapshot_record,
    starts_from_snapshot,
)
from etcdmanager.stored.backups.importing.stopped_member import open_stopped_member
from etcdmanager.stored.backups.progress import ProgressCallback, ignore_progress
from etcdmanager.stored.backups.restoring.disk_space import compute_salvage_space
from etcdmanager.stored.backups.restoring.local_etcd import find_etcd_for_data
from etcdmanager.stored.backups.restoring.scratch_etcd import SCRATCH_NAME, run_scratch_etcd
from etcdmanager.stored.backups.scratch_directory import scratch_directory
from etcdmanager.stored.backups.storage.corruption import retry_without_corrupt_backups
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker, describe_member, stream_file
from etcdmanager.stored.backups.verifying import verify
from etcdmanager.stored.backups.verifying.verify import download_and_verify

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

log = logging.getLogger(__name__)

_PROGRESS_SECONDS = 0.5


def read_last_write_time(data_dir: Path) -> datetime | None:
    """Return the time of etcd's last write to its log or database, or None if `data_dir` holds neither."""
    return DataDirectory.from_path(data_dir).last_write_time()


def require_salvage_space(scratch: Path, size_bytes: int) -> None:
    """Raise RefusedError if `scratch` lacks the free space for a copy of the data and its backup."""
    verify.require_free_space(scratch, compute_salvage_space(size_bytes))


class DataDirectorySalvager:
    """Creates backups from data directories on this machine.

    `directories` lists additional directories to search for etcd binaries.
    """

    def __init__(
        self, backups: BackupStore, *, directories: Sequence[str], scratch: Path, clock: Clock, by: str
    ) -> None:
        self._backups = backups
        self._finder = EtcdBinaryFinder(LocalHost(), directories)
        self._scratch = scratch
        self._taker = BackupTaker(scratch=scratch, clock=clock, by=by)

    async def back_up_stopped(
        self,
        data_dir: Path,
        order: BackupParameters,
        *,
        report: ProgressCallback | None = None,
        wal_dir: Path | None = None,
    ) -> TakenBackup:
        """Create a backup from a data directory and return it.

        `order.spec` selects the etcd version that reads the directory, and `wal_dir` is etcd's --wal-dir.

        Raises:
            NotFoundError: `data_dir` is not a data directory, or that etcd version is not installed.
            VerificationError: The database is corrupt, or etcd does not start from the data.
            RefusedError: An etcd is running in the directory, or there is not enough disk space for a copy (S10).
        """
        _require_not_in_use(data_dir)
        if order.taken_at is not None:
            etcd = self._finder.find(order.spec.etcd_version)
            opening = open_stopped_member(DataDirectory.from_path(data_dir, wal_dir=wal_dir), str(etcd.version))
            with ExitStack() as stack:
                if member := await asyncio.to_thread(stack.enter_context, opening):
                    return await self._taker.take(member, self._backups, order, report=report)
        return await self.back_up_unresponsive(data_dir, order, report=report, wal_dir=wal_dir)

    async def back_up_unresponsive(
        self,
        data_dir: Path,
        order: BackupParameters,
        *,
        report: ProgressCallback | None = None,
        wal_dir: Path | None = None,
    ) -> TakenBackup:
        """Create a backup from a data directory in which an unresponsive etcd may be running.

        An etcd that was started without quorum waits for quorum and does not write any keys.

        Raises:
            TransientError: If etcd nevertheless wrote to its database during the copy.
        """
        if order.taken_at is None:
            raise NotFoundError(
                f"{data_dir} is not an etcd data directory: it has no write-ahead log and no database",
                code="no-etcd-data",
            )
        source = DataDirectory.from_path(data_dir, wal_dir=wal_dir)
        async with self._make_room_for_copy(source) as copy:
            before = await asyncio.to_thread(source.read_meta_pages)
            await _copy_with_progress(source.list_snap_files(), copy / "member/snap", report or ignore_progress)
            await copy_files(source.list_wal_files(), copy / "member/wal")
            if await asyncio.to_thread(source.read_meta_pages) != before:
                raise TransientError(f"etcd wrote to {data_dir} while it was being copied", code="salvage-copy")
            return await self._back_up_copy(copy, order, report)

    async def back_up_log(
        self, data_dir: Path, bases: BackupStore, order: BackupParameters, *, report: ProgressCallback | None = None
    ) -> TakenBackup:
        """Create a backup of a directory whose database is damaged, by replaying its log on one of `bases`."""
        source = DataDirectory.from_path(data_dir)
        async with self._make_room_for_copy(source) as copy:
            await _copy_with_progress(source.list_wal_files(), copy / "member/wal", report or ignore_progress)
            write_base = partial(_write_replay_base, source, bases, DataDirectory.from_path(copy))
            await asyncio.to_thread(retry_without_corrupt_backups, write_base)
            return await self._back_up_copy(copy, order, report)

    async def back_up_member_without_quorum(
        self, client: EtcdClient, data_dir: Path, order: BackupParameters, *, report: ProgressCallback | None = None
    ) -> TakenBackup:
        """Back up an etcd that is running in `data_dir` without quorum, and leave it running.

        etcd's own snapshot contains only the entries that it knows to be committed. Later log entries may have been
        acknowledged to clients, so they are included too. Raises the same errors as `back_up_stopped`.
        """
        source = DataDirectory.from_path(data_dir)
        async with self._make_room_for_copy(source) as copy:
            (copy / "member/snap").mkdir(parents=True)
            with (copy / "member/snap/db").open("wb") as file:
                file.truncate(await _save_snapshot(client, file))
            await copy_files(source.list_raft_snapshots(), copy / "member/snap")
            # Copy the log after the database, so that there is no gap between the two.
            await copy_files(source.list_wal_files(), copy / "member/wal")
            return await self._back_up_copy(copy, order, report)

    async def _back_up_copy(self, copy: Path, order: BackupParameters, report: ProgressCallback | None) -> TakenBackup:
        """Back up a private copy of a data directory by starting etcd on it.

        All entries of the copy's write-ahead log are first marked as committed.
        """
        directory = DataDirectory.from_path(copy)
        if await asyncio.to_thread(directory.lacks_initial_keys):
            raise VerificationError(
                f"{directory.database} is missing or empty, and the write-ahead log lacks the earlier keys",
                code="no-etcd-data",
            )
        stored = await asyncio.to_thread(directory.read_storage_version)
        etcd = find_etcd_for_data(self._finder, parse_data_version(order.spec.etcd_version, stored))
        had_auth = await asyncio.to_thread(_disable_auth_in, directory)
        extra_entries = await asyncio.to_thread(commit_all_entries, copy / "member/wal")
        log.info(
            "the backup includes %s not known to be committed",
            count_of(extra_entries, "raft log entry that was", "raft log entries that were"),
        )
        async with run_scratch_etcd(
            copy, etcd=Path(etcd.etcd), arguments=("--force-new-cluster",), report=report
        ) as client:
            source = await describe_member(client)
            if had_auth:
                source = replace(source, read=partial(_read_snapshot_with_auth, client, copy))
            return await self._taker.take(source, self._backups, order, report=report)

    @asynccontextmanager
    async def _make_room_for_copy(self, source: DataDirectory) -> AsyncIterator[Path]:
        """Yield the path for a private copy. Errors name the original files, because the copy is then gone."""
        async with scratch_directory(self._scratch) as work_dir:
            require_salvage_space(work_dir, await asyncio.to_thread(source.size_bytes))
            copy = work_dir / "data"
            try:
                yield copy
            except AgentError as error:
                if error.code == "salvage-copy":  # A failed write to the copy must not blame the original's disk.
                    raise
                replace_path_in_error(error, f"{copy}/member/wal", str(source.wal))
                replace_path_in_error(error, f"{copy}/member", str(source.snap.parent))
                replace_path_in_error(error, str(copy), str(source.snap.parent))
                raise


def get_replay_index(manifest: BackupManifest) -> int:
    """Return the raft index at which a backup's cluster continued, or 0 if a temporary etcd has added entries."""
    return 0 if any(member.name == SCRATCH_NAME for member in manifest.members) else manifest.raft_index


def find_replay_start(source: DataDirectory, indexes: range) -> int | None:
    """Return the lowest raft index of a database on which etcd can replay the log, or None if there is none."""
    snapshots = [_parse_index(path) for path in source.list_raft_snapshots()]
    if indexes.start == 1:
        # The log of a restored cluster also starts at 1, but lacks the restored keys.
        return 1 if snapshots or starts_from_snapshot(source.wal) else 0
    return next((index for index in snapshots if index in indexes), None)


async def _copy_with_progress(sources: Sequence[Path], target: Path, report: ProgressCallback) -> None:
    copying = asyncio.create_task(copy_files(sources, target))
    try:
        while not (await asyncio.wait({copying}, timeout=_PROGRESS_SECONDS))[0]:
            done, total = _sum_sizes(target / source.name for source in sources), _sum_sizes(sources)
            report(OperationProgress(stage="copy", done_bytes=done, total_bytes=total))
    finally:
        copying.cancel()
        await asyncio.gather(copying, return_exceptions=True)
    copying.result()


def _sum_sizes(paths: Iterable[Path]) -> int:
    return sum(path.stat().st_size for path in paths if strict_paths.exists(path))


def _require_not_in_use(data_dir: Path) -> None:
    """Raise RefusedError if an etcd has the database open, because a copy would be inconsistent."""
    # If the file system does not support locks, etcd cannot have started there, so the error is ignored.
    with suppress(OSError), DataDirectory.from_path(data_dir).database.open("rb") as file:
        if not try_lock(file.fileno(), shared=True):
            raise RefusedError(
                f"an etcd is running in {data_dir} and is still writing to it",
                code="etcd-runs",
                hint="to back up a running member, with or without quorum, run `etcd-manager backup-now --member NAME`",
            )


def _disable_auth_in(copy: DataDirectory) -> bool:
    """Disable authentication in the copy, so that etcd accepts the snapshot request. Return whether it was enabled.

    A corrupt database is ignored here, because etcd reports it on startup.
    """
    was_enabled = False
    for database in copy.snap.glob("*db"):
        with suppress(VerificationError), database.open("r+b") as file:
            was_enabled |= set_auth(file, size_bytes=database.stat().st_size, enabled=False)
    return was_enabled


async def _save_snapshot(client: EtcdClient, file: IO[bytes]) -> int:
    """Write etcd's snapshot to `file`, and return its size without the SHA-256. Raise VerificationError if corrupt."""
    check = SnapshotVerifier()
    async for chunk in client.snapshot():
        check.feed(chunk)
        await asyncio.to_thread(file.write, chunk)
    file.flush()
    return check.finish().db_size_bytes


async def _read_snapshot_with_auth(client: EtcdClient, scratch: Path) -> AsyncIterator[bytes]:
    """Yield the snapshot of an etcd whose authentication was turned off, with authentication turned on again."""
    with translate_os_errors("write the snapshot to", str(scratch)), tempfile.TemporaryFile(dir=scratch) as file:
        size_bytes = await _save_snapshot(client, file)
        await asyncio.to_thread(edit_snapshot, file, size_bytes=size_bytes, auth_enabled=True)
        async for chunk in stream_file(file):
            yield chunk


def _write_replay_base(source: DataDirectory, backups: BackupStore, copy: DataDirectory) -> None:
    """Write the database and the raft snapshots on which etcd can replay the log of `source` into `copy`.

    `copy` must already have a copy of the log.

    Raises:
        VerificationError: If the log is corrupt, or does not continue any verified backup.
    """
    indexes, terms = read_log_terms(source.wal)
    start = find_replay_start(source, indexes)
    cluster_id = read_log_cluster_id(source.wal)
    copy.snap.mkdir(mode=0o700, parents=True, exist_ok=True)
    if start == 0:
        return
    for backup in reversed(backups.list()):
        manifest = backups.read_manifest_if_verified(backup)
        if manifest is None or not manifest.is_from_cluster_id(cluster_id):
            continue
        index = get_replay_index(manifest)
        # Logs with the same term at an index have the same history up to there. etcd 3.4 records no term.
        if start and start <= index < indexes.stop and manifest.raft_term in {0, terms[index - indexes.start]}:
            with copy.database.open("w+b") as file:
                file.truncate(download_and_verify(backups, backup.text, file, room=copy.snap).snapshot.db_size_bytes)
            for path in source.list_raft_snapshots():
                if _parse_index(path) <= index:
                    shutil.copyfile(path, copy.snap / path.name)
            repeat_snapshot_record(copy.wal, index)
            return
    raise VerificationError(
        f"cannot rebuild {source.database}: the write-ahead log does not continue any verified backup",
        code="wal-unreadable",
    )


def _parse_index(snapshot: Path) -> int:
    """Return the raft index in a name of the form TERM-INDEX.snap, or 0 for a file that etcd did not name."""
    index = snapshot.stem.partition("-")[2]
    return int(index, 16) if index and not index.strip("0123456789abcdef") else 0
