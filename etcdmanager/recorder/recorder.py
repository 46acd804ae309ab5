"""Run a recorder, which backs up an etcd cluster that another tool runs.

connect to a member ─► check the store and the cluster ─► take the lock ─► record (`session`)
            ▲                                                       │ held            │ any error
            └────────────── stand by ◄──────────────────────────────┴─────────────────┘

Only reads are sent to etcd. A recorder that cannot record releases the lock, so that another one takes over. A store or
a cluster that is wrong from the start ends the process. Every later problem is reported and retried.

The metrics have the names that the managers use. A metric that a recorder cannot know, such as the number of healthy
members, is left out, so that no alert uses it.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from agents.clock import SystemClock
from agents.codec.documents import dump_json
from agents.errors import AgentError, DeadlineError, NotFoundError, SpecError, TransientError, none_on_error
from agents.exit_codes import ExitCode
from agents.host.user_files import read_user_file
from agents.service.daemon import Daemon, run_daemon, sleep_until_tick
from agents.service.metrics import EndpointResponse, MetricsServer
from agents.stores.old_versions import prune_on_overwrite
from agents.stores.protocol import REQUEST_TIMEOUT, Store
from agents.values.backup_layout import CONTROL, STATUS_KEY
from etcdmanager.config.spec import with_secondary_store_overrides
from etcdmanager.daemon.election.pace import choose_lock_client
from etcdmanager.daemon.leader.version_sweeper import is_superseded_by_overwrite, sweep_old_versions
from etcdmanager.etcd.responses import MemberStatus, parse_alarms
from etcdmanager.recorder import ownership
from etcdmanager.recorder.connection import EtcdConnection, RecorderSettings
from etcdmanager.recorder.lock import RecorderLock
from etcdmanager.recorder.session import LOCK_LOST, ConnectedMember, EndpointSelector, RecorderParts, RecordingSession
from etcdmanager.recorder.state import RecorderState, build_recorder_status, list_problems
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_store import open_backup_store
from etcdmanager.stored.control.drills import DrillFile
from etcdmanager.stored.control.protojson import parse_mapping
from etcdmanager.stored.control.recorder import RECORDER_AGENT
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.collect import DeltaCollectorStatus
from etcdmanager.stored.deltas.compaction import compact_deltas
from etcdmanager.stored.deltas.store import DeltaStore
from etcdmanager.stored.replication.secondary_store import SecondaryStore, SecondaryStoreController

log = logging.getLogger(__name__)

_TICK = timedelta(seconds=1)
#: Interval at which a recorder that stands by reads the lock, and the delay after an error.
_RETRY_INTERVAL = timedelta(seconds=2)
#: Interval at which a recorder that stands by checks that it could take over.
_STANDBY_CHECK_INTERVAL = timedelta(minutes=1)
#: Maximum interval between writes of the status, which readers consider stale after 150 seconds.
_PUBLISH_INTERVAL = timedelta(seconds=30)
_CLEANUP_INTERVAL = timedelta(hours=1)
#: Timeout for the first requests, which delay the readiness notification, and the least for the lock and the status.
_CONTROL_TIMEOUT = timedelta(seconds=5)
#: The collector holds back each change for a second, so a shutdown waits until the last changes can be written.
_DRAIN_TIME = timedelta(seconds=1.5)
#: asyncio's default pool has only five threads on one CPU, which requests to an unresponsive store could occupy.
_THREAD_POOL_SIZE = 16

_Reader = Callable[[RecorderState], float | datetime | None]
_CERTIFICATES = "etcd_manager_certificate_expiry_timestamp_seconds"

_KEEP_RESPONSES = timedelta(days=1)


def run_recorder(settings: RecorderSettings) -> ExitCode:
    """Run a recorder until it receives a stop signal."""
    # etcd notifies its watchers while it is still responding to the write. With this policy, which new threads inherit,
    # the recorder keeps its share of the CPU, but does not preempt etcd when it wakes up. Only Linux has the policy.
    with suppress(AttributeError, OSError):
        if os.sched_getscheduler(0) == os.SCHED_OTHER:
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    return run_daemon(lambda daemon: _Recorder(settings).run(daemon), name=RECORDER_AGENT)


def render_metrics(state: RecorderState) -> str:
    """Return the gauges in Prometheus' text format. Importing prometheus_client for this would take 14 MB."""
    lines = []
    for name, (text, read) in _GAUGES.items():
        value = read(state)
        number = value.timestamp() if isinstance(value, datetime) else float(value or 0)
        lines += [*_describe(f"etcd_manager_{name}", text), f"etcd_manager_{name} {number}"]
    lines += _describe(_CERTIFICATES, "expiry time of each certificate that this recorder uses")
    for (path, role), until in state.certificates.items():
        label = path.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
        lines.append(f'{_CERTIFICATES}{{path="{label}",role="{role}"}} {until.timestamp()}')
    return "\n".join(lines) + "\n"


class _Recorder:
    """A recorder process."""

    def __init__(self, settings: RecorderSettings) -> None:
        self._settings = settings
        self._clock = SystemClock()
        self._backups = BackupStore(_open_store(settings, REQUEST_TIMEOUT), keys=settings.keys)
        self._control = _open_store(settings, _choose_control_timeout(settings.store_url)).child(CONTROL)
        self._lock = RecorderLock(self._control, settings.name, self._clock)
        self._endpoints = EndpointSelector(settings.connection)
        self._state = RecorderState(
            name=settings.name, backup_interval=settings.backup_interval, retention=settings.retention
        )
        self._copies = SecondaryStoreController(
            url=settings.copy_store_url,
            open_second=lambda: _open_secondary_store(settings, self._backups),
            leading=lambda: self._state.is_active,
            clock=self._clock,
        )
        self._is_store_claimed = self._has_matched_cluster = self._is_lock_available = False
        self._checked_at = -math.inf

    async def run(self, daemon: Daemon) -> None:
        """Record until `daemon.stopping` is set, then write the remaining changes and release the lock."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(max_workers=_THREAD_POOL_SIZE))
        settings = self._settings
        connection = settings.connection
        log.info("recording %s (%s) to %s", ",".join(connection.endpoints), connection.description, settings.store_url)
        with suppress(TransientError, DeadlineError):  # The first attempt to record reports an outage.
            await asyncio.to_thread(settings.keys)
            # A short timeout keeps an outage from delaying the readiness notification.
            await self._claim_store(_open_store(settings, _CONTROL_TIMEOUT))
        loops: list[Coroutine[None, None, None]] = [
            self._record_or_stand_by(),
            self._publish_status(daemon),
            self._clean_up_periodically(),
            sweep_old_versions(self._backups.store.child(CONTROL), is_leader=lambda: self._state.is_active),
            *([self._copies.run()] if settings.copy_store_url else []),
        ]
        try:
            with _serve_metrics(self._state, address=settings.metrics_address, port=settings.metrics_port):
                async with asyncio.TaskGroup() as tasks:
                    running = [tasks.create_task(loop) for loop in loops]
                    daemon.notify_ready()
                    await daemon.stopping.wait()
                    await asyncio.sleep(_DRAIN_TIME.total_seconds() if self._state.is_active else 0)
                    for task in running:
                        task.cancel()
        finally:
            await asyncio.to_thread(none_on_error, AgentError, self._lock.release)

    async def _claim_store(self, store: Store) -> None:
        settings = self._settings
        try:
            await asyncio.to_thread(ownership.claim_store, store, settings.environment)
        except ownership.UnclaimedBackupsError as refusal:
            async with (await self._endpoints.connect()).client as client:
                live = await ownership.observe_cluster(client)
            await asyncio.to_thread(ownership.adopt_store, store, refusal, live, adopted=settings.adopted_cluster)
        self._is_store_claimed = True

    async def _record_or_stand_by(self) -> None:
        while True:
            delay = _RETRY_INTERVAL
            try:
                await self._record_if_possible()
            except AgentError as error:
                if error.code in {ownership.STORE_IN_USE, ownership.ANOTHER_CLUSTER} and not self._has_matched_cluster:
                    raise
                self._report_error(error)
                delay = await self._step_aside(error)
            finally:
                self._state.endpoint = ""
                self._state.etcd = None
            await asyncio.sleep(delay.total_seconds())

    async def _step_aside(self, error: AgentError) -> timedelta:
        """Release the lock unless another member is worth a try, and return the delay before the next attempt."""
        was_active = self._state.is_active
        is_etcd_error = error.code.startswith("etcd-")
        self._state.etcd = None
        if was_active and is_etcd_error:
            return _TICK / 2
        await asyncio.to_thread(none_on_error, AgentError, self._lock.release)
        # The cause may be on this machine, so the other recorders go first.
        return 3 * _RETRY_INTERVAL if was_active else _RETRY_INTERVAL

    def _report_error(self, error: AgentError) -> None:
        if error.code == LOCK_LOST:
            log.warning("stopped recording: %s", error)
            return
        self._checked_at = -math.inf
        if self._state.set_problem("recording", error, self._clock.now()):
            log.warning("cannot record (%s): %s%s", error.code, error, f" ({error.hint})" if error.hint else "")

    async def _record_if_possible(self) -> None:
        """Record until an error occurs, or return if another recorder is active."""
        if not self._is_store_claimed:
            await self._claim_store(self._backups.store)
        self._is_lock_available = False
        self._is_lock_available = await asyncio.to_thread(self._lock.is_available)
        self._note_holder()
        is_checked = self._clock.monotonic() - self._checked_at < _STANDBY_CHECK_INTERVAL.total_seconds()
        if is_checked and not self._is_lock_available:
            return
        member = await self._endpoints.connect()
        async with member.client:
            await self._check_ownership(member, may_update=False)
            await self._endpoints.learn_members(member)
            self._checked_at = self._clock.monotonic()
            if await self._take_lock():
                await self._record(member)
        self._state.clear_problem("recording")

    def _note_holder(self) -> None:
        state = self._state
        record = self._lock.record
        holder = "" if self._is_lock_available or record is None else record.holder
        if holder and holder != state.holder:
            log.info("standing by: %s is recording", holder)
            state.deltas = DeltaCollectorStatus()
            state.backup = None
            state.problems = {}
            self._checked_at = -math.inf
        state.holder = holder

    async def _take_lock(self) -> bool:
        was_mine = self._lock.is_mine
        if not self._is_lock_available or not await asyncio.to_thread(self._lock.hold):
            return False
        if not was_mine:
            # Without conditional writes, another recorder's write may still replace this one.
            await asyncio.sleep(_TICK.total_seconds() / 2)
            await asyncio.to_thread(self._lock.is_available)
        return self._lock.is_mine

    async def _check_ownership(self, member: ConnectedMember, *, may_update: bool) -> None:
        """Raise RefusedError unless the store is this cluster's. With `may_update`, also update the marker."""
        store = self._backups.store
        live = await ownership.observe_cluster(member.client)

        def check() -> None:
            ownership.require_no_manager(store)
            is_encrypted = bool(self._settings.keys().keys)
            recorded = ownership.require_same_cluster(store, live, adopted=self._settings.adopted_cluster)
            if may_update:
                ownership.remember_cluster(store, recorded, live, is_encrypted=is_encrypted)

        await asyncio.to_thread(check)
        self._has_matched_cluster = True

    async def _record(self, member: ConnectedMember) -> None:
        await self._check_ownership(member, may_update=True)
        state = self._state
        log.log(logging.DEBUG if state.problems else logging.INFO, "recording from %s", member.endpoint)
        state.endpoint = member.endpoint
        state.etcd = member.status
        state.deltas = DeltaCollectorStatus()
        parts = RecorderParts(
            settings=self._settings,
            backups=self._backups,
            lock=self._lock,
            endpoints=self._endpoints,
            state=state,
            clock=self._clock,
        )
        try:
            await RecordingSession(
                parts, member, check_ownership=lambda: self._check_ownership(member, may_update=True)
            ).run()
        except AgentError as error:
            if error.code.startswith(("etcd-", "backup-")):
                self._endpoints.mark_failed(member.endpoint)
            raise

    async def _publish_status(self, daemon: Daemon) -> None:
        state = self._state
        shown = ""
        published = ""
        published_at = -math.inf
        while True:
            await sleep_until_tick(_TICK)
            now = self._clock.now()
            state.copies = self._copies.news
            if (summary := state.summarize()) != shown:
                daemon.set_status(shown := summary)
            # Until etcd's history has been checked, the last status is needed to recognize a restore.
            is_recording = state.is_active and state.deltas.lineage is not None
            problems = [problem.reason.partition(":")[0] for problem in list_problems(state, now)]
            content = f"{is_recording} {problems} {state.deltas.lineage} {state.backup} {not state.deltas.current_at}"
            if content == published and self._clock.monotonic() - published_at < _PUBLISH_INTERVAL.total_seconds():
                continue
            published = content
            published_at = self._clock.monotonic()
            state.certificates = await asyncio.to_thread(_read_certificate_expiry, self._settings.connection)
            refusal = ownership.STORE_IN_USE in problems
            try:
                if is_recording:
                    state.drill = await asyncio.to_thread(none_on_error, AgentError, DrillFile(self._control).read)
                    is_recording = state.is_active and state.deltas.lineage is not None
                if not refusal and (is_recording or ("recording" in state.problems and self._is_lock_available)):
                    document = build_recorder_status(state, now)
                    await asyncio.to_thread(write_status, self._control, document, is_recording=is_recording)
            except AgentError as error:
                log.debug("failed to write the status: %s", error)

    async def _clean_up_periodically(self) -> None:
        """Apply retention after the first backup and then once an hour, so that frequent restarts do not prevent it."""
        state = self._state
        while True:
            await sleep_until_tick(_RETRY_INTERVAL)
            if not state.is_active or state.deltas.current_at is None:
                continue
            now = self._clock.now()
            try:
                await asyncio.to_thread(clean_up_store, self._backups, self._settings.retention, now)
            except AgentError as error:
                log.warning("failed to delete expired backups and merge deltas: %s", error)
                state.set_problem("cleanup", error, now)
                await asyncio.sleep(_CLEANUP_INTERVAL.total_seconds() / 12)
            else:
                state.clear_problem("cleanup")
                await asyncio.sleep(_CLEANUP_INTERVAL.total_seconds())


def _from_etcd(read: Callable[[MemberStatus], float]) -> _Reader:
    return lambda state: read(etcd) if (etcd := state.etcd) else 0


#: The help text and the reader of each gauge. A recorder that stands by reports 0.
_GAUGES: dict[str, tuple[str, _Reader]] = {
    "is_leader": ("whether this recorder is the active one", lambda state: state.is_active),
    "has_quorum": ("whether the recorded member has a raft leader", _from_etcd(lambda etcd: etcd.has_leader)),
    "alarms": ("number of active etcd alarms", _from_etcd(lambda etcd: len(parse_alarms(etcd.errors)))),
    "db_size_bytes": ("size of the recorded member's database", _from_etcd(lambda etcd: etcd.db_size_bytes)),
    "db_in_use_bytes": ("bytes in use in that database", _from_etcd(lambda etcd: etcd.db_in_use_bytes)),
    "db_quota_bytes": ("database quota, or 0 before etcd 3.6", _from_etcd(lambda etcd: etcd.db_quota_bytes)),
    "db_quota_ratio": (
        "database size as a fraction of the quota, or 0 before etcd 3.6",
        _from_etcd(lambda etcd: etcd.db_size_bytes / etcd.db_quota_bytes if etcd.db_quota_bytes else 0),
    ),
    "last_delta_revision": ("highest revision covered by the deltas", lambda state: state.deltas.written_revision),
    "recovery_point_timestamp_seconds": ("time up to which changes can be restored", lambda s: s.recovery_point),
    "history_lost_timestamp_seconds": ("time at which backups or deltas were last found missing", lambda s: s.lost_at),
    "last_backup_timestamp_seconds": ("time of the newest backup", lambda s: s.backup.taken_at if s.backup else None),
    "last_backup_revision": (
        "revision of the newest backup",
        lambda state: state.backup.revision if state.backup else None,
    ),
    "last_verified_backup_timestamp_seconds": (
        "time of the newest verified backup",
        lambda state: state.backup.taken_at if state.backup else None,
    ),
    "last_drill_timestamp_seconds": (
        "time of the last restore drill",
        lambda state: state.drill.at if state.drill else None,
    ),
    "last_drill_ok": ("whether the last restore drill succeeded", lambda s: not s.drill.problem if s.drill else None),
    "copied_backup_timestamp_seconds": (
        "time of the newest backup in the secondary store",
        lambda state: state.copies.last.newest_at if state.copies.last else None,
    ),
    "copies_missing": (
        "number of backups missing from the secondary store",
        lambda state: state.copies.last.missing_backups if state.copies.last else None,
    ),
    "waits": (
        "number of problems; the status subcommand lists them",
        lambda s: len(list_problems(s, datetime.now(UTC))),
    ),
}


def clean_up_store(backups: BackupStore, retention: RetentionPolicy, now: datetime) -> None:
    """Delete expired backups, deltas and responses, and merge small deltas."""
    backups.apply_retention(now, retention)
    compact_deltas(DeltaStore(backups.store, backups.keys), backups, now=now, keep=retention.hourly)
    ControlStore(backups.store).delete_old_requests(answered_before=now - _KEEP_RESPONSES)


def write_status(control: Store, document: dict[str, object], *, is_recording: bool) -> None:
    """Publish the status. A recorder that is not recording only adds its problems to the last status.

    That status keeps its time, its recovery point, and the raft position that reveals a restore.
    """
    if not is_recording:
        content = none_on_error(NotFoundError, lambda: control.read(STATUS_KEY)) or b""
        last = none_on_error(SpecError, lambda: parse_mapping(content, where=STATUS_KEY)) or document
        document = {**last, **{key: document[key] for key in ("state", "message", "waiting")}}
    control.write(STATUS_KEY, dump_json(document).encode())


def _choose_control_timeout(store_url: str) -> timedelta:
    lock_timeout, _ = choose_lock_client(store_url)
    return max(_CONTROL_TIMEOUT, lock_timeout)


def _open_store(settings: RecorderSettings, timeout: timedelta) -> Store:
    store = open_backup_store(settings.store_url, environment=settings.environment, patience=timeout)
    prune_on_overwrite(store.child(CONTROL), is_superseded_by_overwrite)
    return store


@contextmanager
def _serve_metrics(state: RecorderState, *, address: str, port: int) -> Iterator[None]:
    """Serve /metrics, /healthz and /readyz, unless `port` is 0. A port that is in use does not stop the recorder."""
    handlers: dict[str, Callable[[], EndpointResponse]] = {
        "/healthz": EndpointResponse,
        "/readyz": partial(_handle_readyz, state),
        "/metrics": lambda: EndpointResponse(
            content=render_metrics(state).encode(), content_type="text/plain; version=0.0.4; charset=utf-8"
        ),
    }
    with ExitStack() as stack:
        try:
            if port:
                stack.enter_context(MetricsServer(handlers, port=port, address=address))
        except (OSError, TypeError) as error:  # bind() raises TypeError for a host name that it cannot encode.
            log.warning("running without metrics: cannot listen on %s port %s: %s", address or "*", port, error)
        yield


def _describe(name: str, text: str) -> tuple[str, str]:
    return f"# HELP {name} {text}", f"# TYPE {name} gauge"


def _handle_readyz(state: RecorderState) -> EndpointResponse:
    """Report a recorder as ready if it is recording, or could take over from the one that is."""
    is_ready = "recording" not in state.problems and (state.is_active or bool(state.holder))
    return EndpointResponse() if is_ready else EndpointResponse(status=503, content=b"not recording\n")


def _open_secondary_store(settings: RecorderSettings, backups: BackupStore) -> SecondaryStore:
    """Open the store to which backups and deltas are copied."""
    store = open_backup_store(settings.copy_store_url, environment=with_secondary_store_overrides(settings.environment))
    target = BackupStore(store, keys=backups.keys)
    return SecondaryStore(backups, target, etcd_cluster="etcd", keep=settings.copy_retention)


def _read_certificate_expiry(connection: EtcdConnection) -> dict[tuple[str, str], datetime]:
    """Return the expiry time of the client certificate by path and role, or nothing if it cannot be read."""
    if not connection.certificate_file:
        return {}
    from agents.pki.expiry import get_not_after

    try:
        return {
            (connection.certificate_file, "client"): get_not_after(read_user_file(Path(connection.certificate_file)))
        }
    except AgentError, OSError:  # The next connection reports the error.
        return {}
