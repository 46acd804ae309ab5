"""Record the state of the cluster before each change, with which the health gate compares it later. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from nodeup.cluster.rollout.coordinator._caches.pod_index import PodIndex
from nodeup.cluster.rollout.coordinator._gate.check import find_new_problems, list_node_problems, list_suspect_nodes
from nodeup.cluster.rollout.coordinator._gate.cluster import Cluster, list_disrupted
from nodeup.cluster.rollout.coordinator._gate.workloads import check_workloads, locate_unready_pods
from nodeup.cluster.rollout.objects.nodes import UNAVAILABLE_PROBLEMS, ClusterNode
from nodeup.cluster.rollout.objects.record import ChangedNode, GroupTarget, HealthRecord, Rollout, WatchedWorkload
from nodeup.spec.boot import Role

#: Limits for the size of the record. The first one covers the largest batch.
_MAX_CHANGED_NODES = 100
_MAX_WORKLOADS = 2000


def refresh_baseline(rollout: Rollout, cluster: Cluster, now: datetime) -> HealthRecord:
    """Measure the cluster if that is due, and forget the changed nodes that are being removed on purpose."""
    health = rollout.health
    nodes = cluster.nodes
    changed = {name: entry for name, entry in health.changed.items() if _is_watched(rollout, cluster, name)}
    unavailable = tuple(sorted(name for name, node in nodes.unhealthy.items() if not node.is_available))
    if health.is_resumed:
        health = replace(health, damaged_workloads=_list_damaged(replace(rollout, active=()), cluster))
        # The change of a worker does not explain why another node has failed in the meantime.
        if not health.follows_control_plane:
            health = replace(health, unavailable_nodes=tuple(name for name in unavailable if name not in changed))
    health = replace(health, changed=changed, is_resumed=False)
    if health.accepts_problems:
        for node in list_suspect_nodes(rollout, cluster):
            revision = "" if node.applied is None else node.applied.revision
            changed[node.name] = _describe(node, revision, list_node_problems(node, cluster.pods), cluster.pods)
        health = replace(health, measured=None, workloads={}, accepts_problems=False)
    if health.measured is not None:
        return health
    health = replace(health, measured=now)
    unready = locate_unready_pods(replace(rollout, health=health), cluster)
    return replace(
        health,
        unavailable_nodes=unavailable,
        unready_pods={name: len(places) for name, places in unready.items()},
    )


def start_batch(rollout: Rollout, cluster: Cluster, now: datetime) -> HealthRecord:
    """Forget the problems that are gone, so that they do not excuse new ones. The gate must be open."""
    if list_disrupted(rollout):
        return rollout.health
    health = rollout.health
    unready = locate_unready_pods(rollout, cluster)
    # A pod can fail some time after its node's change. But in a busy cluster, some workload is always short of pods.
    oldest = now - rollout.soak_time - rollout.health_timeout
    damaged = _list_damaged(rollout, cluster)
    workloads = {
        name: entry if name in damaged else _count_pods(name, cluster.pods, entry.since)
        for name, entry in health.workloads.items()
        if name in damaged or entry.since >= oldest
    }
    return replace(
        health,
        unavailable_nodes=tuple(name for name in health.unavailable_nodes if name in cluster.nodes.unhealthy),
        unready_pods={
            name: min(count, len(unready[name])) for name, count in health.unready_pods.items() if name in unready
        },
        workloads=workloads,
        damaged_workloads=damaged,
        has_lost_capacity=False,
    )


def record_workloads(health: HealthRecord, node: ClusterNode, pods: PodIndex, now: datetime) -> HealthRecord:
    """Record how many pods are ready in each workload that the drain or the change of a node could affect."""
    workloads = dict(health.workloads)
    for pod in pods.list_on_node(node.name):
        if pod.is_ready and pod.is_replica:
            before = workloads.pop(pod.workload, None) or _count_pods(pod.workload, pods, now)
            workloads[pod.workload] = replace(before, since=now)
    return replace(health, workloads=dict(list(workloads.items())[-_MAX_WORKLOADS:]))


def record_change(health: HealthRecord, node: ClusterNode, group: GroupTarget, pods: PodIndex) -> HealthRecord:
    """Record that a node is about to be changed. Whatever problems it has now, it must be available afterwards."""
    known = list_node_problems(node, pods) if node.is_available else node.problems
    known = tuple(problem for problem in known if problem not in UNAVAILABLE_PROBLEMS)
    entry = _describe(node, group.revision, known, pods)
    if (earlier := health.changed.get(node.name)) is not None and earlier.uid == node.uid:
        # The earlier change may have caused the other problems, so this one must fix them.
        entry = replace(
            entry,
            known_problems=tuple(problem for problem in known if problem in earlier.known_problems),
            daemon_sets=tuple(sorted({*entry.daemon_sets, *earlier.daemon_sets})),
            is_retry=True,
        )
    others = {name: item for name, item in health.changed.items() if name != node.name}
    return replace(
        health, changed={**_drop_oldest(others), node.name: entry}, follows_control_plane=group.role is not Role.NODE
    )


def _count_pods(workload: str, pods: PodIndex, since: datetime) -> WatchedWorkload:
    return WatchedWorkload(ready=pods.ready[workload], unready=pods.total[workload] - pods.ready[workload], since=since)


def _list_damaged(rollout: Rollout, cluster: Cluster) -> tuple[str, ...]:
    return tuple(sorted({problem.workload for problem in check_workloads(rollout, cluster)}))


def _describe(node: ClusterNode, revision: str, known_problems: tuple[str, ...], pods: PodIndex) -> ChangedNode:
    critical = {pod.workload for pod in pods.list_on_node(node.name) if pod.is_critical}
    return ChangedNode(
        uid=node.uid,
        group=node.group,
        revision=revision,
        known_problems=known_problems,
        was_cordoned=node.is_being_removed,
        daemon_sets=tuple(sorted(name for name in critical if name.startswith("DaemonSet "))),
    )


def _is_watched(rollout: Rollout, cluster: Cluster, name: str) -> bool:
    """Return False for a changed node whose deletion must not stop the rollout."""
    health = rollout.health
    entry = rollout.health.changed[name]
    if (node := cluster.nodes.find(name, entry.uid)) is None:
        return not health.is_resumed and health.measured is not None
    is_leaving = node.is_scaling_down or (node.is_being_removed and not entry.was_cordoned)
    # An unhealthy node may be leaving because the change broke it.
    return not is_leaving or bool(find_new_problems(rollout, node, cluster))


def _drop_oldest(changed: Mapping[str, ChangedNode]) -> Mapping[str, ChangedNode]:
    """Make room for one entry. The gate still checks a node without an entry, but excuses none of its problems."""
    if len(changed) < _MAX_CHANGED_NODES:
        return changed
    oldest = next((name for name, entry in changed.items() if not entry.known_problems), None)
    return {name: entry for name, entry in changed.items() if name != oldest}
