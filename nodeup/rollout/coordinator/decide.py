"""Decide the next record of a rollout. No I/O.

The coordinator writes the new record first, and then performs the actions that `actions.list_actions` derives from it.
The record therefore names every node that may have been touched, whenever a coordinator dies.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import assert_never

from nodeup.rollout.coordinator._baseline import record_change, record_workloads, refresh_baseline, start_batch
from nodeup.rollout.coordinator._cluster import Cluster, Problem, list_disrupted
from nodeup.rollout.coordinator._gate import find_new_problems, find_problems, list_troubled_nodes
from nodeup.rollout.coordinator._record_edits import (
    enter_step,
    record_failure,
    replace_node,
    set_message,
    shorten,
    start_node,
)
from nodeup.rollout.coordinator._soak import (
    GateObservation,
    decide_closed_gate,
    decide_soak,
    describe_wait,
    has_proven_change,
)
from nodeup.rollout.coordinator.admission import admit_nodes, check_disruption, choose_rehearsal_node
from nodeup.rollout.coordinator.node_index import NodeIndex
from nodeup.rollout.coordinator.steps import (
    Advance,
    Cancel,
    Fail,
    StepObservation,
    StepOutcome,
    Wait,
    decide_step,
    is_repair,
    needs_reboot,
)
from nodeup.rollout.objects.nodes import ClusterNode, has_configuration
from nodeup.rollout.objects.record import ActiveNode, NodeStep, Rollout, RolloutPhase
from nodeup.spec.boot import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The outcomes of this coordinator's actions."""

    #: By the UID of the Node.
    steps: Mapping[str, StepObservation] = field(default_factory=dict)
    is_cleaned_up: bool = False
    gate: GateObservation = field(default_factory=GateObservation)


def decide(rollout: Rollout, nodes: NodeIndex, seen: Observations, now: datetime) -> Rollout:
    """Return the next record, which equals `rollout` if there is nothing to record."""
    if not rollout.needs_coordinator:
        return rollout
    cluster = Cluster(nodes=nodes, pods=seen.gate.pods, replicas=seen.gate.replicas)
    rollout = replace(rollout, health=refresh_baseline(rollout, cluster, now))
    had_active_nodes = bool(rollout.active)
    # A failure must be known before any other node of the batch takes its next step.
    for active in sorted(rollout.active, key=lambda active: active.step is not NodeStep.APPLYING):
        rollout = _advance_node(rollout, active, cluster, seen.steps.get(active.uid, StepObservation()), now)
    if rollout.phase is RolloutPhase.ABORTING:
        return rollout if rollout.active else _end(rollout, RolloutPhase.ABORTED, seen, now)
    if rollout.phase is RolloutPhase.STOPPED or (rollout.phase is RolloutPhase.PAUSED and not rollout.active):
        return rollout
    if rollout.is_cleaning_up:
        return _end(rollout, RolloutPhase.COMPLETE, seen, now)
    # The gate's timers start again after every step, so they say nothing about a batch that has only just ended.
    gate = seen.gate if had_active_nodes == bool(rollout.active) else GateObservation()
    return _pass_gate(rollout, cluster, gate, now)


def _pass_gate(rollout: Rollout, cluster: Cluster, gate: GateObservation, now: datetime) -> Rollout:
    if problems := find_problems(rollout, cluster):
        return _wait_at_gate(rollout, problems, gate)
    if rollout.active:
        return replace(rollout, message="")
    if rollout.needs_rehearsal:
        return _start_rehearsal(rollout, cluster.nodes, now)
    return _continue(rollout, cluster, gate, now)


def _wait_at_gate(rollout: Rollout, problems: Sequence[Problem], gate: GateObservation) -> Rollout:
    # The steps of disrupted nodes have their own timeouts.
    if any(node.step is NodeStep.APPLYING for node in rollout.active) and not problems[0].is_permanent:
        return rollout
    return _wait_or_stop(rollout, decide_closed_gate(rollout, problems, gate), node=problems[0].node)


def _continue(rollout: Rollout, cluster: Cluster, gate: GateObservation, now: datetime) -> Rollout:
    """Soak, start the next batch or finish. The gate is open, and no node is active."""
    health, troubled = rollout.health, list_troubled_nodes(cluster)
    admission = admit_nodes(rollout, cluster.nodes, now, troubled=troubled)
    # A canary that is being removed proves nothing, so its group gets another one.
    is_watched = health.unsoaked_node in health.changed or admission.is_finished
    if (
        health.unsoaked_node
        and is_watched
        and (admission.is_finished or health.unsoaked_group not in rollout.passed_canaries)
    ):
        if (outcome := decide_soak(rollout, gate)) is not None:
            return _wait_or_stop(rollout, outcome, node=health.unsoaked_node)
        passed = (health.unsoaked_group,) if has_proven_change(rollout, cluster) else ()
        rollout = replace(
            rollout,
            passed_canaries=tuple(dict.fromkeys((*rollout.passed_canaries, *passed))),
            health=replace(health, unsoaked_node="", unsoaked_group=""),
        )
        admission = admit_nodes(rollout, cluster.nodes, now, troubled=troubled)
    if admission.skipped:
        return _wait_or_stop(rollout, Fail(f"cannot update {'; '.join(admission.skipped)}"))
    if admission.stuck_advice and gate.open_for >= rollout.drain_timeout:
        return _wait_or_stop(rollout, Fail(f"timed out {admission.message}", (admission.stuck_advice,)))
    for node in admission.nodes:
        rollout = start_node(rollout, node, NodeStep.PREPARING, now)
    return replace(rollout, message=admission.message, is_cleaning_up=admission.is_finished)


def _wait_or_stop(rollout: Rollout, outcome: Wait | Fail, *, node: str = "") -> Rollout:
    if isinstance(outcome, Wait):
        return replace(rollout, message=outcome.message)
    return record_failure(replace(rollout, passed_canaries=()), node, NodeStep.FINISHING, outcome)


def _end(rollout: Rollout, phase: RolloutPhase, seen: Observations, now: datetime) -> Rollout:
    """End the rollout after its cleanup, because a final record has no coordinator that could finish the cleanup."""
    if rollout.is_cleaning_up and seen.is_cleaned_up:
        return replace(rollout, phase=phase, finished=now)
    return replace(rollout, is_cleaning_up=True)


def _start_rehearsal(rollout: Rollout, nodes: NodeIndex, now: datetime) -> Rollout:
    if not any(group.role is Role.CONTROL_PLANE for group in rollout.groups):
        report = ("skipped, because the rollout includes no control-plane group",)
        return replace(rollout, needs_rehearsal=False, rehearsal_report=report)
    if (node := choose_rehearsal_node(nodes)) is None:
        return replace(rollout, message="waiting for a Ready control-plane node that can run the rehearsal")
    return start_node(replace(rollout, message=""), node, NodeStep.REHEARSING, now)


def _advance_node(
    rollout: Rollout, active: ActiveNode, cluster: Cluster, seen: StepObservation, now: datetime
) -> Rollout:
    if active.step is NodeStep.FINISHING:
        if seen.is_released:
            return replace(rollout, active=tuple(item for item in rollout.active if item.uid != active.uid))
        return set_message(rollout, active, seen.error)
    if (node := cluster.nodes.find(active.name, active.uid)) is None:
        return enter_step(rollout, active, NodeStep.FINISHING, now)
    if active.step is NodeStep.DRAINING and not (active.cordoned or node.is_cordoned):
        active = replace(active, cordoned=True)
        rollout = replace_node(rollout, active)
    return _record_outcome(rollout, active, cluster, seen, now)


def _record_outcome(
    rollout: Rollout, active: ActiveNode, cluster: Cluster, seen: StepObservation, now: datetime
) -> Rollout:
    node = cluster.nodes[active.name]
    match outcome := _decide_outcome(rollout, active, cluster, seen, now):
        case Wait(message):
            return set_message(rollout, active, message)
        case Advance(NodeStep.FINISHING):
            return _finish_node(rollout, active, node, seen, now)
        case Advance(step) if active.step is NodeStep.PREPARING:
            active = replace(active, reboots=needs_reboot(rollout, node, seen), addon_versions=_list_versions(seen))
            return _leave_preparing(rollout, active, step, cluster, now)
        case Advance(step):
            return _disrupt_node(rollout, active, step, cluster, now)
        case Fail():
            return _fail_node(rollout, active, node, outcome, now)
        case Cancel():
            health = replace(
                rollout.health, has_undone_drain=rollout.health.has_undone_drain or active.step is NodeStep.DRAINING
            )
            return enter_step(replace(rollout, health=health), active, NodeStep.FINISHING, now)
        case _:
            assert_never(outcome)


def _decide_outcome(
    rollout: Rollout, active: ActiveNode, cluster: Cluster, seen: StepObservation, now: datetime
) -> StepOutcome:
    nodes, node = cluster.nodes, cluster.nodes[active.name]

    def check_gate_and_budget() -> str:
        if problems := find_problems(rollout, cluster):
            return describe_wait(problems)
        return check_disruption(rollout, nodes, node, now)

    if active.step is NodeStep.DRAINING and not rollout.health.has_undone_drain:
        # If a node of an earlier batch has failed late, the cluster needs this node's capacity back.
        failed = {problem.node for problem in find_problems(rollout, cluster)} - list_disrupted(rollout)
        if any(name in nodes.unhealthy and not nodes[name].is_available for name in failed):
            return Cancel()
    return decide_step(
        rollout,
        active,
        node,
        seen,
        is_updated=has_configuration(node, nodes.groups[active.group].target, rollout),
        check_disruption=check_gate_and_budget,
        problems=find_new_problems(rollout, node, cluster) if active.step is NodeStep.APPLYING else (),
        now=now,
    )


def _list_versions(seen: StepObservation) -> tuple[str, ...] | None:
    return None if seen.outdated_addons is None else tuple(sorted({pod.version for pod in seen.outdated_addons}))


def _leave_preparing(rollout: Rollout, active: ActiveNode, step: NodeStep, cluster: Cluster, now: datetime) -> Rollout:
    """Disrupt a node, unless it is part of a batch and would get an addon that no canary has run."""
    if not set(active.addon_versions or ()) <= set(rollout.tried_addons):
        rollout = replace(rollout, passed_canaries=())
        if len(rollout.active) > 1:
            return enter_step(rollout, active, NodeStep.FINISHING, now)
    return _disrupt_node(replace(rollout, health=start_batch(rollout, cluster, now)), active, step, cluster, now)


def _disrupt_node(rollout: Rollout, active: ActiveNode, step: NodeStep, cluster: Cluster, now: datetime) -> Rollout:
    """Enter Draining or Applying, and record what the gate must compare the cluster with afterwards."""
    node = cluster.nodes[active.name]
    health = record_workloads(rollout.health, node, cluster.pods, now)
    if step is NodeStep.APPLYING:
        health = record_change(health, node, cluster.nodes.groups[active.group].target, cluster.pods)
    else:
        # The cordon is recorded before it is set, so that any later coordinator lifts it.
        active = replace(active, cordoned=not node.is_cordoned)
    return enter_step(replace(rollout, health=health), active, step, now)


def _finish_node(
    rollout: Rollout, active: ActiveNode, node: ClusterNode, seen: StepObservation, now: datetime
) -> Rollout:
    if active.step is NodeStep.REHEARSING:
        report = () if seen.result is None else shorten(seen.result.details)
        rollout = replace(rollout, needs_rehearsal=False, rehearsal_report=report)
    else:
        # The node is healthy, so the cordon that an earlier failure left on it is lifted too.
        active = replace(active, cordoned=active.cordoned or node.is_cordoned_by_rollout)
        if rollout.failure is None:
            health = replace(
                rollout.health, unsoaked_node=active.name, unsoaked_group=active.group, has_undone_drain=False
            )
            tried = tuple(sorted({*rollout.tried_addons, *(active.addon_versions or ())}))
            rollout = replace(rollout, health=health, tried_addons=tried)
    return enter_step(rollout, active, NodeStep.FINISHING, now)


def _fail_node(rollout: Rollout, active: ActiveNode, node: ClusterNode, outcome: Fail, now: datetime) -> Rollout:
    """Stop the rollout. The group needs a new canary after a resume."""
    if is_repair(rollout, node):
        rollout = replace(rollout, failed_repairs=(*rollout.failed_repairs, node.uid))
        # The node was down before and has not been changed, so its failure says nothing about the configuration.
        if active.step is NodeStep.PREPARING:
            return enter_step(rollout, active, NodeStep.FINISHING, now)
    if outcome.is_unhealthy or (active.step is NodeStep.APPLYING and not node.is_available):
        advice = f"the node stays cordoned until a rollout updates it, or until: kubectl uncordon {node.name}"
        active, outcome = replace(active, stays_cordoned=True), replace(outcome, details=(advice, *outcome.details))
    rollout = replace(
        rollout,
        passed_canaries=tuple(name for name in rollout.passed_canaries if name != active.group),
        health=replace(rollout.health, unsoaked_node="", unsoaked_group=""),
    )
    return enter_step(record_failure(rollout, active.name, active.step, outcome), active, NodeStep.FINISHING, now)
