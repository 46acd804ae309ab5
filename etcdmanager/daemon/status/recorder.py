"""Judge a recording by the report of its active recorder. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta

from agents.values.durations import format_age
from etcdmanager.daemon.status.read import ClusterReport, ReportedProblem

RECORDER_HINT = "check that a recorder is running, and read its log: journalctl -u 'etcd-manager-record@*'"
#: A healthy recorder's recovery point is at most two flush intervals older than its report.
_MAX_RECOVERY_POINT_AGE = timedelta(minutes=1)


def is_recording(report: ClusterReport, now: datetime) -> bool:
    """Return whether a recorder holds the lock and has reported recently that it is connected to etcd."""
    return bool(report.leader and report.cluster.phase) and not report.is_stale(now)


def list_recording_problems(report: ClusterReport, now: datetime) -> tuple[ReportedProblem, ...]:
    """Return the reasons why recent changes may not be restorable, or why the recording needs attention."""
    if not is_recording(report, now):
        age = report.age(now) if report.cluster.phase else None
        detail = (
            report.refuted or report.unreadable or (age is not None and f"the last one reported {format_age(age)} ago")
        )
        reason = f"no-recorder: no recorder is recording; {detail or 'none has reached etcd yet'}"
        return (ReportedProblem(reason=reason, hint=RECORDER_HINT), *report.problems)
    current_at = report.deltas.current_at
    told_at = report.told_at
    if current_at and told_at and told_at - current_at > _MAX_RECOVERY_POINT_AGE:
        reason = f"recording-behind: the recorder is {format_age(told_at - current_at)} behind etcd"
        return (ReportedProblem(reason=reason, hint=RECORDER_HINT), *report.problems)
    return report.problems


def summarize_recording(report: ClusterReport, now: datetime) -> str:
    """Summarize a recording's health. The result is "ok" only if nothing needs attention."""
    if not is_recording(report, now):
        return "NOT RECORDING"
    return "degraded" if list_recording_problems(report, now) else "ok"
