"""Run every check that a release needs, and resume after an interruption (`make release-check`).

A step that has passed is not repeated until its inputs change. The inputs of most steps are the files that are shipped,
so a repaired test or page costs only the steps that failed. Progress and logs are in .cache/release-check.
"""

from __future__ import annotations

import hashlib
import json
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from tests.suites.table import SUITES, Suite

ROOT = Path(__file__).resolve().parents[2]
_SHIPPED = ("agents", "nodeup", "protokube", "etcdmanager", "packaging", "systemd", "pyproject.toml")
#: These suites take so long that each of their files is a step.
_SPLIT_SUITES = frozenset({"upstream", "slow-machines", "vm"})
#: `make test-upstream` includes this suite.
_INCLUDED_SUITE = "aws-trial"
_MAKE = ("make", "--no-print-directory")


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    name: str
    command: tuple[str, ...]
    #: The paths whose content the result depends on.
    inputs: tuple[str, ...] = _SHIPPED
    #: If true, the command takes `--progress FILE` and resumes by itself.
    saves_progress: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    outcome: Literal["passed", "FAILED", "interrupted"]
    #: The digest of the step's inputs.
    digest: str
    seconds: float


def main() -> int:
    """Run the steps that have not passed on this commit, print all results, and return the exit status."""
    if changes := _git(ROOT, "status", "--porcelain", "--untracked-files=no"):
        sys.stderr.write(f"cannot check a release with uncommitted changes:\n{changes}")
        return 3
    return ReleaseCheck(ROOT, ROOT / ".cache/release-check").run(list(list_steps()))


def list_steps() -> Iterator[Step]:
    yield Step(name="check", command=(*_MAKE, "check", "docs"), inputs=(".",))
    for suite in SUITES:
        if suite.omitted_because and suite.name != _INCLUDED_SUITE:
            yield from _list_suite_steps(suite)
    yield Step(name="ci", command=(".ci/run",))
    yield Step(name="test-generated", command=(*_MAKE, "test-generated"))
    yield Step(name="fuzz", command=(*_MAKE, "fuzz"))
    yield Step(name="simulate", command=(sys.executable, "-m", "tests.simulator"), saves_progress=True)
    yield Step(name="crash-matrix", command=(sys.executable, "-m", "tests.crashes"), saves_progress=True)


def select_steps(steps: Sequence[Step], results: Mapping[str, Result], digests: Mapping[str, str]) -> list[Step]:
    """Return the steps that have not passed with their current inputs.

    Steps that passed with other inputs come last, because the others are more likely to need a change.
    """
    passed = {name: result.digest for name, result in results.items() if result.outcome == "passed"}
    pending = [step for step in steps if passed.get(step.name) != digests[step.name]]
    return sorted(pending, key=lambda step: step.name in passed)


class ReleaseCheck:
    """Runs steps in a Git working tree, and saves each result at once."""

    def __init__(self, root: Path, directory: Path) -> None:
        self._root = root
        self._directory = directory
        self._results_file = directory / "results.json"
        saved = json.loads(self._results_file.read_text()) if self._results_file.exists() else {}
        self._results = {name: Result(**fields) for name, fields in saved.items()}

    def run(self, steps: Sequence[Step]) -> int:
        self._directory.mkdir(parents=True, exist_ok=True)
        pending = self._select(steps)
        print(f"{len(pending)} of {len(steps)} steps to run, with logs in {self._directory}", flush=True)
        for step in pending:
            self._run_step(step)

        print("\nAll steps:", *(_format_result(step.name, self._results[step.name]) for step in steps), sep="\n")
        minutes = round(sum(self._results[step.name].seconds for step in steps) / 60)
        remaining = self._select(steps)
        verdict = f"has {len(remaining)} of {len(steps)} steps left" if remaining else "passed"
        print(f"The release check {verdict}. The steps took {minutes // 60} h {minutes % 60} min.")
        return 1 if remaining else 0

    def _select(self, steps: Sequence[Step]) -> list[Step]:
        return select_steps(steps, self._results, {step.name: self._compute_digest(step) for step in steps})

    def _compute_digest(self, step: Step) -> str:
        listing = _git(self._root, "ls-tree", "HEAD", "--", *step.inputs)
        return hashlib.sha256(listing.encode()).hexdigest()[:16]

    def _run_step(self, step: Step) -> None:
        digest = self._compute_digest(step)
        stem = re.sub(r"[^\w-]+", "_", step.name)
        command = step.command
        started = time.monotonic()
        if step.saves_progress:
            command += ("--progress", str(self._directory / f"{stem}-{digest}.json"))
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


def _list_suite_steps(suite: Suite) -> Iterator[Step]:
    if suite.name not in _SPLIT_SUITES:
        yield Step(name=suite.target, command=_build_command(suite, "--strict-skips"))
        return
    listing = subprocess.check_output(_build_command(suite, "--collect-only"), cwd=ROOT, text=True)
    files = sorted(set(re.findall(r"(?m)^(tests/\S+\.py)::", listing)))
    assert files, f"make {suite.target} lists no tests:\n{listing}"
    for file in files:
        yield Step(
            name=f"{suite.target} {file}", command=_build_command(suite, "--strict-skips", "--durations=5", "-s", file)
        )


def _build_command(suite: Suite, *options: str) -> tuple[str, ...]:
    return ("env", f"PYTEST_ADDOPTS={shlex.join(options)}", *_MAKE, suite.target)


def _format_result(name: str, result: Result) -> str:
    minutes, seconds = divmod(round(result.seconds), 60)
    return f"  {result.outcome:11} {minutes:3} min {seconds:02} s  {name}"


def _git(root: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", "-C", root, *arguments], text=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.stderr.write("Run `make release-check` again to resume.\n")
        sys.exit(130)
