"""Decide the next record of a rollout. No I/O.

The coordinator writes the new record first, and then performs the actions that `actions.list_actions` derives from it.
The record therefore names every node that may have been touched, whenever a coordinator dies.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import assert_never

from nodeup.rollout.coordinator.admission import admit_nodes, check_disruption, choose_rehearsal_node
from nodeup.rollout.coordinator.node_index import NodeIndex
from nodeup.rollout.coordinator.steps import Advance, Cancel, Fail, StepObservation, StepOutcome, Wait, decide_step
from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.objects.record import ActiveNode, NodeStep, Rollout, RolloutFailure, RolloutPhase
from nodeup.spec.boot import Role

#: Limits for text that comes from nodes, so that the record always fits into its Secret.
_MAX_LINE_LENGTH = 500
_MAX_LINES = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The outcomes of this coordinator's actions."""

    #: By the UID of the Node.
    steps: Mapping[str, StepObservation] = field(default_factory=dict)
    is_cleaned_up: bool = False


def decide(rollout: Rollout, nodes: NodeIndex, seen: Observations, now: datetime) -> Rollout:
    """Return the next record, which equals `rollout` if there is nothing to record."""
    for active in rollout.active:
        rollout = _advance_node(rollout, active, nodes, seen.steps.get(active.uid, StepObservation()), now)
    if rollout.phase is RolloutPhase.ABORTING:
        return rollout if rollout.active else _end(rollout, RolloutPhase.ABORTED, seen, now)
    if rollout.phase is not RolloutPhase.RUNNING:
        return rollout
    if rollout.is_cleaning_up:
        return _end(rollout, RolloutPhase.COMPLETE, seen, now)
    if rollout.needs_rehearsal:
        return _start_rehearsal(rollout, nodes, now)
    admission = admit_nodes(rollout, nodes, now)
    for node in admission.nodes:
        rollout = _start_node(rollout, node, NodeStep.PREPARING, now)
    return replace(rollout, message=admission.message, is_cleaning_up=admission.is_finished)


def _end(rollout: Rollout, phase: RolloutPhase, seen: Observations, now: datetime) -> Rollout:
    """End the rollout after its cleanup, because a final record has no coordinator that could finish the cleanup."""
    if rollout.is_cleaning_up and seen.is_cleaned_up:
        return replace(rollout, phase=phase, finished=now)
    return replace(rollout, is_cleaning_up=True)


def _start_rehearsal(rollout: Rollout, nodes: NodeIndex, now: datetime) -> Rollout:
    if rollout.active:
        return rollout
    if not any(group.role is Role.CONTROL_PLANE for group in rollout.groups):
        report = ("skipped, because the rollout includes no control-plane group",)
        return replace(rollout, needs_rehearsal=False, rehearsal_report=report)
    if (node := choose_rehearsal_node(nodes)) is None:
        return replace(rollout, message="waiting for a Ready control-plane node that can run the rehearsal")
    return _start_node(replace(rollout, message=""), node, NodeStep.REHEARSING, now)


def _start_node(rollout: Rollout, node: ClusterNode, step: NodeStep, now: datetime) -> Rollout:
    active = ActiveNode(name=node.name, uid=node.uid, group=node.group, step=step, since=now)
    return _enter_step(replace(rollout, active=(*rollout.active, active)), active, step, now)


def _advance_node(
    rollout: Rollout, active: ActiveNode, nodes: NodeIndex, seen: StepObservation, now: datetime
) -> Rollout:
    if active.step is NodeStep.FINISHING:
        if seen.is_released:
            return replace(rollout, active=tuple(item for item in rollout.active if item.uid != active.uid))
        return _set_message(rollout, active, seen.error)
    if (node := nodes.find(active.name, active.uid)) is None:
        return _enter_step(rollout, active, NodeStep.FINISHING, now)
    outcome = decide_step(
        rollout,
        active,
        node,
        seen,
        is_updated=node.applied is not None and not nodes.needs_update(node),
        check_disruption=lambda: check_disruption(rollout, nodes, node, now),
    )
    is_draining = outcome == Advance(NodeStep.DRAINING) or active.step is NodeStep.DRAINING
    if is_draining and not (active.cordoned or node.is_cordoned):
        # The cordon is recorded before it is set, so that any later coordinator lifts it.
        active = replace(active, cordoned=True)
        rollout = _replace_node(rollout, active)
    return _record_outcome(rollout, active, outcome, seen, now)


def _record_outcome(
    rollout: Rollout, active: ActiveNode, outcome: StepOutcome, seen: StepObservation, now: datetime
) -> Rollout:
    match outcome:
        case Wait(message):
            return _set_message(rollout, active, message)
        case Advance(step):
            return _enter_step(_record_success(rollout, active, seen), active, step, now)
        case Fail():
            return _enter_step(_record_failure(rollout, active, outcome), active, NodeStep.FINISHING, now)
        case Cancel():
            return _enter_step(rollout, active, NodeStep.FINISHING, now)
        case _:
            assert_never(outcome)


def _record_success(rollout: Rollout, active: ActiveNode, seen: StepObservation) -> Rollout:
    if active.step is NodeStep.REHEARSING:
        report = () if seen.result is None else _shorten(seen.result.details)
        return replace(rollout, needs_rehearsal=False, rehearsal_report=report)
    if active.step is NodeStep.APPLYING and rollout.failure is None and active.group not in rollout.passed_canaries:
        return replace(rollout, passed_canaries=(*rollout.passed_canaries, active.group))
    return rollout


def _record_failure(rollout: Rollout, active: ActiveNode, outcome: Fail) -> Rollout:
    """Stop the rollout. The first failure is kept, and the group needs a new canary after a resume."""
    failure = RolloutFailure(
        node=active.name,
        step=active.step,
        message=outcome.message[: 2 * _MAX_LINE_LENGTH],
        details=_shorten(outcome.details),
    )
    return replace(
        rollout,
        phase=rollout.phase if rollout.phase is RolloutPhase.ABORTING else RolloutPhase.STOPPED,
        failure=rollout.failure or failure,
        passed_canaries=tuple(name for name in rollout.passed_canaries if name != active.group),
        message="",
    )


def _enter_step(rollout: Rollout, active: ActiveNode, step: NodeStep, now: datetime) -> Rollout:
    task = ""
    if step not in {NodeStep.DRAINING, NodeStep.FINISHING}:
        rollout = replace(rollout, task_count=rollout.task_count + 1)
        task = f"{rollout.id}-{rollout.task_count}"
    return _replace_node(rollout, replace(active, step=step, since=now, task=task, message=""))


def _set_message(rollout: Rollout, active: ActiveNode, message: str) -> Rollout:
    message = message[:_MAX_LINE_LENGTH]
    return rollout if message == active.message else _replace_node(rollout, replace(active, message=message))


def _replace_node(rollout: Rollout, active: ActiveNode) -> Rollout:
    return replace(rollout, active=tuple(active if item.uid == active.uid else item for item in rollout.active))


def _shorten(lines: tuple[str, ...]) -> tuple[str, ...]:
    omitted = (f"({len(lines) - _MAX_LINES} more lines)",) if len(lines) > _MAX_LINES else ()
    return (*(line[:_MAX_LINE_LENGTH] for line in lines[:_MAX_LINES]), *omitted)
