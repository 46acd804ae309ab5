"""The member's control loop, which observes the state, lets `step.next_step` choose one step, and executes it.

    handlers --write--> state and journal on disk --observe--> MemberView --next_step--> step --execute--> disk, etcd

Handlers change the desired state and wake the loop. The loop runs steps until there is nothing to do, and then sleeps
until a handler, an exit of etcd or the poll interval wakes it. All file operations run in threads, so the event loop
never waits for the disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import assert_never

from agents.errors import AgentError, DeadlineError, SpecError
from agents.service.daemon import seconds_until_tick
from etcdmanager.daemon.member import step as steps
from etcdmanager.daemon.member.runtime.api_servers import kill_api_servers
from etcdmanager.daemon.member.runtime.data_dir_users import ConflictingProcess, find_data_users, find_port_listeners
from etcdmanager.daemon.member.runtime.file_rescue import FileRescue
from etcdmanager.daemon.member.runtime.launch import EtcdLaunchPlanner
from etcdmanager.daemon.member.runtime.process import EtcdProcess, EtcdRunRecord
from etcdmanager.daemon.member.setup import EtcdRestarted, MemberSetup
from etcdmanager.daemon.member.step import (
    MemberView,
    RunningEtcd,
    check_unexplained_data,
    compute_quarantine_downtime_end,
    next_step,
    restart_backoff,
)
from etcdmanager.daemon.member.storage.data_files import RemovalSearch, read_data_report
from etcdmanager.daemon.member.storage.disk import DiskContents, MemberDisk
from etcdmanager.daemon.member.storage.restore_journal import RestoreIntent, RestoreJournal
from etcdmanager.daemon.member.storage.state import ParsedMemberState, StateFile, StoredState
from etcdmanager.daemon.member.storage.trash import TRASH_ENTRIES_TO_KEEP
from etcdmanager.daemon.member.work import MemberWorkTracker
from etcdmanager.etcd.binaries import EtcdBinaryFinder
from etcdmanager.peering.messages import EtcdState, MemberBlockingReason, RestorePhase
from etcdmanager.peering.reports import Inspection
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from etcdmanager.stored.backups.scratch_directory import delete_abandoned_directories

log = logging.getLogger(__name__)


#: Interval for checking the disk while idle, to detect manual changes.
IDLE_POLL_INTERVAL = timedelta(seconds=5)
#: Poll interval until a newly started etcd has written its log, so that the first-start flags in the state are cleared
#: promptly.
_STARTUP_POLL_INTERVAL = timedelta(milliseconds=250)
#: Poll interval while another process uses the data or the ports, because its exit produces no notification.
_BLOCKED_POLL_INTERVAL = timedelta(seconds=1)
#: Interval for renewing certificates and pruning the trash.
_HOUSEKEEPING_INTERVAL = timedelta(hours=1)
#: Limit on the number of steps in one reconcile pass. No valid sequence needs this many, so exceeding the limit means
#: that the loop is not making progress.
_MAX_STEPS = 50
_FREE_FRACTION = 10
_MAX_FREE_TARGET_BYTES = 2 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberObservation:
    """One observation of the disk and the etcd process, from which a step is decided."""

    view: MemberView
    disk: DiskContents
    #: The directory that `view.data` describes.
    directory: DataDirectory | None = None


class MemberController:
    """The controller of one etcd member on this machine.

    Start `run()` as a task. The other methods may be called from request handlers.
    """

    def __init__(self, setup: MemberSetup) -> None:
        self.setup = setup
        layout = setup.layout
        self.state_file = StateFile(setup.host, layout)
        self.intent_file = RestoreJournal(setup.host, layout)
        self.disk = MemberDisk(setup.host, layout)
        self.binaries = EtcdBinaryFinder(setup.host, setup.config.binaries)
        self._launch = EtcdLaunchPlanner(setup, self.disk, self.binaries)
        self.process = EtcdProcess(
            host=setup.host,
            clock=setup.clock,
            run_file=layout.run_file,
            log_file=setup.config.etcd_log_file or layout.log,
            on_exit=self.wake,
        )
        self.work = MemberWorkTracker(setup.clock, data_directory=Path(setup.host.local_path(layout.base)))
        self._removals = RemovalSearch()
        self._rescue = FileRescue()
        self.hold: MemberBlockingReason | None = None
        #: Kept current by `MemberInspector`. None while the member serves.
        self.inspection: Inspection | None = None
        #: True while a backup copies the data directory, which a start of etcd would change.
        self.is_being_copied = False
        #: Set by `StaleDataGuard`: False until it has checked for a missed restore, and the tokens that it reports.
        self.may_start = True
        self.replaced_tokens = frozenset[str]()
        self.next_start: datetime | None = None
        #: The cluster token of the restore that this process is preparing, or "" if there is none.
        self.preparing = ""
        self.trash_bytes = 0
        #: See `ProcessReport`. Each start of etcd sets it.
        self.fresh_api_server = ""
        #: The name of the most recently archived data directory, for the response to CommitRestore.
        self.last_archived = ""
        #: The monotonic time until which the retry of a failed step is delayed.
        self._failed_until: float | None = None
        self._start_failures = 0
        #: The latest observation by any caller, or None if the last one failed or the loop has already used it.
        self._latest_view: MemberView | None = None
        self._woken = asyncio.Event()
        self._settled = asyncio.Condition()
        self._requested_pass = 0
        self._completed_pass = 0
        #: Time of the last housekeeping. The wall clock is used, so that certificates issued under a wrong clock are
        #: checked again once it is corrected.
        self._housekeeping_at: datetime | None = None
        #: The cluster token of the restore for which keys and certificates were already generated.
        self._pregenerated_token = ""
        #: The PID of the etcd whose settings were last compared, and the names of its outdated settings.
        self._outdated: tuple[int, tuple[str, ...]] = 0, ()
        #: Lock that must be held while changing the desired state, so that handlers do not overwrite each other's
        #: changes.
        self.desire = asyncio.Lock()

    def wake(self) -> None:
        """Wake the loop for an immediate reconcile pass."""
        self._requested_pass += 1
        self._woken.set()

    async def converge(self, *, deadline: timedelta) -> None:
        """Wait until the loop has done all it can toward the current desired state.

        Raises:
            DeadlineError: If that takes longer than `deadline`. The message includes what is blocking the member.
        """
        self.wake()
        requested = self._requested_pass
        try:
            async with asyncio.timeout(deadline.total_seconds()), self._settled:
                await self._settled.wait_for(lambda: self._completed_pass >= requested)
        except TimeoutError as error:
            held = f": {self.hold.reason}" if self.hold else ""
            raise DeadlineError(
                f"timed out after {deadline} waiting for the member to reach its desired state{held}",
                code="member-busy",
            ) from error

    async def run(self, *, detach: bool = True) -> None:
        """Adopt an already running etcd, and then reconcile the member until canceled.

        etcd keeps running afterwards. If `detach` is False, it also stays monitored, so that the caller can stop it.
        The caller must then call `process.detach`.
        """
        layout = self.setup.layout
        await asyncio.to_thread(self.setup.host.make_directory, layout.base, mode=0o700)
        # An etcd whose data was deleted is found, and its files are rescued, only if this directory exists.
        await asyncio.to_thread(self.disk.ensure_data_root)
        self.process.adopt(self.setup.host.local_path(layout.data))
        self._latest_view = None
        try:
            while True:
                requested = self._requested_pass
                can_skip = not self._woken.is_set() and self._was_recently_found_settled()
                self._woken.clear()
                pause = IDLE_POLL_INTERVAL if can_skip else await self._reconcile()
                self._latest_view = None
                async with self._settled:
                    self._completed_pass = requested
                    self._settled.notify_all()
                await self._run_housekeeping_if_due()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds_until_tick(pause) if can_skip else pause.total_seconds()):
                        await self._woken.wait()
        finally:
            if detach:
                self.process.detach()

    def _was_recently_found_settled(self) -> bool:
        """Return whether an observation since the last pass, made for the leader or the status, needs no step."""
        view = self._latest_view
        if view is None or self.hold is not None or self.next_start is not None:
            return False
        return not _is_first_start_pending(view.stored) and isinstance(next_step(view), steps.NothingToDo)

    def request_certificate_check(self) -> None:
        """Make the loop check etcd's certificates now instead of at the next hourly check. Called if the CAs change."""
        self._housekeeping_at = None
        self._outdated = 0, ()
        self.wake()

    async def list_outdated_settings(self, pid: int) -> tuple[str, ...]:
        """Return the names of the settings that the etcd with this PID would get only from a restart."""
        record = self.process.record
        is_adopted = self.process.is_adopted
        if record is not None and record.pid == pid != self._outdated[0]:
            try:
                names = await asyncio.to_thread(
                    self._with_volume_check, lambda: self._compare_settings(record, is_adopted=is_adopted)
                )
            except AgentError as error:
                log.debug("cannot compare the settings of the running etcd: %s", error)
                return ()
            self._outdated = pid, names
        return self._outdated[1] if self._outdated[0] == pid else ()

    def _compare_settings(self, record: EtcdRunRecord, *, is_adopted: bool) -> tuple[str, ...]:
        state = self.state_file.read().state
        if state is None or state.cluster is None or state.cluster.token != record.token:
            return ()
        as_started = replace(state, quarantined=record.quarantined)
        return self._launch.list_outdated_settings(as_started, record, is_adopted=is_adopted)

    async def find_harmful_setting(self) -> str:
        """Return why the running etcd must not restart with the configured variables, or ""."""
        record = self.process.record
        return "" if record is None else await asyncio.to_thread(self._launch.find_harmful_setting, record)

    async def find_start_problem(self, stored: StoredState) -> str:
        """Return why etcd could not be started again if it were stopped, or ""."""
        return (await asyncio.to_thread(self._launch.check_desired_settings, stored))[1]

    async def observe(self) -> MemberObservation:
        """Observe the disk and the etcd process, as input for deciding the next step."""
        return (await self.observe_and_read(lambda _: None))[0]

    async def observe_and_read[T](self, read: Callable[[DiskContents], T]) -> tuple[MemberObservation, T]:
        """Observe the member, and call `read` in the same thread. Return both results."""
        running = self.process.record
        known = (
            RunningEtcd(token=running.token, settings=running.settings, quarantined=running.quarantined)
            if running
            else None
        )

        def read_both() -> tuple[MemberObservation, T]:
            observation = self._read_observation(known)
            return observation, read(observation.disk)

        self._latest_view = None
        observation, result = await asyncio.to_thread(self._with_volume_check, read_both)
        self._latest_view = observation.view
        return observation, result

    async def read_state(self) -> StoredState:
        """Read the desired state from disk."""
        return await asyncio.to_thread(self._with_volume_check, self.state_file.read)

    async def write_state(self, state: EtcdState) -> None:
        """Write the desired state durably.

        The caller must hold the `desire` lock, and then call `wake` or `converge`.
        """
        await asyncio.to_thread(self._with_volume_check, lambda: self.state_file.write(state))

    def _with_volume_check[T](self, work: Callable[[], T]) -> T:
        """Run `work`, checking before and after that the data volume is still attached.

        The volume can be detached at any time.
        """
        self.setup.require_ground()
        result = work()
        self.setup.require_ground()
        return result

    async def _reconcile(self) -> timedelta:
        """Execute steps until there is nothing to do, and return the time to sleep."""
        for _ in range(_MAX_STEPS):
            step: steps.MemberStep | None = None
            try:
                view = (await self.observe()).view
                await self._pregenerate_certificates(view.intent)
                step = next_step(view)
                pause = await self._execute_step(step, view)
            except AgentError as error:
                self._record_failure(step, error)
                return min(IDLE_POLL_INTERVAL, restart_backoff(self._start_failures))
            if pause is not None:
                return pause
        log.error("the member's control loop is not converging; the last step was %s", step)
        return IDLE_POLL_INTERVAL

    # This method is complex because it has one case for each kind of step.
    async def _execute_step(self, step: steps.MemberStep, view: MemberView) -> timedelta | None:  # noqa: C901, PLR0912
        """Execute one step. Return the time to sleep if there was nothing to do, or None to continue immediately."""
        if not isinstance(step, steps.NothingToDo | steps.WaitUntil | steps.HoldMember):
            log.info("running member reconcile step: %s", step)
        self.next_start = None
        match step:
            case steps.NothingToDo():
                self._start_failures = 0
                self._failed_until = None
                self._set_blocking_reason(None)
                return _STARTUP_POLL_INTERVAL if _is_first_start_pending(view.stored) else IDLE_POLL_INTERVAL
            case steps.WaitUntil(until):
                self.next_start = until
                return max(timedelta(0), min(IDLE_POLL_INTERVAL, until - self.setup.clock.now()))
            case steps.HoldMember(hold):
                self._set_blocking_reason(hold)
                return _BLOCKED_POLL_INTERVAL if view.held_by or view.port_taken_by else IDLE_POLL_INTERVAL
            case steps.StartLocalEtcd(_):
                await self._start_etcd(view)
            case steps.StopLocalEtcd(_, patience):
                await self._stop_etcd(patience, view.intent)
            case steps.RescueFiles(_):
                await self._rescue_files()
            case steps.ArchiveData(token):
                self.last_archived = await asyncio.to_thread(self.disk.archive, token)
                self._forget_previous_data()
            case steps.SwapInData(token):
                await asyncio.to_thread(self.disk.swap_in, token)
                self._forget_previous_data()
            case steps.DropIncoming(token):
                await asyncio.to_thread(self.disk.drop_incoming, token)
            case steps.DropIntent() | steps.FinishRestore():
                await asyncio.to_thread(self.intent_file.remove)
                self._housekeeping_at = None
            case steps.MarkStarted() | steps.ForgetArchive() | steps.AdoptRestored():
                await self._apply_state_step(step)
            case _:
                assert_never(step)
        return None

    def _forget_previous_data(self) -> None:
        """Drop the backoff and the errors, which say nothing about the next data."""
        self.process.forget_failures()
        self.process.last_exit = None
        self.inspection = None
        self._failed_until = None
        self._set_blocking_reason(None)

    async def _pregenerate_certificates(self, intent: RestoreIntent | None) -> None:
        """Generate keys and certificates while a restore is being prepared.

        Generating them later would delay the quarantine of the old etcd or the start of the restored one.
        """
        if (
            intent is None
            or intent.phase not in {RestorePhase.PREPARING, RestorePhase.PREPARED}
            or intent.token == self._pregenerated_token
        ):
            return
        self._pregenerated_token = intent.token
        try:
            await asyncio.to_thread(
                self._with_volume_check, lambda: self._launch.ensure_certificates(EtcdState(cluster=intent.cluster))
            )
        except AgentError as error:
            log.warning(
                "failed to generate certificates in advance for the restored cluster, will retry when etcd starts: %s",
                error,
            )

    async def _apply_state_step(self, step: steps.MarkStarted | steps.ForgetArchive | steps.AdoptRestored) -> None:
        async with self.desire:
            stored = await self.read_state()
            intent = await asyncio.to_thread(self.intent_file.read)
            match step, stored:
                case steps.MarkStarted(), ParsedMemberState(state):
                    await self.write_state(replace(state, new_cluster=False, joining=False, restored=False))
                case steps.ForgetArchive(), ParsedMemberState(state):
                    await self.write_state(replace(state, archive_token=""))
                case steps.AdoptRestored(), _ if intent is not None:
                    restored = EtcdState(cluster=intent.cluster, etcd_version=intent.etcd_version, restored=True)
                    await self.write_state(replace(restored, quarantined=intent.quarantined))
                case _:
                    # A request handler changed the desired state after this step was chosen. The next reconcile pass
                    # acts on that change.
                    return

    async def _stop_etcd(self, grace: steps.StopGrace, intent: RestoreIntent | None) -> None:
        record = self.process.record
        size = await asyncio.to_thread(self.disk.read_database_size, record.token) if record else 0
        is_read_next = intent is not None and intent.prepared is not None and intent.prepared.can_keep_latest
        await self.process.stop(steps.extend_stop_grace(grace, database_bytes=size, is_read_next=is_read_next))

    async def _rescue_files(self) -> None:
        if (record := self.process.record) is None:
            return
        directory = self._locate_data(record.token)
        if await asyncio.to_thread(self._with_volume_check, lambda: self._rescue.put_back(record.pid, directory)):
            await self.process.stop(steps.StopGrace.CUT_OFF)

    async def _start_etcd(self, view: MemberView) -> None:
        if (state := view.stored.state) is None:
            return
        is_restart = self.process.last_exit_at is not None
        crashed = self.process.consecutive_failures > 0
        binaries, command = await asyncio.to_thread(self._launch.prepare_command, state)
        self.fresh_api_server = ""
        if state.restored and not state.quarantined:
            self.fresh_api_server = await asyncio.to_thread(
                kill_api_servers,
                self.setup.node.client_urls,
                address=self.setup.address,
                listen_host=self.setup.config.etcd_address,
            )
        if state.new_cluster:
            await asyncio.to_thread(self.disk.drop_data_without_log, view.token)
        self.process.start(
            binaries.etcd,
            command.environment,
            token=view.token,
            version=str(binaries.version),
            settings=command.settings,
            quarantined=state.quarantined,
        )
        self._start_failures = 0
        self._failed_until = None
        if is_restart:
            self.setup.tell(EtcdRestarted(reason="ended" if crashed else "asked"))

    def _read_observation(self, running: RunningEtcd | None) -> MemberObservation:
        # Read this before the state, which may be quarantined just before the start is allowed.
        may_start = self.may_start
        stored = self.state_file.read()
        intent: RestoreIntent | None = None
        intent_problem = ""
        try:
            intent = self.intent_file.read()
        except SpecError as error:
            intent_problem = str(error)
        disk = self.disk.read_contents()
        settings, problem = self._launch.check_desired_settings(
            stored, running=running.settings if running is not None else ""
        )
        directory = self._find_data_directory(stored, disk)
        record = self.process.record
        pid = record.pid if record is not None else 0
        holders, port_taken_by = self._find_conflicts(stored, disk, intent, pid)
        view = MemberView(
            now=self.setup.clock.now(),
            name=self.setup.peer_id,
            stored=stored,
            intent=intent,
            intent_problem=intent_problem,
            preparing=self.preparing,
            data_tokens=disk.data,
            logged_tokens=disk.logged,
            incoming_tokens=disk.incoming,
            unfinished_tokens=disk.unfinished,
            trash=disk.trash,
            process=running,
            wanted_settings=settings,
            binary_problem=problem,
            not_before=self._earliest_start_time(stored, intent, is_held=self.is_being_copied or not may_start),
            held_by=str(next(iter(holders), "")),
            holder_pids=tuple(holder.pid for holder in holders),
            deleted_files=self._rescue.list_deleted(pid, self._locate_data(record.token)) if record else (),
            port_taken_by=port_taken_by,
            lacks_initial_keys=running is None and directory is not None and directory.lacks_initial_keys(),
            data=None
            if directory is None
            else self._removals.complete(read_data_report(directory), directory, pid=pid),
        )
        return MemberObservation(view=view, disk=disk, directory=directory)

    def _find_data_directory(self, stored: StoredState, disk: DiskContents) -> DataDirectory | None:
        """Return the directory that the state names. Without a state, return the first that exists, or None."""
        cluster = stored.state.cluster if stored.state is not None else None
        token = cluster.token if cluster is not None else min(disk.data, default="")
        return self._locate_data(token) if token else None

    def _locate_data(self, token: str) -> DataDirectory:
        member = Path(self.setup.host.local_path(self.setup.layout.data), token, "member")
        return DataDirectory(snap=member / "snap", wal=member / "wal")

    def _find_conflicts(
        self, stored: StoredState, disk: DiskContents, intent: RestoreIntent | None, pid: int
    ) -> tuple[tuple[ConflictingProcess, ...], str]:
        """Return the other processes that use the data, and a description of the one that uses etcd's ports, or "".

        `pid` is the managed etcd, or 0. It waits for its database's lock as it starts and after a defragmentation.
        """
        root = self.setup.host.local_path(self.setup.layout.data)
        if pid:
            return find_data_users(root, but=(pid,)) if self.inspection is not None else (), ""
        committing = intent if intent is not None and intent.phase is RestorePhase.COMMITTING else None
        # Clients are waiting while the member switches to restored data, so check only for processes that use the old
        # data, which is about to be moved to the trash. The remaining checks run before etcd is started.
        in_use = disk.data - {committing.token} if committing is not None else disk.data
        held = find_data_users(root) if in_use else ()
        if committing is not None:
            return held, ""
        return held, str(next(iter(find_port_listeners(self._launch.listen_urls(stored))), ""))

    def _earliest_start_time(
        self, stored: StoredState, intent: RestoreIntent | None, *, is_held: bool
    ) -> datetime | None:
        exited_at = self.process.last_exit_at
        pause = restart_backoff(self.process.consecutive_failures)
        after_exit = exited_at + pause if exited_at is not None and pause else None
        fenced = compute_quarantine_downtime_end(stored, intent, ended=exited_at)
        clock = self.setup.clock
        until = self._failed_until
        after_failure = clock.now() + timedelta(seconds=until - clock.monotonic()) if until is not None else None
        held = clock.now() + _BLOCKED_POLL_INTERVAL if is_held else None
        return max(filter(None, (after_exit, after_failure, fenced, held)), default=None)

    def _set_blocking_reason(self, hold: MemberBlockingReason | None) -> None:
        if hold != self.hold:
            if hold is not None:
                log.error("member is blocked by %s: %s; %s", hold.code, hold.reason, hold.hint)
            elif self.hold is not None:
                log.info("member is no longer blocked by %s", self.hold.code)
        self.hold = hold

    def _record_failure(self, step: steps.MemberStep | None, error: AgentError) -> None:
        self._start_failures += 1
        pause = restart_backoff(self._start_failures + 1)
        self._failed_until = self.setup.clock.monotonic() + pause.total_seconds()
        step_name = f"{type(step).__name__}: " if step is not None else ""
        self._set_blocking_reason(MemberBlockingReason(code=error.code, reason=f"{step_name}{error}", hint=error.hint))

    async def _run_housekeeping_if_due(self) -> None:
        now = self.setup.clock.now()
        if self._housekeeping_at is not None and timedelta() <= now - self._housekeeping_at < _HOUSEKEEPING_INTERVAL:
            return
        self._housekeeping_at = now
        try:
            await asyncio.to_thread(self._with_volume_check, self._run_housekeeping)
            # A state that upstream wrote has no `state.previous`, and may never be written again.
            async with self.desire:
                await asyncio.to_thread(self._with_volume_check, self.state_file.ensure_previous)
        except AgentError as error:
            log.warning("periodic housekeeping of the member's disk failed: %s", error)

    def _run_housekeeping(self) -> None:
        # Delete scratch copies left by killed jobs. They are as large as the database and on the same volume.
        delete_abandoned_directories(Path(self.setup.host.local_path(self.setup.layout.scratch)))
        stored = self.state_file.read()
        if self.process.record is not None and isinstance(stored, ParsedMemberState):
            # etcd reads its certificates at every handshake, so renewing them needs no restart.
            self._launch.ensure_certificates(stored.state, running=True)
        report = self.disk.build_report()
        if self.intent_file.read() is None and not check_unexplained_data(self._read_observation(None).view):
            free_target = min(report.total_bytes // _FREE_FRACTION, _MAX_FREE_TARGET_BYTES)
            self.disk.prune_trash(
                keep=TRASH_ENTRIES_TO_KEEP, free_bytes_wanted=free_target, is_paused=self.setup.is_paused
            )
        self.trash_bytes = sum(entry.size_bytes for entry in self.disk.list_trash())
        self.process.rotate_log()


def _is_first_start_pending(stored: StoredState) -> bool:
    """Return whether the state still has a flag that applies only until the first successful start."""
    state = stored.state or EtcdState()
    return state.cluster is not None and (state.new_cluster or state.joining or state.restored)
