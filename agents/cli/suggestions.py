"""Suggest the closest command or option name for a mistyped argument. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

#: Minimum length for a prefix match. Shorter prefixes match too many names.
_MIN_PREFIX_LENGTH = 3


def did_you_mean(word: str, names: Iterable[str]) -> str:
    """Return a suffix such as "; did you mean restore-backup?", or "" if no name is similar.

    Case and leading dashes are ignored.
    """
    import difflib

    normalized = {name.lstrip("-").lower(): name for name in names}
    typed = word.lstrip("-").lower()
    matches = (
        [typed] * (typed in normalized)
        or [name for name in normalized if len(typed) >= _MIN_PREFIX_LENGTH and name.startswith(typed)]
        or difflib.get_close_matches(typed, normalized)
        or [name for name in normalized if typed in name.split("-")]
    )
    return f"; did you mean {' or '.join(normalized[name] for name in matches[:3])}?" if matches else ""
