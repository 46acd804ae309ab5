"""Read what the writer of the deltas last reported about them."""

from __future__ import annotations

from datetime import UTC, datetime

from etcdmanager.daemon.status.read import STALE_AFTER, ClusterReport
from etcdmanager.daemon.status.store_damage import get_reported_end
from etcdmanager.stored.deltas._periods.find import WriterReport


def read_writer_report(report: ClusterReport) -> WriterReport:
    chain, revision = get_reported_end(report) or (None, 0)
    at = report.deltas.current_at or report.told_at
    now = datetime.now(UTC)
    is_stopped = at is not None and (now - at > STALE_AFTER or (report.is_recorded and report.is_leaderless(now)))
    reason = f"no {'recorder' if report.is_recorded else 'manager'} has reported that it records changes since then"
    return WriterReport(chain=chain, revision=revision, at=at, stopped=reason if is_stopped else "")
