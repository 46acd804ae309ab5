"""Colorize terminal output: table headers, errors, and added, changed or removed lines. No I/O."""

from __future__ import annotations

import re

_BOLD = 1
_RED = 31
_GREEN = 32
_YELLOW = 33
#: Pairs of pattern and color. A pattern must match the whole line, and the first match wins.
_BASE_RULES = ((re.compile(r"[A-Z][A-Z0-9 /%()–-]+"), _BOLD), (re.compile(r"error: .*"), _RED))
_CHANGE_RULES = ((re.compile(r" *\+.*"), _GREEN), (re.compile(r" *-.*"), _RED), (re.compile(r"[~↻!] .*"), _YELLOW))


def colorize(text: str, *, shows_changes: bool = False) -> str:
    """Add ANSI colors to each line of a text.

    With `shows_changes`, lines of a plan or diff are also colored by their leading marker (+, - or ~).
    """
    rules = (*_BASE_RULES, *(_CHANGE_RULES if shows_changes else ()))
    return "\n".join(_colorize_line(line, rules) for line in text.split("\n"))


def _colorize_line(line: str, rules: tuple[tuple[re.Pattern[str], int], ...]) -> str:
    color = next((color for pattern, color in rules if pattern.fullmatch(line)), None)
    return line if color is None else f"\x1b[{color}m{line}\x1b[0m"
