"""Check that a recorder's store has a recent verified backup and is being written, for `check`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from etcdmanager.daemon.status.liveness import read_live_report
from etcdmanager.daemon.status.recorder import list_recording_problems
from etcdmanager.daemon.status.store_damage import find_store_damage
from etcdmanager.operations.monitoring.backup_age import add_problems
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.freshness import FreshnessResult, check_freshness, read_freshness_info


def check_recording(target: Target, max_age: timedelta) -> tuple[FreshnessResult, int]:
    """Return the result of the check and the number of backups. A problem of the recording is at least a warning."""
    backups = target.backups_for_checks
    listed = backups.list()
    report = read_live_report(target.store, target.etcd)
    problems = list_recording_problems(report, datetime.now(UTC))
    now = datetime.now(UTC) + report.clock_offset
    observed = read_freshness_info(backups, listed)
    result = check_freshness(observed, told_at=now, now=now, max_age=max_age, stale_after=timedelta.max)
    return add_problems(result, (find_store_damage(backups, report), *problems)), len(listed)
