"""Tests of the linearizability checker itself."""

from __future__ import annotations

import math
import random

import pytest

from tests.support.linearizable import Operation, is_linearizable

pytestmark = pytest.mark.extended


def write(value: int, began: float, ended: float = math.inf) -> Operation:
    return Operation(kind="write", value=value, began=began, ended=ended)


def read(value: int | None, began: float, ended: float) -> Operation:
    return Operation(kind="read", value=value, began=began, ended=ended)


def swap(expected: int | None, value: int, began: float, ended: float = math.inf, *, swapped: bool = True) -> Operation:
    return Operation(kind="swap", expected=expected, value=value, began=began, ended=ended, swapped=swapped)


@pytest.mark.parametrize(
    ("history", "holds"),
    [
        pytest.param([write(1, 0, 1), read(1, 2, 3)], True, id="a read after the write"),
        pytest.param([write(1, 0, 1), read(None, 2, 3)], False, id="an acknowledged write is gone"),
        pytest.param([write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)], False, id="an old value"),
        pytest.param(
            [write(1, 0, 9), read(1, 1, 2), read(None, 3, 4)], False, id="a value disappears after it was read"
        ),
        pytest.param(
            [write(1, 0, 9), read(None, 1, 2), read(1, 3, 4)], True, id="a write takes effect between two reads"
        ),
        pytest.param(
            [write(1, 0), read(None, 1, 2), read(1, 8, 9)], True, id="an unacknowledged write takes effect late"
        ),
        pytest.param([write(1, 0), read(1, 1, 2), read(None, 3, 4)], False, id="an unacknowledged write is undone"),
        pytest.param([write(1, 0, 1), swap(1, 2, 2, 5), swap(1, 3, 2, 5)], False, id="two swaps of one value"),
        pytest.param(
            [write(1, 0, 1), swap(1, 2, 2, 5), swap(1, 3, 2, 5, swapped=False), read(2, 6, 7)],
            True,
            id="one of two concurrent swaps fails",
        ),
        pytest.param(
            [write(1, 0, 1), swap(1, 2, 2), read(1, 3, 4), read(2, 5, 6)],
            True,
            id="an unacknowledged swap takes effect late",
        ),
    ],
)
def test_linearizability_checker_classifies_example_histories(history: list[Operation], holds: bool) -> None:
    assert is_linearizable(history) is holds


@pytest.mark.parametrize("seed", range(30))
def test_linearizability_checker_accepts_valid_register_history_and_rejects_stale_read(seed: int) -> None:
    rng = random.Random(seed)
    state = None
    now = 0.0
    history: list[Operation] = []
    for number in range(150):
        now += 1
        began = now - rng.uniform(0, 3)
        ended = now + rng.uniform(0, 3)
        if rng.random() < 0.5:
            state = number
            history.append(write(number, began, math.inf if rng.random() < 0.05 else ended))
        else:
            history.append(read(state, began, ended))
    assert is_linearizable(history)
    history += [write(1000, now + 10, now + 11), write(1001, now + 12, now + 13), read(1000, now + 14, now + 15)]
    assert not is_linearizable(history)
