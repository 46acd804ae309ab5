"""Parse the Retry-After header of a cloud API's error response. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta

from agents.values.retry_after import parse_requested_delay


def parse_retry_after(retry_after: str | None, now: datetime) -> timedelta:
    """Return the delay that a Retry-After header requests, or zero if it requests none."""
    return parse_requested_delay(retry_after, now) or timedelta()
