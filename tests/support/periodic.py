"""Run a mock controller in the background of a test."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def run_periodically(action: Callable[[], None], *, seconds: float) -> Iterator[None]:
    """Call `action` in a thread until the block ends.

    An exception ends the thread, and pytest reports it as a failure.
    """
    stop = threading.Event()

    def loop() -> None:
        while not stop.wait(seconds):
            action()

    thread = threading.Thread(target=loop, name=action.__qualname__, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
