"""Run the agents so that they can be crashed at a step. `tests.crashes.loaded` executes the runs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.crashes.steps import CrashPoint, DurableStep, serialize_crash_point

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramRun:
    """The result of one run: its exit status (-9 if it was killed), the steps that it started, and its output."""

    status: int
    steps: tuple[DurableStep, ...]
    said: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramRunner:
    """Runs programs and counts their changes below `within`."""

    within: Path
    process: subprocess.Popen[str]

    def run(self, *argv: str) -> ProgramRun:
        """Run a module's `main` with these arguments."""
        return self._run(argv, None, is_counted=False)

    def run_until(self, cut: CrashPoint | None, *argv: str) -> ProgramRun:
        """Run a module's `main`, count its steps, and crash it at `cut` if that is given."""
        return self._run(argv, cut, is_counted=True)

    def _run(self, argv: Sequence[str], cut: CrashPoint | None, *, is_counted: bool) -> ProgramRun:
        record = self.within.with_suffix(".steps")
        output = self.within.with_suffix(".said")
        record.write_text("")
        job = {
            "argv": argv,
            "within": str(self.within),
            "is_counted": is_counted,
            "record": str(record),
            "output": str(output),
            "cut": serialize_crash_point(cut),
        }
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{json.dumps(job)}\n")
        self.process.stdin.flush()
        status = int(self.process.stdout.readline())
        return ProgramRun(
            status=status,
            steps=tuple(map(DurableStep.parse, record.read_text().splitlines())),
            said=output.read_text(errors="replace"),
        )


@contextmanager
def program_runner(within: Path, packages: Sequence[str]) -> Iterator[ProgramRunner]:
    """Start a server process with these packages imported, and yield a runner that uses it."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("KOPS_", "S3_", "AWS_"))}
    argv = [sys.executable, "-m", "tests.crashes.loaded", *packages]
    with subprocess.Popen(
        argv, cwd=ROOT, env=kept, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        try:
            yield ProgramRunner(within=within, process=process)
        finally:
            process.stdin.close()
