"""Decide the next step of one active node. No I/O.

    Rehearsing ------------------------------> Finishing
    Preparing --> (Draining) --> Applying ---> Finishing

A failure in any step also leads to Finishing, which withdraws the node's task and uncordons the node.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from agents.kube.node_annotations import TaskPhase, TaskStatus
from agents.kube.pods import DrainProgress
from agents.values.durations import format_age
from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.objects.record import ActiveNode, NodeStep, Rollout, RolloutPhase
from nodeup.rollout.objects.task import TaskResult

#: Timeout for a node's first report on a new task. This covers a reboot, or a restart of its API server.
RESPONSE_TIMEOUT = timedelta(minutes=5)
#: Timeout for downloads, a backup or the reboots of a large bare-metal machine. Nodes enforce their own, shorter
#: deadlines, so this only ends the wait for a node that died.
WORK_TIMEOUT = timedelta(minutes=30)


@dataclass(frozen=True, slots=True, kw_only=True)
class StepObservation:
    """This coordinator's observation of a node's current step. A new coordinator starts with the defaults."""

    #: The time since the step or the phase of its task changed. It is measured on the coordinator's monotonic
    #: clock, because `ActiveNode.since` may come from another machine.
    waited: timedelta = timedelta()
    #: The result of the step's task. None if the task is not final or stored no result.
    result: TaskResult | None = None
    #: The outcome of the most recent pass of the drain, or None before the first pass.
    drain: DrainProgress | None = None
    is_released: bool = False
    #: The error of the most recent action for this step, or "".
    error: str = ""


@dataclass(frozen=True, slots=True)
class Wait:
    """The node stays in its step."""

    message: str = ""


@dataclass(frozen=True, slots=True)
class Advance:
    """The step succeeded, and the node goes on to `step`."""

    step: NodeStep


@dataclass(frozen=True, slots=True)
class Fail:
    """The step failed, which stops the rollout."""

    message: str
    details: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Cancel:
    """The node is released without a success or a failure."""


StepOutcome = Wait | Advance | Fail | Cancel


def get_task_status(active: ActiveNode, node: ClusterNode | None) -> TaskStatus | None:
    """Return the node's report on its current task, or None if there is no such report."""
    status = None if node is None else node.task_status
    return status if status is not None and active.task and status.task == active.task else None


def decide_step(
    rollout: Rollout,
    active: ActiveNode,
    node: ClusterNode,
    seen: StepObservation,
    *,
    is_updated: bool,
    check_disruption: Callable[[], str],
) -> StepOutcome:
    """Return the outcome of any step except Finishing. `check_disruption` returns why the node must wait, or ""."""
    status = get_task_status(active, node)
    is_waiting = status is not None and status.phase is TaskPhase.WAITING
    if rollout.phase is RolloutPhase.ABORTING and (active.step is not NodeStep.APPLYING or is_waiting):
        return Cancel()
    if active.step is NodeStep.DRAINING:
        outcome = _decide_drain(rollout, node, seen)
    elif status is None or status.phase is not TaskPhase.SUCCEEDED:
        return _decide_unsuccessful_task(rollout, active, status, seen)
    elif active.step is NodeStep.PREPARING:
        outcome = _decide_after_prepare(rollout, seen)
    elif active.step is NodeStep.APPLYING:
        return _decide_after_apply(rollout, node, seen, is_updated=is_updated)
    else:
        return Advance(NodeStep.FINISHING)
    return Wait(reason) if isinstance(outcome, Advance) and (reason := check_disruption()) else outcome


def _decide_unsuccessful_task(
    rollout: Rollout, active: ActiveNode, status: TaskStatus | None, seen: StepObservation
) -> StepOutcome:
    if status is None:
        if seen.waited < RESPONSE_TIMEOUT:
            return Wait(seen.error)
        cause = seen.error or "check that the machine is running, and run journalctl -u protokube on it"
        return Fail(f"the node did not respond to its task within {format_age(RESPONSE_TIMEOUT)}: {cause}")
    if status.phase.is_final:
        details = () if seen.result is None else seen.result.details
        return Fail(f"{_FAILURES[status.phase]}: {status.message or 'no reason given'}", details)
    # A node that rolls back waits for its health twice: with the new configuration, and with the old one.
    timeout = WORK_TIMEOUT + (2 * rollout.health_timeout if active.step is NodeStep.APPLYING else WORK_TIMEOUT)
    if seen.waited < timeout:
        return Wait(status.message)
    return Fail(
        f"the node did not finish its task within {format_age(timeout)}, and last reported: {status.message}",
        ("run journalctl -u nodeup-rollout-task on the node",),
    )


_FAILURES = {
    TaskPhase.ROLLED_BACK: "the node rolled back",
    TaskPhase.FAILED: "the task failed",
    TaskPhase.REFUSED: "the node refused the task",
}


def _decide_after_prepare(rollout: Rollout, seen: StepObservation) -> StepOutcome:
    preview = None if seen.result is None else seen.result.preview
    if preview is None:
        return Fail("the node did not report whether it needs a drain")
    if preview.replace_reasons:
        return Fail(
            "the configuration cannot be applied in place; replace the machine with kops rolling-update cluster",
            preview.replace_reasons,
        )
    return Advance(NodeStep.DRAINING if preview.drain_reasons or rollout.reboot else NodeStep.APPLYING)


def _decide_drain(rollout: Rollout, node: ClusterNode, seen: StepObservation) -> StepOutcome:
    drain = seen.drain
    # Only a working kubelet can confirm that a pod has stopped.
    if drain is not None and (drain.is_complete or (drain.is_evicted and not node.is_ready)):
        return Advance(NodeStep.APPLYING)
    message = seen.error or ("" if drain is None else drain.message)
    if seen.waited < rollout.drain_timeout or not message:
        return Wait(message)
    return Fail(
        f"the drain did not finish within {format_age(rollout.drain_timeout)}: {message}",
        () if drain is None else tuple(f"{pod}: {pod.refusal or 'still terminating'}" for pod in drain.remaining),
    )


def _decide_after_apply(rollout: Rollout, node: ClusterNode, seen: StepObservation, *, is_updated: bool) -> StepOutcome:
    if is_updated and node.is_ready:
        return Advance(NodeStep.FINISHING)
    awaited = "become Ready" if is_updated else "report the new configuration"
    if seen.waited < rollout.health_timeout:
        return Wait(f"waiting for the node to {awaited}")
    return Fail(f"the node reported success, but did not {awaited} within {format_age(rollout.health_timeout)}")
