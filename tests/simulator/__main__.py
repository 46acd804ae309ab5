"""Run simulator scenarios on all CPUs, resuming an interrupted run: `make simulate SCENARIOS=1000000`.

Each scenario is generated from its seed, so the seed is enough to reproduce it. A scenario that violates an invariant
is shrunk, printed and recorded in the progress file, and the exit status is 1.

To save time, the simulated leader reconciles only after a change or after four minutes without one, and the election's
clock is paused while nothing disturbs it. `--elections` runs the election alone, without pauses and with finer faults,
such as late lock writes. `test_elections.py` removes each safety rule in turn and expects two leaders.
`--histories` runs scenarios with restores by hand, forced clusters and disks that go back in time.
"""

from __future__ import annotations

import argparse
import gc
import json
import logging
import multiprocessing
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.simulator.election_scenarios import generate_script, run_election_scenario
from tests.simulator.history_scenarios import generate_history_scenario
from tests.simulator.scenario import FaultScenario, ScenarioOutcome, generate_scenario, run_scenario, shrink_scenario

#: Number of scenarios that a worker runs per task.
_BLOCK = 50


@dataclass
class SimulationProgress:
    """The results so far, for the `played` scenarios whose seeds start at `first`."""

    first: int
    played: int = 0
    #: Counts the scenarios in which the cluster did not heal, by the codes that the leader reported.
    told: Counter[str] = field(default_factory=Counter)
    #: Maps the seed of each failed scenario to the violated invariant.
    broken: dict[str, str] = field(default_factory=dict)


@contextmanager
def _suppress_logging() -> Iterator[None]:
    """Disable logging, which would take longer than the simulation itself."""
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(logging.NOTSET)


def _tune_collector() -> None:
    """Collect garbage rarely, and never scan the imported modules."""
    gc.freeze()
    gc.set_threshold(100_000)


def _run_quietly(story: FaultScenario) -> ScenarioOutcome:
    with _suppress_logging():
        return run_scenario(story)


def run_block(
    first: int, count: int, *, elections: bool = False, generate: Callable[[int], FaultScenario] = generate_scenario
) -> tuple[Counter[str], dict[str, str]]:
    """Run a range of seeds, and return the code counts for unhealed clusters and the invariant violations."""
    told = Counter[str]()
    broken = {}
    for number in range(first, first + count):
        with _suppress_logging():
            outcome = ScenarioOutcome(run_election_scenario(number)) if elections else run_scenario(generate(number))
        if outcome.broken:
            broken[str(number)] = outcome.broken
        elif outcome.codes:
            told[" ".join(outcome.codes)] += 1
    return told, broken


def _remaining_blocks(progress: SimulationProgress, wanted: int) -> Iterator[tuple[int, int]]:
    for at in range(progress.played, wanted, _BLOCK):
        yield progress.first + at, min(_BLOCK, wanted - at)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulator", description="Run simulated fault scenarios against a cluster."
    )
    parser.add_argument("--scenarios", type=int, default=10_000)
    parser.add_argument("--first", type=int, default=0, help="start at this seed")
    parser.add_argument("--story", type=int, help="run only this seed, and shrink the scenario if it fails")
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--elections", action="store_true", help="run scenarios for the election alone")
    kind.add_argument("--histories", action="store_true", help="run scenarios in which operators alter disks by hand")
    parser.add_argument(
        "--progress",
        type=Path,
        default=Path(".cache/simulate.json"),
        help="save progress to this file, and resume from it",
    )
    return parser.parse_args()


def main() -> int:
    """Run the scenarios, print the results and save the progress."""
    options = _parse_options()
    generate = generate_history_scenario if options.histories else generate_scenario
    report = _report_election_scenario if options.elections else partial(_report_scenario, generate)
    if options.story is not None:
        return report(options.story)
    options.progress = options.progress.with_suffix(".elections.json") if options.elections else options.progress
    options.progress = options.progress.with_suffix(".histories.json") if options.histories else options.progress
    progress = SimulationProgress(first=options.first)
    if options.progress.is_file():
        kept = json.loads(options.progress.read_text())
        if kept["first"] == options.first and kept["played"] < options.scenarios:
            progress = SimulationProgress(kept["first"], kept["played"], Counter(kept["told"]), kept["broken"])
            print(f"resuming after {progress.played} scenarios")
    options.progress.parent.mkdir(parents=True, exist_ok=True)
    # Only a fork has the functions of this `__main__` module.
    with ProcessPoolExecutor(mp_context=multiprocessing.get_context("fork"), initializer=_tune_collector) as workers:
        blocks = list(_remaining_blocks(progress, options.scenarios))
        for (_, count), (told, broken) in zip(
            blocks,
            workers.map(partial(run_block, elections=options.elections, generate=generate), *zip(*blocks, strict=True)),
            strict=True,
        ):
            progress.played += count
            progress.told += told
            progress.broken |= broken
            for number, law in broken.items():
                print(f"scenario {number}: {law}", flush=True)
            options.progress.write_text(json.dumps(vars(progress)))
    print(
        f"{progress.played} scenarios: {len(progress.broken)} violated an invariant, unhealed with a reported reason: "
        f"{sum(progress.told.values())}"
    )
    for codes, count in progress.told.most_common(20):
        print(f"{count:7} {codes}")
    for number in list(progress.broken)[:10]:
        report(int(number))
    return 1 if progress.broken else 0


def _report_election_scenario(number: int) -> int:
    with _suppress_logging():
        broken = run_election_scenario(number)
    print(f"seed {number}: {generate_script(number)}\n  => {broken or 'elected'}")
    return 1 if broken else 0


def _report_scenario(generate: Callable[[int], FaultScenario], number: int) -> int:
    story = generate(number)
    outcome = _run_quietly(story)
    if outcome.broken:
        with _suppress_logging():
            story = shrink_scenario(story, outcome.broken)
        outcome = _run_quietly(story)
    print(f"{story}\n  => {outcome.broken or ' '.join(outcome.codes) or 'healed'}")
    return 1 if outcome.broken else 0


if __name__ == "__main__":
    sys.exit(main())
