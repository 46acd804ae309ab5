"""Decide how long a watch lasts, and when to connect again after it failed. No I/O."""

from __future__ import annotations

from datetime import timedelta

#: The same as client-go's reflector, whose watches last between five and ten minutes.
_MIN_WATCH_TIMEOUT = timedelta(minutes=5)
_MIN_WINDOW, _MAX_WINDOW = timedelta(seconds=2), timedelta(seconds=30)
#: The window stays at its minimum for 30 s, which is longer than an API server takes to restart.
_OUTAGE_PER_WINDOW = 15


def choose_watch_timeout(jitter: float) -> timedelta:
    """Return the duration of the next watch. `jitter` is a random number in [0, 1)."""
    return _MIN_WATCH_TIMEOUT * (1 + jitter)


def choose_reconnect_delay(outage: timedelta, jitter: float, *, retry_after: timedelta = timedelta()) -> timedelta:
    """Return the delay before the next attempt, if attempts have been failing for `outage`.

    All nodes lose their watches at the same moment, so each picks a random time in a window that widens as the outage
    continues. An overloaded server sends `retry_after`, and the window then widens as fast as the outage grows.
    """
    window = outage if retry_after else outage / _OUTAGE_PER_WINDOW
    return min(retry_after, _MAX_WINDOW) + min(max(window, _MIN_WINDOW), _MAX_WINDOW) * jitter
