"""Decide when to check the node's health next. No I/O."""

from __future__ import annotations

from datetime import timedelta
from enum import Enum


class CheckTrigger(Enum):
    """The event that precedes a health check. Each value is the average delay, unless the interval is shorter."""

    #: nodeup may still be running after a boot, and the services need time to start.
    STARTUP = timedelta(minutes=2)
    #: A task or an apply was running.
    CHANGE = timedelta(seconds=30)
    #: The last check found a problem or failed. An operator who repairs the node should soon see the result.
    PROBLEM = timedelta(minutes=3)
    HEALTHY = timedelta.max


def choose_check_delay(trigger: CheckTrigger, interval: timedelta, jitter: float) -> timedelta:
    """Return the delay before the next check. `jitter` is a random number in [0, 1) that spreads out the nodes."""
    return min(trigger.value, interval) * (0.75 + jitter / 2)
