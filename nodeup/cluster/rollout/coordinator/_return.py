"""Decide when a released node counts as available again, because it serves its load balancers' traffic. No I/O."""

from __future__ import annotations

from datetime import timedelta

from agents.values.durations import format_age
from nodeup.cluster.rollout.coordinator._steps import Fail, StepObservation, Wait, get_balancer_delay
from nodeup.cluster.rollout.coordinator._traffic import format_register_command
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.cluster.rollout.objects.record import ActiveNode, Rollout, RolloutPhase

#: Added to the health timeout, for the registration of a target and its first health checks.
_REGISTRATION_TIME = timedelta(minutes=5)


def decide_return(
    rollout: Rollout, active: ActiveNode, node: ClusterNode | None, seen: StepObservation
) -> Wait | Fail | None:
    """Return None once the node may leave the record."""
    if active.targets is None:
        return None
    if not seen.is_registered:
        if seen.failing_for < rollout.health_timeout:
            return Wait(seen.error)
        commands = tuple(map(format_register_command, active.targets))
        return Fail(f"cannot put node {active.name} back into its load balancers: {seen.error}", commands)
    is_going_on = rollout.phase in {RolloutPhase.RUNNING, RolloutPhase.PAUSED}
    is_going_away = node is None or node.is_scaling_down or node.has_termination_notice
    if not is_going_on or active.stays_cordoned or is_going_away:
        return None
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
