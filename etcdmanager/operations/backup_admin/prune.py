"""Find the backups that have expired, and delete them on an operator's request."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from agents._user_input.retention import KEEP_ALL_PERIOD, PRIMARY_VARIABLES, read_retention_variables
from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.errors import AccessError, SpecError
from agents.values._counts import count_of
from agents.values.durations import format_age
from etcdmanager.config.spec import DEFAULT_DAILY_RETENTION, DEFAULT_HOURLY_RETENTION
from etcdmanager.operations.target.node_config import load_config_for_target
from etcdmanager.operations.target.node_settings import read_local_settings, read_recorder_settings
from etcdmanager.operations.target.store_urls import is_same_url
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.access_errors import raise_if_deletes_are_denied


def resolve_retention(target: Target, *, hourly: timedelta | None, daily: timedelta | None) -> RetentionPolicy:
    """Return the retention policy with these lengths. None selects the local manager's setting or the default."""
    default = _read_local_retention(target)
    retention = RetentionPolicy(
        hourly=default.hourly if hourly is None else hourly, daily=default.daily if daily is None else daily
    )
    if retention.daily < retention.hourly and (hourly is not None or daily is not None):
        # Reject a daily retention that is shorter than the hourly retention. The hourly rule would still keep the
        # backups, so shortening only --daily would unexpectedly delete nothing.
        hourly_text = _format_period(retention.hourly)
        daily_text = _format_period(retention.daily)
        if daily is None:
            hint = f"pass both options: --hourly {hourly_text} --daily {hourly_text}"
        else:
            hint = (
                f"pass a longer --daily, or to delete ALL backups older than {daily_text}: "
                f"--hourly {daily_text} --daily {daily_text}"
            )
        message = f"hourly retention ({hourly_text}) must not be longer than daily retention ({daily_text})"
        raise SpecError(message, code="usage", hint=hint)
    return retention


def _format_period(period: timedelta) -> str:
    """Format a period so that the options accept it. They refuse 6m, which may mean months."""
    return "100y" if period == KEEP_ALL_PERIOD else re.sub(r"m$", "min", format_age(period))


def _read_local_retention(target: Target) -> RetentionPolicy:
    """Return the policy of this node's manager or recorder if it uses the target's store, or else the default."""
    if config := value_or_none(try_observe(lambda: load_config_for_target(target))):
        return RetentionPolicy(hourly=config.hourly_retention, daily=config.daily_retention)
    # A manager's file gets here if it is invalid, for example because of a retention of "84 months".
    of_manager = read_local_settings(target.etcd, target.config_path, needed=False)
    for flags, variables in (of_manager, read_recorder_settings(target.etcd)):
        if is_same_url(flags.get("backup-store", ""), target.store.url):
            periods = {name: KEEP_ALL_PERIOD for name in PRIMARY_VARIABLES if variables.get(name)}
            periods |= read_retention_variables(variables).periods
            hourly, daily = PRIMARY_VARIABLES
            return RetentionPolicy(
                hourly=periods.get(hourly, DEFAULT_HOURLY_RETENTION), daily=periods.get(daily, DEFAULT_DAILY_RETENTION)
            )
    return RetentionPolicy(hourly=DEFAULT_HOURLY_RETENTION, daily=DEFAULT_DAILY_RETENTION)


def find_expired_backups(target: Target, backups: BackupStore, retention: RetentionPolicy) -> tuple[str, ...]:
    """Return the backups that the policy no longer covers, except those that a queued or running restore uses."""
    in_use = {entry.command.backup for entry in target.control.observe().open_commands}
    return backups.find_expired(datetime.now(UTC), retention, protected=in_use)


def delete_backups(
    target: Target, backups: BackupStore, expired: Sequence[str]
) -> tuple[tuple[str, ...], dict[str, AccessError]]:
    """Delete the expired backups that are not pinned by now. Return their names, and the errors of any others.

    `expired` already excludes the most recent verified backups, which must never be deleted (rule S6). They are not
    checked for again here, because that would list the store once per backup.
    """
    failed: dict[str, AccessError] = {}
    deleted: list[str] = []
    try:
        for name in expired:
            try:
                if backups.discard_unless_pinned(name, datetime.now(UTC)):
                    deleted.append(name)
            except AccessError as error:
                raise_if_deletes_are_denied(backups.store, error)
                failed[name] = error
    finally:
        if deleted:
            target.control.ring_doorbell()
            target.record_event(
                "prune",
                f"deleted {count_of(len(deleted), 'backup')}, {deleted[0]} to {deleted[-1]}"
                if deleted[1:]
                else f"deleted {deleted[0]}",
            )
    return tuple(deleted), failed
