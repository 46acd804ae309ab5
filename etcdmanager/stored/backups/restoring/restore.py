"""Prepare a restore on one member by building a new data directory from a verified backup.

    download + verify --> file next to `incoming` --> etcdutl snapshot restore --> check + hash --> fsync --> `incoming`

The running etcd and its data are not touched. The directory is renamed to `incoming` in the last step, so `incoming` is
always complete if it exists. The member swaps it in later.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import IO

from agents.codec.documents import as_int, as_mapping, load_json
from agents.errors import DeadlineError, RefusedError, SpecError, TransientError, VerificationError
from agents.host import strict_paths
from agents.host.atomic import sync_directory
from agents.host.child import ProcessResult, run_child
from agents.host.os_errors import translate_os_errors
from agents.values.counts import count_of
from agents.values.versions import Version
from etcdmanager.etcd.disk_space import SpaceNeed, require_space
from etcdmanager.etcd.snapshot import TRAILER_BYTES, SnapshotDigest
from etcdmanager.peering.messages import BinariesReport, OperationProgress, PreparedRestore
from etcdmanager.stored.backups.formats.bolt import DatabaseSummary, read_contents, read_summary
from etcdmanager.stored.backups.formats.bolt_writer import set_auth
from etcdmanager.stored.backups.formats.restorable import DataVersion, parse_data_version
from etcdmanager.stored.backups.progress import ProgressCallback, throttle_progress
from etcdmanager.stored.backups.restoring.disk_space import free_blocks, require_restore_space
from etcdmanager.stored.backups.restoring.restore_tool import RestoreTool, choose_restore_tool
from etcdmanager.stored.backups.stalls import timeout_on_stall, watch_process_activity
from etcdmanager.stored.backups.storage.details import read_data_version
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.verifying.survey import (
    DatabaseSettings,
    has_controller_leases,
    has_kubernetes_objects,
    read_settings,
    read_survey,
)
from etcdmanager.stored.backups.verifying.verify import VerifiedBackup, download_and_verify, estimate_db_size

log = logging.getLogger(__name__)

#: Interval for polling the size of the database while the restore tool writes it. The tool copies up to 2 GB/s, so
#: it gets about 40 MB ahead of the blocks that are freed.
_POLL_SECONDS = 0.02
#: The restore tool is stopped before it takes the space of the live etcd, which shares the volume.
_NEED_TO_CONTINUE = SpaceNeed(
    purpose="continue the restore, because the volume filled up",
    written_bytes=0,
    hint="grow the volume, or free space on it",
)
#: ETCDCTL_API stops etcdctl 3.4 from using the v2 API, and is harmless for other versions. GOGC is raised because the
#: tool has a small heap and would otherwise spend a quarter of its time on garbage collection.
_ENVIRONMENT = {"ETCDCTL_API": "3", "GOGC": "400"}

SnapshotEdit = Callable[[IO[bytes], ProgressCallback], SnapshotDigest]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreParameters:
    """The parameters for preparing a restore on one member."""

    backup: str
    #: Path of the new data directory, which must not exist yet. Its parent must be on the data volume.
    incoming: Path
    name: str
    #: Peer URLs of all members of the restored cluster, by name.
    initial_cluster: Mapping[str, tuple[str, ...]]
    token: str
    #: The etcd version that will run the restored data.
    etcd_version: str
    #: Amount to add to the backup's revision, so that the restored cluster starts above every revision that clients
    #: have seen. 0 disables the bump.
    bump_revision: int = 1_000_000_000
    #: The database size at which the restored etcd refuses writes. 0 means no limit.
    quota_bytes: int = 0
    #: Returns whether authentication stays as in the backup, or raises to refuse it. A scratch etcd has no login.
    keeps_auth: Callable[[DatabaseSettings], bool] = lambda _: False
    #: Changes the downloaded snapshot before it is restored, or None to restore the backup as it is.
    edit: SnapshotEdit | None = None


class _StoppedError(Exception):
    """Raised in the worker thread to abort it after the caller has stopped waiting."""


async def prepare_restore(
    order: RestoreParameters,
    *,
    backups: BackupStore,
    binaries: Sequence[BinariesReport],
    deadline: timedelta,
    report: ProgressCallback | None = None,
) -> PreparedRestore:
    """Build a new etcd data directory from a backup, and return the statistics of the restored data.

    The directory is created at the path `order.incoming`. The progress callback `report` is called from a thread as
    well as from the event loop. Nothing is left on disk after an error or cancellation. `deadline` limits the time
    without progress, not the total time.

    Raises:
        NotFoundError, VerificationError: The backup is missing or corrupt.
        RefusedError: No compatible etcd is installed (S9), or the data exceeds the free disk space or the quota (S10).
        DeadlineError: The restore made no progress for the time `deadline`.
        TransientError: The restore tool or the store failed.
    """
    started = time.monotonic()
    version = Version.parse(order.etcd_version)
    # Check the version before downloading. The check is repeated with the version that the database records.
    if (declared := await asyncio.to_thread(read_data_version, backups, order.backup)) is not None:
        _choose_tool(binaries, version, declared)
    if order.name not in order.initial_cluster:
        raise SpecError(
            f"{order.name} is not one of the members to restore: {', '.join(sorted(order.initial_cluster))}"
        )
    if strict_paths.exists(order.incoming):
        raise RefusedError(
            f"the restore's staging directory {order.incoming} already exists; abort the earlier restore first",
            code="restore-incoming-exists",
        )
    work = order.incoming.with_name(f".{order.incoming.name}.work")
    stop = threading.Event()
    try:
        async with timeout_on_stall(deadline) as record_progress:
            # Recording progress wakes the event loop, so it is throttled too.
            @throttle_progress
            def report_progress(progress: OperationProgress) -> None:
                record_progress()
                if report is not None:
                    report(progress)

            verified, data = await asyncio.to_thread(_download_snapshot, order, backups, work, stop, report_progress)
            tool = _choose_tool(binaries, version, data)
            await _run_restore_tool(tool, order, work, verified, report_progress)
            database = work / "data/member/snap/db"
            hashed, has_controllers, is_kubernetes = await asyncio.gather(
                _check_and_hash_database(tool, database, report_progress),
                asyncio.to_thread(has_controller_leases, database),
                asyncio.to_thread(has_kubernetes_objects, database),
            )
            restored = await asyncio.to_thread(_finalize_data_dir, order, work, verified, tool)
    except TimeoutError as error:
        raise DeadlineError(
            f"timed out preparing the restore of {order.backup}: no progress for {deadline}",
            code="restore-deadline",
            hint="check the disk of this machine and its connection to the backup store",
        ) from error
    finally:
        stop.set()
        await asyncio.shield(asyncio.to_thread(lambda: shutil.rmtree(work, ignore_errors=True)))
    bumped = bool(order.bump_revision) and tool.can_bump_revision
    return PreparedRestore(
        revision=restored.revision,
        keys=verified.contents.keys,
        leases=restored.leases,
        db_size_bytes=restored.size_bytes,
        revision_bumped=bumped,
        marked_compacted=bumped,
        tool=str(tool),
        hash=hashed,
        has_controllers=has_controllers,
        can_keep_latest=is_kubernetes,
        duration_ms=int((time.monotonic() - started) * 1000),
    )


def build_restore_command(tool: RestoreTool, order: RestoreParameters, *, snapshot: Path, data_dir: Path) -> list[str]:
    """Build the `snapshot restore` command line.

    The tool's hash check is skipped, because the snapshot is a private file whose hash was just verified.
    """
    members = [f"{name}={url}" for name, urls in sorted(order.initial_cluster.items()) for url in urls]
    arguments = [
        str(tool.path),
        "snapshot",
        "restore",
        str(snapshot),
        f"--data-dir={data_dir}",
        f"--name={order.name}",
        f"--initial-cluster={','.join(members)}",
        f"--initial-cluster-token={order.token}",
        f"--initial-advertise-peer-urls={','.join(order.initial_cluster[order.name])}",
        "--skip-hash-check=true",
    ]
    if order.bump_revision and tool.can_bump_revision:
        arguments += [f"--bump-revision={order.bump_revision}", "--mark-compacted=true"]
    return arguments


def _choose_tool(binaries: Sequence[BinariesReport], version: Version, data: DataVersion) -> RestoreTool:
    written_by = data.storage if version.minor == data.storage.minor else data.writer
    return choose_restore_tool(binaries, run_as=version, written_by=written_by)


def _download_snapshot(
    order: RestoreParameters, backups: BackupStore, work: Path, stop: threading.Event, report: ProgressCallback
) -> tuple[VerifiedBackup, DataVersion]:
    """Unpack the backup into the directory `work`, verify it, and return it with the etcd version that wrote it.

    This function runs in a thread and ends soon after the `stop` event is set.
    """

    def report_progress(progress: OperationProgress) -> None:
        if stop.is_set():
            raise _StoppedError
        report(progress)

    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(mode=0o700, parents=True)
    listed = backups.resolve(order.backup)
    size = estimate_db_size(listed, backups.read_manifest(order.backup))
    require_restore_space(work, size)
    with (work / "snapshot.db").open("w+b") as file:
        verified = download_and_verify(backups, order.backup, file, room=work, report=report_progress, reopen=False)
        if order.edit is not None:
            edited = order.edit(file, report_progress)
            verified = replace(verified, snapshot=edited, contents=read_contents(file, size_bytes=edited.db_size_bytes))
        unpacked = verified.snapshot.db_size_bytes
        if unpacked > size:
            # The size was only estimated for a backup without a manifest, and an edit can increase it.
            require_restore_space(work, unpacked, unpacked_bytes=unpacked)
        _require_within_quota(order, file, unpacked)
        settings = read_settings(file, size_bytes=unpacked)
        if not order.keeps_auth(settings) and settings.auth_enabled:
            with translate_os_errors("write", file.name):
                set_auth(file, size_bytes=unpacked, enabled=False)
    return verified, parse_data_version(verified.server_version, settings.storage_version)


def _require_within_quota(order: RestoreParameters, file: IO[bytes], size_bytes: int) -> None:
    """Raise RefusedError if the restored etcd would refuse writes even after compaction and defragmentation."""
    if not 0 < order.quota_bytes < size_bytes:
        return
    live_bytes = read_survey(file, size_bytes=size_bytes).live_bytes
    if live_bytes > order.quota_bytes:
        raise RefusedError(
            f"the current keys of {order.backup} take {live_bytes} bytes, "
            f"but the quota on {order.name} is {order.quota_bytes} bytes",
            code="S10-quota",
            hint=f"set ETCD_QUOTA_BACKEND_BYTES above {size_bytes} on every member",
        )


async def _run_restore_tool(
    tool: RestoreTool, order: RestoreParameters, work: Path, verified: VerifiedBackup, report: ProgressCallback
) -> None:
    """Run the restore tool into `work`/data, reporting progress from the size of the database that it writes."""
    snapshot = work / "snapshot.db"
    command = build_restore_command(tool, order, snapshot=snapshot, data_dir=work / "data")
    total = verified.snapshot.db_size_bytes
    database = work / "data/member/snap/db"

    def report_copied(copied: int) -> None:
        # After the copy, the tool scans the database several times to change its members and revision.
        report(
            OperationProgress(stage="restore", done_bytes=copied, total_bytes=total)
            if copied < total
            else OperationProgress(stage="rewrite")
        )

    report_copied(0)
    running = asyncio.create_task(_run_tool(command, lambda: report_copied(_file_size_or_zero(database))))
    followers = (
        asyncio.create_task(_free_copied_blocks(snapshot, database, running, report_copied)),
        asyncio.create_task(_flush_while_copying(database, total, running)),
    )
    try:
        await asyncio.gather(running, *followers)
    finally:
        for task in (running, *followers):
            task.cancel()
        await asyncio.gather(running, *followers, return_exceptions=True)
    result = running.result()
    if result.code != 0:
        raise TransientError(f"{tool} failed with exit code {result.code}: {result.said}", code="restore-tool")


async def _run_tool(argv: Sequence[str], on_activity: Callable[[], None]) -> ProcessResult:
    watch = partial(watch_process_activity, on_activity=on_activity)
    return await run_child(argv, environment=_ENVIRONMENT, watch=watch)


async def _free_copied_blocks(
    snapshot: Path, database: Path, running: asyncio.Task[ProcessResult], report_copied: Callable[[int], None]
) -> None:
    """Free the part of the snapshot that the running restore tool has already copied to `database`.

    Most of the snapshot is then never written to the disk, which is busy with the copy. If a tool did read a freed
    block again, the check of the restored database would find a page of zeros.
    """
    freed = 0
    with snapshot.open("r+b") as file:
        size = os.fstat(file.fileno()).st_size
        # The trailer is the SHA-256 at the end of a snapshot, which the tool removes from its copy.
        while freed < size - TRAILER_BYTES and not (await asyncio.wait({running}, timeout=_POLL_SECONDS))[0]:
            if (copied := _file_size_or_zero(database)) <= freed:
                continue
            if not freed:
                # The tool has the snapshot open. Even without holes, its space is then freed when the copy ends.
                await asyncio.to_thread(snapshot.unlink)
            report_copied(copied)
            await asyncio.to_thread(free_blocks, file, copied)
            freed = copied
            require_space(snapshot.parent, _NEED_TO_CONTINUE)


async def _flush_while_copying(database: Path, size_bytes: int, running: asyncio.Task[ProcessResult]) -> None:
    flushed = 0
    while flushed < size_bytes and not (await asyncio.wait({running}, timeout=_POLL_SECONDS))[0]:
        if (written := _file_size_or_zero(database)) > flushed:
            await asyncio.to_thread(_flush_database, database)
            flushed = written


def _flush_database(database: Path) -> None:
    """Flush the partly restored database to disk while the restore tool is still running.

    The disk would otherwise be idle until the tool finishes. An error here must fail the restore. The kernel reports a
    write error only once, so the tool may never see it.
    """
    with translate_os_errors("write", str(database)), database.open("rb") as file:
        getattr(os, "fdatasync", os.fsync)(file.fileno())  # macOS has no fdatasync.


async def _check_and_hash_database(tool: RestoreTool, database: Path, report: ProgressCallback) -> int:
    """Have the tool check every page of the restored database, and return its hash.

    The hash must be the same on all members.
    """
    report_check = partial(report, OperationProgress(stage="check"))
    report_check()
    result = await _run_tool([str(tool.path), "snapshot", "status", str(database), "--write-out=json"], report_check)
    if result.code < 0:
        raise TransientError(
            f"{tool} was killed while checking the restored database: {result.said}", code="restore-tool"
        )
    if result.code != 0:
        raise VerificationError(f"{tool} rejected the restored database: {result.said}", code="restore-differs")
    where = f"{tool} snapshot status"
    return as_int(as_mapping(load_json(result.output, where=where), where=where).get("hash"), where=f"{where}: hash")


def _finalize_data_dir(
    order: RestoreParameters, work: Path, verified: VerifiedBackup, tool: RestoreTool
) -> DatabaseSummary:
    """Check the restored database, sync it to disk and move the data directory to its final path (`order.incoming`)."""
    data = work / "data"
    with (data / "member/snap/db").open("rb") as file:
        restored = read_summary(file)
        os.fsync(file.fileno())
    expected = verified.contents
    raised = order.bump_revision if tool.can_bump_revision else 0
    # An empty database reports revision 1 but has not stored a revision yet, so the tool bumps from 0.
    written = expected.revision if expected.revision > 1 else 0
    if restored.leases != expected.leases or restored.revision < written + raised:
        raise VerificationError(
            f"{tool} restored {count_of(restored.leases, 'lease')} at revision {restored.revision}, "
            f"but the backup has {count_of(expected.leases, 'lease')} at revision {expected.revision}; "
            f"the restore should keep every lease and raise the revision by {raised}",
            code="restore-differs",
        )
    for directory, _, _ in os.walk(data):
        sync_directory(Path(directory))
    data.rename(order.incoming)
    sync_directory(order.incoming.parent)
    return restored


def _file_size_or_zero(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
