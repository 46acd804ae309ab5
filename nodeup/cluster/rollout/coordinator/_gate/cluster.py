"""The values and the terms that the checks of the health gate share. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from nodeup.cluster.rollout.coordinator._caches.node_index import NodeIndex
from nodeup.cluster.rollout.coordinator._caches.pod_index import PodIndex
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.cluster.rollout.objects.record import NodeStep, Rollout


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
    #: The node or the workload that has the problem. The other field is "".
    node: str = ""
    workload: str = ""
    #: The node of one of the workload's unready pods, if they are the problem.
    place: str = ""
    #: True if waiting cannot help.
    is_permanent: bool = False
    #: True if the workload merely has too few ready pods.
    lacks_pods: bool = False

    @property
    def key(self) -> tuple[str, ...]:
        """Identifies the problem over time. A DaemonSet's rolling update is a new problem on every node."""
        return (self.node, self.workload, self.place)


def list_disrupted(rollout: Rollout) -> set[str]:
    """Return the names of the active nodes that may be out of service."""
    return {node.name for node in rollout.active if node.step not in {NodeStep.REHEARSING, NodeStep.PREPARING}}


def was_changed(rollout: Rollout, nodes: NodeIndex, node: ClusterNode) -> bool:
    """Return True if a node's health is evidence about the rollout's change, because the node got it or tried it."""
    if (changed := rollout.health.changed.get(node.name)) is None or changed.uid != node.uid:
        return node.applied is not None and node.applied.rollout == rollout.id and not node.is_being_removed
    if (group := nodes.groups.get(node.group)) is not None:
        return changed.revision == group.target.revision
    return node.applied is not None and node.applied.revision == changed.revision


def is_established(node: ClusterNode, rollout: Rollout) -> bool:
    """Return False for a node that may be unhealthy merely because it is joining or leaving the cluster."""
    return not (node.is_being_removed or node.was_created_after(rollout.health.measured or rollout.started))
