"""Decide which nodes may start, and whether a node that has started may be disrupted. No I/O.

These rules hold for every record that a coordinator writes:

1. No node is changed before the rehearsal has passed.
2. All active nodes belong to one instance group. Control planes come first, then API servers, then workers.
3. At most one control-plane node is active. It is disrupted only while all other control-plane nodes are Ready.
4. Until a node of a group has succeeded, at most one node of that group is active.
5. The active nodes and the NotReady nodes of a group together stay within its maxUnavailable. There is one exception:
   if all NotReady nodes are lost (see `_is_lost`), one node may be active, so that a dead machine cannot block the
   rollout. `kops rolling-update` fails validation in that case, but it can replace the machine, and a rollout cannot.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice

from agents.values.names import format_names
from nodeup.rollout.coordinator.node_index import GroupNodes, NodeIndex
from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.objects.record import NodeStep, Rollout
from nodeup.spec.boot import Role

#: Kubernetes' default toleration of a NotReady node. After this time, the node's pods are recreated elsewhere.
LOST_AFTER = timedelta(minutes=5)
#: Limits the size of the record, which lists every active node and is written after every step.
MAX_ACTIVE_NODES = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Admission:
    """The nodes that may start now."""

    nodes: tuple[ClusterNode, ...] = ()
    #: The reason that no more nodes may start. Empty if the rollout only waits for its active nodes.
    message: str = ""
    #: True if no node is left to update.
    is_finished: bool = False


def compute_max_unavailable(setting: str, group_size: int) -> int:
    """Return how many nodes of a group may be unavailable.

    As in kops (pkg/instancegroups/settings.go), a percentage is rounded down, but not to zero. kops combines a setting
    of 0 with extra machines, which a rollout cannot create, so that also counts as 1.
    """
    number = setting.removesuffix("%")
    if not number.isdecimal():
        return 1
    return max(1, int(number) * group_size // 100 if setting.endswith("%") else int(number))


def choose_rehearsal_node(nodes: NodeIndex) -> ClusterNode | None:
    """Return a Ready control-plane node for the rehearsal, preferably one whose configuration changes."""
    candidates = [
        (node.applied.revision == nodes.groups[node.group].target.revision, node.name)
        for node in nodes.control_planes.values()
        if node.is_ready and node.applied is not None and node.group in nodes.groups
    ]
    return nodes[min(candidates)[1]] if candidates else None


def admit_nodes(rollout: Rollout, nodes: NodeIndex, now: datetime) -> Admission:
    """Return the nodes that may start in a running rollout whose rehearsal has passed."""
    if outdated := [node for node in nodes.control_planes.values() if nodes.needs_update(node)]:
        # A NotReady node goes first, because it is the only one that the cluster can spare.
        node = min(outdated, key=lambda node: (node.is_ready, node.name))
        message = _check_other_control_planes(node, nodes)
        return Admission(nodes=() if message or rollout.active else (node,), message=message)
    for group in nodes.groups.values():
        recovering = [
            node for node in group.not_ready.values() if nodes.needs_update(node) and not _is_lost(node, rollout, now)
        ]
        if group.outdated or recovering:
            return _admit_from_group(rollout, nodes, group, now)
    if rollout.active:
        return Admission()
    lost = [node for group in nodes.groups.values() for node in group.not_ready.values() if nodes.needs_update(node)]
    return Admission(is_finished=True, message=f"skipped {_format_nodes(lost)}: not Ready" if lost else "")


def check_disruption(rollout: Rollout, nodes: NodeIndex, node: ClusterNode, now: datetime) -> str:
    """Return why an active node must not be drained or changed yet, or "" if it may be.

    Other nodes may have failed since the node was admitted, because downloads and drains can take minutes.
    """
    if node.name in nodes.control_planes:
        return _check_other_control_planes(node, nodes)
    disrupted = {item.name for item in rollout.active if item.step is not NodeStep.PREPARING}
    # A node that is already drained or NotReady does not become any less available.
    if (group := nodes.groups.get(node.group)) is None or node.name in disrupted or not node.is_ready:
        return ""
    slots, message = _count_slots(rollout, group, disrupted, now)
    return "" if len(disrupted) < slots else message or "waiting for other nodes of the group to finish"


def _check_other_control_planes(node: ClusterNode, nodes: NodeIndex) -> str:
    others = [other for other in nodes.control_planes.values() if not other.is_ready and other.name != node.name]
    return _format_wait(others, "control-plane ") if others else ""


def _admit_from_group(rollout: Rollout, nodes: NodeIndex, group: GroupNodes, now: datetime) -> Admission:
    if any(item.group != group.target.name for item in rollout.active):
        return Admission()
    if broken := [node for node in nodes.control_planes.values() if not node.is_ready and _was_updated(node, rollout)]:
        return Admission(message=_format_wait(broken, "control-plane "))
    active = {item.name for item in rollout.active}
    slots, message = _count_slots(rollout, group, active, now)
    names = islice((name for name in group.outdated if name not in active), max(0, slots - len(active)))
    return Admission(
        nodes=tuple(nodes[name] for name in names), message=message if not (slots and group.outdated) else ""
    )


def _count_slots(rollout: Rollout, group: GroupNodes, active: set[str], now: datetime) -> tuple[int, str]:
    """Return how many nodes of a group may be active, and a message that names the NotReady nodes in the way."""
    target = group.target
    is_worker_group = target.role not in {Role.CONTROL_PLANE, Role.API_SERVER}
    budget = compute_max_unavailable(target.max_unavailable, group.size) if is_worker_group else 1
    unavailable = [node for node in group.not_ready.values() if node.name not in active]
    blocking = [node for node in unavailable if not _is_lost(node, rollout, now)]
    slots = max(budget - len(unavailable), 0 if blocking else 1)
    limit = MAX_ACTIVE_NODES if target.name in rollout.passed_canaries else 1
    return min(slots, limit), _format_wait(blocking) if blocking else ""


def _is_lost(node: ClusterNode, rollout: Rollout, now: datetime) -> bool:
    """Return True if a NotReady node has been down for so long that the rollout no longer waits for it.

    A node that this rollout updated is never lost. Otherwise, a configuration that breaks nodes after their health
    check would take down the whole group, one node at a time.
    """
    since = node.not_ready_since or rollout.started
    return now - since >= LOST_AFTER and not _was_updated(node, rollout)


def _was_updated(node: ClusterNode, rollout: Rollout) -> bool:
    return node.applied is not None and node.applied.rollout == rollout.id


def _format_wait(nodes: Iterable[ClusterNode], kind: str = "") -> str:
    return f"waiting for {kind}{_format_nodes(nodes)} to become Ready or to be removed"


def _format_nodes(nodes: Iterable[ClusterNode]) -> str:
    names = sorted(node.name for node in nodes)
    return f"{'node' if len(names) == 1 else 'nodes'} {format_names(names)}"
