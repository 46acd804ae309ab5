"""Wait for a condition that belongs to another process or thread, which sends no events.

`TEST_TIMEOUT_SCALE=2` doubles every timeout here, for a slow machine. Use these functions to wait, and not to assert
that the product is fast.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import time
from collections.abc import Callable, Iterator


def scale(seconds: float) -> float:
    """Return a timeout for this machine."""
    return seconds * float(os.environ.get("TEST_TIMEOUT_SCALE") or 1)


def poll[T](condition: Callable[[], T | None], *, within: float = 60, every: float = 0.05) -> T | None:
    """Return the condition's first truthy result, or None after the timeout."""
    for delay in _list_delays(within, every):
        time.sleep(delay)
        if value := condition():
            return value
    return None


def wait_until[T](
    condition: Callable[[], T | None], what: str = "the condition", *, within: float = 60, every: float = 0.05
) -> T:
    """Return the condition's first truthy result. Fail the test after the timeout."""
    value = poll(condition, within=within, every=every)
    assert value, describe_timeout(what, within)
    return value


async def wait_until_async(
    condition: Callable[[], object], *, within: float = 60, every: float = 0.05, explain: Callable[[], str] = str
) -> None:
    """Do what `wait_until` does, without blocking the event loop. The condition may return an awaitable."""
    for delay in _list_delays(within, every):
        if delay:
            await asyncio.sleep(delay)
        value = condition()
        if await value if inspect.isawaitable(value) else value:
            return
    raise AssertionError(f"{describe_timeout('the condition', within)}\n{explain()}")


def describe_timeout(what: str, within: float) -> str:
    return f"timed out after {scale(within):g} s waiting for {what}"


def _list_delays(within: float, every: float) -> Iterator[float]:
    """Yield the delay before each attempt. The first attempt is immediate."""
    deadline = time.monotonic() + scale(within)
    yield 0
    while time.monotonic() <= deadline:
        yield every
