"""Long-running operations on a member: backups, defragmentation, and the phases of a restore.

None of them blocks the member's control loop. A restore is recorded in the journal
(`member.storage.restore_journal`) before each step that a crash could interrupt, and `member.step` decides how to
recover. Committing a restore only updates the journal. The control loop then swaps the data directories.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import (
    AccessError,
    AgentError,
    BusyError,
    DeadlineError,
    NotFoundError,
    RefusedError,
    SpecError,
    TransientError,
    VerificationError,
    none_on_error,
)
from agents.host.os_errors import translate_os_errors
from agents.values.etcd_limits import effective_quota_bytes
from etcdmanager.config.spec import ClusterSpec, kops_cluster_from_url, kops_config_base_from_url
from etcdmanager.daemon.member.loop import MemberController
from etcdmanager.daemon.member.operations.logical_restore import copy_backup_into_etcd
from etcdmanager.daemon.member.operations.restore_auth import keeps_auth
from etcdmanager.daemon.member.runtime.local_etcd import LocalEtcd, LocalEtcdAddress
from etcdmanager.daemon.member.storage.data_files import RemovalSearch, read_data_report
from etcdmanager.daemon.member.storage.layout import validate_cluster_token
from etcdmanager.daemon.member.storage.restore_journal import RestoreIntent
from etcdmanager.daemon.member.storage.trash import token_from_trash_name
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.disk_space import need_to_defragment, require_space
from etcdmanager.peering import messages as m
from etcdmanager.peering.kept import ATTEMPT_KEY, KeepLatestRequest, KeptObjects
from etcdmanager.peering.reports import OUTDATED_DATABASE
from etcdmanager.peering.work import WorkKind
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from etcdmanager.stored.backups.formats.wal import has_changes_after, read_log_end
from etcdmanager.stored.backups.importing.salvage import DataDirectorySalvager, read_last_write_time
from etcdmanager.stored.backups.importing.stopped_member import read_stopped_member
from etcdmanager.stored.backups.progress import ProgressCallback
from etcdmanager.stored.backups.restoring import restore
from etcdmanager.stored.backups.restoring.restore_tool import build_binaries_report
from etcdmanager.stored.backups.storage.encrypted_stores import create_manager_key_source
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX
from etcdmanager.stored.control.backup_request import REASON_REQUEST, REASON_UPSTREAM, RECOVERY_LABEL
from etcdmanager.stored.control.backup_store import open_backup_store
from etcdmanager.stored.replication.combined_store import combine_stores
from etcdmanager.stored.replication.spool import UploadFailures

if TYPE_CHECKING:
    from etcdmanager.daemon.member.operations.kept_objects import Groundwork

log = logging.getLogger(__name__)

#: Time without progress after which preparing a restore fails. It covers the final sync of a large database to a slow
#: disk, and is shorter than the leader's limit so that the member reports the cause.
_PREPARE_STALL_TIMEOUT = timedelta(minutes=5)


class MemberJobs:
    """Runs long operations on the local member, refusing those that conflict with a running one.

    See `member.work` for the conflicts. The `address` callback returns the client address of the local etcd, or None if
    it is not running.
    """

    def __init__(
        self,
        member: MemberController,
        *,
        local_etcd: LocalEtcd,
        address: Callable[[], Awaitable[LocalEtcdAddress | None]],
    ) -> None:
        self._member = member
        self._etcd = local_etcd
        self._address = address
        self._busy_with = member.work.track
        setup = member.setup
        self._scratch = Path(setup.host.local_path(setup.layout.scratch))
        self._taker = BackupTaker(scratch=self._scratch, clock=setup.clock, by=setup.peer_id, tell=setup.tell)
        self._defragmenting: asyncio.Task[None] | None = None
        #: The work of the last rehearsal, by the cluster token of its restore.
        self._groundwork: dict[str, Groundwork] = {}
        #: Recent failures to upload requested backups. The local backup spool uses them to detect a store outage.
        self.uploads = UploadFailures()

    async def take_backup(self, request: m.TakeBackupRequest, report: ProgressCallback) -> m.TakenBackup:
        """Back up the local etcd into `request.storage`.

        Raises:
            RefusedError: If etcd is not running.
            BusyError: If another backup is in progress.
        """
        await asyncio.to_thread(self._member.setup.require_ground)
        if request.info.cluster_spec is None:
            raise SpecError("invalid backup request: the cluster spec is missing")
        config = self._member.setup.config
        order = BackupParameters(
            etcd_cluster=config.cluster_name,
            cluster=kops_cluster_from_url(config.backup_store),
            spec=request.info.cluster_spec,
            reason=request.reason,
            label=request.label,
        )
        with self._busy_with(WorkKind.BACKUP):
            if request.replaced_token:
                return await self._record_upload_result(self._back_up_replaced(request, order, report))
            if request.from_disk:
                return await self._record_upload_result(self._back_up_disk(request.storage, order, report))
            address = await self._address()
            if address is None:
                raise RefusedError("etcd not running", code="etcd-not-running")
            async with self._etcd.connection(address) as client:
                if request.reason in {REASON_REQUEST, REASON_UPSTREAM} and not (await client.status()).has_leader:
                    return await self._record_upload_result(
                        self._back_up_without_quorum(client, request.storage, order, report)
                    )
                return await self._record_upload_result(
                    self._taker.take(client, await self._open_backup_store(request.storage), order, report=report)
                )

    async def _back_up_without_quorum(
        self, client: EtcdClient, storage: str, order: BackupParameters, report: ProgressCallback
    ) -> m.TakenBackup:
        """Back up the local etcd after it lost quorum, including all entries in its log.

        If that fails, take a regular snapshot instead. A recovery would lose the end of the log in that way, so it
        fails if the cause is one that the operator can fix, such as a lack of disk space.
        """
        data, running_spec = await self._locate_own_data(order)
        backups = await self._open_backup_store(storage)
        try:
            return await self._create_salvager(backups).back_up_member_without_quorum(
                client, data, replace(order, spec=running_spec), report=report
            )
        except (DeadlineError, RefusedError, VerificationError) as error:
            if isinstance(error, RefusedError) and order.label == RECOVERY_LABEL:
                applied = (await client.status()).raft_applied_index
                if await asyncio.to_thread(has_changes_after, data / "member/wal", applied):
                    raise
            log.warning("the backup does not include the last entries of the raft log: %s", error)
            label = f"{order.label}; without the end of the log: {error}"
            return await self._taker.take(client, backups, replace(order, label=label), report=report)

    async def _back_up_disk(self, storage: str, order: BackupParameters, report: ProgressCallback) -> m.TakenBackup:
        """Back up the data directory of the local etcd when it does not respond.

        The machine may have been off for a long time, so this backup never counts as `latest`.

        Raises:
            RefusedError: If there is not enough disk space for a copy (rule S10).
        """
        data, running_spec = await self._locate_own_data(order)
        written_at = await asyncio.to_thread(read_last_write_time, data)
        order = replace(order, spec=running_spec, taken_at=written_at, suffix=IMPORTED_SUFFIX)
        backups = await self._open_backup_store(storage)
        inspection = self._member.inspection
        self._member.is_being_copied = True
        try:
            if self._member.process.consecutive_failures:
                await self._wait_for_next_exit()
            if inspection is not None and inspection.is_replayable:
                label = f"{order.label}; the log was replayed: {inspection.database_damage}"
                bases = await asyncio.to_thread(none_on_error, AgentError, partial(self._add_secondary_store, backups))
                try:
                    return await self._create_salvager(backups).back_up_log(
                        data, bases or backups, replace(order, label=label), report=report
                    )
                except VerificationError as error:
                    if error.code != "wal-unreadable" or inspection.database_damage != OUTDATED_DATABASE:
                        raise
            elif inspection is None or not inspection.log_damage or inspection.database_damage:
                return await self._create_salvager(backups).back_up_unresponsive(data, order, report=report)
            # The diagnosis has shown the database's revision. Unless it is outdated, it lacks at most the last 100 ms.
            directory = DataDirectory.from_path(data)
            with translate_os_errors("read", str(directory.database)), directory.database.open("rb") as file:
                source = await asyncio.to_thread(read_stopped_member, directory, file, running_spec.etcd_version)
                label = f"{order.label}; only the database: {inspection.log_damage or OUTDATED_DATABASE}"
                return await self._taker.take(source, backups, replace(order, label=label), report=report)
        finally:
            self._member.is_being_copied = False

    def _add_secondary_store(self, backups: BackupStore) -> BackupStore:
        config = self._member.setup.config
        if not config.backup_copy_store:
            return backups
        secondary = open_backup_store(config.backup_copy_store, environment=config.secondary_store_environment)
        return BackupStore(combine_stores(backups.store, secondary), keys=backups.keys)

    async def _wait_for_next_exit(self) -> None:
        """Give an etcd that keeps crashing three seconds to exit, because it writes to its database as it starts."""
        for _ in range(30):
            if self._member.process.record is None:
                return
            await asyncio.sleep(0.1)

    async def _locate_own_data(self, order: BackupParameters) -> tuple[Path, ClusterSpec]:
        """Return the local etcd's data directory, and the backup's spec with the etcd version that can read it."""
        observation = await self._member.observe()
        if observation.directory is None:
            raise RefusedError("etcd not running", code="etcd-not-running")
        state = observation.view.stored.state
        version = state.etcd_version if state is not None and state.cluster is not None else order.spec.etcd_version
        return observation.directory.snap.parents[1], replace(order.spec, etcd_version=version)

    async def _back_up_replaced(
        self, request: m.TakeBackupRequest, order: BackupParameters, report: ProgressCallback
    ) -> m.TakenBackup:
        """Back up the data that a restore replaced, which is in the trash.

        Raises:
            RefusedError: If there is not enough disk space for a copy (rule S10).
        """
        replaced = await asyncio.to_thread(self._find_replaced_data, request.replaced_token)
        written_at = await asyncio.to_thread(read_last_write_time, replaced)
        salvager = self._create_salvager(await self._open_backup_store(request.storage))
        return await salvager.back_up_stopped(replaced, replace(order, taken_at=written_at), report=report)

    async def describe_replaced(self, token: str) -> m.LogEnd:
        """Return the position of the last raft log entry in the trashed data that has this cluster token."""
        replaced = await asyncio.to_thread(self._find_replaced_data, token)
        directory = DataDirectory(snap=replaced / "member/snap", wal=replaced / "member/wal")
        end = await asyncio.to_thread(read_log_end, directory.wal)
        data = await asyncio.to_thread(lambda: RemovalSearch().complete(read_data_report(directory), directory))
        return replace(end, data=data)

    def _find_replaced_data(self, token: str) -> Path:
        """Return the newest data directory in the trash for a cluster token. Raise NotFoundError if there is none."""
        setup = self._member.setup
        matches = [e for e in self._member.disk.list_trash() if token in {e.name, token_from_trash_name(e.name)}]
        if not matches:
            raise NotFoundError(f"the trash holds no data of cluster {token}", code="replaced-data-gone")
        newest = max(matches, key=lambda entry: entry.modified_ns)
        return Path(setup.host.local_path(f"{setup.layout.trash}/{newest.name}"))

    def _create_salvager(self, backups: BackupStore) -> DataDirectorySalvager:
        setup = self._member.setup
        return DataDirectorySalvager(
            backups, directories=setup.config.binaries, scratch=self._scratch, clock=setup.clock, by=setup.peer_id
        )

    async def spool_backup(self, spool: BackupStore) -> None:
        """Back up the local etcd into the spool, while the store is unavailable and there is no leader.

        Raises:
            RefusedError: If etcd is not open to clients.
            TransientError: If etcd is cut off from its cluster. Its data may be stale, but the backup would appear
                current.
        """
        await asyncio.to_thread(self._member.setup.require_ground)
        address = await self._address()
        state = (await self._member.read_state()).state
        if address is None or state is None or state.quarantined:
            raise RefusedError(
                "cannot spool a backup to the local disk: the local etcd is not open to clients",
                code="etcd-not-running",
            )
        with self._busy_with(WorkKind.BACKUP):
            async with self._etcd.connection(address) as client:
                await client.get(b"health")  # This read succeeds only with quorum.
                members = (await client.members()).members
                spec = ClusterSpec(
                    member_count=sum(not member.is_learner for member in members), etcd_version=state.etcd_version
                )
                config = self._member.setup.config
                cluster = kops_cluster_from_url(config.backup_store)
                order = BackupParameters(etcd_cluster=config.cluster_name, cluster=cluster, spec=spec, reason="spool")
                await self._taker.take(client, spool, order)

    async def defragment(self) -> None:
        """Defragment the local etcd.

        The operation continues if the caller disconnects, because etcd cannot abort it.

        Raises:
            RefusedError: If etcd is not running, or its copy of the database would not fit on the disk.
        """
        address = await self._address()
        if address is None:
            raise RefusedError("etcd not running", code="etcd-not-running")
        self._defragmenting = asyncio.create_task(self._run_defragment(address))
        await asyncio.shield(self._defragmenting)

    async def _run_defragment(self, address: LocalEtcdAddress) -> None:
        with self._busy_with(WorkKind.DEFRAGMENTATION):
            async with self._etcd.connection(address) as client:
                setup = self._member.setup
                status = await client.status()
                need = need_to_defragment(db_size_bytes=status.db_size_bytes, in_use_bytes=status.db_in_use_bytes)
                await asyncio.to_thread(require_space, Path(setup.host.local_path(setup.layout.data)), need)
                await client.defragment()

    async def _record_upload_result(self, taking: Awaitable[m.TakenBackup]) -> m.TakenBackup:
        """Await a backup and record whether the store accepted it."""
        try:
            taken = await taking
        except TransientError, AccessError:
            self.uploads = self.uploads.with_attempt(failed=True, now=self._member.setup.clock.now())
            raise
        self.uploads = self.uploads.with_attempt(failed=False, now=self._member.setup.clock.now())
        return taken

    async def prepare_restore(self, request: m.PrepareRestoreRequest, report: ProgressCallback) -> m.PreparedRestore:
        """Download and unpack the backup for a restore, next to the live data.

        If data with the same cluster token is already prepared, return the earlier result from the restore journal.
        """
        token = validate_cluster_token(request.cluster_token)
        cluster = m.EtcdCluster(token=token, nodes=request.nodes)
        if cluster.find_node(self._member.setup.peer_id) is None:
            raise SpecError(f"this member ({self._member.setup.peer_id}) is not among the members to restore")
        with self._busy_with(WorkKind.RESTORE):
            known = await self._read_journal()
            if known is not None and known.token == token and known.prepared is not None:
                return known.prepared
            if known is not None:
                raise BusyError(
                    f"a restore of {known.backup_name} is {known.phase.value}",
                    code="restore-under-way",
                    hint="abort that restore first",
                )
            if await self._is_current_cluster(token):
                raise RefusedError(
                    f"cannot prepare the restore: cluster {token} is already running", code="restore-token-in-use"
                )
            intent = RestoreIntent(
                phase=m.RestorePhase.PREPARING,
                cluster=cluster,
                etcd_version=request.etcd_version,
                storage=request.storage,
                backup_name=request.backup_name,
            )
            return await self._run_preparation(intent, request, report)

    async def restore_key_by_key(self, storage: str, backup: str) -> None:
        """Copy a backup's keys into the local etcd for an upstream leader.

        Raises:
            RefusedError: If the local etcd is not quarantined.
        """
        await asyncio.to_thread(self._member.setup.require_ground)
        address = await self._address()
        state = (await self._member.read_state()).state
        if address is None or state is None:
            raise RefusedError("etcd not running", code="etcd-not-running")
        if not state.quarantined:
            raise RefusedError(
                "cannot restore while etcd is serving clients: the backup's keys would be mixed with the existing keys",
                code="logical-restore-open",
            )
        setup = self._member.setup
        with self._busy_with(WorkKind.RESTORE):
            async with self._etcd.connection(address) as client:
                await copy_backup_into_etcd(
                    await self._open_backup_store(storage),
                    backup,
                    client,
                    room=self._scratch,
                    directories=setup.config.binaries,
                )

    async def commit_restore(self, token: str, *, deadline: timedelta, quarantined: bool = False) -> str:
        """Switch to the restored data and return the name of the old data in the trash, or "" if there was none.

        The decision is first recorded in the restore journal, which is the point of no return. This method then waits
        for the control loop to swap the data directories. With `quarantined`, clients cannot reach the restored etcd.
        """
        async with self._member.desire:
            intent = await self._read_journal()
            if intent is None or intent.token != token:
                if await self._is_current_cluster(token):
                    return ""
                raise NotFoundError(
                    f"no restore is prepared for cluster {token}",
                    code="restore-not-prepared",
                    hint="the leader must prepare the restore on this member first",
                )
            if intent.phase not in {m.RestorePhase.PREPARED, m.RestorePhase.COMMITTING}:
                raise RefusedError(
                    (
                        f"cannot switch to the restored data of {intent.backup_name}: "
                        f"the restore is {intent.phase.value}, not prepared"
                    ),
                    code="restore-not-prepared",
                )
            if intent.phase is m.RestorePhase.PREPARED:
                self._member.last_archived = ""
                committing = replace(intent, phase=m.RestorePhase.COMMITTING, quarantined=quarantined)
                await asyncio.to_thread(self._member.intent_file.write, committing)
                log.info("switching to the restored data of backup %s as cluster %s", intent.backup_name, token)
        await self._member.converge(deadline=deadline)
        return self._member.last_archived

    async def keep_latest(self, request: KeepLatestRequest, require_authority: Callable[[], None]) -> KeptObjects:
        """Write the facts of the replaced data into the restored etcd, or rehearse that while the old etcd serves.

        Raises:
            TransientError: If the local etcd does not run the data that the request needs.
        """
        # These modules take 2 MiB, and only a restore needs them.
        from etcdmanager.daemon.member.operations.kept_objects import Groundwork, KeepLatestJob
        from etcdmanager.object_history.apiserver.at_rest_keys import find_encryption_configs
        from etcdmanager.stored.backups.kept_objects.at_rest import AtRestCipher

        setup = self._member.setup
        address = await self._require_etcd_for(request)
        groundwork = self._groundwork.pop(request.cluster_token, None) or Groundwork()
        self._groundwork.clear()
        async with self._etcd.connection(address) as client:
            job = KeepLatestJob(
                request=request,
                client=client._with_guard(ATTEMPT_KEY, request.attempt.encode()) if request.attempt else client,  # noqa: SLF001
                backups=await self._open_backup_store(request.storage),
                cipher=AtRestCipher(partial(find_encryption_configs, kops_config_base_from_url(request.storage))),
                groundwork=groundwork,
                scratch=self._scratch,
                quota_bytes=effective_quota_bytes(setup.config.etcd_environment),
                now=setup.clock.now(),
            )
            if request.is_rehearsal:
                kept = await job.rehearse(
                    Path(setup.host.local_path(setup.layout.incoming_path(request.cluster_token)))
                )
                self._groundwork[request.cluster_token] = groundwork
                return kept
            find_replaced = partial(self._find_replaced_data, request.replaced_token)
            replaced = (
                await asyncio.to_thread(none_on_error, NotFoundError, find_replaced) if request.replaced_token else None
            )
            return await job.keep(replaced, member=setup.peer_id, before_batch=require_authority)

    async def _require_etcd_for(self, request: KeepLatestRequest) -> LocalEtcdAddress:
        address = await self._address()
        if request.is_rehearsal:
            intent = await self._read_journal()
            prepared = intent.token if intent is not None and intent.phase is m.RestorePhase.PREPARED else None
            if address is None or prepared != request.cluster_token:
                raise TransientError("etcd is not running, or the restore is not prepared", code="etcd-not-running")
            return address
        state = (await self._member.read_state()).state
        is_quarantined = state is not None and state.quarantined
        if address is None or not is_quarantined or not await self._is_current_cluster(request.cluster_token):
            raise TransientError("etcd does not run the restored data in quarantine", code="etcd-not-running")
        return address

    async def abort_restore(self, token: str, *, deadline: timedelta) -> None:
        """Discard the data that was prepared for the restore with cluster token `token`, if there is any.

        Raises:
            RefusedError: If the member has already started to switch to that data.
        """
        self._groundwork.pop(token, None)
        async with self._member.desire:
            intent = await self._read_journal()
            if intent is None or intent.token != token:
                return
            if intent.phase is m.RestorePhase.COMMITTING:
                raise RefusedError(
                    (
                        f"the restore of {intent.backup_name} is already committed: this member is switching, "
                        "or has switched, to the restored data"
                    ),
                    code="restore-committed",
                )
            await asyncio.to_thread(self._member.intent_file.write, replace(intent, phase=m.RestorePhase.ABORTING))
        await self._member.converge(deadline=deadline)

    async def _run_preparation(
        self, intent: RestoreIntent, request: m.PrepareRestoreRequest, report: ProgressCallback
    ) -> m.PreparedRestore:
        member = self._member
        setup = self._member.setup
        member.preparing = intent.token
        try:
            await asyncio.to_thread(member.intent_file.write, intent)
            member.wake()
            await asyncio.to_thread(member.disk.ensure_data_root)
            binaries = await asyncio.to_thread(member.binaries.find_all)
            backups = await self._open_backup_store(request.storage)
            order = restore.RestoreParameters(
                backup=request.backup_name,
                incoming=Path(setup.host.local_path(setup.layout.incoming_path(intent.token))),
                name=setup.peer_id,
                initial_cluster={node.name: node.peer_urls for node in request.nodes},
                token=intent.token,
                etcd_version=request.etcd_version,
                bump_revision=request.bump_revision,
                quota_bytes=effective_quota_bytes(setup.config.etcd_environment),
                keeps_auth=partial(keeps_auth, setup, (await member.read_state()).state, backups, request.backup_name),
            )
            prepared = await restore.prepare_restore(
                order,
                backups=backups,
                binaries=tuple(build_binaries_report(installed) for installed in binaries),
                deadline=_PREPARE_STALL_TIMEOUT,
                report=report,
            )
            async with member.desire:
                # The restore may have been aborted while its data was being prepared.
                if await self._read_journal() != intent:
                    raise RefusedError(f"the restore of {intent.backup_name} was aborted", code="restore-aborted")
                done = replace(intent, phase=m.RestorePhase.PREPARED, prepared=prepared)
                await asyncio.to_thread(member.intent_file.write, done)
            return prepared
        finally:
            # Mark the preparation as no longer running. If it failed for any reason, the journal is still in the
            # "preparing" phase, and the control loop then rolls the restore back.
            member.preparing = ""
            member.wake()

    async def _is_current_cluster(self, token: str) -> bool:
        state = (await self._member.read_state()).state
        return state is not None and state.cluster is not None and state.cluster.token == token

    async def _read_journal(self) -> RestoreIntent | None:
        return await asyncio.to_thread(self._member.intent_file.read)

    async def _open_backup_store(self, url: str) -> BackupStore:
        config = self._member.setup.config
        store = await asyncio.to_thread(lambda: open_backup_store(url, environment=config.environment))
        keys = create_manager_key_source(config, store, local_path=self._member.setup.host.local_path)
        return BackupStore(store, keys=keys)
