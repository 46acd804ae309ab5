"""Collect the state of the backup store for the `doctor` command.

Nothing is written, except that the permission test creates an object under control/_doctor/ and deletes it again.
That test is skipped while upstream etcd-manager is the leader.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from agents.codec.documents import as_mapping, as_str, load_json
from agents.diagnostics.diagnosis import NOT_CHECKED, TIMED_OUT, Observed, Unknown, try_observe, value_or_none
from agents.errors import AccessError, AgentError, NotFoundError, VerificationError, none_on_error
from agents.stores.protocol import STORE_FULL, STORE_READ_ONLY, Store
from agents.values.backup_layout import CONTROL, CREATED_KEY, DOCTOR_DIR, LOCK_KEY, STATUS_KEY
from agents.values.timestamps import parse_timestamp
from etcdmanager.daemon.election.lock import decode_lock_record
from etcdmanager.daemon.election.lock_record import LOCK_REQUEST_TIMEOUT, LockRecord
from etcdmanager.daemon.election.store_check import STORE_UNFIT, check_conditional_writes
from etcdmanager.daemon.status.liveness import read_live_report
from etcdmanager.daemon.status.store_damage import find_store_damage
from etcdmanager.operations.doctor.time_limit import TimeLimit
from etcdmanager.operations.doctor.view import CreatedMarkerState, ProbeFailureKind, StoreProbeStep, StoreView
from etcdmanager.operations.target.versions import build_reported_versions
from etcdmanager.stored.backups.storage.deleted import count_deleted_backups
from etcdmanager.stored.backups.storage.freshness import (
    check_freshness,
    read_freshness_info,
)
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.audit_log import ELECTED_SUFFIX, AuditLog
from etcdmanager.stored.control.cluster_creation import parse_created_marker
from etcdmanager.stored.control.drills import DrillFile
from etcdmanager.stored.control.member_health import STALE_AFTER
from etcdmanager.stored.control.store import ControlStore

#: Maximum age of the newest backup: twice kops' backup interval of 15 minutes, plus the time that a large backup takes.
MAX_BACKUP_AGE = timedelta(minutes=40)
_ABANDONED_PROBE_AGE = timedelta(hours=1)


def collect_store_view(
    store: Store,
    etcd: str,
    *,
    now: Callable[[], datetime],
    probe: bool,
    backups: BackupStore | None = None,
    limit: TimeLimit | None = None,
) -> StoreView:
    """Collect the state of the backup store. If `probe` is true, also test permissions by writing an object."""
    control = ControlStore(store)
    backups = backups or BackupStore(store)
    limit = limit or TimeLimit()
    try:
        control_view = limit.start(control.observe)()
    except AgentError as error:
        # The store is unreachable, so skip all other reads. They would fail with the same error, and each attempt takes
        # time.
        return StoreView(url=store.url, control=Unknown(str(error)), hint=error.hint)
    if isinstance(control_view, Unknown):
        return StoreView(url=store.url, control=control_view)
    timer = _RequestTimer()
    files = store.child(CONTROL)
    spec = limit.observe(lambda: timer.measure(control.read_spec))
    deleted = limit.observe(lambda: count_deleted_backups(store, backups.list()))
    # Discard the report's clock offset, because the doctor measures the leader's clock itself below.
    report = limit.observe(lambda: replace(read_live_report(store, etcd), clock_offset=timedelta()))()
    view = StoreView(url=store.url, control=control_view, spec=spec(), report=report)
    if report is TIMED_OUT or (not isinstance(report, Unknown) and report.upstream is not None):
        # Upstream uses no lock and records no drill, so any such documents are left from before a rollback.
        return replace(view, deleted_backups=deleted(), latency=timer.longest)
    versions = build_reported_versions(value_or_none(view.spec), value_or_none(report), now())
    marker = limit.observe(lambda: _read_marker_state(control))
    lock = limit.observe(lambda: none_on_error(NotFoundError, lambda: decode_lock_record(files.read(LOCK_KEY))))
    freshness = limit.observe(lambda: read_freshness_info(backups, backups.list(), versions))
    damage = limit.observe(lambda: None if isinstance(report, Unknown) else find_store_damage(backups, report))
    drill = limit.observe(DrillFile(files).read)
    created = limit.observe(lambda: _read_creation_time(store, backups))
    probed = limit.start(lambda: _probe_store(files, now, timer))() if probe else NOT_CHECKED
    probe_steps, clock_ahead = (probed, NOT_CHECKED) if isinstance(probed, Unknown) else probed
    store_now = to_store_time(now(), clock_ahead)
    leaderships = limit.observe(lambda: _list_recent_elections(store, store_now))
    # A slow write looks like a leader whose clock is behind.
    ahead = NOT_CHECKED if timer.is_slow else limit.observe(lambda: measure_leader_clock_offset(files, now=store_now))()
    listed = freshness()
    return replace(
        view,
        probe=probe_steps,
        clock_ahead=clock_ahead,
        leader_ahead=ahead,
        marker=marker(),
        lock=lock(),
        backups=listed
        if isinstance(listed, Unknown)
        else check_freshness(listed, now=store_now, max_age=MAX_BACKUP_AGE),
        deleted_backups=deleted(),
        damage=damage(),
        leaderships=leaderships(),
        drill=drill(),
        created=value_or_none(created()),
        latency=timer.longest,
    )


def to_store_time(now: datetime, clock_ahead: Observed[timedelta]) -> datetime:
    """Convert a local time to the store's clock, which dates all objects in the store.

    Return `now` unchanged if the clock offset is unknown.
    """
    return now if isinstance(clock_ahead, Unknown) else now - clock_ahead


class _RequestTimer:
    """The duration of the slowest of several consecutive requests, including one that is still running."""

    def __init__(self) -> None:
        self._longest_seconds = 0.0
        self._started_at: float | None = None

    def measure[Value](self, request: Callable[[], Value]) -> Value:
        """Run a request. A failed one does not count, because its time was spent on retries."""
        self._started_at = time.monotonic()
        try:
            result = request()
            self._longest_seconds = self.longest.total_seconds()
            return result
        finally:
            self._started_at = None

    @property
    def longest(self) -> timedelta:
        started_at = self._started_at
        return timedelta(seconds=max(self._longest_seconds, 0 if started_at is None else time.monotonic() - started_at))

    @property
    def is_slow(self) -> bool:
        return self.longest >= LOCK_REQUEST_TIMEOUT


def _probe_store(
    control: Store, now: Callable[[], datetime], timer: _RequestTimer
) -> tuple[tuple[StoreProbeStep, ...], Observed[timedelta]]:
    """Write, read, list and delete a small test object, and test the conditional writes that the lock needs.

    If the write succeeds, all other steps run even if some of them fail. Return the result of each step and how far the
    local clock is ahead of the store's.
    """
    key = f"{DOCTOR_DIR}/{secrets.token_hex(8)}"
    content = secrets.token_bytes(16)
    ahead: list[timedelta] = []
    #: Test objects left behind by interrupted doctor runs.
    abandoned: list[str] = []

    def check_listing() -> None:
        entries = control.list(DOCTOR_DIR)
        abandoned.extend(
            entry.key for entry in entries if entry.key != key and written_at - entry.modified > _ABANDONED_PROBE_AGE
        )
        entry = next((entry for entry in entries if entry.key == key), None)
        if entry is None:
            raise NotFoundError("the test object is missing from the listing")
        # The store dated the object at some time during the request.
        ahead.append(min(max(written_at, entry.modified), written_at + timer.longest) - entry.modified)

    def delete() -> None:
        for probe_key in (key, *abandoned):
            control.delete(probe_key)

    written_at = now()
    written = _run_probe_step("write", lambda: timer.measure(lambda: control.write(key, content)))
    if written.trouble is not ProbeFailureKind.NONE:
        return (written,), NOT_CHECKED
    steps = [written, _run_probe_step("read", lambda: _require_content(control, key, content))]
    steps.append(_run_probe_step("list", check_listing))
    steps.append(_run_probe_step("delete", delete))
    if not timer.is_slow:
        steps.append(_run_probe_step("hold a lock", lambda: check_conditional_writes(control.child(DOCTOR_DIR))))
    return tuple(steps), ahead[0] if ahead else NOT_CHECKED


def _require_content(control: Store, key: str, content: bytes) -> None:
    if control.read(key) != content:
        raise VerificationError("the test object was read back with different content")


def _run_probe_step(name: str, operation: Callable[[], None]) -> StoreProbeStep:
    try:
        operation()
    except AgentError as error:
        return StoreProbeStep(name=name, error=str(error), trouble=_classify_probe_error(error), hint=error.hint)
    return StoreProbeStep(name=name)


def _classify_probe_error(error: AgentError) -> ProbeFailureKind:
    if error.code == STORE_UNFIT:
        return ProbeFailureKind.NO_LOCK
    if isinstance(error, AccessError) and error.code != STORE_READ_ONLY:
        return ProbeFailureKind.DENIED
    return ProbeFailureKind.FULL if error.code == STORE_FULL else ProbeFailureKind.OTHER


def _read_marker_state(control: ControlStore) -> CreatedMarkerState:
    try:
        return CreatedMarkerState.PRESENT if control.is_created() else CreatedMarkerState.MISSING
    except VerificationError:
        return CreatedMarkerState.EMPTY


def _list_recent_elections(store: Store, now: datetime) -> tuple[datetime, ...]:
    events = AuditLog(store).read_events(since=now - timedelta(hours=1))
    return tuple(event.at for event in events if event.what == "leadership" and event.text.endswith(ELECTED_SUFFIX))


def _read_creation_time(store: Store, backups: BackupStore) -> datetime | None:
    """Return the cluster's creation time from its marker, or else the time of the oldest backup.

    The oldest backup can be much newer than the cluster, because retention deletes old backups.
    """
    try:
        return parse_created_marker(store.child(CONTROL).read(CREATED_KEY), where=CREATED_KEY)
    except AgentError:
        return value_or_none(try_observe(lambda: min((backup.taken_at for backup in backups.list()), default=None)))


#: Maximum number of attempts to read the lock and the status without a concurrent write. About a hundred reads fit
#: between two lock renewals, so more than two attempts overlap with a write only if the store is very slow.
_MAX_ATTEMPTS = 3
#: The leader's clock offset is measured twice, from the lock and from the status document. The two results must agree
#: within this tolerance. They can differ because object stores keep only whole seconds and a write can take one second.
_OFFSET_TOLERANCE = timedelta(seconds=3)


def measure_leader_clock_offset(control: Store, *, now: datetime) -> timedelta | None:
    """Return how far the leader's clock is ahead of the store's, or None if no leader is writing.

    The offset is the timestamp inside a document (the leader lock or the status) minus its modification time in the
    store. Both must come from the same write, so the store is listed before and after the documents are read. `now` is
    the best estimate of the store's current time.

    The leader must still be writing, and both documents must give the same offset. This rules out a copied store, whose
    modification times show when the copy was made and would be mistaken for a clock offset.

    Raises:
        SpecError: If a document is invalid.
    """
    for _ in range(_MAX_ATTEMPTS):
        written = _list_modification_times(control)
        try:
            lock, status_at = decode_lock_record(control.read(LOCK_KEY)), _read_status_timestamp(control)
        except NotFoundError:
            return None
        if written.keys() == {LOCK_KEY, STATUS_KEY} and _list_modification_times(control) == written:
            return _compute_agreed_clock_offset(lock, status_at, written, now)
    return None


def _compute_agreed_clock_offset(
    lock: LockRecord, status_at: datetime | None, written: Mapping[str, datetime], now: datetime
) -> timedelta | None:
    # A leader that a majority elected writes the lock only once, so only its status shows that it is still running.
    is_writing = (
        now - written[STATUS_KEY] <= STALE_AFTER if lock.by_majority else now - written[LOCK_KEY] <= lock.lifetime
    )
    if not lock.holder or status_at is None or not is_writing:
        return None
    by_lock = lock.renewed_at - written[LOCK_KEY]
    by_status = status_at - written[STATUS_KEY]
    return by_lock if abs(by_lock - by_status) <= _OFFSET_TOLERANCE else None


def _list_modification_times(control: Store) -> dict[str, datetime]:
    return {entry.key: entry.modified for entry in control.list() if entry.key in {LOCK_KEY, STATUS_KEY}}


def _read_status_timestamp(control: Store) -> datetime | None:
    where = f"{control.url}/{STATUS_KEY}"
    document = as_mapping(load_json(control.read(STATUS_KEY), where=where), where=where)
    return parse_timestamp(as_str(document.get("updated"), where=where), where=where)
