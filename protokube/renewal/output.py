"""Format the certificate lines of `protokube status`, a single line if there are no problems. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime

from agents.codec.documents import as_list, as_mapping, as_str
from agents.values.durations import format_age
from agents.values.timestamps import parse_timestamp


def format_renewal_lines(details: Mapping[str, object], now: datetime) -> Iterator[str]:
    """Yield the certificate renewal lines of `protokube status`, or nothing if no certificate was checked yet."""
    where = "status: renewal"
    fields = as_mapping(details.get("renewal") or {}, where=where)
    items = [as_mapping(item, where=where) for item in as_list(fields.get("items") or [], where=where)]
    if items:
        # The items are sorted by renewal time.
        name, renew_at = (as_str(items[0].get(key), where=where) for key in ("name", "renewAt"))
        remaining = parse_timestamp(renew_at, where=where) - now
        when = f"due for renewal in {format_age(remaining)}" if remaining.total_seconds() > 0 else "due for renewal now"
        yield f"  certificates: {len({item.get('name') for item in items})}; {name} is {when}"
    if stale := fields.get("stale"):
        yield f"  {stale}"
    if problem := fields.get("requestsNotAnswered"):
        yield f"  cannot renew the certificates of other nodes: {problem}"
    elif waiting := fields.get("requestsWaiting"):
        yield f"  queued renewal requests from other nodes: {waiting}"
