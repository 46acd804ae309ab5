"""Describe and watch a restore that upstream's Go etcd-manager executes.

Upstream reads `_command.json` when a leader is elected, and ignores the deadline in `_request.json`. It replaces the
cluster with an empty one, copies the backup's keys into it, rewrites the cluster spec and deletes the command. It
reports no progress and no failure (pkg/controller/restore.go).
"""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from enum import Enum

from agents.errors import ConflictError, DeadlineError
from agents.values.durations import format_go_duration
from etcdmanager.commands.common.leader_requests import poll_for_response
from etcdmanager.commands.common.target import Target
from etcdmanager.commands.recovery.cancel_restore import UPSTREAM_CANCEL_CAVEAT, cancel_queued_restore
from etcdmanager.control.restore_command import RestoreCommand
from etcdmanager.control.store import SPEC_KEY, ControlStore
from etcdmanager.status.upstream import RESTART_STEP

#: The steps of the plan that follow the verification of the backup.
UPSTREAM_STEPS = (
    ("queue", "write the restore command; upstream etcd-manager runs this cluster, and does not start it by itself"),
    ("restart", f"YOU {RESTART_STEP} (on a migrated node, start its manager instead)"),
    ("restore", "upstream creates an empty cluster and copies the keys into it; the old data is NOT backed up"),
)


class Executor(Enum):
    """The kind of manager that took a restore command."""

    UPSTREAM = "upstream"
    NATIVE = "native"


def describe_unattended_restore(target: Target, command: RestoreCommand) -> str:
    """Return the message for a restore that was queued with --no-wait."""
    return (
        f"queued {command.name}; to start the restore, {RESTART_STEP}\n"
        "upstream etcd-manager never lets the command expire, and runs it at its next election, even months from now\n"
        f"to cancel it: etcd-manager cancel-restore {target.etcd} {target.options}"
    )


def read_spec_write_time(control: ControlStore) -> datetime | None:
    """Return the time at which the cluster spec was last written, or None if there is no spec."""
    return next((entry.modified for entry in control.observe().single if entry.key == SPEC_KEY), None)


def wait_for_executor(
    target: Target, command: RestoreCommand, *, spec_written_at: datetime | None, within: timedelta
) -> Executor:
    """Wait until upstream has finished the restore, or until one of this project's programs has claimed it.

    `spec_written_at` must have been read before the command was queued. A timeout or Ctrl-C cancels the restore.

    Raises:
        ConflictError: If the command was deleted without being executed.
        DeadlineError: If the command is still queued after `within`.
    """
    control = target.control

    def poll() -> Executor | None:
        # This project's programs claim a command before they delete it, so the claim must be read second.
        is_queued = control.read_command(command.name) is not None
        if control.read_claim(command.name) is not None:
            return Executor.NATIVE
        if is_queued:
            return None
        if read_spec_write_time(control) == spec_written_at:
            raise ConflictError(
                f"restore command {command.name} was deleted from the store; {UPSTREAM_CANCEL_CAVEAT}",
                code="command-deleted",
            )
        return Executor.UPSTREAM

    print(f"queued {command.name}; to start the restore, {RESTART_STEP}", file=sys.stderr, flush=True)
    try:
        executor = poll_for_response(poll, within=within)
    except KeyboardInterrupt:
        if cancel_queued_restore(target, control, command, reason="interrupted"):
            print(f"canceled the restore; {UPSTREAM_CANCEL_CAVEAT}", file=sys.stderr)
        raise
    if executor is None and cancel_queued_restore(target, control, command, reason="timed out"):
        raise DeadlineError(
            f"upstream etcd-manager did not finish the restore within {format_go_duration(within)}, so it was "
            f"canceled; {UPSTREAM_CANCEL_CAVEAT}",
            code="restore-timeout",
            hint="read upstream's log on the control-plane nodes (with kops: /var/log/etcd*.log)",
        )
    return executor or Executor.NATIVE
