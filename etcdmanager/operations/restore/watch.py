"""Watch a queued restore until it succeeds or fails.

After Ctrl-C or a timeout, an unclaimed restore is canceled, so that it cannot start unexpectedly later. A restore that
a leader is already running continues in the background. If the store is unreachable, the state of the restore is
unknown, and the user is warned that it may still run.

Upstream's managers do not claim a restore, so it is not safe to cancel theirs: see `upstream_restore.py`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Protocol

from agents.errors import (
    AccessError,
    AgentError,
    BusyError,
    ConflictError,
    DeadlineError,
    NotFoundError,
    RefusedError,
    SpecError,
    TransientError,
    VerificationError,
    none_on_error,
)
from agents.stores.concurrent import RequestBatch
from etcdmanager.daemon.election.pace import is_for_slow_store
from etcdmanager.daemon.status.read import ClusterReport, read_report
from etcdmanager.operations.restore.cancel import cancel_queued_restore
from etcdmanager.operations.target.leader_requests import BackupWaitCallback, poll_for_backup, poll_for_response
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.corruption import CorruptBackupError
from etcdmanager.stored.control.backup_request import BackupResponse
from etcdmanager.stored.control.restore_command import RestoreCommand
from etcdmanager.stored.control.restore_records import RestoreFailure, RestoreProgressReport, RestoreReceipt
from etcdmanager.stored.control.store import ControlStore

_POLL_SECONDS = 0.4
#: Stop watching after the store has been unreachable for this long. The restore does not depend on this process.
_STORE_OUTAGE_LIMIT_SECONDS = 60.0
#: If a queued restore has not started after this long, suspect that no manager is the leader. A leader normally starts
#: a restore within seconds.
_NO_LEADER_SECONDS = 20.0
#: Interval between checks of the reason why the restore is not advancing.
_STALL_CHECK_SECONDS = 4.0
#: On a slow store, the timeout is extended by this many lifetimes of the leader lock. A lifetime covers five requests
#: of 10 s, and the leader sends up to fifteen in a row between two progress reports.
_SLOW_STORE_LIFETIMES = 3


class RestoreListener(Protocol):
    """The receiver of everything that a `RestoreWatcher` observes."""

    def on_progress(self, progress: RestoreProgressReport) -> None:
        """Handle a progress report that differs from the previous one."""

    def on_stall(self, reason: str, progress: RestoreProgressReport | None) -> None:
        """Handle a new reason why the restore is not advancing. `progress` is None if the restore is still queued."""

    def on_finished(self, receipt: RestoreReceipt) -> None:
        """Handle the success of the restore."""

    def on_watch_ended(self) -> None:
        """Handle the end of a wait for the restore, whatever its outcome."""

    def on_message(self, text: str) -> None:
        """Handle a message for the operator, such as the effect of Ctrl-C."""

    def on_slow_pre_restore_backup(self) -> None:
        """Handle a backup of the replaced data that takes more than a few seconds."""

    def on_pre_restore_backup_finished(self, seconds: float) -> None:
        """Handle the success of the backup of the replaced data."""

    def create_backup_wait_callback(self) -> BackupWaitCallback | None:
        """Return a callback for that backup's progress, or None to wait without following its progress."""


class RestoreWatcher:
    """A watcher that polls one restore command and reports its progress to a listener."""

    def __init__(
        self, target: Target, control: ControlStore, command: RestoreCommand, *, listener: RestoreListener
    ) -> None:
        self._target = target
        self._control = control
        self._command = command
        self._listener = listener
        self._last_progress: RestoreProgressReport | None = None
        self._stall_reason = ""
        self._stall_checked_at = time.monotonic()
        #: Monotonic time at which the restore last entered a phase or a member last reported progress.
        self._advanced_at = time.monotonic()
        #: The time that is added to every timeout because the leader has found the store slow.
        self._extension = timedelta()

    def wait_until_finished(self, timeout: timedelta) -> RestoreReceipt:
        """Wait for the restore to finish and return the record of its success (the receipt).

        Raises:
            DeadlineError: If the restore makes no progress for the time `timeout`.
            AgentError: If the restore was aborted. The subclass depends on the failure's code.
        """
        return self._watch(self._poll_once, timeout)

    def wait_unless(self, should_stop: Callable[[], bool], timeout: timedelta) -> RestoreReceipt | None:
        """Like `wait_until_finished`, but return None and cancel nothing as soon as `should_stop` returns true."""

        def poll() -> RestoreReceipt | RestoreFailure | bool | None:
            return should_stop() or self._poll_once()

        outcome = self._watch(poll, timeout)
        return outcome if isinstance(outcome, RestoreReceipt) else None

    def _watch[Result](self, poll: Callable[[], Result | RestoreFailure | None], timeout: timedelta) -> Result:
        self._advanced_at = time.monotonic()
        try:
            return self._poll_until_result(poll, timeout)
        except KeyboardInterrupt:
            self._handle_interrupt()
            raise
        finally:
            self._listener.on_watch_ended()

    def wait_for_pre_restore_backup(self, receipt: RestoreReceipt, timeout: timedelta) -> BackupResponse | None:
        """Wait for the backup of the replaced data and return its result, or None if there is none or it times out."""
        if not receipt.undo_request:
            return None
        started = time.monotonic()
        is_slow = False
        timeout += self._extension

        def read_response() -> BackupResponse | None:
            nonlocal is_slow
            if not is_slow and time.monotonic() - started > _STALL_CHECK_SECONDS:
                is_slow = True
                self._listener.on_slow_pre_restore_backup()
            return self._control.read_backup_response(receipt.undo_request)

        on_wait = self._listener.create_backup_wait_callback()
        try:
            if on_wait is None:
                response = poll_for_response(read_response, within=timeout)
            else:
                response = poll_for_backup(self._target, read_response, within=timeout, on_wait=on_wait)
        except KeyboardInterrupt:
            list_hint = f"etcd-manager list-backups {self._target.etcd} will show it as pre-restore"
            self._listener.on_message(
                f"the restore is complete, but the replaced data is still being backed up ({list_hint})"
            )
            raise
        except AgentError as error:
            self._listener.on_message(f"the restore is complete, but its pre-restore backup cannot be read: {error}")
            return None
        if response is not None and response.backup:
            self._listener.on_pre_restore_backup_finished(time.monotonic() - started)
        return response

    def _poll_until_result[Result](
        self, poll: Callable[[], Result | RestoreFailure | None], timeout: timedelta
    ) -> Result:
        unreachable_since: float | None = None
        while time.monotonic() - self._advanced_at < (timeout + self._extension).total_seconds():
            outcome: Result | RestoreFailure | None = None
            try:
                outcome = poll()
                if outcome is None:
                    self._report_stall(stalled_for=time.monotonic() - self._advanced_at)
                unreachable_since = None
            except (TransientError, AccessError) as error:
                unreachable_since = unreachable_since or time.monotonic()
                if time.monotonic() - unreachable_since > _STORE_OUTAGE_LIMIT_SECONDS:
                    raise type(error)(
                        f"{error}; {self._still_active_warning}", code=error.code, hint=self._next_steps_hint
                    ) from error
            if isinstance(outcome, RestoreFailure):
                raise self._explain_failure(outcome)
            if outcome is not None:
                return outcome
            time.sleep(_POLL_SECONDS)
        stall_reason = f" ({self._stall_reason})" if self._stall_reason else ""
        if cancel_queued_restore(
            self._target, self._control, self._command, reason="no manager started the restore before the timeout"
        ):
            raise DeadlineError(
                (
                    f"timed out waiting for a manager to start the restore{stall_reason}; the restore was canceled, "
                    "nothing was changed"
                ),
                code="restore-timeout",
            )
        raise DeadlineError(
            (
                f"timed out waiting for the restore to finish{stall_reason}; "
                f"it continues in the background (command {self._command.name})"
            ),
            code="restore-timeout",
            hint=f"etcd-manager status {self._target.etcd} {self._target.options}",
        )

    def _explain_failure(self, failure: RestoreFailure) -> AgentError:
        """Return the error for an aborted restore, which names the backup if a member has recorded it as corrupt."""
        error = _error_from_restore_failure(failure)
        if not isinstance(error, VerificationError) or error.code == "restore-differs":
            return error
        corruption = none_on_error(AgentError, lambda: self._target.backups._read_corruption(self._command.backup))  # noqa: SLF001
        return CorruptBackupError(self._command.backup, error) if corruption else error

    def _report_stall(self, *, stalled_for: float) -> None:
        """Report why the restore is not advancing, which is either the leader's current problem or a missing leader."""
        now = time.monotonic()
        if stalled_for < _STALL_CHECK_SECONDS or now - self._stall_checked_at < _STALL_CHECK_SECONDS:
            return
        self._stall_checked_at = now
        # A store that contains only copied backups has no leader report.
        report = none_on_error(NotFoundError, lambda: read_report(self._target.store, self._target.etcd))
        is_current = report is not None and not report.is_stale(datetime.now(UTC))
        self._extension = max(self._extension, _compute_slow_store_extension(report, datetime.now(UTC)))
        first = next(iter(report.problems), None) if report is not None and is_current else None
        if first is not None:
            stall_reason = f"{first.reason}; {first.fix}" if first.fix else first.reason
        elif self._extension and report is not None and not report.is_leaderless(datetime.now(UTC)):
            stall_reason = f"the store is slow, so each step takes longer; {report.leader} is the leader"
        elif self._last_progress is not None:
            stall_reason = "" if is_current else "no manager is reporting progress; check that there is a leader"
        elif stalled_for > _NO_LEADER_SECONDS:
            stall_reason = "no manager has started the restore; check that there is a leader"
        else:
            stall_reason = ""
        if stall_reason and stall_reason != self._stall_reason:
            self._listener.on_stall(stall_reason, self._last_progress)
        self._stall_reason = stall_reason

    def _poll_once(self) -> RestoreReceipt | RestoreFailure | None:
        """Poll the restore once and report any new progress.

        Return the record of the restore's success or failure, or None if the restore has not finished.
        """
        name = self._command.name
        with RequestBatch(self._control.url) as batch:
            read_progress = batch.start(lambda: self._control.read_progress(name))
            read_receipt = batch.start(lambda: self._control.read_receipt(name))
            read_failure = batch.start(lambda: self._control.read_failure(name))
            read_command = batch.start(lambda: self._control.read_command(name))
        progress = read_progress()
        if progress is not None and progress != self._last_progress:
            last = self._last_progress
            if last is None or (progress.phase, progress.members) != (last.phase, last.members):
                self._advanced_at = time.monotonic()
                self._stall_reason = ""
            self._last_progress = progress
            self._listener.on_progress(progress)
        if (receipt := read_receipt()) is not None:
            self._listener.on_finished(receipt)
            return receipt
        if (failure := read_failure()) is not None:
            return failure
        if (
            read_command() is None
            and self._control.read_receipt(name) is None
            and self._control.read_failure(name) is None
        ):
            raise ConflictError(
                f"restore command {name} was deleted from the store; as far as is known, the cluster was not changed",
                code="command-deleted",
            )
        return None

    @property
    def _still_active_warning(self) -> str:
        """The warning to show if the state of the restore cannot be read from the store."""
        return (
            f"the restore (command {self._command.name}) was not canceled: it may still start or may already be running"
        )

    @property
    def _next_steps_hint(self) -> str:
        selector = f"{self._target.etcd} {self._target.options}"
        cancel_hint = f"to cancel the restore if it has not started: etcd-manager cancel-restore {selector}"
        return f"once the store is reachable: etcd-manager status {selector}; {cancel_hint}"

    def _handle_interrupt(self) -> None:
        """Handle Ctrl-C by canceling the restore, or by reporting that it continues if it has already started."""
        try:
            if cancel_queued_restore(self._target, self._control, self._command, reason="interrupted"):
                self._listener.on_message("canceled the restore before any manager started it; nothing was changed")
                return
        except AgentError as error:
            self._listener.on_message(
                f"failed to cancel the restore: {error}; {self._still_active_warning}\n{self._next_steps_hint}"
            )
            return
        self._listener.on_message(
            "a manager is already running the restore; it continues in the background (see etcd-manager status)"
        )


def _compute_slow_store_extension(report: ClusterReport | None, now: datetime) -> timedelta:
    """Return the time that the leader's own store requests may add to one step, or zero if its store is not slow."""
    if report is None or report.lock is None or report.is_leaderless(now) or not is_for_slow_store(report.lock):
        return timedelta()
    return _SLOW_STORE_LIFETIMES * report.lock.lifetime


#: Maps the prefix of a failure code to an error class, which in turn determines the exit code.
_ERROR_CLASS_BY_CODE_PREFIX: tuple[tuple[str, type[AgentError]], ...] = (
    ("S", RefusedError),
    ("restore-disables-auth", RefusedError),
    ("backup-not-found", NotFoundError),
    ("not-found", NotFoundError),
    ("backup-key-file", SpecError),
    ("backup-key-missing", AccessError),
    ("backup-stalled", DeadlineError),
    ("backup-timeout", DeadlineError),
    ("backup-broken-off", TransientError),
    ("backup-stored-differs", TransientError),
    ("backup-unverified", TransientError),
    ("backup-", VerificationError),
    ("verification", VerificationError),
    ("gzip-", VerificationError),
    ("snapshot-", VerificationError),
    ("bolt-", VerificationError),
    ("restore-differs", VerificationError),
    ("busy", BusyError),
    ("access", AccessError),
)


def _error_from_restore_failure(failure: RestoreFailure) -> AgentError:
    """Convert the failure record of an aborted restore into the error to raise to the user."""
    kind = next((kind for prefix, kind in _ERROR_CLASS_BY_CODE_PREFIX if failure.code.startswith(prefix)), AgentError)
    unchanged = "" if failure.code == "restore-superseded" else ", nothing was changed"
    return kind(
        f"the restore was aborted{unchanged}: {failure.code}: {failure.reason}", code=failure.code, hint=failure.hint
    )
