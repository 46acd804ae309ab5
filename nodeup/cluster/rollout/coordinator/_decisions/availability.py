"""Decide when a released node counts as available again, because it serves its load balancers' traffic. No I/O."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

from agents.values.durations import format_age
from nodeup.cluster.rollout.coordinator._balancers.traffic import format_register_command
from nodeup.cluster.rollout.coordinator._caches.node_index import NodeIndex
from nodeup.cluster.rollout.coordinator._decisions.record_edits import record_failure, set_message
from nodeup.cluster.rollout.coordinator._decisions.steps import Cancel, Fail, StepObservation, Wait, get_balancer_delay
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.cluster.rollout.objects.record import ActiveNode, Rollout, RolloutPhase

#: Added to the health timeout, for the registration of a target and its first health checks.
_REGISTRATION_TIME = timedelta(minutes=5)


def return_node(rollout: Rollout, active: ActiveNode, node: ClusterNode | None, seen: StepObservation) -> Rollout:
    """Remove a released node from the active ones once it serves traffic, or keep it for a later attempt."""
    outcome = _decide_return(rollout, active, node, seen)
    if isinstance(outcome, Wait):
        return set_message(rollout, active, outcome.message)
    lines = [
        f"{active.name} is missing from a load balancer; run: {format_register_command(target)}"
        for target in active.targets or ()
    ]
    left_out = [line for line in rollout.left_out if line not in lines]
    rollout = replace(
        rollout,
        active=tuple(item for item in rollout.active if item.uid != active.uid),
        left_out=(*left_out, *(() if seen.is_registered else lines)),
    )
    if isinstance(outcome, Fail):
        rollout = record_failure(replace(rollout, passed_canaries=()), active.name, active.step, outcome)
    if outcome is not None and active.targets:
        rollout = replace(rollout, unreturned=(*rollout.unreturned, active))
    return rollout


def retry_returns(rollout: Rollout, nodes: NodeIndex, now: datetime) -> Rollout:
    """Make the unreturned nodes active again, except those that need another update, which may be their repair."""
    found = ((item, nodes.find(item.name, item.uid)) for item in rollout.unreturned)
    due = [item for item, node in found if node is None or not nodes.needs_update(node)]
    return replace(
        rollout,
        active=tuple(replace(item, since=now, message="", cordoned=False, stays_cordoned=False) for item in due),
        unreturned=tuple(item for item in rollout.unreturned if item not in due),
    )


def _decide_return(
    rollout: Rollout, active: ActiveNode, node: ClusterNode | None, seen: StepObservation
) -> Wait | Fail | Cancel | None:
    """Return None if the node needs nothing more, and Cancel if the rollout does not wait for it now."""
    if active.targets is None:
        return None
    if not seen.is_registered:
        if seen.failing_for < rollout.health_timeout:
            return Wait(seen.error)
        return Fail(f"cannot put node {active.name} back into its load balancers: {seen.error}")
    if node is None or node.is_scaling_down or node.has_termination_notice:
        return None
    if active.stays_cordoned or rollout.phase not in {RolloutPhase.RUNNING, RolloutPhase.PAUSED}:
        return Cancel()
    return _await_traffic(rollout, active, seen)


def _await_traffic(rollout: Rollout, active: ActiveNode, seen: StepObservation) -> Wait | Fail | None:
    if seen.awaited_groups == "":
        is_early = seen.waited < get_balancer_delay(rollout, active)
        return Wait("waiting for the load balancers to use the node again") if is_early else None
    timeout = rollout.health_timeout + _REGISTRATION_TIME
    if seen.waited < timeout:
        return Wait(seen.error or f"waiting for the health checks of {seen.awaited_groups}")
    problem = seen.error or f"it is not healthy in {seen.awaited_groups}"
    return Fail(f"node {active.name} does not serve traffic after {format_age(timeout)}: {problem}")
