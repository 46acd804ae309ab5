"""Run the steps of `make release-check` or `make test-long`, and resume after an interruption.

A step that has passed is not repeated until its inputs change. Each run has a new seed, which it keeps until all steps
have passed, so that a failure cannot disappear by running it again. Progress and logs are in .cache.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from tests.suites.inputs import SourceTree
from tests.suites.steps import ROOT, SEED, Step, list_long_steps, list_release_steps


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    outcome: Literal["passed", "FAILED", "interrupted"]
    #: The digest of the step's inputs.
    digest: str
    seconds: float


def main() -> int:
    """Run the steps that have not passed on this commit, print all results, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.release_check")
    parser.add_argument("--long", type=parse_shard, metavar="N/TOTAL", help="run this shard of the long run instead")
    parser.add_argument("--seed", type=int, help="repeat the samples of an earlier run")
    options = parser.parse_args()
    if changes := _git(ROOT, "status", "--porcelain", "--untracked-files=no"):
        sys.stderr.write(f"cannot run with uncommitted changes:\n{changes}")
        return 3
    if options.long:
        check = ReleaseCheck(ROOT, ROOT / ".cache/test-long", title="The long run")
        return check.run(list(list_long_steps())[options.long], options.seed)
    return ReleaseCheck(ROOT, ROOT / ".cache/release-check").run(list(list_release_steps()), options.seed)


def parse_shard(text: str) -> slice:
    """Return the steps of a shard such as `2/8`. Long steps are neighbors, so a shard takes every eighth one."""
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"expected a shard such as 2/8, got {text!r}")
    return slice(int(match[1]) - 1, None, int(match[2]))


def select_steps(steps: Sequence[Step], results: Mapping[str, Result], digests: Mapping[str, str]) -> list[Step]:
    """Return the steps that have not passed with their current inputs.

    Steps that passed with other inputs come last, because the others are more likely to need a change.
    """
    passed = {name: result.digest for name, result in results.items() if result.outcome == "passed"}
    pending = [step for step in steps if passed.get(step.name) != digests[step.name]]
    return sorted(pending, key=lambda step: step.name in passed)


class ReleaseCheck:
    """Runs steps in a Git working tree, and saves each result at once."""

    def __init__(self, root: Path, directory: Path, *, title: str = "The release check") -> None:
        self._root = root
        self._directory = directory
        self._title = title
        self._seed_file = directory / "seed"
        self._results_file = directory / "results.json"
        saved = json.loads(self._results_file.read_text()) if self._results_file.exists() else {}
        self._results = {name: Result(**fields) for name, fields in saved.items()}

    def run(self, steps: Sequence[Step], seed: int | None = None) -> int:
        """Run the pending steps. If a seed is given, the steps that use it run again."""
        self._directory.mkdir(parents=True, exist_ok=True)
        if seed is not None:
            seeded = {step.name for step in steps if SEED in "".join(step.command)}
            self._results = {name: result for name, result in self._results.items() if name not in seeded}
        seed = self._keep_seed(seed)
        digests = self._compute_digests(steps)
        pending = select_steps(steps, self._results, digests)
        print(f"{len(pending)} of {len(steps)} steps to run with SEED={seed}. Logs: {self._directory}", flush=True)
        for step in pending:
            self._run_step(step, seed, self._compute_digests([step])[step.name])

        print("\nAll steps:", *(_format_result(step.name, self._results[step.name]) for step in steps), sep="\n")
        minutes = round(sum(self._results[step.name].seconds for step in steps) / 60)
        remaining = select_steps(steps, self._results, self._compute_digests(steps))
        if all(result.outcome == "passed" for result in map(self._results.get, digests)):
            self._seed_file.unlink()
        verdict = f"has {len(remaining)} of {len(steps)} steps left" if remaining else "passed"
        print(f"{self._title} {verdict}. The steps took {minutes // 60} h {minutes % 60} min.")
        return 1 if remaining else 0

    def _keep_seed(self, seed: int | None) -> int:
        """Return this seed, that of an unfinished run, or a new one, and save it."""
        if seed is None:
            seed = int(self._seed_file.read_text()) if self._seed_file.exists() else random.randrange(10**9)
        self._seed_file.write_text(str(seed))
        return seed

    def _compute_digests(self, steps: Sequence[Step]) -> dict[str, str]:
        tree = SourceTree(self._root)
        return {
            step.name: tree.compute_exact_digest() if step.reads_comments else tree.compute_digest(step.sources)
            for step in steps
        }

    def _run_step(self, step: Step, seed: int, digest: str) -> None:
        stem = re.sub(r"[^\w-]+", "_", step.name)
        command = [word.replace(SEED, str(seed)) for word in step.command]
        started = time.monotonic()
        if step.saves_progress:
            command += ("--progress", str(self._directory / f"{stem}-{digest}-{seed}.json"))
            previous = self._results.get(step.name)
            if previous and (previous.outcome, previous.digest) == ("interrupted", digest):
                started -= previous.seconds

        outcome = "interrupted"
        try:
            with (self._directory / f"{stem}.log").open("w") as log:
                status = subprocess.call(command, cwd=self._root, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            outcome = "FAILED" if status else "passed"
        finally:
            self._save(step.name, Result(outcome=outcome, digest=digest, seconds=time.monotonic() - started))

    def _save(self, name: str, result: Result) -> None:
        self._results[name] = result
        temporary = self._results_file.with_suffix(".new")
        temporary.write_text(json.dumps({name: asdict(each) for name, each in self._results.items()}, indent=1))
        temporary.replace(self._results_file)
        print(_format_result(name, result), flush=True)


def _format_result(name: str, result: Result) -> str:
    minutes, seconds = divmod(round(result.seconds), 60)
    return f"  {result.outcome:11} {minutes:3} min {seconds:02} s  {name}"


def _git(root: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", "-C", root, *arguments], text=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.stderr.write("Run the same command again to resume.\n")
        sys.exit(130)
