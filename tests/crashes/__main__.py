"""Run the crash matrix (`make crash-matrix`).

Each agent is crashed at each of its durable steps and then run again. The final state must equal that of a run without
a crash. If several crash points leave the same state for the next run, only one of them is tested. An interrupted
matrix run resumes from its saved progress.

    make crash-matrix PLAYS="rollback restore"                       # select scenarios by name
    .venv/bin/python -m tests.crashes rollback --sample 50 --seed 7  # test a random sample
    .venv/bin/python -m tests.crashes protokube --at etc/hosts       # select crash points by description

Durable steps are file operations, started programs and mutating requests. There are three kinds of crash: the process
is killed, the power fails and unflushed data is partly lost, or unflushed directory changes are lost too. The modules
in this folder list the allowed differences in the final state.

`--seed` selects other points from each group, and CRASH_SEED does so for the sample in the regular tests. Progress is
saved in .cache/crashes.json. Some steps depend on timing. If a run never reaches the step at which it should crash, the
step is reported as not reached.
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.crashes.manager_scenarios import STAGES as ETCD_MANAGER
from tests.crashes.matrix import CrashOutcome, choose_distinct_crash_points, run_crash_points
from tests.crashes.nodeup_scenarios import STAGES as NODEUP
from tests.crashes.progress import ProgressFile
from tests.crashes.protokube_scenarios import STAGES as PROTOKUBE
from tests.crashes.steps import CrashPoint
from tests.suites.programs import provide

STAGES = {**ETCD_MANAGER, **PROTOKUBE, **NODEUP}
#: fsync is free on tmpfs, and the harness itself simulates the data loss of a crash.
_IN_MEMORY = Path("/dev/shm")


def main() -> int:
    """Run the selected scenarios, print the results, and save the progress."""
    options = _parse_options()
    # This includes the version that the upgrade scenario moves to.
    provide(["debian-etcd"])
    parts = [part for part in options.plays if part not in STAGES]
    plays = [name for name in STAGES if name in (options.plays or STAGES) or any(part in name for part in parts)]
    with tempfile.TemporaryDirectory(dir=_IN_MEMORY if _IN_MEMORY.is_dir() else None) as directory:
        is_full_run = not options.at and options.sample is None
        progress = ProgressFile(options.progress if is_full_run else Path(directory) / "progress.json")
        for name in plays:
            if name not in progress.plays or progress.plays[name].left:
                _run_scenario(name, options, progress, Path(directory))
            print(f"{name}: {progress.plays[name]}", flush=True)
        tallies = [progress.plays[name] for name in plays]
        progress.forget(plays)
    if options.at and not any(tally.healed or tally.missed or tally.findings for tally in tallies):
        sys.stderr.write(f"no crash point description contains {options.at!r}: nothing was tested\n")
        return 1
    return 1 if any(tally.findings for tally in tallies) else 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.crashes",
        description="Crash the node agents at each durable step and check that they recover.",
    )
    parser.add_argument(
        "plays",
        nargs="*",
        metavar="PLAY",
        help=f"run only the scenario with this name, or else those that contain this text: {'; '.join(STAGES)}",
    )
    parser.add_argument("--sample", type=int, metavar="N", help="test only N randomly chosen crash points per scenario")
    parser.add_argument(
        "--seed", type=int, default=0, help="seed the random choice of samples and of equivalent crash points"
    )
    parser.add_argument(
        "--at", default="", metavar="TEXT", help="test only the crash points whose description contains this text"
    )
    parser.add_argument("--workers", type=int, default=2, help="test this many crash points in parallel")
    parser.add_argument(
        "--progress",
        type=Path,
        default=Path(".cache/crashes.json"),
        help="save progress in this file, so that an interrupted run can resume",
    )
    options = parser.parse_args()
    if unknown := [part for part in options.plays if not any(part in name for name in STAGES)]:
        parser.error(
            f"no scenario name contains {' or '.join(map(repr, unknown))}; available scenarios: {'; '.join(STAGES)}"
        )
    return options


def _run_scenario(name: str, options: argparse.Namespace, progress: ProgressFile, directory: Path) -> None:
    """Test the remaining crash points of one scenario."""

    def choose(cuts: Sequence[CrashPoint]) -> Sequence[CrashPoint]:
        print(
            f"{name}: {len(cuts)} crash points, {len({cut.leaves for cut in cuts})} distinct resulting states",
            flush=True,
        )
        selected = (
            [cut for cut in cuts if options.at in str(cut)]
            if options.at
            else choose_distinct_crash_points(cuts, options.seed)
        )
        if options.sample is not None:
            selected = random.Random(options.seed).sample(selected, min(options.sample, len(selected)))
        return progress.begin(name, selected)

    def tell(outcome: CrashOutcome) -> None:
        progress.add(outcome)
        if outcome.differences or not outcome.came:
            print(outcome, flush=True)
        if outcome.differences:
            print("The last run's output ends:", *outcome.said.splitlines()[-20:], sep="\n    ", flush=True)

    run_crash_points(name, STAGES[name], directory, workers=options.workers, choose=choose, tell=tell)


if __name__ == "__main__":
    sys.exit(main())
