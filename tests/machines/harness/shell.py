"""Basic helpers of the machine harness: run host commands, and poll with a deadline."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

from tests.support.waiting import describe_timeout, poll


class HarnessError(Exception):
    """A failure of the test bed itself, rather than of the code under test."""


def host(
    *argv: object, stdin: str | None = None, check: bool = True, timeout: float = 120
) -> subprocess.CompletedProcess[str]:
    """Run a command on the host and return its result. If `check` is true, a failure raises `HarnessError`."""
    arguments = [str(word) for word in argv]
    result = subprocess.run(arguments, text=True, input=stdin, capture_output=True, check=False, timeout=timeout)
    if check and result.returncode:
        raise HarnessError(f"{' '.join(arguments)[:200]}: exit {result.returncode}: {result.stderr.strip()[-2000:]}")
    return result


def eventually[T](condition: Callable[[], T | None], *, within: float, what: str, every: float = 0.05) -> T:
    """Poll `condition` and return its first truthy result. Raise `HarnessError` after `within` seconds."""
    if value := poll(condition, within=within, every=every):
        return value
    raise HarnessError(describe_timeout(what, within))
