"""Crash the agents at a sample of their durable steps. `make crash-matrix` tests all steps."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.crashes.__main__ import STAGES
from tests.crashes.machine_state import capture_machine_state, list_differences
from tests.crashes.matrix import (
    CrashOutcome,
    CrashScenario,
    ScenarioFactory,
    ScenarioResult,
    ScenarioSummary,
    choose_distinct_crash_points,
    list_crash_points,
    run_crash_points,
)
from tests.crashes.programs import ProgramRunner, program_runner
from tests.crashes.progress import ProgressFile
from tests.crashes.steps import CrashPoint, Loss

#: A fixed seed makes failures reproducible. Set CRASH_SEED to test other crash points.
SEED = int(os.environ.get("CRASH_SEED", "1"))


def run_sampled_crash_points(name: str, stage: ScenarioFactory, directory: Path, count: int) -> ScenarioSummary:
    def choose(cuts: Sequence[CrashPoint]) -> Sequence[CrashPoint]:
        return random.Random(SEED).sample(cuts, min(count, len(cuts)))

    return run_crash_points(name, stage, directory, workers=1, choose=choose, tell=print)


@pytest.mark.extended
@pytest.mark.parametrize(("name", "count"), [("nodeup: another specification", 4), ("nodeup: rollback", 3)])
def test_nodeup_recovers_from_crash_on_next_run(tmp_path: Path, name: str, count: int) -> None:
    assert not run_sampled_crash_points(name, STAGES[name], tmp_path, count).findings


@pytest.mark.root
@pytest.mark.skipif(
    os.geteuid() != 0
    or not Path("/dev/loop-control").exists()
    or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin") is None,
    reason="needs root, loop devices and e2fsprogs",
)
def test_protokube_recovers_from_crash_on_next_run(tmp_path: Path) -> None:
    assert not run_sampled_crash_points("protokube", STAGES["protokube: new control plane"], tmp_path, 4).findings


@pytest.mark.etcd
def test_etcd_manager_recovers_from_crash_on_next_run(tmp_path: Path) -> None:
    assert not run_sampled_crash_points("formation", STAGES["etcd-manager: formation"], tmp_path, 3).findings


class FileWriteScenario:
    """A scenario that writes one file with a given method, and optionally reruns the write after a crash."""

    def __init__(self, loaded: ProgramRunner, how: str, *, is_healed: bool = True) -> None:
        self._loaded = loaded
        self._how = how
        self._is_healed = is_healed

    def run(self, cut: CrashPoint | None) -> ScenarioResult:
        path = self._loaded.within / "file"
        shutil.rmtree(path.parent, ignore_errors=True)
        path.parent.mkdir()
        ran = self._loaded.run_until(cut, "tests.crashes.writers", self._how, str(path))
        if ran.status and self._is_healed:
            self._loaded.run("tests.crashes.writers", self._how, str(path))
        return ScenarioResult(
            steps=ran.steps, was_cut=bool(ran.status), picture=capture_machine_state(path.parent), said=ran.said
        )


@pytest.mark.extended
@pytest.mark.parametrize(
    ("how", "findings"), [("careful", set()), ("in place", {Loss.PROCESS, Loss.BYTES}), ("not flushed", {Loss.BYTES})]
)
def test_crash_matrix_detects_unsafe_file_writes(tmp_path: Path, how: str, findings: set[Loss]) -> None:
    """Any crash can corrupt a file written in place. Only power loss corrupts one renamed without fsync."""

    @contextmanager
    def stage(directory: Path) -> Iterator[CrashScenario]:
        directory.mkdir()
        with program_runner(directory / "files", ("agents.host",)) as loaded:
            yield FileWriteScenario(loaded, how)

    count = run_crash_points(how, stage, tmp_path, workers=1, choose=lambda cuts: cuts, tell=print)

    assert count.outcomes
    assert all(one.came for one in count.outcomes)
    assert {finding.cut.loss for finding in count.findings} == findings


@pytest.mark.extended
@pytest.mark.parametrize("how", ["careful", "in place", "not flushed"])
def test_crash_points_considered_equivalent_leave_the_same_file_content(tmp_path: Path, how: str) -> None:
    """Unfinished temporary files are ignored, because no run reads them."""
    (tmp_path / "files").mkdir()
    with program_runner(tmp_path / "files", ("agents.host",)) as loaded:
        writing = FileWriteScenario(loaded, how, is_healed=False)
        found: dict[str, set[str]] = {}
        for cut in list_crash_points(writing.run(None).steps):
            found.setdefault(cut.leaves, set()).add(writing.run(cut).picture.get("file", ""))

    assert len(found) > 1
    assert all(len(pictures) == 1 for pictures in found.values()), found


@pytest.mark.extended
def test_resumed_crash_test_run_skips_completed_crash_points(tmp_path: Path) -> None:
    cuts = [CrashPoint(step=f"step {number}") for number in range(3)]
    first = ProgressFile(tmp_path / "progress.json")

    first.begin("play", cuts)
    first.add(CrashOutcome(play="play", cut=cuts[1], came=True, differences=(), said=""))

    assert ProgressFile(tmp_path / "progress.json").begin("play", ()) == (cuts[0], cuts[2])


def test_earliest_of_equivalent_crash_points_is_chosen() -> None:
    early = CrashPoint(step="write", leaves="a")
    late = CrashPoint(step="write", nth=2, leaves="a")
    other = CrashPoint(step="flush", nth=3, leaves="b")

    assert set(choose_distinct_crash_points([late, early, other], seed=1)) == {other, early}


def test_state_comparison_allows_missing_but_not_extra_cache_files() -> None:
    wanted = {"etc/hosts": "a", "var/cache/nodeup/runc": "a"}

    assert not list_differences(wanted, {"etc/hosts": "a"})
    assert len(list_differences(wanted, {"var/cache/nodeup/.left": "a"})) == 2
