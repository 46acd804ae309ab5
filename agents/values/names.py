"""Format a list of names for a message. No I/O."""

from __future__ import annotations

from collections.abc import Sequence


def format_names(names: Sequence[str], *, limit: int = 5) -> str:
    """Return the first `limit` names and the number of the others, such as "a, b and 3 more"."""
    rest = len(names) - limit
    return ", ".join(names[:limit]) + (f" and {rest} more" if rest > 0 else "")
