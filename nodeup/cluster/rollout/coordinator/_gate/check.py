"""The cluster's health gate, which must be open before every disruption and before a rollout completes. No I/O.

The gate compares the cluster with its state before the rollout, so that an older problem does not prevent the rollout
that fixes it. It is open if all of these hold:

1. No node that the rollout changed was deleted, or has a problem that it did not have before its change.
2. If the latest change was to the control plane, on which every node depends, no other node has become unavailable.
3. No critical workload has more unready pods than before.
4. Every workload with pods on a recent batch has as many ready pods as before, or as many as it now asks for.
   Its pods on changed nodes are ready too.

A new rollout or a resumed one keeps the earlier state. It must be able to repair the damage, so it first retries the
changed nodes that need an update again (see `list_retries`). Until then, the gate excuses those nodes, and the
workloads that were already damaged. No other worker is touched before the gate is fully open.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator

from nodeup.cluster.rollout.coordinator._caches.node_index import NodeIndex
from nodeup.cluster.rollout.coordinator._caches.pod_index import PodIndex
from nodeup.cluster.rollout.coordinator._gate.cluster import (
    Cluster,
    Problem,
    is_established,
    list_disrupted,
    was_changed,
)
from nodeup.cluster.rollout.coordinator._gate.workloads import check_workloads, list_short_workloads
from nodeup.cluster.rollout.objects.nodes import ClusterNode, has_configuration
from nodeup.cluster.rollout.objects.record import ChangedNode, NodeStep, Rollout
from nodeup.spec.boot import Role


def find_problems(rollout: Rollout, cluster: Cluster) -> tuple[Problem, ...]:
    """Return why the gate is closed. The result is empty if it is open."""
    nodes = cluster.nodes
    is_retrying = all(
        node.name in rollout.health.changed or node.name in nodes.control_planes
        for node in rollout.active
        if node.step is not NodeStep.REHEARSING
    )
    retries = {node.name for node in list_retries(rollout, nodes)} if is_retrying else set()
    problems = [*_check_changed_nodes(rollout, cluster, excused=retries)]
    if not any(nodes.groups[nodes[name].group].target.role is not Role.NODE for name in retries):
        problems += _check_other_nodes(rollout, nodes)
    damaged = rollout.health.damaged_workloads if retries else ()
    problems += (problem for problem in check_workloads(rollout, cluster) if problem.workload not in damaged)
    return tuple(problems)


def list_retries(rollout: Rollout, nodes: NodeIndex) -> list[ClusterNode]:
    """Return the changed nodes that need an update again, because their change failed or the target is a new one."""
    found = (nodes.find(name, entry.uid) for name, entry in rollout.health.changed.items())
    return [
        node
        for node in found
        if node and nodes.needs_update(node) and node.uid not in rollout.failed_repairs and not node.is_scaling_down
    ]


def list_node_problems(node: ClusterNode, pods: PodIndex) -> tuple[str, ...]:
    """Return a node's abnormal conditions, and its DaemonSet pods and static pods that are not ready."""
    unready = {pod.workload for pod in pods.list_on_node(node.name) if pod.is_bound_to_node and not pod.is_ready}
    return (*node.problems, *(f"{workload} is not ready" for workload in sorted(unready)))


def list_troubled_nodes(cluster: Cluster) -> set[str]:
    """Return the names of the nodes that have any problem."""
    return cluster.nodes.unhealthy.keys() | {pod.node for pod in cluster.pods.unready.values() if pod.is_bound_to_node}


def find_new_problems(rollout: Rollout, node: ClusterNode, cluster: Cluster) -> tuple[str, ...]:
    """Return the problems that a node did not have before the rollout changed it."""
    problems = list_node_problems(node, cluster.pods)
    changed = rollout.health.changed.get(node.name)
    if changed is None or changed.uid != node.uid:
        return problems
    # A DaemonSet that has all the pods that it asks for no longer targets the node.
    missing = (
        f"{name} has no pod"
        for name in _list_missing_pods(node.name, changed, cluster.pods)
        if cluster.pods.total[name] < cluster.replicas.get(name, math.inf)
    )
    # A remediation controller cordons a node for problems that the gate cannot see.
    is_rejected = node.name == rollout.health.unsoaked_node and node.is_being_removed and not changed.was_cordoned
    rejected = ("something else has cordoned it",) if is_rejected and not node.is_scaling_down else ()
    return (*(problem for problem in problems if problem not in changed.known_problems), *missing, *rejected)


def list_suspect_nodes(rollout: Rollout, cluster: Cluster) -> list[ClusterNode]:
    """Return the nodes that the rollout changed and that may have a problem, new or old."""
    nodes = cluster.nodes
    changed = rollout.health.changed
    names = list_troubled_nodes(cluster) | {
        name for name in changed if _list_missing_pods(name, changed[name], cluster.pods)
    }
    names.add(rollout.health.unsoaked_node)
    return [node for name in sorted(names) if (node := nodes.get(name)) and was_changed(rollout, nodes, node)]


def list_doubtful_workloads(rollout: Rollout, pods: PodIndex) -> set[str]:
    """Return the workloads that lack pods, unless they now ask for fewer."""
    missing = (_list_missing_pods(name, changed, pods) for name, changed in rollout.health.changed.items())
    return set(list_short_workloads(rollout, pods)).union(*missing)


def _list_missing_pods(node: str, changed: ChangedNode, pods: PodIndex) -> list[str]:
    return [name for name in changed.daemon_sets if not pods.has_pod(node, name)]


def _check_changed_nodes(rollout: Rollout, cluster: Cluster, *, excused: Collection[str]) -> Iterator[Problem]:
    nodes = cluster.nodes
    disrupted = list_disrupted(rollout)
    for name, changed in rollout.health.changed.items():
        if nodes.find(name, changed.uid) is None:
            yield Problem(message=f"node {name} was deleted after its change", node=name, is_permanent=True)
    for node in list_suspect_nodes(rollout, cluster):
        group = nodes.groups.get(node.group)
        # A node is expected to be down until it reports its new configuration.
        is_updating = node.name in disrupted and not (group and has_configuration(node, group.target, rollout))
        if not is_updating and node.name not in excused and (problems := find_new_problems(rollout, node, cluster)):
            yield Problem(message=f"node {node.name} is unhealthy: {', '.join(problems)}", node=node.name)


def _check_other_nodes(rollout: Rollout, nodes: NodeIndex) -> Iterator[Problem]:
    if not rollout.health.follows_control_plane:
        return
    excused = {*rollout.health.unavailable_nodes, *rollout.health.changed, *list_disrupted(rollout)}
    for name, node in sorted(nodes.unhealthy.items()):
        is_watched = name not in excused and is_established(node, rollout) and not was_changed(rollout, nodes, node)
        if is_watched and not node.is_available:
            yield Problem(message=f"node {name} is unavailable since the control plane changed", node=name)
