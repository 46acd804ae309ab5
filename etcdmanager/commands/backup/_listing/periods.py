"""Describe the periods that `--at` can restore, below the table of `list-backups`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from agents.values._counts import count_of
from agents.values.durations import format_age
from agents.values.timestamps import format_timestamp
from etcdmanager.commands.backup._listing.timeline import StoreHistory, TimeRange
from etcdmanager.stored.backups.storage.details import BackupDetails
from etcdmanager.stored.deltas._periods.read import StoredChain
from etcdmanager.stored.deltas.point_in_time import RestorableWindow


def build_history(
    windows: Sequence[RestorableWindow],
    chains: Sequence[StoredChain],
    backups: Sequence[BackupDetails],
    restores: Sequence[datetime],
) -> StoreHistory:
    """Return the times that the timeline shows."""
    return StoreHistory(
        periods=[TimeRange(start=each.first.taken_at, end=each.until) for each in windows if each.until is not None],
        checked_periods=list(_iter_checked_periods(windows, chains, backups)),
        backups=[backup.listed.taken_at for backup in backups if backup.is_restorable],
        bad_backups=[backup.listed.taken_at for backup in backups if not backup.is_restorable],
        restores=restores,
    )


def format_periods(windows: Sequence[RestorableWindow], command: str, now: datetime, *, shows_all: bool) -> list[str]:
    """Return the exact times of the newest periods, or of all. `windows` are ordered newest first."""
    shown = windows if shows_all else _select_newest(windows)
    lines = [_format_window(window, command, now) for window in shown]
    if omitted := len(windows) - len(shown):
        lines.append(f"{count_of(omitted, 'more period')}: add -o wide for exact times, or --since 1h to zoom in")
    return lines


def build_period_document(window: RestorableWindow) -> dict[str, object]:
    """Return one item of `pointInTime` in the JSON output."""
    return {
        "lineage": str(window.lineage),
        "from": window.first.taken_at,
        "until": window.until,
        "problem": window.problem,
        "firstRevision": window.first.revision,
        "lastRevision": window.last_revision,
        "checked": window.is_checked,
    }


def _iter_checked_periods(
    windows: Sequence[RestorableWindow], chains: Sequence[StoredChain], backups: Sequence[BackupDetails]
) -> Iterator[TimeRange]:
    """Yield the parts of the windows that need only deltas that were read. Such a part starts with a full backup."""
    unread_revisions = {chain.periods.chain: chain.unread_revision for chain in chains}
    for window in windows:
        if window.until is None:
            continue
        if window.is_checked:
            yield TimeRange(start=window.first.taken_at, end=window.until)
            continue
        starts = [
            backup.listed.taken_at
            for backup in backups
            if window.first.taken_at <= backup.listed.taken_at <= window.until
            and _is_base_from(backup, window, unread_revisions[window.lineage])
        ]
        if starts:
            yield TimeRange(start=min(starts), end=window.until)


def _is_base_from(backup: BackupDetails, window: RestorableWindow, revision: int) -> bool:
    """Return whether the window's deltas can be applied to a backup, and the backup has at least this revision."""
    manifest = backup.manifest
    if manifest is None or not manifest.is_verified or not backup.is_restorable:
        return False
    return manifest.cluster_id == window.lineage.cluster_id and revision <= manifest.revision <= window.last_revision


def _select_newest(windows: Sequence[RestorableWindow]) -> list[RestorableWindow]:
    """Return the newest restorable window and the newest unreadable one.

    A new backup is a window without a duration until the deltas reach it, so the newest longer window is included too.
    """
    restorable = [window for window in windows if window.until is not None]
    longer = [window for window in restorable if window.until != window.first.taken_at]
    unreadable = [window for window in windows if window.until is None]
    newest = [*restorable[:1], *longer[:1], *unreadable[:1]]
    return [window for window in windows if window in newest]


def _format_window(window: RestorableWindow, command: str, now: datetime) -> str:
    first = format_timestamp(window.first.taken_at)
    revisions = f"revisions {window.first.revision} to {window.last_revision}"
    if window.until is None:
        return (
            f"! deltas from {first} onward cover {revisions}, but {window.problem_with} cannot be read: "
            f"{window.problem}"
        )
    until = format_timestamp(window.until)
    return (
        f"restorable to any point from {first} to {until} ({format_age(now - window.until)} ago), {revisions}: "
        f"{command} --at TIME{'' if window.is_checked else ' (older deltas were not checked for gaps)'}"
    )
