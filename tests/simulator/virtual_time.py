"""An event loop and a clock whose time advances only when all tasks are waiting.

They make it possible to run thousands of hour-long scenarios.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, cast

START = datetime(2026, 1, 1, tzinfo=UTC)


class _CancellableCall:
    """A cancellable callback. It replaces asyncio's handles, whose debug support costs more than the call."""

    __slots__ = ("args", "callback", "is_cancelled")

    def __init__(self, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.callback = callback
        self.args = args
        self.is_cancelled = False

    def __call__(self) -> None:
        if not self.is_cancelled:
            self.callback(*self.args)

    def cancel(self) -> None:
        self.is_cancelled = True

    def cancelled(self) -> bool:
        return self.is_cancelled


class _BlockingJob(threading.Thread):
    """An executor job that can wait in virtual time. Either the job or the loop runs, so a run stays reproducible."""

    def __init__(self, work: Callable[[], None]) -> None:
        super().__init__(daemon=True)
        self._work = work
        self._may_run = threading.Semaphore(0)
        self._has_paused = threading.Semaphore(0)
        self.start()

    def run(self) -> None:
        self._may_run.acquire()
        try:
            self._work()
        finally:
            self._has_paused.release()

    def resume(self) -> None:
        """Run the job until it pauses or ends. The loop calls this."""
        self._may_run.release()
        self._has_paused.acquire()

    def pause(self) -> None:
        """Let the loop run until it resumes the job. The job calls this."""
        self._has_paused.release()
        self._may_run.acquire()


class VirtualLoop:
    """The part of an event loop that tasks need.

    The loop runs all ready callbacks and then jumps to the next timer. Executor jobs run inline. The simulated code
    uses no context variables, so callbacks do not get their own context.
    """

    def __init__(self) -> None:
        self._itself = cast("asyncio.AbstractEventLoop", self)
        self._now = 1000.0
        self._ready: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._timers: list[tuple[float, int, _CancellableCall]] = []
        self._numbers = itertools.count()
        self.problems: list[str] = []
        #: Delay, in seconds, before the result of an executor job arrives. The result may be stale by then.
        self.threads_take = 0.0
        #: True if executor jobs get threads of their own, so that any number of them can wait at once for exact times.
        self.jobs_block = False

    def time(self) -> float:
        return self._now

    def set_time(self, to: float) -> None:
        """Set the loop's time. Call this only before the loop runs."""
        self._now = to

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Run the loop until `main` is done. Other tasks stay suspended afterwards."""
        asyncio._set_running_loop(self._itself)
        try:
            task = self.create_task(main)
            self._run_until_done(task)
            # Start the tasks that were just created, because Python warns about a coroutine that never ran.
            while self._ready:
                self.call_soon((drained := self.create_future()).set_result, None)
                self._run_until_done(drained)
            return cast("T", task.result())
        finally:
            asyncio._set_running_loop(None)

    @property
    def is_in_blocking_job(self) -> bool:
        return isinstance(threading.current_thread(), _BlockingJob)

    def block_for(self, seconds: float) -> None:
        """Block the calling executor job for at least `seconds`, and run everything else meanwhile."""
        if isinstance(job := threading.current_thread(), _BlockingJob):
            self.call_later(seconds, job.resume)
            job.pause()
            return
        task = asyncio.current_task()
        alarm = self.create_future()
        assert task is not None
        self.call_later(seconds, alarm.set_result, None)
        asyncio._leave_task(self._itself, task)
        try:
            self._run_until_done(alarm)
        finally:
            asyncio._enter_task(self._itself, task)

    def _run_until_done(self, future: asyncio.Future[Any]) -> None:
        ready = self._ready
        timers = self._timers
        while not future.done():
            if ready:
                callback, args = ready.popleft()
            else:
                when, _, callback = heapq.heappop(timers)
                if callback.is_cancelled:
                    continue
                args = ()
                self._now = max(self._now, when)
            try:
                callback(*args)
            except Exception as error:  # noqa: BLE001 - the scenario reports every error
                self.problems.append(f"{callback}: {error!r}")

    def call_soon(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle | None:
        """Schedule a callback.

        Tasks and futures pass a context and never cancel their callbacks, so they get no handle.
        """
        if context is not None:
            self._ready.append((callback, args))
            return None
        call = _CancellableCall(callback, args)
        self._ready.append((call, ()))
        return cast("asyncio.Handle", call)

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle | None:
        return self.call_soon(callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = _CancellableCall(callback, args)
        heapq.heappush(self._timers, (when, next(self._numbers), timer))
        return cast("asyncio.TimerHandle", timer)

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now + delay, callback, *args)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self._itself)

    def create_task(self, coro: Any, *, name: str | None = None, context: Context | None = None) -> asyncio.Task[Any]:
        return asyncio.Task(coro, loop=self._itself, name=name or "", context=context)

    def run_in_executor[T](self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        """Run an executor job inline, or with a delay if `threads_take` is set.

        A delayed job may finish after its caller has gone.
        """
        future = self.create_future()

        def deliver(done: T | Exception) -> None:
            if future.done():
                return
            if isinstance(done, Exception):
                future.set_exception(done)
            else:
                future.set_result(done)

        work = partial(_capture_outcome, func, args)
        if self.jobs_block:
            _BlockingJob(lambda: deliver(work())).resume()
        elif not self.threads_take:
            deliver(work())
        elif next(self._numbers) % 2:
            self.call_later(self.threads_take, lambda: deliver(work()))
        else:
            self.call_later(self.threads_take, deliver, work())
        return future

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.problems.append(f"{context.get('message')}: {context.get('exception')!r}")


def _capture_outcome[T](func: Callable[..., T], args: tuple[Any, ...]) -> T | Exception:
    try:
        return func(*args)
    except Exception as error:  # noqa: BLE001 - passed to the awaiting task
        return error


class VirtualClock:
    """One machine's clocks. The monotonic clock is the loop's time, and the wall clock is off by `ahead`."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.ahead = timedelta()

    def now(self) -> datetime:
        return START + timedelta(seconds=self._loop.time()) + self.ahead

    def monotonic(self) -> float:
        return self._loop.time()

    def sleep(self, duration: timedelta) -> None:
        raise AssertionError(f"blocking sleep for {duration} is not allowed in virtual time")
