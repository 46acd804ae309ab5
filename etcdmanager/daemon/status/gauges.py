"""Gauges that are computed from the latest observed state when they are scraped.

Metrics that count events are in `counters`. Metric names are stable. docs/reference/metrics.md lists them, and a test
checks that the lists match. etcd serves its own metrics separately (`--listen-metrics-urls`).
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from pathlib import Path

from agents.diagnostics.diagnosis import Problem
from agents.host import strict_paths
from agents.service.metrics import Metrics
from etcdmanager.daemon.leader.actions import Wait
from etcdmanager.daemon.leader.rules.paused import get_active_pause
from etcdmanager.daemon.leader.state.backup_stats import BackupStats
from etcdmanager.daemon.leader.state.view import ClusterView, Running, determine_phase
from etcdmanager.daemon.status.counters import COUNTERS, HISTOGRAMS
from etcdmanager.daemon.status.observed_state import ObservedState, is_member_ready
from etcdmanager.daemon.status.report import judge_own_state
from etcdmanager.daemon.status.verdict import Verdict
from etcdmanager.peering.messages import LiveStatus, MemberDescription
from etcdmanager.stored.replication.secondary_store import ReplicationRoundResult

GaugeReader = Callable[[ObservedState], float]

_NO_ETCD = LiveStatus(
    member_id=0, cluster_id=0, leader_id=0, raft_index=0, raft_applied_index=0, raft_term=0, revision=0, db_size_bytes=0
)


def _local_etcd_status(picture: ObservedState) -> LiveStatus:
    status = picture.member.etcd if picture.member is not None else None
    return status if status is not None else _NO_ETCD


def _to_unix_seconds(at: datetime | None) -> float:
    """Convert a time to seconds since the Unix epoch, or to 0 if it is unknown."""
    return at.timestamp() if at is not None else 0.0


def _member_gauge(read: Callable[[MemberDescription], float]) -> GaugeReader:
    """Build a gauge reader for the local member. The gauge is 0 until the member has been observed."""
    return lambda picture: read(picture.member) if picture.member is not None else 0.0


def _cluster_gauge(read: Callable[[ClusterView], float]) -> GaugeReader:
    """Build a gauge reader for a value that only the leader knows. The gauge is 0 on other managers."""
    return lambda picture: read(picture.cluster) if picture.cluster is not None else 0.0


def _count_healthy_members(view: ClusterView) -> float:
    phase = determine_phase(view)
    return len(phase.healthy_peers) if isinstance(phase, Running) else 0.0


def _recovery_point_timestamp(picture: ObservedState) -> float:
    """Return the time up to which all changes can be restored.

    If deltas are being collected and have a full backup to build on, this is the time that they cover. Otherwise it is
    the time of the last verified backup.
    """
    if picture.deltas.current_at is not None and picture.deltas.collecting:
        return _to_unix_seconds(picture.deltas.current_at)
    return _to_unix_seconds(picture.news.view.maintenance.verified_backup_at) if picture.news.view is not None else 0.0


def _newest_backup_gauge(read: Callable[[BackupStats], float]) -> GaugeReader:
    """Build a gauge reader for the newest backup. The gauge is 0 if there is no backup."""
    return _cluster_gauge(
        lambda view: read(view.maintenance.backups.newest) if view.maintenance.backups.newest is not None else 0.0
    )


def _verdict_gauge(read: Callable[[Verdict], float]) -> GaugeReader:
    """Build a gauge reader for the leader's verdict. The gauge is 0 on other managers."""
    return lambda picture: read(verdict) if (verdict := judge_own_state(picture)) is not None else 0.0


def _quota_usage_ratio(picture: ObservedState) -> float:
    etcd = _local_etcd_status(picture)
    return etcd.db_size_bytes / etcd.quota_bytes if etcd.quota_bytes else 0.0


def _secondary_store_gauge(read: Callable[[ReplicationRoundResult], float]) -> GaugeReader:
    """Build a gauge reader for the secondary store. The gauge is 0 if there is none, and before the first copy pass."""
    return lambda picture: read(picture.copies.last) if picture.copies.last is not None else 0.0


#: Gauges for this manager, its member and the cluster. Cluster gauges are 0 except on the leader, so alerts should use
#: the maximum over all managers.
GAUGES: dict[str, tuple[str, GaugeReader]] = {
    "etcd_manager_is_leader": ("whether this manager is the leader", lambda p: p.leads),
    "etcd_manager_leadership_epoch": (
        "epoch (term number) of the leader lock when it was last read",
        lambda p: p.lock.epoch if p.lock else 0.0,
    ),
    "etcd_manager_peers_known": ("number of other managers known to this manager", lambda p: len(p.sights)),
    "etcd_manager_peers_healthy": (
        "number of other managers that were reachable recently",
        lambda p: sum(s.healthy for s in p.sights),
    ),
    "etcd_manager_member_ready": ("whether the local member is serving clients", is_member_ready),
    "etcd_manager_member_has_raft_leader": (
        "whether the local etcd has a raft leader",
        lambda p: _local_etcd_status(p).leader_id != 0,
    ),
    "etcd_manager_member_quarantined": (
        "whether the local member is quarantined and unreachable for clients",
        _member_gauge(lambda m: m.info.state is not None and m.info.state.quarantined),
    ),
    "etcd_manager_member_held": (
        "whether the local member is kept stopped because its disk is in an unexpected state",
        _member_gauge(lambda m: m.hold is not None),
    ),
    "etcd_manager_member_disk_slow": (
        "whether the local etcd's disk was slow for most of the last minute",
        _member_gauge(lambda m: any(latency.is_slow for latency in m.disk_latency)),
    ),
    "etcd_manager_etcd_failures_in_a_row": (
        "number of consecutive unexpected exits of the local etcd",
        _member_gauge(lambda m: m.process.failures),
    ),
    "etcd_manager_db_size_bytes": (
        "size of the local member's database",
        lambda p: _local_etcd_status(p).db_size_bytes,
    ),
    "etcd_manager_db_in_use_bytes": (
        "bytes in use in the local member's database",
        lambda p: _local_etcd_status(p).db_in_use_bytes,
    ),
    "etcd_manager_db_quota_bytes": (
        "database size at which etcd rejects writes",
        lambda p: _local_etcd_status(p).quota_bytes,
    ),
    "etcd_manager_db_quota_ratio": ("database size as a fraction of the quota", _quota_usage_ratio),
    "etcd_manager_trash_directories": (
        "number of replaced data directories kept in the trash",
        _member_gauge(lambda m: len(m.disk.trash)),
    ),
    "etcd_manager_trash_bytes": (
        "disk space used by replaced data directories in the trash",
        _member_gauge(lambda m: m.disk.trash_bytes),
    ),
    "etcd_manager_last_delta_revision": (
        "highest revision covered by the deltas in the store",
        lambda p: p.deltas.written_revision,
    ),
    "etcd_manager_recovery_point_timestamp_seconds": (
        "time up to which changes can be restored, or 0 if unknown",
        _recovery_point_timestamp,
    ),
    "etcd_manager_history_lost_timestamp_seconds": (
        "time at which backups or deltas were last found missing from the store, or 0",
        lambda p: _to_unix_seconds(p.deltas.lost_at),
    ),
    "etcd_manager_members": (
        "number of entries in etcd's member list, as seen by the leader",
        _cluster_gauge(lambda v: len(v.members or ())),
    ),
    "etcd_manager_members_wanted": (
        "desired number of members according to the spec",
        _cluster_gauge(lambda v: v.spec.member_count if v.spec else 0),
    ),
    "etcd_manager_members_healthy": (
        "number of voting members that are serving",
        _cluster_gauge(_count_healthy_members),
    ),
    "etcd_manager_members_learners": (
        "number of learner members",
        _cluster_gauge(lambda v: sum(m.is_learner for m in v.members or ())),
    ),
    "etcd_manager_members_unstarted": (
        "number of members that were added but have never started",
        _cluster_gauge(lambda v: sum(not m.started for m in v.members or ())),
    ),
    "etcd_manager_healthy": (
        "whether clients can write and their writes can be restored, as in the status subcommand",
        _verdict_gauge(lambda verdict: verdict.is_healthy),
    ),
    "etcd_manager_has_quorum": (
        "whether the cluster has quorum and accepts writes",
        _verdict_gauge(lambda verdict: verdict.report.cluster.has_quorum),
    ),
    "etcd_manager_alarms": ("number of active etcd alarms", _cluster_gauge(lambda v: len(v.alarms))),
    "etcd_manager_members_differ": (
        "whether the last consistency check found members with different data",
        _cluster_gauge(lambda v: v.maintenance.hashes is not None and bool(v.maintenance.hashes.divergent_peers)),
    ),
    "etcd_manager_histories_differ": (
        "whether the members belong to separate etcd clusters",
        _verdict_gauge(lambda verdict: any(problem.code == "histories-differ" for problem in verdict.problems)),
    ),
    "etcd_manager_data_rolled_back": (
        "whether etcd lacks writes that the store has, and no restore explains that",
        lambda p: p.leads and p.rollback is not None,
    ),
    "etcd_manager_backups": ("number of backups in the store", _cluster_gauge(lambda v: len(v.backups))),
    "etcd_manager_last_backup_timestamp_seconds": (
        "time of the newest backup, or 0 if unknown",
        _cluster_gauge(lambda v: _to_unix_seconds(v.newest_backup_at)),
    ),
    "etcd_manager_last_backup_revision": (
        "revision of the newest backup, or 0 if unknown",
        _newest_backup_gauge(lambda b: b.revision),
    ),
    "etcd_manager_last_backup_bytes": (
        "compressed size of the newest backup",
        _newest_backup_gauge(lambda b: b.size_bytes),
    ),
    "etcd_manager_last_backup_seconds": (
        "duration of the newest backup, or 0 if unknown",
        _newest_backup_gauge(lambda b: b.took.total_seconds()),
    ),
    "etcd_manager_last_backup_verified": (
        "whether the newest backup was verified and still exists with the same size",
        _newest_backup_gauge(lambda b: b.verified),
    ),
    "etcd_manager_last_verified_backup_timestamp_seconds": (
        "time of the newest verified backup that still exists, or 0 if there is none",
        _cluster_gauge(lambda v: _to_unix_seconds(v.maintenance.verified_backup_at)),
    ),
    "etcd_manager_copied_backup_timestamp_seconds": (
        "time of the newest backup in the secondary store, or 0 if unknown",
        _secondary_store_gauge(lambda c: _to_unix_seconds(c.newest_at)),
    ),
    "etcd_manager_copies_missing": (
        "number of backups missing from the secondary store",
        _secondary_store_gauge(lambda c: c.missing_backups),
    ),
    "etcd_manager_spooled_backups": (
        "number of backups spooled on this machine and waiting for upload to the store",
        lambda p: len(p.spool.spooled),
    ),
    "etcd_manager_last_drill_timestamp_seconds": (
        "time of the last restore drill, or 0 if unknown",
        lambda p: _to_unix_seconds(p.drill.at if p.drill is not None else None),
    ),
    "etcd_manager_last_proven_restore_timestamp_seconds": (
        "time of the last drill that matched the live cluster at the newest recorded revision, or 0 if unknown",
        lambda p: _to_unix_seconds(p.drill.proven_at if p.drill is not None else None),
    ),
    "etcd_manager_last_drill_ok": (
        "whether the last restore drill succeeded",
        lambda p: p.drill is not None and not p.drill.problem,
    ),
    "etcd_manager_store_up": (
        "whether the leader can reach the backup store",
        lambda p: p.leads and not p.news.error and (p.news.view is None or not p.news.view.store_away),
    ),
    "etcd_manager_paused": (
        "whether an operator has paused the leader",
        _cluster_gauge(lambda v: get_active_pause(v) is not None),
    ),
    "etcd_manager_waits": (
        "number of conditions that the leader is waiting for; the status subcommand lists them",
        lambda p: (
            len(p.news.decision.remarks) + isinstance(p.news.decision.action, Wait)
            if p.leads and p.news.decision
            else 0.0
        ),
    ),
    "etcd_manager_loop_last_success_timestamp_seconds": (
        "time of the leader's last successful reconcile pass",
        lambda p: p.news.view.now.timestamp() if p.leads and p.news.view is not None and not p.news.error else 0.0,
    ),
}

DISK_FREE = (
    "etcd_manager_disk_free_bytes",
    "free space on the file systems that hold the etcd data and TMPDIR",
    ("path",),
)
CLUSTER_ID = (
    "etcd_manager_cluster_id_info",
    "cluster ID of the local etcd and the manager's cluster token, as labels; always 1",
    ("cluster_id", "token"),
)
CERTIFICATES = (
    "etcd_manager_certificate_expiry_timestamp_seconds",
    "expiry time of each certificate that this manager uses",
    ("path", "role"),
)
PROBLEMS = ("etcd_manager_problem", "each problem in the leader's verdict, as labels; always 1", ("code", "severity"))
VERSIONS = (
    "etcd_manager_version_info",
    "desired etcd version from the spec and the version of the local etcd, as labels; always 1",
    ("wanted", "running"),
)


def register_gauges(metrics: Metrics, picture: Callable[[], ObservedState | None]) -> None:
    """Register the gauges, which are 0 until the first observation.

    `picture` is a callback that returns the latest observed state. The gauges call it at scrape time.
    """
    for name, (text, read) in GAUGES.items():
        metrics.gauge(name, text).set_function(_bind(read, picture))


def _bind(read: GaugeReader, picture: Callable[[], ObservedState | None]) -> Callable[[], float]:
    return lambda: read(state) if (state := picture()) is not None else 0.0


class LabelledGauges:
    """Gauges that carry information in their labels and are reset whenever that information changes."""

    def __init__(self, metrics: Metrics) -> None:
        self._expiry, self._versions, self._cluster_id = (
            metrics.gauge(*definition) for definition in (CERTIFICATES, VERSIONS, CLUSTER_ID)
        )
        self._last_values: tuple[object, ...] = ()
        self._problems = metrics.gauge(*PROBLEMS)
        self._problem_labels: set[tuple[str, str]] = set()

    def update_problems(self, problems: Iterable[Problem]) -> None:
        """Export one series for each code and severity. A series that stays is never absent from a scrape."""
        labels = {(problem.code, problem.severity.name.lower()) for problem in problems}
        for added in labels - self._problem_labels:
            self._problems.labels(*added).set(1)
        for ended in self._problem_labels - labels:
            self._problems.remove(*ended)
        self._problem_labels = labels

    def update_labels(self, picture: ObservedState) -> None:
        """Update the gauges for the cluster ID, the etcd versions and the certificate expiry times.

        Unknown label values are exported as "".
        """
        etcd = _local_etcd_status(picture)
        view = picture.news.view
        desired_version = view.spec.etcd_version if view is not None and view.spec is not None else ""
        values = (desired_version, etcd.version, etcd.cluster_id, picture.cluster_token, picture.certificates)
        if values == self._last_values:
            return
        self._last_values = values
        for gauge in (self._expiry, self._versions, self._cluster_id):
            gauge.clear()
        self._versions.labels(desired_version, etcd.version).set(1)
        if etcd.cluster_id:
            self._cluster_id.labels(f"{etcd.cluster_id:x}", picture.cluster_token).set(1)
        for cert in picture.certificates:
            self._expiry.labels(cert.path, cert.role).set(cert.not_after.timestamp())


def all_metric_names() -> Iterator[str]:
    """Yield the exported name of every metric, including counters and histograms."""
    yield from GAUGES
    yield from (name for name, _, _ in (CERTIFICATES, VERSIONS, DISK_FREE, CLUSTER_ID, PROBLEMS, *HISTOGRAMS))
    yield from (f"{name}_total" for name, _, _ in COUNTERS)


def register_free_space_gauge(
    metrics: Metrics, picture: Callable[[], ObservedState | None], *, data_dir: str, scratch: str
) -> None:
    """Register the free-space gauge for the data directory and the directory for temporary files.

    The value for the data directory comes from the local member's last observation.
    """
    gauge = metrics.gauge(*DISK_FREE)
    gauge.labels(scratch).set_function(
        lambda: float(shutil.disk_usage(scratch).free) if strict_paths.is_dir(Path(scratch)) else 0.0
    )
    gauge.labels(data_dir).set_function(_bind(_member_gauge(lambda m: m.disk.free_bytes), picture))
