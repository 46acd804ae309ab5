"""Repeat a request while an API server restarts or a new node has yet to report."""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import timedelta
from functools import lru_cache

from agents.clock import Clock
from agents.errors import TransientError
from agents.waiting import delays_within, retry

log = logging.getLogger(__name__)

#: Longer than a load balancer needs to notice a dead API server, and than a new node needs to report its keys.
PATIENCE = timedelta(minutes=3)
_INTERVAL = timedelta(seconds=2)


def retry_transient[T](clock: Clock, attempt: Callable[[], T]) -> T:
    """Return the result of `attempt`, which must be idempotent. Raise its TransientError after `PATIENCE`."""
    # The cache suppresses a message that is the same as the previous one.
    warn = lru_cache(maxsize=1)(lambda message: log.warning("retrying: %s", message))
    return retry(
        attempt,
        on=TransientError,
        delays=delays_within(clock, PATIENCE, _INTERVAL),
        sleep=clock.sleep,
        on_wait=lambda error: warn(str(error)),
    )
