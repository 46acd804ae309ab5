"""If upstream's nodeup starts the kubelet and containerd, ours does too. If its unit ends, so does ours.

Each row of `table.py` is one test for each program. A boot contains only the selected rows, so `-k` isolates a row.
The tests need only `nodeup` in KOPS_PROGRAMS.

    pytest --suite upstream tests/machines/comparison -k 'our_nodeup and two_packages_conflict'
"""

from __future__ import annotations

import hashlib
import lzma
import re
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.kubernetes.programs import kops_programs
from tests.machines.comparison.situation import Boot, Outcome, Situation
from tests.machines.comparison.table import BOOTS
from tests.machines.comparison.worker import Observation, boot_worker, observe_until

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not kops_programs(), reason="set KOPS_PROGRAMS to the directory with upstream's nodeup"),
]

#: Upstream logs this when every task that can run has failed, so that its outcome is final.
STUCK = "No progress made, sleeping before retrying"

#: Returns the reason that an observation does not match a row, or "" if it matches.
Judge = Callable[[Boot, Situation, Observation], str]


def judge_upstream(boot: Boot, row: Situation, seen: Observation) -> str:
    if seen.outcome is not boot.upstream:
        return seen.outcome.value
    for pattern in (row.upstream_logs, "" if boot.upstream is Outcome.FINISHES else STUCK):
        if not re.search(pattern, seen.log):
            return f"the log does not contain {pattern}"
    return "" if boot.upstream is Outcome.BLOCKED else _judge_check(row, seen)


def judge_ours(boot: Boot, row: Situation, seen: Observation) -> str:
    return _judge_check(row, seen) if seen.outcome in {boot.upstream, Outcome.FINISHES} else seen.outcome.value


def _judge_check(row: Situation, seen: Observation) -> str:
    return f"the check fails: {row.check}" if row.name in seen.failed_checks else ""


def list_rows(boots: Sequence[Boot]) -> list[object]:
    return [pytest.param(boot, row, id=f"{boot.name}-{row.name}") for boot in boots for row in boot.situations]


@pytest.mark.parametrize(("boot", "row"), list_rows(BOOTS))
def test_go_nodeup_behaves_as_the_table_states(boot: Boot, row: Situation, go_executable: Path, observe) -> None:
    seen = observe(boot, go_executable, judge_upstream)
    assert not judge_upstream(boot, row, seen), seen.log[-6000:]


@pytest.mark.parametrize(("boot", "row"), list_rows([boot for boot in BOOTS if boot.upstream is not Outcome.BLOCKED]))
def test_our_nodeup_gets_as_far(boot: Boot, row: Situation, executable: Path, observe) -> None:
    seen = observe(boot, executable, judge_ours)
    assert not judge_ours(boot, row, seen), seen.log[-6000:]


@pytest.fixture(scope="module")
def go_executable(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("go-nodeup")
    program = ((kops_programs() or Path()) / "nodeup").read_bytes()
    (directory / "nodeup.xz").write_bytes(lzma.compress(program, preset=0))
    (directory / "nodeup.sha256").write_text(hashlib.sha256(program).hexdigest())
    return directory


@pytest.fixture(scope="module")
def observe(request: pytest.FixtureRequest) -> Callable[[Boot, Path, Judge], Observation]:
    """Return a function that boots the selected rows of a boot, once for each program."""
    items = [item for item in request.session.items if item.module is request.module]
    selected = {item.callspec.params["row"].name for item in items}
    observations: dict[tuple[str, Path], Observation] = {}

    def observe_once(boot: Boot, executable: Path, judge: Judge) -> Observation:
        if (boot.name, executable) not in observations:
            rows = [row for row in boot.situations if row.name in selected]
            observations[boot.name, executable] = _boot_and_observe(boot, rows, executable, judge)
        return observations[boot.name, executable]

    return observe_once


def _boot_and_observe(boot: Boot, rows: Sequence[Situation], executable: Path, judge: Judge) -> Observation:
    def is_settled(seen: Observation) -> bool:
        return not any(judge(boot, row, seen) for row in rows)

    with boot_worker(executable, rows) as machine:
        seen = observe_until(is_settled, machine, rows)
        if boot.reboots and is_settled(seen):
            machine.reboot()
            return observe_until(is_settled, machine, rows)
        return seen
