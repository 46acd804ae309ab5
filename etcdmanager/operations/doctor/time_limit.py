"""Run the doctor's collectors concurrently, and stop waiting for them at one shared deadline."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from datetime import timedelta

from agents.diagnostics.diagnosis import TIMED_OUT, Observed, try_observe

#: The doctor responds within 20 s. The rest is for starting Python on a busy machine.
_TIME_LIMIT = timedelta(seconds=13)


class TimeLimit:
    """A deadline for blocking calls that cannot be interrupted. A late call is left behind in a daemon thread."""

    def __init__(self, duration: timedelta = _TIME_LIMIT) -> None:
        self._ends_at = time.monotonic() + duration.total_seconds()

    @property
    def seconds_left(self) -> float:
        """The time until the deadline, or 0 if it has passed."""
        return max(0.0, self._ends_at - time.monotonic())

    def start[Value](self, call: Callable[[], Value]) -> Callable[[], Observed[Value]]:
        """Start a call. Return a function that waits for its result or `TIMED_OUT`, and raises its error."""
        future: Future[Value] = Future()

        def run() -> None:
            try:
                future.set_result(call())
            except Exception as error:  # noqa: BLE001 - the waiting thread raises it
                future.set_exception(error)

        if self.seconds_left:
            threading.Thread(target=run, name="doctor", daemon=True).start()
        return lambda: future.result() if wait([future], timeout=self.seconds_left).done else TIMED_OUT

    def observe[Value](self, look: Callable[[], Value]) -> Callable[[], Observed[Value]]:
        """Like `start`, but an error becomes an `Unknown`."""
        return self.start(lambda: try_observe(look))
