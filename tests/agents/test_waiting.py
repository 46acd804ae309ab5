"""Tests for the shared retry and polling loops."""

from datetime import timedelta
from unittest.mock import Mock

import pytest

from agents.waiting import delays_within, poll, retry

SECOND = timedelta(seconds=1)


def test_retry_raises_last_error_without_waiting_if_no_delay_is_left() -> None:
    errors = [OSError("first"), OSError("last")]
    events = []
    with pytest.raises(OSError, match="last"):
        retry(Mock(side_effect=errors), on=OSError, delays=[timedelta()], sleep=events.append, on_wait=events.append)
    assert events == [errors[0], timedelta()]


@pytest.mark.parametrize("error", [PermissionError(), KeyError()])
def test_retry_raises_final_or_other_error_at_once(error: Exception) -> None:
    with pytest.raises(type(error)):
        retry(Mock(side_effect=[error, 1]), on=OSError, delays=[SECOND], is_final=lambda e: isinstance(e, OSError))


@pytest.mark.parametrize(("wanted", "result"), [(0, 0), (1, 1), (9, 2)])
def test_poll_returns_accepted_result_or_the_one_at_the_deadline(wanted: int, result: int) -> None:
    slept = []
    delays = delays_within(Mock(monotonic=lambda: len(slept)), 2 * SECOND, SECOND)
    assert poll(lambda: len(slept), until=lambda value: value == wanted, delays=delays, sleep=slept.append) == result
