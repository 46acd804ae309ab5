"""The health gate's checks of workloads. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime, timedelta

from agents.values._counts import count_of
from nodeup.cluster.rollout.coordinator._caches.pod_index import PodIndex
from nodeup.cluster.rollout.coordinator._gate.cluster import (
    Cluster,
    Problem,
    is_established,
    list_disrupted,
    was_changed,
)
from nodeup.cluster.rollout.objects.record import Rollout

#: A pod that is created this soon after a drain or a change may replace one that they ended. Later pods come from
#: deployments and autoscaling, and a busy cluster always has some that are starting.
_REPLACEMENT_WINDOW = timedelta(minutes=2)


def check_workloads(rollout: Rollout, cluster: Cluster) -> Iterator[Problem]:
    """Yield a problem for each workload that is worse off than before."""
    health = rollout.health
    pods = cluster.pods
    yield from _check_pods_on_changed_nodes(rollout, cluster)
    # The pods that a batch has just evicted may have no place to go until its nodes are back.
    if list_disrupted(rollout):
        return
    for name, places in sorted(
        locate_unready_pods(rollout, cluster, include_bound=health.follows_control_plane).items()
    ):
        if len(places) > health.unready_pods.get(name, 0):
            message = f"{name} is critical and has {count_of(len(places), 'pod that is', 'pods that are')} not ready"
            yield Problem(message=message, workload=name, place=min(places))
    for name in list_short_workloads(rollout, pods):
        before = health.workloads[name].ready
        if pods.ready[name] < (expected := min(before, cluster.replicas.get(name, before))):
            message = f"{name} has {pods.ready[name]} of {count_of(expected, 'pod')} ready"
            yield Problem(message=message, workload=name, lacks_pods=True)


def locate_unready_pods(rollout: Rollout, cluster: Cluster, *, include_bound: bool = True) -> dict[str, list[str]]:
    """Return the nodes of each critical workload's unready pods, except the nodes whose state explains them."""
    disrupted = list_disrupted(rollout)
    places = defaultdict(list)

    def is_counted(name: str) -> bool:
        node = cluster.nodes.get(name)
        return node is not None and node.is_available and is_established(node, rollout) and name not in disrupted

    for pod in cluster.pods.unready.values():
        is_relevant = pod.is_critical and (include_bound or not pod.is_bound_to_node)
        if is_relevant and (is_counted(pod.node) if pod.node else not pod.is_bound_to_node):
            places[pod.workload].append(pod.node)
    return places


def list_short_workloads(rollout: Rollout, pods: PodIndex) -> list[str]:
    """Return the watched workloads that have fewer ready pods than before, once no node is disrupted any more."""
    if list_disrupted(rollout):
        return []
    return [name for name, before in rollout.health.workloads.items() if pods.ready[name] < before.ready]


def _check_pods_on_changed_nodes(rollout: Rollout, cluster: Cluster) -> Iterator[Problem]:
    """Check the pods that show whether a workload runs with the change.

    A drained canary is empty, so these are often the pods that the next drain evicts. The total number of ready pods
    does not show their failure while that drain lasts, or if an autoscaler adds replicas elsewhere.
    """
    watched = rollout.health.workloads
    disrupted = list_disrupted(rollout)
    nodes = cluster.nodes
    unready = [pod for pod in cluster.pods.unready.values() if pod.workload in watched]
    # A pod may be unready only because it needs another one, which can run nowhere but on the drained node.
    if disrupted and any(not pod.node for pod in unready):
        return
    places = defaultdict(list)
    for pod in unready:
        is_recent = (
            pod.created and datetime.fromisoformat(pod.created) > watched[pod.workload].since + _REPLACEMENT_WINDOW
        )
        node = None if is_recent or pod.node in disrupted else nodes.get(pod.node)
        if node is not None and was_changed(rollout, nodes, node):
            places[pod.workload].append(pod.node)
    for name, found in sorted(places.items()):
        if len(found) > watched[name].unready:
            yield Problem(message=f"{name} has a pod on node {min(found)} that is not ready", workload=name)
