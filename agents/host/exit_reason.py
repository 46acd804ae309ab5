"""Extract the reason for a process's exit from its last output. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence

_MAX_REASON_LENGTH = 500
_PANIC = re.compile(r"^(?:panic|fatal error): .*", re.MULTILINE)
_STACK_FRAME = re.compile(r"\.(?:go|s):\d+(?: \+0x[0-9a-f]+)?$")


def extract_exit_reason(said: str) -> str:
    """Return the panic message of a Go program, or otherwise the last 500 characters of the output.

    After a Go panic, the end of the output holds only the stack trace.
    """
    return find_go_panic(said) or said.strip()[-_MAX_REASON_LENGTH:]


def find_go_panic(said: str) -> str:
    """Return the last panic or fatal error line in a Go program's output, or "" if there is none."""
    panic_lines = _PANIC.findall(said)
    return panic_lines[-1][:_MAX_REASON_LENGTH] if panic_lines else ""


def ends_with_stack_trace(lines: Sequence[str]) -> bool:
    """Return True if the last log line is a frame of a Go stack trace."""
    return bool(lines) and _STACK_FRAME.search(lines[-1]) is not None


def cut_stack_trace(lines: Sequence[str]) -> tuple[str, ...]:
    """Return the log lines without a Go stack trace at their end, so that the panic message is the last line."""
    panics = [index for index, line in enumerate(lines) if _PANIC.match(line)]
    return tuple(lines[: panics[-1] + 1] if panics and ends_with_stack_trace(lines) else lines)
