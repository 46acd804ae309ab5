"""Send requests to the leader through the control store and wait for the responses.

Each request has a unique name, and the leader writes its response next to the request.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from agents.diagnostics.diagnosis import Problem
from agents.errors import AgentError, DeadlineError, TransientError, none_on_error
from agents.values.durations import format_go_duration
from etcdmanager.daemon.status.advice import hint_for_error
from etcdmanager.daemon.status.model import RunningBackupStatus
from etcdmanager.daemon.status.problems import build_problem
from etcdmanager.daemon.status.read import ClusterReport, read_report
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.backup_request import BackupRequest, BackupResponse

_POLL_SECONDS = 0.5
#: Time to wait before checking why a backup is delayed. A backup of a small cluster finishes sooner than this.
_DELAY_CHECK_SECONDS = 5.0
#: A request may wait for one running backup before its own starts. Further backups are retries or belong to others, so
#: their progress does not extend the wait.
_MAX_AWAITED_BACKUPS = 2
#: The codes of the problems that prevent the leader from taking a backup.
_BLOCKING_CODES = ("store-", "no-quorum", "member-busy")
#: Receives the backup that is running, if any, and a problem that has just started to delay the requested backup.
BackupWaitCallback = Callable[[RunningBackupStatus | None, Problem | None], None]


def new_request_id(now: datetime) -> str:
    """Generate a request ID. A random suffix keeps IDs from the same second distinct."""
    return f"{now:%Y%m%dT%H%M%SZ}-{secrets.token_hex(4)}"


def poll_for_response[Answer](look: Callable[[], Answer | None], *, within: timedelta) -> Answer | None:
    """Poll for a response until one arrives, and return it. Return None on timeout.

    `look` reads the response, or returns None if there is none yet. Transient store errors are ignored, because the
    leader keeps working on the request during a short outage.
    """
    deadline = time.monotonic() + within.total_seconds()
    while time.monotonic() < deadline:
        if (response := none_on_error(TransientError, look)) is not None:
            return response
        time.sleep(_POLL_SECONDS)
    return None


def _read_current_report(target: Target) -> ClusterReport | None:
    """Return the leader's report, or None if it is unreadable or stale, or no manager is the leader."""
    report = none_on_error(AgentError, lambda: read_report(target.store, target.etcd))
    now = datetime.now(UTC)
    return None if report is None or report.is_stale(now) or report.is_leaderless(now) else report


def _find_backup_blocker(report: ClusterReport) -> Problem | None:
    """Return the problem that prevents the leader from taking a backup, or None if there is none."""
    return next((problem for problem in report.problems if problem.matches(*_BLOCKING_CODES)), None)


class _BackupDelayReporter:
    """Reports the progress of a requested backup, or why it is delayed. Each reason is reported once."""

    def __init__(self, target: Target, on_wait: BackupWaitCallback) -> None:
        self._target = target
        self._on_wait = on_wait
        self._reported_code: str | None = None
        self._running: RunningBackupStatus | None = None
        self._seen_backups: set[datetime | None] = set()
        #: The monotonic time at which progress was last seen, or at which the wait started.
        self.advanced_at = time.monotonic()
        self._next_check_at = time.monotonic() + _DELAY_CHECK_SECONDS

    def report_if_due(self) -> None:
        """Read the leader's report and call the callback, if a check is due."""
        if time.monotonic() < self._next_check_at:
            return
        self._next_check_at = time.monotonic() + _DELAY_CHECK_SECONDS
        report = _read_current_report(self._target)
        running = report.cluster.running_backup if report is not None else None
        self._track_progress(running)
        blocker = _find_backup_blocker(report) if report is not None else build_problem("", "no manager is the leader")
        if blocker is not None and self._reported_code != blocker.code:
            self._reported_code = blocker.code
            self._on_wait(running, blocker)
        else:
            self._on_wait(running, None)

    def _track_progress(self, running: RunningBackupStatus | None) -> None:
        if running is not None and running != self._running:
            self._running = running
            self._seen_backups.add(running.started_at)
            if len(self._seen_backups) <= _MAX_AWAITED_BACKUPS:
                self.advanced_at = time.monotonic()


def _backup_timeout_error(target: Target, within: timedelta) -> DeadlineError:
    """Build the error for a backup that did not finish in time, including the likely cause.

    The cause may simply be a large database. The request stays queued.
    """
    report = _read_current_report(target)
    blocker = _find_backup_blocker(report) if report is not None else None
    if report is None:
        cause = "no manager is the leader"
    elif blocker is not None:
        cause = blocker.reason
    elif report.cluster.running_backup is not None:
        cause = f"the leader last reported: {report.cluster.running_backup.describe()}"
    else:
        cause = f"the leader {report.leader} is still working on it (a large database takes longer)"
    is_in_progress = report is not None and blocker is None
    return DeadlineError(
        f"timed out after {format_go_duration(within)} waiting for the backup: {cause}; the request stays queued",
        code="backup-timeout",
        hint=f"etcd-manager {'list-backups' if is_in_progress else 'status'} {target.etcd} {target.options}",
    )


def poll_for_backup(
    target: Target,
    read: Callable[[], BackupResponse | None],
    *,
    within: timedelta,
    on_wait: BackupWaitCallback,
    extend_on_progress: bool = True,
) -> BackupResponse | None:
    """Poll for the response to a backup request while reporting the backup's progress. Return None on timeout."""
    delay_reporter = _BackupDelayReporter(target, on_wait)

    def read_response() -> BackupResponse | None:
        delay_reporter.report_if_due()
        return read()

    response = poll_for_response(read_response, within=within)
    while response is None and extend_on_progress:
        left = within - timedelta(seconds=time.monotonic() - delay_reporter.advanced_at)
        if left <= timedelta():
            break
        response = poll_for_response(read_response, within=left)
    return response


def request_backup_and_wait(
    target: Target,
    request: BackupRequest,
    *,
    within: timedelta,
    on_wait: BackupWaitCallback,
    extend_on_progress: bool = True,
) -> str:
    """Request a backup from the leader, wait for it, and return its name.

    If `extend_on_progress` is true, `within` limits only the time without progress.

    Raises:
        DeadlineError: If the leader does not respond in time.
        AgentError: If the backup failed.
    """
    control = target.control
    control.request_backup(request)
    target.wake_leader()
    started_at = time.monotonic()
    response = poll_for_backup(
        target,
        lambda: control.read_backup_response(request.id),
        within=within,
        on_wait=on_wait,
        extend_on_progress=extend_on_progress,
    )
    if response is None:
        extended_seconds = time.monotonic() - started_at - within.total_seconds() if extend_on_progress else 0
        raise _backup_timeout_error(target, within + timedelta(seconds=int(extended_seconds)))
    if not response.backup:
        raise AgentError(
            f"the backup{f' of {request.member}' if request.member else ''} failed: {response.error}",
            code=response.code or None,
            hint=hint_for_error(response.code, response.hint),
        )
    return response.backup
