"""Formatting that `log` and `top` share."""

from __future__ import annotations

from datetime import timedelta

from agents.values.durations import format_age
from agents.values.timestamps import format_second, format_timestamp
from etcdmanager.object_history.timeline.timeline import HistoryGap

#: The last recorded time of a quiet cluster is up to a minute old when a restore begins. A gap of several minutes
#: suggests that the recording had stopped before.
_USUAL_RESTORE_GAP = timedelta(minutes=5)


def format_gap(gap: HistoryGap) -> str:
    """Return the line that reports a gap. A restore is expected, so its line is short."""
    if not (gap.is_restore and gap.start and gap.end):
        return f"warning: {gap}"
    length = gap.end - gap.start
    level = "note" if length <= _USUAL_RESTORE_GAP else "warning"
    return f"{level}: restore; no history for {format_age(length)} before {format_second(gap.end)}"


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
