"""Find the most recent status report of a cluster, and decide whether it describes the present.

On a control-plane node whose manager is the leader, this is the local manager's report, which is a second old.
Otherwise it is the report in the store. If the store is unreachable, only the local manager's report is available,
which is enough for `status`. An upstream manager does not write reports, so while one is the leader, a control-plane
node queries the etcd members directly.

When machines die, the last report still shows a healthy cluster. It is marked as stale once the leader's lock expires,
or sooner if this node's manager sees that its etcd no longer serves. The leader's second document, the summary for
restores (`LeaderReport`), shares that verdict.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from agents.clock import SystemClock
from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.errors import AccessError, AgentError, NotFoundError, TransientError
from agents.host.local import LocalHost
from agents.service.status import get_status_path
from etcdmanager.config.spec import ManagerConfig, manager_unit_name
from etcdmanager.daemon.status.liveness import check_report_against_lock, wait_for_late_renewal
from etcdmanager.daemon.status.read import QUERIED_DIRECTLY, ClusterReport, parse_report, read_report
from etcdmanager.operations.target.node_config import load_config_for_target
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.member_health import LeaderReport

_HTTP_TIMEOUT = timedelta(seconds=1)
#: A running manager rewrites its status file every ten seconds.
_LOCAL_STALE_AFTER = timedelta(seconds=30)
_MAX_STATUS_BYTES = 4 << 20
#: The two documents of one publication are dated at most this far apart.
_SAME_PUBLICATION = timedelta(seconds=1)


def read_latest_report(target: Target) -> ClusterReport:
    """Return the most recent status report that is available on this machine.

    Errors from `read_report` propagate, unless the store is unavailable and this node's manager is the leader.
    """
    local_report = read_local_report(target)
    local = None
    if local_report is not None and local_report.cluster.phase:
        local = replace(local_report, leader=local_report.told_by)
        if (local.age(datetime.now(UTC)) or timedelta()) > _LOCAL_STALE_AFTER:
            local = replace(local, refuted=f"{local.told_by} has stopped updating its status")
    try:
        stored = read_report(target.store, target.etcd)
    except TransientError, AccessError, NotFoundError:
        if local is None:
            raise
        return local
    if local_report is not None and local_report.leader and not local_report.is_stale(datetime.now(UTC)):
        return _query_members_directly(target, leader=local_report.leader, stored=stored)
    stored = check_report_against_lock(target.store, stored)
    if stored.upstream is not None and (local is None or local.refuted):
        return stored
    if local is None or local.told_at is None or (stored.told_at is not None and stored.told_at >= local.told_at):
        return replace(stored, refuted=_find_contradiction(stored, local_report) or stored.refuted)
    # If the local manager reported after the leader lock expired, the manager is still alive and merely cannot write to
    # the store.
    lost = stored.leader_lost and stored.led_until is not None and local.told_at <= stored.led_until
    leader = "" if lost else stored.leader or local.leader
    return replace(
        local, created=stored.created, leader=leader, led_until=stored.led_until, pause=stored.pause, leader_lost=lost
    )


def read_judged_report(target: Target) -> ClusterReport:
    """Return the last report of this project's managers, judged by the same evidence as in `status`.

    Errors from `read_report` propagate. The check takes up to 80 seconds if the leader lock has just expired.
    """
    report = read_latest_report(target)
    if (offset := wait_for_late_renewal(target.store, report, SystemClock())) is not None:
        report = replace(read_latest_report(target), clock_offset=offset)
    if report.upstream is None and report.told_by != QUERIED_DIRECTLY:
        return report
    return replace(read_report(target.store, target.etcd), refuted="upstream etcd-manager is the leader")


def is_summary_outdated(summary: LeaderReport, status: ClusterReport | None, now: datetime) -> bool:
    """Return whether the judged status shows that the summary is out of date. A missing status shows nothing."""
    if status is None or status.told_at is None:
        return False
    if status.leader_lost:
        return True
    if summary.reported_at - status.told_at > _SAME_PUBLICATION:
        return False
    if status.is_stale(now):
        return True
    # On the leader's machine, the status is a few seconds ahead of the store.
    has_lost_data = summary.has_quorum and status.cluster.phase == "NoCluster"
    return has_lost_data and status.told_at > summary.reported_at


def _find_contradiction(stored: ClusterReport, local: ClusterReport | None) -> str:
    """Return a warning if the stored report shows this node's etcd as serving but it has since stopped, or else ""."""
    if local is None or local.is_author_serving or local.told_at is None or stored.told_at is None:
        return ""
    was_serving = any(member.name == local.told_by for member in stored.cluster.serving_members)
    return f"{local.told_by} is no longer serving clients" if was_serving and local.told_at > stored.told_at else ""


def _query_members_directly(target: Target, *, leader: str, stored: ClusterReport) -> ClusterReport:
    """Build a report by querying the etcd members directly, falling back to `stored` if that fails."""
    from etcdmanager.operations.target.etcd_clients import EtcdClientFactory, query_live_members

    config = load_config_for_target(target)
    if config is None:
        return stored
    try:
        report, _ = asyncio.run(
            query_live_members(EtcdClientFactory(config), etcd=target.etcd, now=datetime.now(UTC), leader=leader)
        )
    except AgentError:
        return stored
    return replace(report, created=stored.created, pause=stored.pause)


def read_local_report(target: Target) -> ClusterReport | None:
    """Return the status of this node's manager, or None if the node has no manager for the target cluster."""
    config = value_or_none(try_observe(lambda: load_config_for_target(target)))
    if config is None:
        return None
    where = f"the status of {manager_unit_name(config.cluster_name)}"
    return value_or_none(try_observe(lambda: parse_report(_fetch_local_status(config), where=where, etcd=target.etcd)))


def _fetch_local_status(config: ManagerConfig) -> bytes:
    """Read the local manager's status over HTTP if possible, or else from its file (up to ten seconds old)."""
    if config.etcd_manager_metrics_port:
        from agents.net.http import fetch_local_url

        with suppress(TransientError):
            return fetch_local_url(
                f"http://127.0.0.1:{config.etcd_manager_metrics_port}/status",
                within=_HTTP_TIMEOUT,
                at_most_bytes=_MAX_STATUS_BYTES,
            )
    return LocalHost().read(config.status_file or get_status_path(manager_unit_name(config.cluster_name)))
