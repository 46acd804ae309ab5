"""Retry writes that a service has throttled.

Google Cloud Storage allows about one change per second to an object and responds to faster ones with HTTP 429. The
retries of obstore end sooner than that, and do not cover conditional writes.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from agents.stores.protocol import ThrottledError

#: Enough for all managers and a command to write the same object at once. The caller handles longer throttling.
_MAX_RETRIES = 5

_Result = TypeVar("_Result")


def retry_if_throttled(send: Callable[[], _Result], *, within: timedelta) -> _Result:
    """Send a request, and repeat it after a little over a second if it is throttled. No retry starts after `within`."""
    deadline = time.monotonic() + within.total_seconds()
    for _ in range(_MAX_RETRIES):
        try:
            return send()
        except ThrottledError:
            delay = random.uniform(1.0, 1.25)  # noqa: S311 - jitter, not a secret
            if time.monotonic() + delay >= deadline:
                raise
        time.sleep(delay)
    return send()
