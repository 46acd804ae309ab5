"""Repeat a call until it stops failing, or until its result is final.

    retry(send, on=TransientError, delays=delays_within(clock, timeout, interval), sleep=clock.sleep)

The first call is immediate, and each delay allows one more. `agents.retry` computes exponential delays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from itertools import repeat, takewhile

from agents.clock import Clock, SystemClock

_SYSTEM_CLOCK = SystemClock()


def retry[Result, Error: Exception](
    attempt: Callable[[], Result],
    *,
    on: type[Error] | tuple[type[Error], ...],
    delays: Iterable[timedelta],
    sleep: Callable[[timedelta], object] = _SYSTEM_CLOCK.sleep,
    is_final: Callable[[Error], bool] = lambda _: False,
    on_wait: Callable[[Error], object] = lambda _: None,
) -> Result:
    """Return the result of `attempt`. Raise its error if that is final, or if no delay is left.

    `on_wait` is called before each delay, and may raise an exception to end the wait.
    """
    remaining = iter(delays)
    while True:
        try:
            return attempt()
        except on as error:
            if is_final(error) or (delay := next(remaining, None)) is None:
                raise
            on_wait(error)
        sleep(delay)


def poll[Result](
    read: Callable[[], Result],
    *,
    until: Callable[[Result], bool],
    delays: Iterable[timedelta],
    sleep: Callable[[timedelta], object] = _SYSTEM_CLOCK.sleep,
    on_wait: Callable[[Result], object] = lambda _: None,
) -> Result:
    """Return the first result that `until` accepts, or the last one if no delay is left. Errors are not caught."""
    remaining = iter(delays)

    def next_delay(result: Result) -> timedelta | None:
        if (delay := None if until(result) else next(remaining, None)) is not None:
            on_wait(result)
        return delay

    return run_attempts(read, next_delay=next_delay, sleep=sleep)


def run_attempts[Result](
    attempt: Callable[[], Result],
    *,
    next_delay: Callable[[Result], timedelta | None],
    sleep: Callable[[timedelta], object],
) -> Result:
    """Return the first result for which `next_delay` returns None. Use this if the delay depends on the result."""
    while (delay := next_delay(result := attempt())) is not None:
        sleep(delay)
    return result


def no_delays(*, attempts: int) -> Iterator[timedelta]:
    """Allow `attempts` calls in total, each immediately after the other."""
    return repeat(timedelta(), attempts - 1)


def delays_until(clock: Clock, deadline: float, interval: timedelta) -> Iterator[timedelta]:
    """Repeat `interval` until the monotonic time reaches `deadline`."""
    return takewhile(lambda _: clock.monotonic() < deadline, repeat(interval))


def delays_within(clock: Clock, timeout: timedelta, interval: timedelta) -> Iterator[timedelta]:
    """Repeat `interval` until `timeout` has passed since this call."""
    return delays_until(clock, clock.monotonic() + timeout.total_seconds(), interval)
