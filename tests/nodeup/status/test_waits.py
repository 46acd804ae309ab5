from __future__ import annotations

from datetime import timedelta

from agents.service.status import WaitingEntry, get_status_path, read_status
from nodeup.engine.converge import StepOutcome, StepStatus
from nodeup.status.progress import ProgressReporter
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost


def test_wait_reason_of_a_step_stays_in_status_until_it_is_cleared() -> None:
    host = FakeHost()
    clock = FakeClock()
    progress = ProgressReporter(host, clock)
    kubelet = WaitingEntry(
        reason="kubelet.service to answer",
        since=clock.now(),
        until=clock.now() + timedelta(minutes=2),
        last_error="refused",
    )
    lock = WaitingEntry(reason="the lock of the package database", since=clock.now())

    progress.report_step_wait(kubelet.reason, kubelet)
    progress.report_step_wait(lock.reason, lock)
    assert read_status(host, get_status_path("nodeup")).waiting == (kubelet, lock)
    clock.advance(timedelta(seconds=2))
    progress.on_step_event("file:/a", StepOutcome(id="file:/a", status=StepStatus.CHANGED))
    assert read_status(host, get_status_path("nodeup")).waiting == (kubelet, lock), (
        "events of other steps must not clear the waits"
    )

    progress.report_step_wait(kubelet.reason, None)

    assert read_status(host, get_status_path("nodeup")).waiting == (lock,)
