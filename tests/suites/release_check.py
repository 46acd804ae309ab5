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
    outcome: Literal["passed", "FAILED", "interrupted", "not run"]
    #: The digest of the step's inputs.
    digest: str
    seconds: float


def main() -> int:
    """Run the steps that have not passed on this commit, print all results, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.release_check")
    parser.add_argument("--long", type=parse_shard, metavar="N/TOTAL", help="run this shard of the long run instead")
    parser.add_argument("--seed", type=int, help="repeat the samples of an earlier run")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the steps whose name contains this text")
    options = parser.parse_args()
    if changes := _git(ROOT, "status", "--porcelain", "--untracked-files=no"):
        sys.stderr.write(f"cannot run with uncommitted changes:\n{changes}")
        return 3
    if options.long:
        check = ReleaseCheck(ROOT, ROOT / ".cache/test-long", title="The long run")
        return check.run(list(list_long_steps())[options.long], options.seed, options.only)
    return ReleaseCheck(ROOT, ROOT / ".cache/release-check").run(list(list_release_steps()), options.seed, options.only)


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
    """Runs steps in a Git working tree, and saves each result at once in a file of its own."""

    def __init__(self, root: Path, directory: Path, *, title: str = "The release check") -> None:
        self._root = root
        self._directory = directory
        self._title = title
        self._seed_file = directory / "seed"

    def run(self, steps: Sequence[Step], seed: int | None = None, only: str = "") -> int:
        """Run the pending steps whose name contains `only`, and return 0 if all of `steps` have passed.

        If a seed is given, the steps that use it run again.
        """
        self._directory.mkdir(parents=True, exist_ok=True)
        if seed is not None:
            for step in steps:
                if SEED in "".join(step.command):
                    self._get_path(step, ".json").unlink(missing_ok=True)
        seed = self._keep_seed(seed)
        digests = self._compute_digests(steps)
        pending = [step for step in select_steps(steps, self._read_results(steps), digests) if only in step.name]
        print(f"{len(pending)} of {len(steps)} steps to run with SEED={seed}. Logs: {self._directory}", flush=True)
        for step in pending:
            self._run_step(step, seed, self._compute_digests([step])[step.name])

        results = self._read_results(steps)
        print("\nAll steps:", *(_format_result(step.name, results[step.name]) for step in steps), sep="\n")
        minutes = round(sum(result.seconds for result in results.values()) / 60)
        remaining = select_steps(steps, results, self._compute_digests(steps))
        if not remaining:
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
        command = [word.replace(SEED, str(seed)) for word in step.command]
        started = time.monotonic()
        if step.saves_progress:
            command += ("--progress", str(self._get_path(step, f"-{digest}-{seed}.json")))
            previous = self._read_result(step)
            if (previous.outcome, previous.digest) == ("interrupted", digest):
                started -= previous.seconds

        outcome = "interrupted"
        try:
            with self._get_path(step, ".log").open("w") as log:
                status = subprocess.call(command, cwd=self._root, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            outcome = "FAILED" if status else "passed"
        finally:
            self._save(step, Result(outcome=outcome, digest=digest, seconds=time.monotonic() - started))

    def _save(self, step: Step, result: Result) -> None:
        temporary = self._get_path(step, ".new")
        temporary.write_text(json.dumps(asdict(result)))
        temporary.replace(self._get_path(step, ".json"))
        print(_format_result(step.name, result), flush=True)

    def _read_results(self, steps: Sequence[Step]) -> dict[str, Result]:
        return {step.name: self._read_result(step) for step in steps}

    def _read_result(self, step: Step) -> Result:
        path = self._get_path(step, ".json")
        if not path.exists():
            return Result(outcome="not run", digest="", seconds=0)
        return Result(**json.loads(path.read_text()))

    def _get_path(self, step: Step, suffix: str) -> Path:
        return self._directory / (re.sub(r"[^\w-]+", "_", step.name) + suffix)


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
