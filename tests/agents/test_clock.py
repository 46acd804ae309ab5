"""Check that `FakeClock` behaves as the `Clock` protocol requires."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from agents.clock import Clock, SystemClock
from tests.fakes.clock import FakeClock


def _measure_sleep(clock: Clock, duration: timedelta) -> tuple[timedelta, float]:
    wall = clock.now()
    monotonic = clock.monotonic()
    clock.sleep(duration)
    return clock.now() - wall, clock.monotonic() - monotonic


def test_sleep_advances_wall_and_monotonic_time() -> None:
    assert _measure_sleep(FakeClock(), timedelta(hours=5)) == (timedelta(hours=5), 5 * 3600)
    assert _measure_sleep(FakeClock(), -timedelta(hours=5)) == (timedelta(), 0)
    assert _measure_sleep(SystemClock(), timedelta(milliseconds=1))[1] >= 0.001


def test_wall_clock_jump_does_not_affect_monotonic_time() -> None:
    clock = FakeClock(datetime(2026, 1, 1, tzinfo=UTC))
    clock.jump(-timedelta(minutes=10))
    assert (clock.now(), clock.monotonic()) == (datetime(2025, 12, 31, 23, 50, tzinfo=UTC), 0)
