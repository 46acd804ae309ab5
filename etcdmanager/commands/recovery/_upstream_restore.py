"""Describe and watch a restore that upstream's Go etcd-manager executes.

Upstream reads `_command.json` when a leader is elected, and ignores the deadline in `_request.json`. It replaces the
cluster with an empty one, copies the backup's keys into it, rewrites the cluster spec and deletes the command. It
reports no progress and no failure (pkg/controller/restore.go). Without the command, its next leader would put the empty
cluster into service, so nothing here cancels a restore.
"""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from enum import Enum

from agents.errors import ConflictError, DeadlineError, NotFoundError
from agents.values.durations import format_go_duration
from agents.values.timestamps import format_timestamp
from etcdmanager.backups.meta import META, SNAPSHOT
from etcdmanager.commands.common.leader_requests import poll_for_response
from etcdmanager.commands.common.target import Target
from etcdmanager.control.restore_command import RestoreCommand
from etcdmanager.control.store import SPEC_KEY, ControlStore
from etcdmanager.status.upstream import CANCEL_WARNING, RESTART_STEP, describe_missing_backup

#: The steps of the plan that follow the verification of the backup.
UPSTREAM_STEPS = (
    ("queue", "write the restore command; upstream etcd-manager runs this cluster, and does not start it by itself"),
    ("restart", f"YOU {RESTART_STEP} (on a migrated node, start its manager instead)"),
    ("restore", "upstream creates an empty cluster and copies the keys into it; the old data is NOT backed up"),
)
#: Qualifies the plan for a store that does not show which kind of manager will execute the restore.
UNKNOWN_EXECUTOR_WARNING = (
    "no migrated manager has led this store, so either kind may run the restore. A migrated manager follows the plan. "
    "Upstream etcd-manager does NOT back up the old data, never lets the command expire, and deletes the data even if "
    "the backup is encrypted or corrupt."
)
#: An operator is expected to restart upstream within this time. After that, status and doctor report a missing backup.
_EXPIRY_HORIZON = timedelta(days=1)


class Executor(Enum):
    """The kind of manager that took a restore command."""

    UPSTREAM = "upstream"
    NATIVE = "native"


def describe_expiry(backup: str, expires_at: datetime | None, now: datetime) -> str:
    """Return a warning if upstream's retention may soon delete the backup, or else ""."""
    if expires_at is None or expires_at > now + _EXPIRY_HORIZON:
        return ""
    when = f"after {format_timestamp(expires_at)}" if expires_at > now else "at any moment"
    return (
        f"upstream's hourly cleanup can delete {backup} {when}, even if it is pinned or queued. A restart would then "
        "delete all data and restore nothing. Run status just before you restart."
    )


def describe_queued_restore(target: Target, command: RestoreCommand, *, is_upstream: bool = True) -> str:
    """Return what an operator must know about a queued restore, even if this process is killed right afterward."""
    first = (
        f"queued {command.name}; to start the restore, {RESTART_STEP}\nupstream etcd-manager never"
        if is_upstream
        else "if upstream etcd-manager runs this cluster instead, it never"
    )
    return (
        f"{first} lets the command expire, and runs it at its next election, even months from now\n"
        f"{_format_cancel_advice(target)}"
    )


def _format_cancel_command(target: Target) -> str:
    return f"etcd-manager cancel-restore {target.etcd} {target.options}"


def _format_cancel_advice(target: Target) -> str:
    return f"to cancel it: {_format_cancel_command(target)}\n{CANCEL_WARNING}"


def read_spec_write_time(control: ControlStore) -> datetime | None:
    """Return the time at which the cluster spec was last written, or None if there is no spec."""
    return next((entry.modified for entry in control.observe().single if entry.key == SPEC_KEY), None)


def wait_for_executor(
    target: Target, command: RestoreCommand, *, spec_written_at: datetime | None, within: timedelta
) -> Executor:
    """Wait until upstream has finished the restore, or until one of this project's programs has claimed it.

    `spec_written_at` must have been read before the command was queued. Every failure leaves the command as it is.

    Raises:
        ConflictError: If the command was deleted without being executed.
        NotFoundError: If the backup was deleted while the command is queued.
        DeadlineError: If the command is still queued after `within`.
    """
    control = target.control

    def poll() -> Executor | None:
        # The backup may be deleted once the command is, so the backup must be read first.
        has_backup = all(target.store.exists(f"{command.backup}/{file}") for file in (META, SNAPSHOT))
        # This project's programs claim a command before they delete it, so the claim must be read second.
        is_queued = control.read_command(command.name) is not None
        if control.read_claim(command.name) is not None:
            return Executor.NATIVE
        if is_queued and not has_backup:
            problem = describe_missing_backup(command, cancel=_format_cancel_command(target))
            code, _, message = problem.reason.partition(": ")
            raise NotFoundError(message, code=code, hint=problem.hint)
        if is_queued:
            return None
        if read_spec_write_time(control) == spec_written_at:
            raise ConflictError(
                f"restore command {command.name} was deleted from the store before upstream finished it",
                code="command-deleted",
                hint=CANCEL_WARNING,
            )
        return Executor.UPSTREAM

    print(describe_queued_restore(target, command), file=sys.stderr, flush=True)
    state = f"the restore ({command.name}) is still queued, and may be running"
    try:
        executor = poll_for_response(poll, within=within)
    except KeyboardInterrupt:
        print(f"{state}\n{_format_cancel_advice(target)}", file=sys.stderr)
        raise
    if executor is None:
        raise DeadlineError(
            f"upstream etcd-manager did not finish within {format_go_duration(within)}; {state}",
            code="restore-timeout",
            hint=_format_cancel_advice(target),
        )
    return executor
