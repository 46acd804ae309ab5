"""Formatting that `log` and `top` share."""

from __future__ import annotations

from agents.values.timestamps import format_timestamp
from etcdmanager.object_history.timeline.timeline import HistoryGap


def describe_gap(gap: HistoryGap) -> dict[str, object]:
    """Return the JSON form of a gap."""
    return {
        "kind": gap.kind.value,
        "start": gap.start and format_timestamp(gap.start),
        "end": gap.end and format_timestamp(gap.end),
        "firstRevision": gap.first_revision,
        "lastRevision": gap.last_revision,
        "message": str(gap),
    }


def escape_controls(text: str) -> str:
    """Escape unprintable characters, so that stored text cannot add lines or control the terminal."""
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)
