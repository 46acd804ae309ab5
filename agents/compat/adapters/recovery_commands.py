"""Released functions of the backup and recovery commands that took parsed arguments or printed their progress."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from dataclasses import fields, replace
from datetime import timedelta
from pathlib import Path

from etcdmanager.commands.common.point_in_time_options import parse_point_in_time_options
from etcdmanager.commands.common.progress import show_backup_wait, show_message, show_percentage
from etcdmanager.commands.recovery._restore import plan_output
from etcdmanager.commands.recovery._restore.progress import RestoreProgressPrinter, RestoreProgressStyle
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.operations.recovery import point_in_time, restore_checks, restore_watch
from etcdmanager.operations.recovery.backup_choice import is_latest_full_backup
from etcdmanager.operations.recovery.point_in_time import PointInTimePlan, PointRequest
from etcdmanager.operations.recovery.restore_checks import RestoreCheckResult, RestoreOverrides
from etcdmanager.operations.recovery.restore_plan import RestorePlan
from etcdmanager.operations.target import leader_requests
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.restoring.safety_rules import RestoreCandidate
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_request import BackupRequest, BackupResponse
from etcdmanager.stored.control.restore_command import RestoreCommand
from etcdmanager.stored.control.store import ControlStore


def request_backup_and_wait(
    target: Target, request: BackupRequest, *, within: timedelta, extend_on_progress: bool = True
) -> str:
    """Request a backup and return its name. Progress is written to stderr."""
    return leader_requests.request_backup_and_wait(
        target, request, within=within, on_wait=show_backup_wait(), extend_on_progress=extend_on_progress
    )


def poll_for_backup(
    target: Target, read: Callable[[], BackupResponse | None], *, within: timedelta, extend_on_progress: bool = True
) -> BackupResponse | None:
    """Poll for the response to a backup request. Progress is written to stderr."""
    return leader_requests.poll_for_backup(
        target, read, within=within, on_wait=show_backup_wait(), extend_on_progress=extend_on_progress
    )


class RestoreWatcher(restore_watch.RestoreWatcher):
    """A watcher that prints the restore's progress to stderr."""

    def __init__(
        self, target: Target, control: ControlStore, command: RestoreCommand, *, style: RestoreProgressStyle
    ) -> None:
        super().__init__(target, control, command, listener=RestoreProgressPrinter(style))


def check_restore(
    target: Target,
    control: ControlStore,
    chosen: RestoreCandidate,
    arguments: argparse.Namespace,
    *,
    own_spec: ClusterSpec | None,
) -> RestoreCheckResult:
    """Evaluate the safety rules with the overrides on the command line."""
    return restore_checks.check_restore(target, control, chosen, _parse_overrides(arguments), own_spec=own_spec)


def format_confirm_options(judgement: RestoreCheckResult, target: Target, arguments: argparse.Namespace) -> str:
    """Return the options for a command that confirms the plan."""
    return plan_output.format_confirm_options(judgement, target, _parse_overrides(arguments), arguments.binaries)


def format_restore_plan(plan: RestorePlan, arguments: argparse.Namespace, *, decided: bool) -> str:
    """Format the restore plan, followed by the command that executes it unless `decided` is true."""
    if decided:
        return plan_output.format_restore_plan(plan, arguments.gone)
    return plan_output.preview_restore(plan, _parse_overrides(arguments), arguments.binaries).preview_text


def get_requested_point(arguments: argparse.Namespace) -> str:
    """Return the value of --at, or the value of --at that is equivalent to --before. Return "" if neither is set."""
    return _parse_point(arguments).at


def resolves_to_latest_full_backup(target: Target, at: str | None) -> bool:
    """Return whether the newest full backup has the state that --at selects. Warnings are written to stderr."""
    return is_latest_full_backup(target.backups, at, on_warning=show_message)


def plan_point_in_time_restore(target: Target, control: ControlStore, arguments: argparse.Namespace) -> PointInTimePlan:
    """Plan the restore of the point that the command line selects."""
    return point_in_time.plan_point_in_time_restore(
        _with_config(target, arguments), control, _parse_point(arguments), _parse_overrides(arguments)
    )


def create_point_in_time_backup(target: Target, arguments: argparse.Namespace) -> str:
    """Create a backup of the point that the command line selects, and return its name."""
    return point_in_time.create_point_in_time_backup(
        _with_config(target, arguments), _parse_point(arguments), report=show_percentage, on_warning=show_message
    )


def create_backup_for_plan(plan: PointInTimePlan, backups: BackupStore, arguments: argparse.Namespace) -> str:
    """Create a backup of the plan's point in time, and return its name."""
    return point_in_time.create_backup_for_plan(plan, backups, scratch=Path(arguments.scratch), report=show_percentage)


def _parse_overrides(arguments: argparse.Namespace) -> RestoreOverrides:
    names = {field.name for field in fields(RestoreOverrides)}
    given = {name: value for name, value in vars(arguments).items() if name in names}
    return RestoreOverrides(**{**given, "gone": tuple(given.get("gone", ()))})


def _parse_point(arguments: argparse.Namespace) -> PointRequest:
    """Parse the point in time. Earlier releases had fewer options, so their callers may omit some."""
    defaults = {"before": None, "nearest": False, "binaries": (), "download": False}
    return parse_point_in_time_options(argparse.Namespace(**{**defaults, **vars(arguments)})) or PointRequest(at="")


def _with_config(target: Target, arguments: argparse.Namespace) -> Target:
    return replace(target, config_path=vars(arguments).get("config") or target.config_path)
