"""The released timing of protokube's watches, which all watches now share."""

from __future__ import annotations

from datetime import timedelta

from agents.kube._watch.timing import Interruption, choose_delay, choose_timeout


def choose_watch_timeout(jitter: float) -> timedelta:
    """Return the duration of the next watch. `jitter` is a random number in [0, 1)."""
    return choose_timeout(jitter)


def choose_reconnect_delay(outage: timedelta, jitter: float, *, retry_after: timedelta = timedelta()) -> timedelta:
    """Return the delay before the next attempt, if attempts have been failing for `outage`."""
    return choose_delay(Interruption(outage=outage, retry_after=retry_after), jitter)
