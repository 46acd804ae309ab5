"""Execute the individual steps of a restore, including its rollback.

The steps are to claim the command, prepare the data, cut off clients (fence), switch to the new data (commit), verify,
keep the latest objects and finish. `etcdmanager.daemon.leader.rules.restore` decides which step comes next and has a
diagram of the sequence. Every step may be interrupted at any point and is safe to repeat.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import assert_never

from agents.errors import (
    AccessError,
    AgentError,
    ConflictError,
    DeadlineError,
    InvariantError,
    NotFoundError,
    RefusedError,
    TransientError,
    VerificationError,
)
from agents.stores.concurrent import RequestBatch
from agents.values.counts import count_of
from etcdmanager.daemon.leader import actions as a
from etcdmanager.daemon.leader.dependencies import LeaderDependencies
from etcdmanager.daemon.leader.execution.controller_leases import read_leases, release_leases
from etcdmanager.daemon.leader.execution.kept_objects import (
    mark_store_errors,
    request_keeping,
    request_rehearsal,
    revert_keeping,
    shrink_database,
)
from etcdmanager.daemon.leader.execution.member_calls import (
    SHORT_TIMEOUT,
    ActionContext,
    MemberCalls,
    complete_backup_requests,
)
from etcdmanager.daemon.leader.execution.restore_progress import RestoreProgressReporter
from etcdmanager.daemon.leader.rules import kept_objects as steps
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.hashes import fetch_comparable_hashes
from etcdmanager.etcd.inherited_alarms import disarm_inherited_alarms, verify_writable
from etcdmanager.peering import messages as m
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.restoring.restore_tool import BUMP, compute_revision_bump
from etcdmanager.stored.backups.stalls import timeout_on_stall
from etcdmanager.stored.control.backup_request import REASON_PRE_RESTORE, BackupRequest, ReplacedData
from etcdmanager.stored.control.hold import plan_hold
from etcdmanager.stored.control.restore_command import RestoreCommand, generate_restore_token
from etcdmanager.stored.control.restore_records import KeepProgress, RestoreClaim, RestoreFailure, RestoreReceipt

log = logging.getLogger(__name__)

#: Time for which a member may report no progress while it prepares a restore. A member that is still reachable gives
#: up sooner.
PREPARE_TIMEOUT = timedelta(minutes=10)
#: Every RPC needs a deadline. This one is out of reach for a restore that is making progress.
_PREPARE_RPC_DEADLINE = timedelta(days=7)
#: etcd reports no progress while it hashes or counts keys, so the timeout is this base plus the time to read the
#: database at `_SLOWEST_READ_BYTES_PER_SECOND`, which is a tenth of the speed of the smallest gp3 volume.
HASH_TIMEOUT = timedelta(seconds=60)
_SLOWEST_READ_BYTES_PER_SECOND = 12 << 20
#: Time for which the pre-restore backup is protected from deletion (pinned). The backup is dated by the last write to
#: the old cluster. If that write was long ago, the retention policy would soon delete an unpinned backup.
PRE_RESTORE_PIN_DURATION = timedelta(days=30)


class RestoreExecutor:
    """Executor of restore actions, one step at a time."""

    def __init__(self, around: LeaderDependencies, hands: MemberCalls, *, now: Callable[[], datetime]) -> None:
        self._me = around.me
        self._control = around.control
        self._backups = around.backups
        self._calls = hands
        self._now = now
        self._report: RestoreProgressReporter | None = None

    # This method is long because it has one case for each action type.
    async def execute(self, order: ActionContext, action: a.RestoreAction) -> None:  # noqa: C901, PLR0912, PLR0915
        """Execute one step of a restore.

        Raises:
            AgentError: If the step failed or completed only partially.
        """
        match action:
            case a.ClaimRestore():
                await self._claim_restore(order, action)
            case a.TakeOverClaim(claim=claim):
                await self._update_claim(order, claim, replace(claim, epoch=order.view.epoch, holder=self._me))
            case a.PrepareRestore():
                await self._prepare_members(order, action)
            case a.NoteReplaced(claim=claim, replaces=replaces):
                await self._update_claim(order, claim, replace(claim, replaces=replaces))
            case a.RehearseKeeping():
                await self._rehearse_keeping(order, action)
            case a.Fence(claim=claim, peers=peers):
                async with self._report_phase_concurrently("fence", claim):
                    await self._calls.set_quarantine(order, peers, quarantined=True)
            case a.PassPointOfNoReturn():
                await self._pass_point_of_no_return(order, action)
            case a.HoldClients(claim=claim, remaining=remaining):
                phase = "open" if claim.keeps_latest else "fence"
                await self._get_progress_report(claim).count_down(remaining, self._now(), phase)
            case a.CommitRestore(claim=claim, peers=peers):
                await self._switch_members_to_restored_data(order, claim, peers)
            case a.VerifyRestored():
                with _add_supersede_hint():
                    await self._verify_restored_cluster(order, action)
            case a.KeepLatest():
                await self._keep_latest(order, action)
            case a.RestoreExactly():
                await self._restore_exactly(order, action)
            case a.OpenRestored():
                await self._open_restored(order, action)
            case a.FinishRestore():
                await self._finish_restore(order, action)
            case a.RejectCommand(command=command, code=code, reason=reason, hint=hint):
                await self._reject_command(order, command, code, reason, hint)
            case a.ForgetCommand(command=command):
                await self._dequeue_or_skip_command(order, command.name)
            case a.AbortRestore():
                await self._abort_restore(order, action)
            case a.AbandonRestore(claim=claim, command=command, successor=successor):
                # The abandoned restore has already replaced data, so that data still needs its pre-restore backup.
                await asyncio.to_thread(self._request_pre_restore_backup, claim)
                if action.has_served:
                    await asyncio.to_thread(self._control.record_replaced_tokens, claim.replaced_tokens)
                reason = f"abandoned after its point of no return, superseded by {successor}"
                await self._fail_claimed_restore(
                    order, claim, self._build_failure(command, "restore-superseded", reason)
                )
            case a.DropPreparation(peer=peer, token=token):
                await self._drop_prepared_data(order, peer, token)
            case _:
                assert_never(action)

    async def _claim_restore(self, order: ActionContext, action: a.ClaimRestore) -> None:
        """Mark a restore as started by writing its progress record (the claim) to the control store.

        The restore command is read again first, because it may have changed since it was listed.
        """
        command = await asyncio.to_thread(self._control.read_command, action.command.name)
        if command is None or command != action.command:
            raise ConflictError(
                f"restore command {action.command.name} was changed or deleted after the leader read it"
            )
        if action.save_first:
            pre_restore_request = self._build_pre_restore_request(command.name, command.backup)
            taken = await self._calls.take_backup(
                order, action.save_first, reason=REASON_PRE_RESTORE, label=pre_restore_request.label
            )
            await asyncio.to_thread(
                complete_backup_requests,
                self._backups,
                self._control,
                (pre_restore_request,),
                taken.name,
                now=self._now(),
            )
        try:
            bump = await asyncio.to_thread(self._compute_revision_bump, order, command.backup)
        except RefusedError as error:
            await self._reject_command(order, command, error.code, str(error), error.hint)
            return
        claim = RestoreClaim(
            command=command.name,
            backup=command.backup,
            holder=self._me,
            epoch=order.view.epoch,
            token=generate_restore_token(command),
            members=action.members,
            claimed_at=self._now(),
            bump=bump,
            hold=plan_hold(await read_leases(self._calls, order.view.configured_peers), self._now()),
            etcd_version=action.etcd_version,
            replaces=action.replaces,
            outdated=tuple(
                sorted(order.view.incarnations | {peer.cluster_token for peer in order.view.configured_peers})
            ),
        )
        await asyncio.to_thread(self._control.create_claim, claim)
        log.info("restoring %s as cluster %s on %s", claim.backup, claim.token, ", ".join(claim.members))

    def _compute_revision_bump(self, order: ActionContext, backup: str) -> int:
        """Return the amount by which to raise the revision of the restored data.

        The new revision must exceed every revision that clients may have seen, according to the running members,
        earlier restores and backups.
        """
        live = [peer.etcd.revision for peer in order.view.peers if peer.etcd is not None]
        listed = order.view.backups
        with RequestBatch(self._backups.url) as batch:
            list_receipts = batch.start(self._control.list_receipts)
            read_newest = batch.start(lambda: self._backups.read_manifest(listed[-1].name) if listed else None)
            chosen = self._backups.read_manifest(backup)
        restored = [receipt.revision for receipt in list_receipts()]
        newest = read_newest()
        highest_revision = max([*live, *restored, newest.revision if newest is not None else 0])
        return compute_revision_bump(chosen.revision if chosen is not None else 0, above=highest_revision)

    async def _update_claim(self, order: ActionContext, before: RestoreClaim, after: RestoreClaim) -> str:
        """Update the restore's progress record (its claim) from `before` to `after`, and return its new version.

        Raises:
            ConflictError: If the stored claim has changed.
        """
        order.authority.require_valid()
        stored = await asyncio.to_thread(self._control.read_claim, before.command)
        if stored is None or stored.document != before:
            raise ConflictError(
                f"the record of the running restore (command {before.command}) was changed or deleted after the "
                "leader read it"
            )
        return (await asyncio.to_thread(self._control.update_claim, after, stored.version)).version

    async def _prepare_members(self, order: ActionContext, action: a.PrepareRestore) -> None:
        """Prepare the restore on all members concurrently, and publish their progress while they work."""
        claim = action.claim
        command = next((q.command for q in order.view.queue if q.command.name == claim.command), None)
        if command is None or command.spec is None:
            raise InvariantError(f"the running restore command {claim.command} has no cluster spec")
        request = m.PrepareRestoreRequest(
            storage=self._backups.url,
            backup_name=claim.backup,
            cluster_token=claim.token,
            nodes=order.build_nodes(claim.members),
            etcd_version=claim.etcd_version or command.spec.etcd_version,
            bump_revision=claim.bump or BUMP,
            mark_compacted=True,
        )
        async with self._report_phase_concurrently("prepare", claim):
            writer = asyncio.create_task(self._get_progress_report(claim).write_periodically())
            try:
                await self._calls.run_on_peers(action.peers, lambda p: self._prepare_member(order, p, request, claim))
            finally:
                writer.cancel()
                await asyncio.gather(writer, return_exceptions=True)

    async def _prepare_member(
        self, order: ActionContext, peer: str, request: m.PrepareRestoreRequest, claim: RestoreClaim
    ) -> None:
        publish = self._get_progress_report(claim).make_member_callback(peer)
        header = order.authority.header
        try:
            async with timeout_on_stall(PREPARE_TIMEOUT) as record_progress:

                def on_progress(update: m.OperationProgress) -> None:
                    record_progress()
                    publish(update)

                prepared = await self._calls.get_connection(peer).prepare_restore(
                    request, header, deadline=_PREPARE_RPC_DEADLINE, on_progress=on_progress
                )
        except TimeoutError as error:
            raise DeadlineError(
                f"timed out preparing the restore on {peer}: no progress for {PREPARE_TIMEOUT}", code="restore-deadline"
            ) from error
        log.info(
            "peer %s prepared the restore of backup %s at revision %d in %d ms",
            peer,
            request.backup_name,
            prepared.revision,
            prepared.duration_ms,
        )

    async def _pass_point_of_no_return(self, order: ActionContext, action: a.PassPointOfNoReturn) -> None:
        claim = replace(action.claim, committing_at=self._now(), hold=action.hold, keeps_latest=action.keeps_latest)
        await self._update_claim(order, action.claim, claim)
        if claim.hold is None or claim.keeps_latest:
            # Clients are waiting, so switch at once. The next reconcile pass handles any member that is not reached.
            await self._switch_members_to_restored_data(order, claim, claim.members)

    async def _switch_members_to_restored_data(
        self, order: ActionContext, claim: RestoreClaim, peers: Iterable[str]
    ) -> None:
        async with self._report_phase_concurrently("commit", claim):
            await self._calls.run_on_peers(
                peers,
                lambda p: self._calls.switch_to_restored_data(order, p, claim.token, quarantined=claim.keeps_latest),
            )

    async def _rehearse_keeping(self, order: ActionContext, action: a.RehearseKeeping) -> None:
        """Rehearse, and record the step that fits. No failure is raised, because none may hold up the restore."""
        progress = action.progress
        report = self._get_progress_report(action.claim)
        try:
            version = await self._begin_attempt(order, action, if_interrupted=steps.after_crash(progress))
        except TransientError as error:
            log.warning("skipping the rehearsal of keeping objects: %s", error)
            order.memory.keep_progress[action.claim.token] = replace(progress, is_rehearsed=True)
            return
        try:
            async with report.show_rehearsal(action.peer, self._now):
                kept = await request_rehearsal(self._calls, order, action, storage=self._backups.url)
        except AgentError as error:
            log.warning("failed to rehearse keeping objects on %s: %s", action.peer, error)
            progress = steps.after_failed_rehearsal(progress, error)
        else:
            log.info("peer %s rehearsed keeping objects, and step %d fits", action.peer, kept.step)
            progress = replace(steps.after_result(progress, kept), is_rehearsed=True, rehearsed_on=action.peer)
        await self._end_attempt_without_outcome(order, action.claim, progress, version)

    async def _keep_latest(self, order: ActionContext, action: a.KeepLatest) -> None:
        """Keep the objects, and record the outcome or the step for the next attempt."""
        claim = action.claim
        progress = action.progress
        storage = self._backups.url
        async with self._report_phase_concurrently("keep", claim):
            with mark_store_errors():
                replaced = await asyncio.to_thread(self._find_data_with_latest_state, order, claim)
            version = await self._begin_attempt(order, action, if_interrupted=steps.after_crash(progress))
            try:
                kept = await request_keeping(self._calls, order, action, storage=storage, replaced=replaced)
            except AgentError as error:
                progress = steps.after_failed_attempt(progress, error)
                await self._end_attempt_without_outcome(order, claim, progress, version)
                raise
            claim = replace(claim, kept=steps.explain_step(progress, kept))
            await self._end_attempt(order, claim, steps.after_result(progress, kept), version)

    async def _restore_exactly(self, order: ActionContext, action: a.RestoreExactly) -> None:
        """Revert the objects, and record the outcome."""
        claim = action.claim
        progress = action.progress
        interrupted = replace(progress, interrupted_reverts=progress.interrupted_reverts + 1)
        async with self._report_phase_concurrently("keep", claim):
            version = await self._begin_attempt(order, action, if_interrupted=interrupted)
            try:
                kept = await revert_keeping(self._calls, order, action)
            except AgentError:
                await self._end_attempt_without_outcome(order, claim, progress, version)
                raise
            claim = replace(claim, kept=kept, hold=None if action.is_open else claim.hold)
            await self._end_attempt(order, claim, progress, version)

    async def _begin_attempt(
        self,
        order: ActionContext,
        action: a.RehearseKeeping | a.KeepLatest | a.RestoreExactly,
        *,
        if_interrupted: KeepProgress,
    ) -> str:
        """Store the progress from which the next leader continues if this one dies, and return the claim's version.

        The claim has no outcome while the data changes. The write also fails if an earlier write of the outcome took
        effect although its response was lost.
        """
        claim = action.claim
        order.memory.keep_progress[claim.token] = action.progress
        with mark_store_errors():
            return await self._update_claim(order, claim, replace(claim, kept=None, keeping=if_interrupted))

    async def _end_attempt(
        self, order: ActionContext, claim: RestoreClaim, progress: KeepProgress, version: str
    ) -> None:
        """Replace the claim that `_begin_attempt` stored as `version`."""
        order.memory.keep_progress[claim.token] = progress
        order.authority.require_valid()
        with mark_store_errors():
            await asyncio.to_thread(self._control.update_claim, replace(claim, keeping=progress), version)

    async def _end_attempt_without_outcome(
        self, order: ActionContext, claim: RestoreClaim, progress: KeepProgress, version: str
    ) -> None:
        """Record the progress if possible. Only a later leader needs it, and that leader otherwise keeps less."""
        try:
            await self._end_attempt(order, replace(claim, kept=None), progress, version)
        except TransientError as error:
            log.warning("failed to record the end of an attempt to keep objects: %s", error)

    def _find_data_with_latest_state(self, order: ActionContext, claim: RestoreClaim) -> ReplacedData | None:
        """Return the replaced data, or None if it is that of a restore that was abandoned while it kept objects.

        This restore need not be the superseding one, which waits behind any command that was queued before it.
        """
        if claim.replaces is None:
            return None
        stored = (self._control.read_claim(q.supersedes) for q in order.view.queue if q.supersedes)
        abandoned = (each.document for each in stored if each is not None)
        partial_tokens = {earlier.token for earlier in abandoned if earlier.keeps_latest and earlier.kept is None}
        return None if claim.replaces.token in partial_tokens else claim.replaces

    async def _open_restored(self, order: ActionContext, action: a.OpenRestored) -> None:
        request = m.ReconfigureRequest(quarantined=False, restored=True)
        async with self._report_phase_concurrently("open", action.claim):
            await self._calls.run_on_peers(action.peers, lambda p: self._calls.reconfigure(order, p, request))

    async def _verify_restored_cluster(self, order: ActionContext, action: a.VerifyRestored) -> None:
        """Check that all restored members have the same hash, and that the key count matches the backup's manifest.

        Both checks use the revision at which the restored cluster started. Leases that have expired since then deleted
        their keys at later revisions, so they do not affect the result.

        If the checks pass, this method shrinks a nearly full database, clears the inherited alarms and makes a test
        write. If the database is still at its quota, the leader reports that after the restore.
        """
        claim = action.claim
        await self._report_phase("verify", claim)
        clients = {peer: self._calls.get_etcd_client(order.get_peer(peer)) for peer in action.peers}
        statuses = await asyncio.gather(*(client.status(deadline=SHORT_TIMEOUT) for client in clients.values()))
        manifest = await asyncio.to_thread(self._backups.read_manifest, claim.backup)
        revision = compute_restored_revision(manifest, claim, lowest=min(status.revision for status in statuses))
        size_bytes = max(status.db_size_bytes for status in statuses)
        timeout = HASH_TIMEOUT + timedelta(seconds=size_bytes // _SLOWEST_READ_BYTES_PER_SECOND)
        try:
            await _require_equal_hashes(clients, revision, timeout)
            keys = await next(iter(clients.values())).count(revision=revision, deadline=timeout)
        except NotFoundError as error:
            if error.code != "etcd-compacted":
                raise
            # The restored cluster's first revision has been compacted, because clients used the cluster for minutes
            # before this check ran (there was no leader, or the store was unavailable). Compare the newest revision
            # that all members have instead. The members were already found to have identical data when they prepared
            # the restore.
            await _require_equal_hashes(clients, min(status.revision for status in statuses), timeout)
            keys = manifest.keys if manifest is not None else 0
        if manifest is not None and manifest.has_statistics and (keys != manifest.keys or revision < manifest.revision):
            raise VerificationError(
                (
                    f"the restored cluster has {count_of(keys, 'key')} at revision {revision}, "
                    f"but the backup had {count_of(manifest.keys, 'key')} at revision {manifest.revision}"
                ),
                code="restored-differs-from-backup",
            )
        await asyncio.gather(*(shrink_database(self._calls, order, peer, claim, revision=revision) for peer in clients))
        first_client = next(iter(clients.values()))
        await disarm_inherited_alarms(first_client)
        try:
            await verify_writable(first_client)
        except RefusedError as error:
            if error.code != "etcd-nospace":
                raise
            log.warning("the restored cluster is at its storage quota and needs space freed: %s", error)
        await self._update_claim(order, claim, replace(claim, verified_at=self._now(), revision=revision, keys=keys))

    async def _finish_restore(self, order: ActionContext, action: a.FinishRestore) -> None:
        """Finish a restore by requesting the pre-restore backup and recording the completion in the store.

        This writes the `etcd-cluster-created` marker and the restore's `_receipt.json`. The spec in the restore command
        is written only if the store has no spec, because a spec written by an operator is newer.
        """
        claim = action.claim
        await release_leases(self._calls, order, claim)
        await self._report_phase("done", claim)
        await asyncio.to_thread(self._control.record_replaced_tokens, claim.replaced_tokens)
        # Record the new cluster token now. Another restore may already be queued, and it must know which cluster it
        # replaces even if none of these members is left.
        await asyncio.to_thread(self._control.record_cluster_token, claim.token)
        await asyncio.to_thread(self._control.write_created_marker, self._now())
        if order.view.spec is None and not order.view.is_spec_unreadable and action.command.spec is not None:
            await asyncio.to_thread(self._control.write_spec, action.command.spec)
        pre_restore_request_id = await asyncio.to_thread(self._request_pre_restore_backup, claim)
        request = await asyncio.to_thread(self._control.read_restore_request, action.command.name)
        receipt = RestoreReceipt(
            command=claim.command,
            backup=claim.backup,
            finished_at=self._now(),
            members=claim.members,
            revision=claim.revision,
            keys=claim.keys,
            undo_request=pre_restore_request_id,
            bumped=claim.revision >= (claim.bump or BUMP),
            reason=request.reason if request is not None else "",
            took=dict(self._get_progress_report(claim).phase_durations),
            hold=claim.hold,
            kept=claim.kept,
        )
        await asyncio.to_thread(self._control.finish_restore, receipt)
        self._report = None
        log.info("restored %s: %s at revision %d", claim.backup, count_of(claim.keys, "key"), claim.revision)

    def _request_pre_restore_backup(self, claim: RestoreClaim) -> str:
        """Request a backup of the replaced data and return the request ID, or "" if the restore replaced nothing.

        If an upstream manager ran one of the members, that backup was already taken just before the restore started,
        and the ID of its request is returned. In all other cases a new backup is requested. A backup from an earlier,
        failed attempt to start the restore is not reused, because its data is older.
        """
        request = self._build_pre_restore_request(claim.command, claim.backup, claim.replaces)
        if claim.replaces is None:
            return request.id if self._control.read_backup_response(request.id) is not None else ""
        # A previous leader may already have made the request.
        with contextlib.suppress(ConflictError):
            self._control.request_backup(request)
        return request.id

    def _build_pre_restore_request(
        self, command: str, backup: str, replaced: ReplacedData | None = None
    ) -> BackupRequest:
        """Build the request for the pre-restore backup, with which the restore can be undone."""
        now = self._now()
        return BackupRequest(
            id=f"undo-{command}" if replaced is not None else f"undo-{command}-first",
            requested_by=self._me,
            requested_at=now,
            label=f"before restoring {backup}",
            keep=True,
            keep_until=now + PRE_RESTORE_PIN_DURATION,
            reason=REASON_PRE_RESTORE,
            replaced=replaced,
        )

    async def _abort_restore(self, order: ActionContext, action: a.AbortRestore) -> None:
        """Release the old members from quarantine, discard the unpacked backup data, and mark the restore as failed.

        The members are released first because that ends the outage.
        """
        await self._calls.set_quarantine(order, action.fenced, quarantined=False)
        await self._calls.run_on_peers(action.peers, lambda p: self._drop_prepared_data(order, p, action.claim.token))
        await self._fail_claimed_restore(
            order, action.claim, self._build_failure(action.command, action.code, action.reason, action.hint)
        )

    async def _drop_prepared_data(self, order: ActionContext, peer: str, token: str) -> None:
        await self._calls.get_connection(peer).abort_restore(
            token, order.authority.header, deadline=order.authority.limit_deadline(SHORT_TIMEOUT)
        )

    async def _reject_command(
        self, order: ActionContext, command: RestoreCommand, code: str, reason: str, hint: str
    ) -> None:
        """Mark a restore command that has not started as failed.

        Raises:
            ConflictError: If another leader has started the restore in the meantime.
        """
        failure = self._build_failure(command, code, reason, hint)
        await asyncio.to_thread(self._control.reject_restore, failure, by=self._me, epoch=order.view.epoch)
        log.error("restore of %s rejected (%s): %s", command.backup, code, reason)

    async def _fail_claimed_restore(self, order: ActionContext, claim: RestoreClaim, failure: RestoreFailure) -> None:
        """Record the failure of a started restore, and publish it for the commands that watch the restore.

        The failure is written to the restore's progress record (its claim), provided that the record has not changed
        since it was read.
        """
        await self._update_claim(order, claim, replace(claim, given_up=failure))
        await asyncio.to_thread(self._control.fail_restore, failure)
        self._report = None
        log.error("restore of %s aborted (%s): %s", claim.backup, failure.code, failure.reason)

    async def _dequeue_or_skip_command(self, order: ActionContext, name: str) -> None:
        """Remove a finished command from the queue.

        If the store denies deletion, leave the command there and ignore it from now on.
        """
        try:
            await asyncio.to_thread(self._dequeue_command, name)
        except AccessError as error:
            log.warning("cannot delete finished restore command %s from the queue, ignoring it: %s", name, error)
        order.memory.answered.add(name)

    def _dequeue_command(self, name: str) -> None:
        """Remove a finished restore command from the queue.

        If the restore failed but `_failed.json` was not written yet, that file is written first, from the restore's
        progress record (its claim).
        """
        claim = self._control.read_claim(name)
        if claim is not None and claim.document.given_up is not None:
            self._control.fail_restore(claim.document.given_up)
        else:
            self._control.delete_command(name)

    def _build_failure(self, command: RestoreCommand, code: str, reason: str, hint: str = "") -> RestoreFailure:
        return RestoreFailure(
            command=command.name, backup=command.backup, failed_at=self._now(), code=code, reason=reason, hint=hint
        )

    async def _report_phase(self, phase: str, claim: RestoreClaim) -> None:
        await self._get_progress_report(claim).enter_phase(phase, self._now())

    @contextlib.asynccontextmanager
    async def _report_phase_concurrently(self, phase: str, claim: RestoreClaim) -> AsyncIterator[None]:
        """Publish the start of a phase concurrently with the phase itself.

        etcd clients may be waiting for the restore, so the store write must not delay it.
        """
        report_task = asyncio.create_task(self._report_phase(phase, claim))
        try:
            yield
        finally:
            await report_task

    def _get_progress_report(self, claim: RestoreClaim) -> RestoreProgressReporter:
        if self._report is None or self._report.command != claim.command:
            self._report = RestoreProgressReporter(self._control, claim)
        return self._report


@contextlib.contextmanager
def _add_supersede_hint() -> Iterator[None]:
    """Add a recovery hint to errors that are raised after a restore's point of no return.

    The operator needs the hint because at that stage the leader retries a failed step indefinitely.
    """
    try:
        yield
    except AgentError as error:
        recovery_hint = (
            "if the verification of the restored data keeps failing, replace this restore with another one: "
            "etcd-manager restore-backup NAME --supersede"
        )
        error.hint = f"{error.hint}; {recovery_hint}" if error.hint else recovery_hint
        raise


async def _require_equal_hashes(clients: Mapping[str, EtcdClient], revision: int, deadline: timedelta) -> None:
    """Raise `VerificationError` unless all members have the same key hash at `revision`."""
    member_clients = clients.values()
    hashes = await fetch_comparable_hashes(
        lambda at: asyncio.gather(*(client.hash_kv(revision=at, deadline=deadline) for client in member_clients)),
        revision,
    )
    if len({h.compact_revision for h in hashes}) != 1:
        raise TransientError(
            f"cannot compare the restored members at revision {revision}: they are still compacting",
            code="hash-not-compared",
        )
    if len({h.hash for h in hashes}) != 1:
        summary = ", ".join(f"{peer} {h.hash:08x}" for peer, h in zip(clients, hashes, strict=True))
        raise VerificationError(
            f"the restored members differ at revision {revision}: {summary}", code="restored-hash-differs"
        )


def compute_restored_revision(manifest: BackupManifest | None, claim: RestoreClaim, *, lowest: int) -> int:
    """Return the revision at which all restored members started. No I/O.

    This is the backup's revision, plus the revision bump recorded in `claim` if the restore tool was able to apply it.
    If no manifest records the revision, the result is `lowest`, the lowest current revision of any member, because a
    lagging member cannot be queried at a later revision.
    """
    if manifest is None or not manifest.has_statistics:
        return lowest
    # For an empty database, the revision bump is added to 0, although etcd reports revision 1 for it.
    written = manifest.revision if manifest.revision > 1 else 0
    raised = written + (claim.bump or BUMP)
    return min(lowest, raised if lowest >= raised else manifest.revision)
