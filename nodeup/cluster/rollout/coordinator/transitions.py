"""The changes that an operator can make to a rollout: pause, resume, abort and replace. No I/O.

A transition returns the rollout unchanged if it is already in the requested state.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

from agents.errors import RefusedError
from nodeup.cluster.rollout.objects._internal.balancer_target import BALANCER_FAILURE
from nodeup.cluster.rollout.objects.record import Rollout, RolloutPhase

#: Long after an abort, an operator may have changed the target groups on purpose.
_TARGETS_KEPT_FOR = timedelta(days=1)


def pause(rollout: Rollout, now: datetime) -> Rollout:  # noqa: ARG001 - all transitions have the same signature
    """Let the nodes that have started finish, and start no others. Raise RefusedError if the rollout is ending."""
    _require_resumable(rollout, "pause")
    return replace(rollout, phase=RolloutPhase.PAUSED, message="") if rollout.phase is RolloutPhase.RUNNING else rollout


def resume(rollout: Rollout, now: datetime) -> Rollout:  # noqa: ARG001
    """Continue a paused rollout, or retry the node that stopped it. Raise RefusedError if the rollout is ending."""
    _require_resumable(rollout, "resume")
    if rollout.phase is RolloutPhase.RUNNING:
        return rollout
    if rollout.downgrade:
        rollout = replace(rollout, needs_rehearsal=True)
    health = replace(rollout.health, is_resumed=True)
    return replace(rollout, phase=RolloutPhase.RUNNING, failure=None, health=health, failed_repairs=())


def force_resume(rollout: Rollout, now: datetime) -> Rollout:
    """Resume, and make the health gate excuse the problems that the cluster has now."""
    resumed = replace(resume(rollout, now), unreturned=())
    if rollout.failure and rollout.failure.message.startswith(BALANCER_FAILURE):
        resumed = replace(resumed, balancer_region="")
    return replace(
        resumed, health=replace(resumed.health, accepts_problems=True), failed_repairs=rollout.failed_repairs
    )


def succeed(previous: Rollout, rollout: Rollout) -> Rollout:
    """Return a new rollout that compares the cluster with its state before an unfinished rollout.

    Otherwise, the damage would count as an older problem, and a fix that does not work would pass its canary.
    """
    if previous.finished is None or rollout.started - previous.finished < _TARGETS_KEPT_FOR:
        rollout = replace(rollout, unreturned=previous.unreturned)
    if previous.phase is RolloutPhase.COMPLETE or not previous.health.changed:
        return rollout
    health = replace(previous.health, measured=rollout.started, unsoaked_node="", unsoaked_group="", is_resumed=True)
    return replace(rollout, health=health)


def abort(rollout: Rollout, now: datetime) -> Rollout:  # noqa: ARG001
    """End a rollout without reverting the nodes that it updated. Raise RefusedError if the rollout is complete.

    The coordinator waits for the nodes that are applying the configuration, and releases the others at once.
    """
    if rollout.phase is RolloutPhase.COMPLETE:
        raise RefusedError(
            f"cannot abort rollout {rollout.id}: it is already complete",
            hint="to undo it, restore the previous settings with kops and run nodeup rollout again",
        )
    if rollout.phase in {RolloutPhase.ABORTING, RolloutPhase.ABORTED}:
        return rollout
    return replace(rollout, phase=RolloutPhase.ABORTING, message="", continues=None)


def _require_resumable(rollout: Rollout, verb: str) -> None:
    if rollout.phase is RolloutPhase.ABORTING:
        raise RefusedError(
            f"cannot {verb} rollout {rollout.id}: it is being aborted",
            hint="wait until nodeup rollout status reports Aborted, then start a new rollout",
        )
    if rollout.phase.is_final:
        raise RefusedError(
            f"cannot {verb} rollout {rollout.id}: it is already {rollout.phase.value.lower()}",
            hint="run nodeup rollout to plan a new one",
        )
