"""Measure nodeup's startup time and the time to plan the example control-plane node.

    python benchmarks/plan.py [--runs 7]

Creates an example state store and a directory that acts as the machine's root, and times whole processes. Also times
the largest case of the conformance corpus in this process.

Prints the median, best and worst times. Exits non-zero if a median misses its target (1s for plan, 150 ms for --version
and --help).
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table

ROOT = Path(__file__).resolve().parents[1]
OS_RELEASE = 'ID=debian\nVERSION_ID="12"\nPRETTY_NAME="Debian GNU/Linux 12 (bookworm)"\n'


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandTiming:
    """The durations of repeated runs of one command, in seconds."""

    what: str
    seconds: tuple[float, ...]
    #: None if the time is only reported and has no target.
    target: float | None

    @property
    def misses_target(self) -> bool:
        """Whether the median exceeds the target."""
        return self.target is not None and statistics.median(self.seconds) > self.target


def main() -> int:
    """Run the benchmark, print the results and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=7, help="number of runs of each command (default 7)")
    runs = parser.parse_args().runs
    with tempfile.TemporaryDirectory(prefix="bench-plan-") as directory:
        figures = measure(Path(directory), runs)
    rows = [
        (
            f.what,
            f"{statistics.median(f.seconds):.3f}",
            f"{min(f.seconds):.3f}",
            f"{max(f.seconds):.3f}",
            f.target,
            "MISSED" if f.misses_target else "",
        )
        for f in figures
    ]
    print(
        format_table(
            ("measurement (s)", "median", "best", "worst", "target", ""),
            rows,
            right=("median", "best", "worst", "target"),
        )
    )
    return 1 if any(figure.misses_target for figure in figures) else 0


def measure(directory: Path, runs: int) -> list[CommandTiming]:
    """Time each nodeup command and return the results."""
    conf = _create_example_store(directory)
    empty = _create_machine_root(directory / "empty")
    applied_root = _create_machine_root(directory / "made")
    version = _time_runs(lambda: _run_nodeup("--version"), runs)
    usage = _time_runs(lambda: _run_nodeup("--help"), runs)
    first = _time_runs(lambda: _run_nodeup("plan", "--conf", str(conf), "--root", str(empty), code=2), runs)
    applied = _time_runs(lambda: _run_nodeup("apply", "--conf", str(conf), "--root", str(applied_root)), 1)
    again = _time_runs(lambda: _run_nodeup("plan", "--conf", str(conf), "--root", str(applied_root)), runs)
    return [
        CommandTiming(what="nodeup --version", seconds=version, target=0.150),
        CommandTiming(what="nodeup --help", seconds=usage, target=0.150),
        CommandTiming(what="nodeup plan, new machine", seconds=first, target=1.0),
        CommandTiming(what="nodeup apply --root (15 RSA keys)", seconds=applied, target=None),
        CommandTiming(what="nodeup plan, no changes", seconds=again, target=1.0),
        *_measure_largest_case(runs),
    ]


def _measure_largest_case(runs: int) -> list[CommandTiming]:
    """Time the decoding, planning and graph building of the largest corpus case, or return [] without a corpus."""
    from nodeup.engine.graph import build_graph
    from nodeup.planners import plan
    from nodeup.planners.context import Profile
    from tests.conformance.corpus import list_cases

    full_cases = [case for case in list_cases() if not case.builder]
    if not full_cases:
        return []
    largest = max(full_cases, key=lambda case: (case.directory / "tasks.yaml").stat().st_size)
    seconds = _time_runs(lambda: build_graph(plan(largest.load_spec(), largest.load_facts(), Profile.NATIVE)), runs)
    return [CommandTiming(what=f"decode, plan and graph of {largest.name}", seconds=seconds, target=1.0)]


def _time_runs(run: Callable[[], object], runs: int) -> tuple[float, ...]:
    durations = []
    for _ in range(runs):
        started = time.monotonic()
        run()
        durations.append(time.monotonic() - started)
    return tuple(durations)


def _run_nodeup(*arguments: str, code: int = 0) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "nodeup.cli", *arguments], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stderr


def _create_example_store(directory: Path) -> Path:
    argv = [sys.executable, "examples/make_state_store.py", "--cluster", "bench.example.com"]
    argv += ["--store", f"file://{directory}/bench.example.com", "--boot-config-dir", str(directory / "boot")]
    subprocess.run(argv, cwd=ROOT, check=True, capture_output=True)
    return directory / "boot/control-plane-main/kube_env.yaml"


def _create_machine_root(root: Path) -> Path:
    (root / "etc").mkdir(parents=True)
    (root / "etc/os-release").write_text(OS_RELEASE)
    (root / "etc/hostname").write_text("cp-a\n")
    return root


if __name__ == "__main__":
    sys.exit(main())
