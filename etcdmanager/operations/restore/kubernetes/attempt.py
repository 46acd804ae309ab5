"""Run a read that must neither fail nor hold up a restore."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

log = logging.getLogger(__name__)


class Attempt[Value]:
    """A function that runs in a thread, which is abandoned if it takes too long."""

    def __init__(self, read: Callable[[], Value]) -> None:
        self._value: Value | None = None
        #: The reason why there is no value.
        self.error: Exception = TimeoutError("timed out")
        self._done = threading.Event()
        threading.Thread(target=self._run, args=(read,), name="kubernetes-check", daemon=True).start()

    def wait(self, deadline: float) -> Value | None:
        """Return the function's result, or None if it failed or is still running at the monotonic time `deadline`."""
        self._done.wait(max(0, deadline - time.monotonic()))
        return self._value

    def _run(self, read: Callable[[], Value]) -> None:
        try:
            self._value = read()
        except Exception as error:  # The data can be anything, and not even a bug here may stop a restore.
            log.debug("cannot read the state of Kubernetes", exc_info=True)
            self.error = error
        finally:
            self._done.set()
