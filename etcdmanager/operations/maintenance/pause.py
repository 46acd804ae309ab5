"""Start and end a pause of the leader's automatic actions. `leader.rules.paused` lists the affected actions."""

from __future__ import annotations

from datetime import timedelta

from agents.errors import AccessError, SpecError
from agents.values.backup_layout import CONTROL
from agents.values.durations import format_age
from agents.values.timestamps import format_timestamp
from etcdmanager.daemon.status.read import require_cluster
from etcdmanager.operations.target.target import Target, current_user
from etcdmanager.operations.target.upstream_refusals import require_native_leader
from etcdmanager.stored.control.pause import LeaderPause, PauseFile
from etcdmanager.stored.control.recorder import require_managed_store


def pause_leader(target: Target, duration: timedelta, *, reason: str) -> LeaderPause:
    """Start a pause, or replace the current one, and return it."""
    require_cluster(target.store)
    require_native_leader(target, ignored="pauses", instead="upstream's leader cannot be paused")
    now = target.now().replace(microsecond=0)
    pause = LeaderPause(until=now + duration, by=current_user(), since=now, reason=reason)
    PauseFile(target.store.child(CONTROL)).write(pause)
    target.record_event("pause", f"automatic actions paused until {format_timestamp(pause.until)}", pause.reason)
    return pause


def resume_leader(target: Target, *, reason: str) -> bool:
    """End the pause, even if its file is corrupt or unreadable. Return False if there was no pause."""
    require_managed_store(target.store)
    require_cluster(target.store)
    file = PauseFile(target.store.child(CONTROL))
    now = target.now()
    try:
        pause = file.read()
    except AccessError, SpecError:
        pause = LeaderPause(until=now, by="", since=now)
    file.delete()
    if pause is None:
        return False
    text = f"resumed {format_age(pause.until - now)} early" if pause.is_active(now) else ""
    target.record_event("resume", text, reason)
    return True
