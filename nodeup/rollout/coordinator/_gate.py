"""The cluster's health gate, which must be open before every disruption and before a rollout completes. No I/O.

The gate compares the cluster with its state before the rollout, so that an older problem does not prevent the rollout
that fixes it. It is open if all of these hold:

1. No node that the rollout changed was deleted, or has a problem that it did not have before its change.
2. If the latest change was to the control plane, on which every node depends, no other node has become unavailable.
3. No critical workload has more unready pods than before.
4. Every workload with pods on a recent batch has as many ready pods as before, or as many as it now asks for.

A new rollout or a resumed one keeps the earlier state. It must be able to repair the damage, so it first retries the
changed nodes that need an update again (see `list_retries`). Until then, the gate excuses those nodes, and the
workloads that were already damaged. No other worker is touched before the gate is fully open.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from nodeup.rollout.coordinator._pod_index import PodIndex
from nodeup.rollout.coordinator.node_index import NodeIndex
from nodeup.rollout.objects.nodes import ClusterNode, has_configuration
from nodeup.rollout.objects.record import ChangedNode, NodeStep, Rollout
from nodeup.spec.boot import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """The state of the cluster that the gate judges."""

    nodes: NodeIndex
    pods: PodIndex = field(default_factory=PodIndex)
    #: The number of replicas that a workload asks for. It is looked up only for `list_doubtful_workloads`.
    replicas: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One reason that the gate is closed."""

    message: str
    #: The node that has the problem, or "" for the problem of a workload.
    node: str = ""
    #: True if waiting cannot help.
    is_permanent: bool = False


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
    problems += (problem for name, problem in check_workloads(rollout, cluster) if name not in damaged)
    return tuple(problems)


def check_workloads(rollout: Rollout, cluster: Cluster) -> Iterator[tuple[str, Problem]]:
    """Yield each workload that is worse off than before, with its problem."""
    # The pods that a batch has just evicted may have no place to go until its nodes are back.
    if list_disrupted(rollout):
        return
    health, pods = rollout.health, cluster.pods
    unready = count_unready_pods(rollout, cluster, include_bound=health.follows_control_plane)
    for name, count in sorted(unready.items()):
        if count > health.unready_pods.get(name, 0):
            yield name, Problem(message=f"{name} is critical and has {count} pod(s) that are not ready")
    for name in _list_short_workloads(rollout, pods):
        before = health.workloads[name].ready
        if pods.ready[name] < (expected := min(before, cluster.replicas.get(name, before))):
            yield name, Problem(message=f"{name} has {pods.ready[name]} of {expected} pods ready")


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
    problems, changed = list_node_problems(node, cluster.pods), rollout.health.changed.get(node.name)
    if changed is None or changed.uid != node.uid:
        return problems
    # A DaemonSet that has all the pods that it asks for no longer targets the node.
    missing = (
        f"{name} has no pod"
        for name in _list_missing_pods(node.name, changed, cluster.pods)
        if cluster.pods.total[name] < cluster.replicas.get(name, math.inf)
    )
    return (*(problem for problem in problems if problem not in changed.known_problems), *missing)


def list_suspect_nodes(rollout: Rollout, cluster: Cluster) -> list[ClusterNode]:
    """Return the nodes that the rollout changed and that have any problem, new or old."""
    nodes, changed = cluster.nodes, rollout.health.changed
    names = list_troubled_nodes(cluster) | {
        name for name in changed if _list_missing_pods(name, changed[name], cluster.pods)
    }
    return [node for name in sorted(names) if (node := nodes.get(name)) and was_changed(rollout, nodes, node)]


def was_changed(rollout: Rollout, nodes: NodeIndex, node: ClusterNode) -> bool:
    """Return True if a node's health is evidence about the rollout's change, because the node got it or tried it."""
    if (changed := rollout.health.changed.get(node.name)) is None or changed.uid != node.uid:
        return node.applied is not None and node.applied.rollout == rollout.id and not node.is_being_removed
    if (group := nodes.groups.get(node.group)) is not None:
        return changed.revision == group.target.revision
    return node.applied is not None and node.applied.revision == changed.revision


def count_unready_pods(rollout: Rollout, cluster: Cluster, *, include_bound: bool = True) -> Counter[str]:
    """Count the unready pods of each critical workload, except on nodes whose state explains them."""
    disrupted = list_disrupted(rollout)

    def is_counted(name: str) -> bool:
        node = cluster.nodes.get(name)
        return node is not None and node.is_available and _is_established(node, rollout) and name not in disrupted

    return Counter(
        pod.workload
        for pod in cluster.pods.unready.values()
        if pod.is_critical
        and (include_bound or not pod.is_bound_to_node)
        and (is_counted(pod.node) if pod.node else not pod.is_bound_to_node)
    )


def list_doubtful_workloads(rollout: Rollout, pods: PodIndex) -> set[str]:
    """Return the workloads that lack pods, unless they now ask for fewer."""
    missing = (_list_missing_pods(name, changed, pods) for name, changed in rollout.health.changed.items())
    return set(_list_short_workloads(rollout, pods)).union(*missing)


def list_disrupted(rollout: Rollout) -> set[str]:
    """Return the names of the active nodes that may be out of service."""
    return {node.name for node in rollout.active if node.step not in {NodeStep.REHEARSING, NodeStep.PREPARING}}


def _list_missing_pods(node: str, changed: ChangedNode, pods: PodIndex) -> list[str]:
    return [name for name in changed.daemon_sets if not pods.has_pod(node, name)]


def _list_short_workloads(rollout: Rollout, pods: PodIndex) -> list[str]:
    """Return the affected workloads that have fewer ready pods than before, once no node is disrupted any more."""
    if list_disrupted(rollout):
        return []
    return [name for name, before in rollout.health.workloads.items() if pods.ready[name] < before.ready]


def _check_changed_nodes(rollout: Rollout, cluster: Cluster, *, excused: Collection[str]) -> Iterator[Problem]:
    nodes, disrupted = cluster.nodes, list_disrupted(rollout)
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
        is_watched = name not in excused and _is_established(node, rollout) and not was_changed(rollout, nodes, node)
        if is_watched and not node.is_available:
            yield Problem(message=f"node {name} is unavailable since the control plane changed", node=name)


def _is_established(node: ClusterNode, rollout: Rollout) -> bool:
    """Return False for a node that may be unhealthy merely because it is joining or leaving the cluster."""
    return not (node.is_being_removed or node.was_created_after(rollout.health.measured or rollout.started))
