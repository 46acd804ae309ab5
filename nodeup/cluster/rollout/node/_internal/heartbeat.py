"""Show the coordinator that a long step is still running, so that it does not give up on the node."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta

from agents.values.durations import format_age

_INTERVAL = timedelta(minutes=5)


@contextmanager
def report_while_running(
    activity: str, report: Callable[[str], None], *, interval: timedelta = _INTERVAL
) -> Iterator[None]:
    """Report the activity now, and then with its duration from another thread, until the block ends."""
    started = time.monotonic()
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(interval.total_seconds()):
            report(f"{activity} for {format_age(timedelta(seconds=time.monotonic() - started))}")

    report(activity)
    thread = threading.Thread(target=repeat, name="heartbeat", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
