"""Index the Nodes by what a rollout needs to know, so that no decision has to read every Node. No I/O."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from nodeup.cluster.rollout.coordinator.progress import order_groups
from nodeup.cluster.rollout.objects.nodes import ClusterNode, is_up_to_date
from nodeup.cluster.rollout.objects.record import GroupTarget, Rollout
from nodeup.spec.boot import Role


@dataclass(slots=True, kw_only=True)
class GroupNodes:
    """The nodes of one instance group of the rollout."""

    target: GroupTarget
    size: int = 0
    #: The sorted names of the available nodes that need the rollout.
    outdated: list[str] = field(default_factory=list)
    #: The nodes that are not Ready, have no network or are being scaled down.
    not_ready: dict[str, ClusterNode] = field(default_factory=dict)
    #: The nodes whose agents do not support rollouts.
    unsupported: dict[str, ClusterNode] = field(default_factory=dict)
    #: The nodes whose configuration the plan did not see, such as one from a later `kops update cluster`.
    unplanned: dict[str, ClusterNode] = field(default_factory=dict)


class NodeIndex:
    """The Nodes of a cluster, classified against the targets of one rollout."""

    def __init__(self, rollout: Rollout, nodes: Iterable[ClusterNode] = ()) -> None:
        self._rollout = rollout
        self._nodes: dict[str, ClusterNode] = {}
        #: The groups of the rollout, in the order in which they are updated.
        self.groups = {target.name: GroupNodes(target=target) for target in order_groups(rollout.groups)}
        #: All control-plane nodes, including those whose group is not part of the rollout.
        self.control_planes: dict[str, ClusterNode] = {}
        #: All nodes that have an abnormal condition.
        self.unhealthy: dict[str, ClusterNode] = {}
        #: The nodes that something else has taken out of service, except those that are being scaled down.
        self.cordoned: dict[str, ClusterNode] = {}
        #: The last state of the Nodes that were deleted since the record was last decided, by UID.
        self.deleted: dict[str, ClusterNode] = {}
        for node in nodes:
            self.update(node.name, node)

    def __iter__(self) -> Iterator[ClusterNode]:
        return iter(self._nodes.values())

    def __getitem__(self, name: str) -> ClusterNode:
        return self._nodes[name]

    def get(self, name: str) -> ClusterNode | None:
        """Return a Node, or None if there is none with this name."""
        return self._nodes.get(name)

    def find(self, name: str, uid: str) -> ClusterNode | None:
        """Return a Node, or None if it was deleted or replaced by another Node with the same name."""
        node = self._nodes.get(name)
        return node if node is not None and node.uid == uid else None

    def needs_update(self, node: ClusterNode) -> bool:
        """Return True if the node is in a group of the rollout, is covered by its plan and is not up to date."""
        if (group := self.groups.get(node.group)) is None or not _is_planned(node, group.target):
            return False
        return not is_up_to_date(node, group.target, self._rollout)

    def update(self, name: str, node: ClusterNode | None) -> None:
        """Record the new state of a Node. None means that it was deleted."""
        if (old := self._nodes.pop(name, None)) is not None:
            self._remove(old)
            if node is None or node.uid != old.uid:
                self.deleted[old.uid] = old
        if node is not None:
            self._nodes[name] = node
            self._add(node)
            if node.is_being_removed and not node.is_scaling_down:
                self.cordoned[name] = node

    def _add(self, node: ClusterNode) -> None:
        group = self.groups.get(node.group)
        if node.is_control_plane or (group is not None and group.target.role is Role.CONTROL_PLANE):
            self.control_planes[node.name] = node
        if node.problems:
            self.unhealthy[node.name] = node
        if group is None:
            return
        group.size += 1
        if node.applied is None:
            group.unsupported[node.name] = node
        elif not _is_planned(node, group.target):
            group.unplanned[node.name] = node
        if not node.is_available or node.is_scaling_down:
            group.not_ready[node.name] = node
        elif self.needs_update(node):
            insort(group.outdated, node.name)

    def _remove(self, node: ClusterNode) -> None:
        self.control_planes.pop(node.name, None)
        self.unhealthy.pop(node.name, None)
        self.cordoned.pop(node.name, None)
        if (group := self.groups.get(node.group)) is None:
            return
        group.size -= 1
        group.unsupported.pop(node.name, None)
        group.unplanned.pop(node.name, None)
        if group.not_ready.pop(node.name, None) is None and self.needs_update(node):
            del group.outdated[bisect_left(group.outdated, node.name)]


def _is_planned(node: ClusterNode, group: GroupTarget) -> bool:
    if node.applied is None:
        return False
    return not group.source_revisions or node.applied.revision in {group.revision, *group.source_revisions}
