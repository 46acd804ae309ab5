from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

import pytest

from agents.errors import AgentError, RefusedError, SpecError, TransientError
from agents.service.status import get_status_path, read_status
from nodeup.engine.converge import ConvergeResult, StepOutcome, StepStatus
from nodeup.run.loop import INITIAL_BACKOFF, MAX_BACKOFF, StopRequested, run_with_retries
from nodeup.status.progress import ProgressReporter
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost

GOOD = ConvergeResult(outcomes=(StepOutcome(id="file:/a", status=StepStatus.CHANGED),), duration=timedelta(seconds=1))


class RetryLoopHarness:
    """Runs the retry loop with a scripted result for each attempt."""

    def __init__(self, *ends: ConvergeResult | AgentError) -> None:
        self.ends = list(ends)
        self.clock = FakeClock()
        self.host = FakeHost()
        self.progress = ProgressReporter(self.host, self.clock)
        self.stop = False

    def attempt(self) -> ConvergeResult:
        end = self.ends.pop(0)
        if isinstance(end, AgentError):
            raise end
        return end

    def run(
        self, retries: int = -1, random: Callable[[], float] = lambda: 1.0, *, unattended: bool = False
    ) -> ConvergeResult:
        def pause(duration: timedelta) -> bool:
            self.clock.sleep(duration)
            return self.stop

        return run_with_retries(
            self.attempt,
            retries=retries,
            progress=self.progress,
            clock=self.clock,
            random=random,
            pause=pause,
            unattended=unattended,
        )


def failed_result(*errors: AgentError) -> ConvergeResult:
    outcomes = tuple(
        StepOutcome(id=f"file:/{number}", status=StepStatus.FAILED, error=error) for number, error in enumerate(errors)
    )
    return ConvergeResult(outcomes=outcomes, duration=timedelta(seconds=1))


def test_loop_retries_until_attempt_succeeds() -> None:
    world = RetryLoopHarness(TransientError("no network"), failed_result(TransientError("no mirror")), GOOD)

    assert world.run() is GOOD

    status = read_status(world.host, get_status_path("nodeup"))
    assert (status.state, status.details["attempt"]) == ("done", 3)


def test_backoff_grows_to_limit_with_full_jitter() -> None:
    world = RetryLoopHarness(*[TransientError("x")] * 6, GOOD)
    world.run()
    assert world.clock.slept[0] == INITIAL_BACKOFF
    assert world.clock.slept[-1] == MAX_BACKOFF

    world = RetryLoopHarness(*[TransientError("x")] * 6, GOOD)
    world.run(random=lambda: 0.0)
    assert set(world.clock.slept) == {timedelta()}


@pytest.mark.parametrize("error", [SpecError("wrong"), RefusedError("unsafe")])
@pytest.mark.parametrize("in_a_step", [False, True])
def test_permanent_errors_are_not_retried(error: AgentError, in_a_step: bool) -> None:
    world = RetryLoopHarness(failed_result(error) if in_a_step else error, GOOD)

    with pytest.raises(type(error)):
        world.run()

    assert world.clock.slept == []
    assert read_status(world.host, get_status_path("nodeup")).state == "failed"


def test_run_is_retried_if_any_step_error_is_transient() -> None:
    world = RetryLoopHarness(failed_result(SpecError("wrong"), TransientError("no mirror")), GOOD)

    assert world.run() is GOOD


@pytest.mark.parametrize(("retries", "attempts_made"), [(0, 1), (2, 3)])
def test_retries_option_limits_number_of_attempts(retries: int, attempts_made: int) -> None:
    world = RetryLoopHarness(*[TransientError("x")] * 5)

    with pytest.raises(TransientError):
        world.run(retries=retries)

    assert 5 - len(world.ends) == attempts_made


def test_loop_stops_between_attempts_on_request() -> None:
    world = RetryLoopHarness(TransientError("x"), GOOD)
    world.stop = True

    with pytest.raises(StopRequested):
        world.run()

    assert world.ends == [GOOD]


def test_status_shows_last_error_and_hint_during_backoff() -> None:
    world = RetryLoopHarness(TransientError("no mirror", hint="curl it"), GOOD)
    seen = []

    def look() -> float:
        return 1.0

    def pause(duration: timedelta) -> bool:
        seen.append(read_status(world.host, get_status_path("nodeup")))
        world.clock.sleep(duration)
        return False

    run_with_retries(world.attempt, retries=-1, progress=world.progress, clock=world.clock, random=look, pause=pause)

    (status,) = seen
    assert status.state == "waiting"
    assert (status.waiting[0].last_error, status.waiting[0].hint) == ("no mirror", "curl it")
    assert status.waiting[0].until == status.waiting[0].since + INITIAL_BACKOFF


@pytest.mark.parametrize("error", [SpecError("wrong"), RefusedError("unsafe")])
def test_unattended_run_retries_every_error_until_it_is_corrected(error: AgentError) -> None:
    assert RetryLoopHarness(error, failed_result(error), GOOD).run(unattended=True) is GOOD


@pytest.mark.parametrize(("retries", "unattended", "attempts"), [(-1, True, 1), (0, False, 1), (2, False, 3)])
def test_loop_ends_with_pending_steps_at_boot_or_after_the_last_retry(
    retries: int, unattended: bool, attempts: int
) -> None:
    step = StepOutcome(id="package:chrony", status=StepStatus.FAILED, error=TransientError("x"), may_stay_pending=True)
    pending = ConvergeResult(outcomes=(step,), duration=timedelta())
    loop = RetryLoopHarness(*[pending] * attempts)

    assert loop.run(retries, unattended=unattended) == pending
    assert loop.ends == []
