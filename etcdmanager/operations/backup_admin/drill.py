"""Test-restore the newest state or one backup into an isolated etcd, check it, and record the result.

    find the newest state ──▶ read the live cluster ──▶ check the full backup ──▶ replay the deltas ──▶ compare

The live cluster is read first. Kubernetes keeps only five to ten minutes of history, and a restore can take longer.

A drill uses etcd's volume if that has enough free space, and the temporary directory otherwise. /tmp on the root disk
may be smaller than a database, whereas etcd's volume was sized for one. However, the member must still be able to
restore and take backups during the drill, so the free space that it needs (rule S10) is left alone.

Only one drill at a time uses `<data-dir>/scratch/drill/`. Files left by a killed drill are deleted the next time that
the directory is checked, even if no drill follows.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import AccessError, AgentError, BusyError, SpecError, VerificationError
from agents.host import strict_paths
from agents.host.local import LocalHost
from agents.host.locks import open_locked
from agents.host.os_errors import translate_os_errors
from agents.values.backup_layout import CONTROL
from agents.values.counts import count_of
from etcdmanager.config.identity import resolve_data_directory
from etcdmanager.daemon.member.work import DRILL_DIRECTORY
from etcdmanager.daemon.status.problems import DRILL_MISMATCH_HINT
from etcdmanager.daemon.status.upstream import find_upstream_cluster
from etcdmanager.etcd.disk_space import (
    WAL_FILE_BYTES,
    SpaceNeed,
    find_shortage,
    need_restore_reserve,
    read_free_bytes,
)
from etcdmanager.operations.backup_admin.live_comparison import (
    KeyspaceDigest,
    NotCompared,
    describe_differences,
    read_digest,
    read_live_digest,
)
from etcdmanager.operations.newest_state import NewestState, require_newest_state
from etcdmanager.operations.target.node_config import load_config_for_target, load_node_config
from etcdmanager.operations.target.target import Target, current_user
from etcdmanager.operations.target.versions import read_cluster_versions
from etcdmanager.peering.work import WorkKind, find_exclusion
from etcdmanager.programs.etcd_for_backup import EtcdSearch, prepare_etcd_for_backup, require_etcd_for_backup
from etcdmanager.stored.backups.formats.manifest import VerificationRecord
from etcdmanager.stored.backups.formats.restorable import find_version_refusal
from etcdmanager.stored.backups.restoring.scratch_etcd import run_etcd_from_backup
from etcdmanager.stored.backups.restoring.verify_deep import (
    DrillObservation,
    LiveClusterKeyCounts,
    describe_live_mismatch,
    read_live_counts,
    run_restore_drill,
)
from etcdmanager.stored.backups.storage.details import read_data_version
from etcdmanager.stored.backups.storage.store import ListedBackup
from etcdmanager.stored.backups.verifying.verify import VerifiedBackup, estimate_db_size, verify_light
from etcdmanager.stored.control.backup_store import has_cluster
from etcdmanager.stored.control.drills import (
    BACKUP_STAGE,
    COMPARISON_STAGE,
    NEWEST_STATE_STAGE,
    DrillFile,
    DrillResult,
    merge_drill_results,
)

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

log = logging.getLogger(__name__)

#: Extra space for the drill's preallocated WAL files and the file system's overhead.
_OVERHEAD_BYTES = 256 << 20
#: A compaction can overtake the read of a large cluster. A later revision has been recorded by then.
_LIVE_READ_ATTEMPTS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillRequest:
    """The data that a drill restores, and where it runs."""

    #: The name of a backup, or "latest" for the newest recorded revision.
    backup: str
    search: EtcdSearch
    #: The work directory, or "" to leave the choice to `drill_work_directory`.
    scratch: str
    may_record: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class PassedDrill:
    """The result of a drill that found no problem, with the data that it saw."""

    result: DrillResult
    #: The full backup, before any replay.
    base: DrillObservation
    #: The number of restored keys by resource.
    counts: Mapping[str, int]
    #: None if this machine cannot reach the cluster.
    live: LiveClusterKeyCounts | None


def find_recent_drill(target: Target, limit: timedelta) -> DrillResult | None:
    """Return the last drill if any node proved a restore within `limit`. Return None if a new drill is due."""
    last = _read_last_drill(target)
    return last if last is not None and last.is_proven_within(limit, now=datetime.now(UTC)) else None


def run_drill(target: Target, request: DrillRequest) -> PassedDrill:
    """Run a drill and record its result. A drill that cannot run, such as for lack of disk space, is not recorded.

    Raises:
        VerificationError: If the backup or a delta fails a check, or the result differs from the live cluster.
        RefusedError: If the cluster has no etcd that opens the backup, even if this machine has one.
        BusyError: If a restore is in progress, or another drill is using this node's volume.
    """
    is_upstream = find_upstream_cluster(target.store, target.etcd) is not None
    if not is_upstream:  # Upstream's restores can stay queued for months.
        _require_no_restore(target)
    state = None
    live: KeyspaceDigest | NotCompared = NotCompared(reason="only the named backup was restored, without deltas")
    if request.backup == "latest":
        state, live = _find_state_and_read_live(target)
    source = state.source if state else target
    listed = source.backups.resolve(state.backup if state else request.backup)
    if not is_upstream:  # Upstream copies the keys into whichever version it runs.
        versions = read_cluster_versions(target.store, target.etcd)
        if (refusal := find_version_refusal(read_data_version(source.backups, listed.text), versions)) is not None:
            raise refusal
    should_record = request.may_record and not is_upstream and (listed.has_manifest or has_cluster(target.store))
    drill = _Drill(source, request, listed)
    try:
        passed = drill.run(state, live)
    except VerificationError as error:
        if should_record:
            _record_result(target, drill.build_result(problem=str(error)), drill.backup_check)
        raise
    if should_record:
        _record_result(target, passed.result, drill.backup_check)
    return passed


class _Drill:
    """One run through the stages. After a failure, its attributes show which stage is to blame."""

    def __init__(self, source: Target, request: DrillRequest, listed: ListedBackup) -> None:
        self._source = source
        self._request = request
        self._backups = source.backups
        self._name = listed.text
        self._db_size_bytes = estimate_db_size(listed, self._backups.read_manifest(listed.text))
        self._started = time.monotonic()
        self._stage = BACKUP_STAGE
        self._differs_from_live = False
        #: The verdict on the full backup alone, or None if no etcd was started from it.
        self.backup_check: VerificationRecord | None = None

    def run(self, state: NewestState | None, live: KeyspaceDigest | NotCompared) -> PassedDrill:
        """Restore `state`, or only the full backup if it is None."""
        self._stage = BACKUP_STAGE if state is None else NEWEST_STATE_STAGE
        if state is not None and state.problem:
            raise self._explain_incomplete_state(state)
        source = self._source
        search = self._request.search
        prepare_etcd_for_backup(self._backups, self._name, search.directories, may_download=search.may_download)
        self._started = time.monotonic()
        with drill_work_directory(
            source.etcd, config=source.config_path, scratch=self._request.scratch, db_size_bytes=self._db_size_bytes
        ) as work_dir:
            verified = verify_light(self._backups, self._name, scratch=work_dir)
            passed = asyncio.run(self._check_backup(verified, work_dir))
            if state is not None:
                passed = asyncio.run(self._check_state(state, live, passed, verified, work_dir))
        if isinstance(live, NotCompared):
            return replace(passed, result=replace(passed.result, not_proven=live.reason))
        return replace(passed, result=replace(passed.result, proven_at=passed.result.at))

    def build_result(self, *, problem: str = "", revision: int = 0, keys: int = 0) -> DrillResult:
        """Return the result up to the current stage."""
        return DrillResult(
            at=datetime.now(UTC),
            backup=self._name,
            by=current_user(),
            problem=problem,
            took_seconds=time.monotonic() - self._started,
            revision=revision,
            keys=keys,
            stage=self._stage,
            differs_from_live=self._differs_from_live,
        )

    def _explain_mismatch(self, message: str, *, code: str) -> VerificationError:
        self._differs_from_live = True
        hint = f"{DRILL_MISMATCH_HINT} --etcd {self._source.etcd} {self._source.options}"
        return VerificationError(message, code=code, hint=hint)

    def _explain_incomplete_state(self, state: NewestState) -> AgentError:
        message = f"the newest state cannot be restored: {state.problem}"
        if state.is_denied and load_config_for_target(self._source) is None:
            # A workstation's lack of a key or a permission says nothing about the cluster.
            return AccessError(message, hint=state.hint)
        return VerificationError(message, code="time-not-covered", hint=state.hint or self._backup_hint)

    @property
    def _backup_hint(self) -> str:
        command = f"etcd-manager backup-now {self._source.etcd} {self._source.options}"
        return f"to make the current data restorable, run: {command}"

    def _find_binaries(self) -> tuple[str, ...]:
        return require_etcd_for_backup(self._backups, self._name, self._request.search.directories)

    async def _check_backup(self, verified: VerifiedBackup, work_dir: Path) -> PassedDrill:
        check = VerificationRecord(checked_at=datetime.now(UTC), kind="drill", by=current_user())
        try:
            base = await run_restore_drill(self._backups, verified, scratch=work_dir, directories=self._find_binaries())
            live = await _read_live_cluster(self._source, verified.contents.revision)
            if problem := describe_live_mismatch(verified, base, live):
                raise self._explain_mismatch(problem, code="backup-differs")
        except VerificationError as error:
            self.backup_check = replace(check, problem=str(error))
            raise
        self.backup_check = check
        result = self.build_result(revision=base.booted.revision, keys=base.booted.keys)
        return PassedDrill(result=result, base=base, counts=base.counts, live=live)

    async def _check_state(
        self,
        state: NewestState,
        live: KeyspaceDigest | NotCompared,
        passed: PassedDrill,
        verified: VerifiedBackup,
        work_dir: Path,
    ) -> PassedDrill:
        if state.point is None and isinstance(live, NotCompared):
            return passed
        revision = state.end.revision
        async with self._serve(state, verified, work_dir) as client:
            restored = await read_digest(client, revision)
        if isinstance(live, KeyspaceDigest):
            self._stage = COMPARISON_STAGE
            if differences := describe_differences(restored, live):
                raise self._explain_mismatch(
                    f"the data restored at revision {revision} differs from the live cluster's: {differences}",
                    code="backup-differs" if state.point is None else "delta-differs",
                )
            counts = LiveClusterKeyCounts(cluster_id=state.end.cluster_id, at_revision=revision, counts=live.counts)
            passed = replace(passed, live=counts)
        result = self.build_result(revision=revision, keys=sum(restored.counts.values()))
        return replace(passed, result=result, counts=restored.counts)

    def _serve(
        self, state: NewestState, verified: VerifiedBackup, work_dir: Path
    ) -> AbstractAsyncContextManager[EtcdClient]:
        """Start an etcd with the newest state, with the replay that `restore-backup` uses."""
        from etcdmanager.stored.deltas.replay import replay_deltas

        # On a member's volume, the member must still be able to restore.
        is_shared = work_dir.match(DRILL_DIRECTORY)
        reserve = need_restore_reserve(self._db_size_bytes).total_bytes if is_shared else WAL_FILE_BYTES
        edit = None
        if state.point is not None:
            edit = partial(replay_deltas, self._backups, state.point.path, room=work_dir, reserve_bytes=reserve)
        return run_etcd_from_backup(
            self._backups,
            self._name,
            written_by=verified.server_version,
            scratch=work_dir,
            directories=self._find_binaries(),
            edit=edit,
        )


def has_space_for_drill(free_bytes: int, db_size_bytes: int) -> bool:
    """Return whether `free_bytes` is enough for a drill with a database of this size."""
    # Both the drill and the member must be able to restore.
    restore_bytes = need_restore_reserve(db_size_bytes).total_bytes
    need = SpaceNeed(purpose="run a drill", written_bytes=restore_bytes + _OVERHEAD_BYTES, reserve_bytes=restore_bytes)
    return find_shortage(need, free_bytes) is None


@contextmanager
def drill_work_directory(etcd: str, *, config: str, scratch: str, db_size_bytes: int) -> Iterator[Path]:
    """Yield a work directory for a drill. If the `scratch` argument is not empty, that directory is used.

    Raises:
        BusyError: If another drill is using this node's volume.
    """
    if scratch:
        yield Path(scratch)
        return
    volume = _find_writable_data_directory(etcd, config)
    if volume is not None:
        # Delete the leftovers of a killed drill first, because they reduce the free space that is measured below.
        _delete_leftovers(volume / DRILL_DIRECTORY)
    if volume is not None and has_space_for_drill(read_free_bytes(volume), db_size_bytes):
        with _exclusive_directory(volume / DRILL_DIRECTORY) as directory:
            yield directory
        return
    if volume is not None:
        log.info("not enough free space for a drill on %s, using %s instead", volume, tempfile.gettempdir())
    yield Path(tempfile.gettempdir())


def clean_drill_directory(etcd: str, *, config: str) -> None:
    """Delete the files that a killed drill left on this node's volume, unless a drill is running there."""
    volume = _find_writable_data_directory(etcd, config)
    if volume is None:
        return
    try:
        _delete_leftovers(volume / DRILL_DIRECTORY)
    except BusyError as error:
        log.debug("skipping cleanup of the drill directory: %s", error)


def _require_no_restore(target: Target) -> None:
    """Raise BusyError if a restore is queued or in progress."""
    conflict = find_exclusion(WorkKind.DRILL, {WorkKind.RESTORE}, here=False)
    if conflict is not None and target.control.observe().open_commands:
        raise BusyError(
            f"a restore is in progress: {conflict.why}",
            code="restore-under-way",
            hint="retry the drill after the restore has finished",
        )


def _find_state_and_read_live(target: Target) -> tuple[NewestState, KeyspaceDigest | NotCompared]:
    """Return the state that `restore-backup --at latest` selects, and the live cluster's keys at its revision."""
    state = require_newest_state(target, nearest=True)
    live = asyncio.run(read_live_digest(target, state.end))
    for _ in range(_LIVE_READ_ATTEMPTS - 1):
        if not (isinstance(live, NotCompared) and live.is_compacted):
            break
        state = require_newest_state(target, nearest=True)
        live = asyncio.run(read_live_digest(target, state.end))
    return state, live


async def _read_live_cluster(target: Target, revision: int) -> LiveClusterKeyCounts | None:
    """Return the live cluster's data for comparison, or None if this machine cannot reach the cluster.

    An unreachable cluster does not count as a failure of the backup.
    """
    try:
        config = load_node_config(target.etcd, path=target.config_path)
        if config is None:
            return None
        from etcdmanager.operations.target.etcd_clients import EtcdClientFactory

        async with EtcdClientFactory(config).local_client() as client:
            return await read_live_counts(client, revision)
    except AgentError as error:
        log.warning("skipping the comparison with the live cluster: %s", error)
        return None


def _read_last_drill(target: Target) -> DrillResult | None:
    """Return the result of the last drill, or None if its record is missing or unreadable.

    Returning None causes a new drill to run, which is safer than skipping one.
    """
    try:
        return DrillFile(target.store.child(CONTROL)).read()
    except (AccessError, SpecError) as error:
        log.warning("cannot read the record of the last drill: %s", error)
        return None


def _record_result(target: Target, drill: DrillResult, check: VerificationRecord | None) -> None:
    """Record the drill's result in the store. A write failure is only logged, so that read-only users can run drills.

    Only `check` goes into the manifest, because a bad delta must not disqualify an intact backup.
    """
    outcome = drill.problem or f"{count_of(drill.keys, 'key')} in {drill.took_seconds:.1f} s"
    text = f"{drill.backup}: {outcome}" + (f"; not proven: {drill.not_proven}" if drill.not_proven else "")
    try:
        if check is not None and (manifest := target.backups.read_manifest(drill.backup)) is not None:
            target.backups.write_manifest(drill.backup, manifest.with_verification_record(check))
        DrillFile(target.store.child(CONTROL)).write(merge_drill_results(_read_last_drill(target), drill))
    except AgentError as error:
        log.warning("failed to record the drill's result: %s", error)
    else:
        target.record_event("drill", text)


def _delete_leftovers(directory: Path) -> None:
    if strict_paths.is_dir(directory):
        with _exclusive_directory(directory):
            log.debug("the drill directory %s is empty", directory)


def _find_writable_data_directory(etcd: str, path: str) -> Path | None:
    """Return this node's data directory for `etcd`, or None if it is missing, unmounted or not writable."""
    try:
        config = load_node_config(etcd, path=path)
        data_dir = Path(resolve_data_directory(config, LocalHost())) if config is not None else None
    except AgentError as error:
        log.info("cannot use etcd's volume for the drill: %s", error)
        return None
    return data_dir if data_dir is not None and strict_paths.is_dir(data_dir) and os.access(data_dir, os.W_OK) else None


@contextmanager
def _exclusive_directory(directory: Path) -> Iterator[Path]:
    """Lock and yield an empty directory, and delete its contents on exit."""
    with translate_os_errors("prepare", str(directory)):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = open_locked(directory, os.O_RDONLY | os.O_DIRECTORY)
    if descriptor is None:
        raise BusyError(f"another drill is running in {directory}", code="drill-under-way")
    try:
        try:
            _empty_directory(directory)
            yield directory
        finally:
            _empty_directory(directory)
    finally:
        os.close(descriptor)


def _empty_directory(directory: Path) -> None:
    """Delete the contents of `directory`.

    Failures are only logged, so that they do not mask an error from the drill.
    """
    try:
        for entry in directory.iterdir():
            log.debug("deleting %s", entry)
            if strict_paths.is_dir(entry) and not strict_paths.is_symlink(entry):
                shutil.rmtree(entry)
            else:
                entry.unlink(missing_ok=True)
    except OSError as error:
        log.warning("failed to delete the drill's files in %s: %s", directory, error)
