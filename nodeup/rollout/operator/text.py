"""Format text that may come from a node for the operator's terminal. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

_MAX_LISTED_NAMES = 5


def join_lines(lines: Iterable[str]) -> str:
    """Join lines, and escape their control characters, with which a node could hide or forge parts of the output."""
    return "\n".join("".join(char if char.isprintable() else repr(char)[1:-1] for char in line) for line in lines)


def format_names(names: Sequence[str]) -> str:
    """Return the first few names and the number of the others."""
    rest = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (f" and {rest} more" if rest > 0 else "")
