"""Suspend a rollout while its window is closed. No I/O.

A suspended rollout is like a paused one. The health gate's timeouts do not run, and a node that is removed in the
meantime does not stop the rollout. A changed node that has become unhealthy still does, once the window opens.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from nodeup.cluster.rollout.coordinator._decisions.record_edits import record_failure
from nodeup.cluster.rollout.coordinator._decisions.steps import Fail
from nodeup.cluster.rollout.objects.record import NodeStep, Rollout
from nodeup.cluster.rollout.objects.window import HORIZON


def wait_for_window(rollout: Rollout, now: datetime) -> Rollout:
    """Suspend a rollout that has no active node, or continue it if its window is open."""
    if (window := rollout.window) is None or window.is_open(now):
        # If no node has been changed yet, the cluster's current state is the one to compare with.
        measured = rollout.health.measured if rollout.health.changed else None
        health = replace(rollout.health, is_resumed=True, measured=measured)
        return replace(rollout, continues=None, message="", health=health)
    if (opening := window.find_opening(now)) is None:
        expiry = Fail(f"the window was approved for {HORIZON.days} days; run nodeup rollout again")
        return record_failure(replace(rollout, continues=None), "", NodeStep.FINISHING, expiry)
    message = f"outside the window {window.text}: the rollout continues on {opening.label}"
    return replace(rollout, continues=opening.start, message=message)
