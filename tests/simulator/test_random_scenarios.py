"""The first random scenarios: 100 in CI, and 1,000 in `make test-generated`. `make simulate` runs any others."""

from __future__ import annotations

import pytest

from tests.simulator.__main__ import run_block
from tests.support.examples import examples

pytestmark = [pytest.mark.extended, pytest.mark.generated]

_BLOCK = 100


@pytest.mark.parametrize("first", range(0, examples(1_000), _BLOCK))
def test_random_scenarios_violate_no_invariant(first: int) -> None:
    _, broken = run_block(first, _BLOCK)
    assert broken == {}, "to inspect a failure, run: .venv/bin/python -m tests.simulator --story SEED"
