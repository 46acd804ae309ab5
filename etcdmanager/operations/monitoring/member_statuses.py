"""Collect the leader's report and the members' own status, from which `members --safe-to-stop` decides."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime

from agents.errors import AccessError, AgentError, SpecError, TransientError
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.operations.maintenance.membership_safety import (
    SafetyAdvice,
    check_safe_to_stop_combined,
    is_report_outdated,
)
from etcdmanager.operations.target.etcd_clients import (
    AnyEtcdClientFactory,
    EtcdClientFactory,
    find_upstream_client_factory,
    query_live_members,
)
from etcdmanager.operations.target.latest_report import read_latest_report
from etcdmanager.operations.target.node_config import load_config_for_target
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.recorder import require_managed_store


def check_member_can_stop(find_cluster: Callable[[], Target], etcd: str, name: str) -> tuple[SafetyAdvice, str]:
    """Return whether a member can be stopped, and a hint if no current report was available.

    `find_cluster` raises SpecError if no cluster is selected. On a control-plane node the etcd members are also queried
    directly, because an upstream leader writes no status report to the store.
    """
    leader_report, direct_report, query_error = _collect_reports(find_cluster, etcd)
    now = datetime.now(UTC)
    hint = ""
    if direct_report is None and (leader_report is None or is_report_outdated(leader_report, now)):
        hint = query_error or "run this as root on a control-plane node, where etcd can be queried directly"
    return check_safe_to_stop_combined(leader_report, direct_report, name, now), hint


def _collect_reports(
    find_cluster: Callable[[], Target], etcd: str
) -> tuple[ClusterReport | None, ClusterReport | None, str]:
    """Return the leader's report, the report from querying etcd directly, and the reason if that query failed.

    A report that is unavailable is None.
    """
    try:
        target = find_cluster()
    except SpecError:
        # Neither the command line nor this machine's configuration names a store, as is normal on a node that runs the
        # upstream agents.
        upstream_clients = find_upstream_client_factory(etcd)
        if upstream_clients is None:
            raise
        return None, *_query_members(upstream_clients, etcd)
    require_managed_store(target.store, instead="use etcdctl endpoint health --cluster")
    direct_report, query_error = _query_local_cluster(target)
    try:
        return read_latest_report(target), direct_report, query_error
    except AccessError, TransientError:
        if direct_report is None:
            raise
        return None, direct_report, query_error


def _query_local_cluster(target: Target) -> tuple[ClusterReport | None, str]:
    """Like `_query_members`, but return `(None, "")` if this machine's etcd cluster is not the target cluster."""
    try:
        config = load_config_for_target(target)
        return (None, "") if config is None else _query_members(EtcdClientFactory(config), target.etcd)
    except AgentError as error:
        return None, f"cannot query the etcd members directly: {error}"


def _query_members(clients: AnyEtcdClientFactory, etcd: str) -> tuple[ClusterReport | None, str]:
    """Query the etcd members directly, and return their report and the reason if the query failed."""
    try:
        report, _ = asyncio.run(query_live_members(clients, etcd=etcd, now=datetime.now(UTC), writes=True))
    except AgentError as error:
        return None, f"etcd on this machine is not responding: {error}"
    return report, ""
