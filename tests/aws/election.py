"""The delay of a controller that elects a leader. A restore makes it exit, and its successor waits for the Lease.

Source: the defaults of tools/leaderelection in k8s.io/client-go, which Karpenter and the cloud controller use.
"""

from __future__ import annotations

import math
import time

_RENEW_DEADLINE_SECONDS = 10
_LEASE_SECONDS = 15


class Election:
    """The mock calls `renew` after each successful read from the API."""

    def __init__(self) -> None:
        self._renewed_at = math.inf
        self._leads_from = -math.inf

    def renew(self) -> bool:
        """Return True if the controller may act."""
        now = time.monotonic()
        if now - self._renewed_at > _RENEW_DEADLINE_SECONDS:
            self._leads_from = now + _LEASE_SECONDS
        self._renewed_at = now
        return now >= self._leads_from
