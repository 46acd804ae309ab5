"""Read a blocking stream in a thread, so that a busy stream wakes the event loop only ten times a second."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import Generic, TypeVar

from google.protobuf.message import Message

#: The longest delay of a message.
_WINDOW_SECONDS = 0.1
#: A stream is busy once this many messages have arrived within one window. Below that rate, nothing is delayed.
_BUSY_MESSAGES = 20
#: Reading pauses at this size until the consumer has taken the messages.
_MAX_PENDING_BYTES = 1 << 20

_M = TypeVar("_M", bound=Message)


async def read_in_groups(stream: Iterable[_M], *, cancel: Callable[[], object]) -> AsyncGenerator[list[_M], None]:
    """Yield the stream's messages in order, and raise its error after the last of them.

    `cancel` is called at the end, and must unblock the thread that reads the stream.
    """
    reader = _Reader[_M]()
    thread = asyncio.get_running_loop().run_in_executor(None, reader.read, stream)
    thread.add_done_callback(lambda _: reader.has_news.set())
    try:
        while reader.pending or not thread.done():
            await reader.has_news.wait()
            if messages := reader.take():
                yield messages
        thread.result()
    finally:
        reader.stop()
        cancel()
        await asyncio.gather(thread, return_exceptions=True)


class _Reader(Generic[_M]):
    """The messages between the thread, which calls `read`, and the event loop, which calls the other methods."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._changed = threading.Condition()
        self._pending_bytes = 0
        self._is_stopped = False
        self.pending: list[_M] = []
        self.has_news = asyncio.Event()

    def read(self, stream: Iterable[_M]) -> None:
        arrivals = deque[float](maxlen=_BUSY_MESSAGES)
        for message in stream:
            arrivals.append(time.monotonic())
            with self._changed:
                self.pending.append(message)
                self._pending_bytes += message.ByteSize()
                if self._pending_bytes >= _MAX_PENDING_BYTES:
                    self._loop.call_soon_threadsafe(self.has_news.set)
                    self._changed.wait_for(lambda: self._is_stopped or not self.pending)
                elif len(self.pending) == 1:
                    is_busy = len(arrivals) == _BUSY_MESSAGES and arrivals[-1] - arrivals[0] < _WINDOW_SECONDS
                    delay = _WINDOW_SECONDS if is_busy else 0
                    self._loop.call_soon_threadsafe(self._loop.call_later, delay, self.has_news.set)

    def take(self) -> list[_M]:
        self.has_news.clear()
        with self._changed:
            messages = self.pending
            self.pending = []
            self._pending_bytes = 0
            self._changed.notify()
        return messages

    def stop(self) -> None:
        with self._changed:
            self._is_stopped = True
            self._changed.notify()
