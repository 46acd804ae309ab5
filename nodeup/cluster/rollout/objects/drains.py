"""Decide whether the drain of a node has finished, for rollouts and for the removal of a node. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta

from agents.kube.pods import DrainProgress
from agents.values._counts import count_of
from nodeup.cluster.rollout.objects.nodes import LOST_AFTER, ClusterNode

#: A kubelet that restarts, or that loses its API server, is NotReady for less time than this.
_DOWN_AFTER = timedelta(minutes=1)


def find_drain_obstacle(drain: DrainProgress, node: ClusterNode, now: datetime) -> str:
    """Return what a drain is waiting for, or "" if it has finished.

    Only a working kubelet can confirm that a pod has stopped, so a node that is down needs only the evictions. Once the
    node is lost, Kubernetes itself deletes its pods without regard to their disruption budgets.
    """
    downtime = timedelta() if node.not_ready_since is None else now - node.not_ready_since
    if downtime >= LOST_AFTER or (downtime >= _DOWN_AFTER and drain.is_evicted):
        return ""
    if drain.is_complete and (mounted := node.volumes_in_use - drain.kept_volumes) > 0:
        volumes = count_of(mounted, "volume")
        return f"waiting for the kubelet to unmount {volumes}, which the Node lists in status.volumesInUse"
    return drain.message
