"""Derive from a written record what the coordinator must do in the cluster. No I/O.

Every action is idempotent, so a new coordinator simply performs them all again.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodeup.rollout.coordinator.node_index import NodeIndex
from nodeup.rollout.objects.record import ActiveNode, NodeStep, Rollout
from nodeup.rollout.objects.task import Task, TaskKind

_TASK_KINDS = {
    NodeStep.REHEARSING: TaskKind.REHEARSE,
    NodeStep.PREPARING: TaskKind.PREPARE,
    NodeStep.APPLYING: TaskKind.APPLY,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Deliver:
    """Give a node its task."""

    node: ActiveNode
    task: Task


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain:
    """Request the eviction of a node's pods once."""

    node: ActiveNode
    needs_cordon: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """Withdraw a node's task, and uncordon the node if the rollout cordoned it."""

    node: ActiveNode


NodeAction = Deliver | Drain | Release


def list_actions(rollout: Rollout, nodes: NodeIndex) -> tuple[NodeAction, ...]:
    """Return the actions that the active nodes need, at most one for each."""
    actions: list[NodeAction] = []
    for active in rollout.active:
        if active.step is NodeStep.FINISHING:
            actions.append(Release(node=active))
        elif (node := nodes.find(active.name, active.uid)) is None:
            continue
        elif active.step is NodeStep.DRAINING:
            actions.append(Drain(node=active, needs_cordon=active.cordoned and not node.is_cordoned))
        # The annotation is the last write of a delivery, so an interrupted delivery is repeated.
        elif node.task != active.task:
            actions.append(Deliver(node=active, task=_build_task(rollout, active, nodes)))
    return tuple(actions)


def _build_task(rollout: Rollout, active: ActiveNode, nodes: NodeIndex) -> Task:
    return Task(
        id=active.task,
        kind=_TASK_KINDS[active.step],
        cluster=rollout.cluster,
        instance_group=active.group,
        node=active.name,
        revision=nodes.groups[active.group].target.revision,
        rollout=rollout.id,
        agents=rollout.agents,
        reboot=rollout.reboot,
        health_timeout=rollout.health_timeout,
    )
