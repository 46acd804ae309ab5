"""The elementary changes to the record of a rollout, from which `decide` composes the next record. No I/O."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from agents.values._counts import count_of
from nodeup.cluster.rollout.coordinator._decisions.steps import Fail
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.cluster.rollout.objects.record import ActiveNode, NodeStep, Rollout, RolloutFailure, RolloutPhase

#: Limits for text that comes from nodes, so that the record always fits into its Secret.
_MAX_LINE_LENGTH = 500
_MAX_LINES = 100


def start_node(rollout: Rollout, node: ClusterNode, step: NodeStep, now: datetime) -> Rollout:
    """Add a node to the active ones."""
    active = ActiveNode(name=node.name, uid=node.uid, group=node.group, step=step, since=now)
    earlier = next((item for item in rollout.unreturned if item.uid == node.uid), None)
    if earlier is not None and step is NodeStep.PREPARING:
        # The node must return to the targets that it had before its first attempt.
        active = replace(active, targets=earlier.targets)
        rollout = replace(rollout, unreturned=tuple(item for item in rollout.unreturned if item is not earlier))
    return enter_step(replace(rollout, active=(*rollout.active, active)), active, step, now)


def enter_step(rollout: Rollout, active: ActiveNode, step: NodeStep, now: datetime) -> Rollout:
    """Move an active node to a step, and give it a new task if the step has one."""
    task = ""
    if step not in {NodeStep.DRAINING, NodeStep.FINISHING}:
        rollout = replace(rollout, task_count=rollout.task_count + 1)
        task = f"{rollout.id}-{rollout.task_count}"
    return replace_node(rollout, replace(active, step=step, since=now, task=task, message=""))


def set_message(rollout: Rollout, active: ActiveNode, message: str) -> Rollout:
    """Set the reason that an active node is waiting."""
    message = message[:_MAX_LINE_LENGTH]
    return rollout if message == active.message else replace_node(rollout, replace(active, message=message))


def replace_node(rollout: Rollout, active: ActiveNode) -> Rollout:
    """Replace the active node that has the same UID."""
    return replace(rollout, active=tuple(active if item.uid == active.uid else item for item in rollout.active))


def record_failure(rollout: Rollout, node: str, step: NodeStep, outcome: Fail) -> Rollout:
    """Stop the rollout. The first failure is kept."""
    message = outcome.message[: 2 * _MAX_LINE_LENGTH]
    return replace(
        rollout,
        phase=rollout.phase if rollout.phase is RolloutPhase.ABORTING else RolloutPhase.STOPPED,
        failure=rollout.failure
        or RolloutFailure(node=node, step=step, message=message, details=shorten(outcome.details)),
        message="",
    )


def shorten(lines: tuple[str, ...]) -> tuple[str, ...]:
    """Limit the number and the length of lines."""
    omitted = (f"({count_of(len(lines) - _MAX_LINES, 'more line')})",) if len(lines) > _MAX_LINES else ()
    return (*(line[:_MAX_LINE_LENGTH] for line in lines[:_MAX_LINES]), *omitted)
