"""Parse the HTTP header Retry-After. No I/O."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime


def parse_requested_delay(header: str | None, now: datetime) -> timedelta | None:
    """Return the delay that a Retry-After header requests, given as seconds or as a date.

    Return None if the header is missing, invalid or in the past. Source: RFC 9110, section 10.2.3.
    """
    text = (header or "").strip()
    if text.isascii() and text.isdigit():
        # Limit the number to nine digits. A longer delay is not realistic and could overflow a timedelta.
        return timedelta(seconds=int(text[:9]))
    try:
        date = parsedate_to_datetime(text)
    except ValueError:
        return None
    delay = (date if date.tzinfo is not None else date.replace(tzinfo=UTC)) - now
    return delay if delay > timedelta() else None
