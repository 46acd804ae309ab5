"""Repeat a request while an API server restarts or a new node has yet to report."""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from agents.clock import Clock
from agents.errors import TransientError

log = logging.getLogger(__name__)

#: Longer than a load balancer needs to notice a dead API server, and than a new node needs to report its keys.
PATIENCE = timedelta(minutes=3)
_INTERVAL = timedelta(seconds=2)

_T = TypeVar("_T")


def retry_transient(clock: Clock, attempt: Callable[[], _T]) -> _T:
    """Return the result of `attempt`, which must be idempotent. Raise its TransientError after `PATIENCE`."""
    deadline, logged = clock.monotonic() + PATIENCE.total_seconds(), ""
    while True:
        try:
            return attempt()
        except TransientError as error:
            if clock.monotonic() >= deadline:
                raise
            if str(error) != logged:
                log.warning("retrying: %s", logged := str(error))
        clock.sleep(_INTERVAL)
