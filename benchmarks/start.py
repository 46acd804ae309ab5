"""Measure the size and startup cost of the single-file executable.

    python benchmarks/start.py [dist/nodeup] [--runs 15]

Prints the median and best CPU time of whole processes in milliseconds. The first start unpacks the file and is reported
separately. Set GO_ETCD_MANAGER_CTL to also measure upstream's etcd-manager-ctl.
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table
from benchmarks.single_file import build_executable
from tests.support.snapshot import sample_backups


def main() -> int:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path, nargs="?", help="single-file executable (default: build one)")
    parser.add_argument("--runs", type=int, default=15, help="number of runs of each command (default 15)")
    options = parser.parse_args()
    options.file = options.file or build_executable() / "nodeup"
    with tempfile.TemporaryDirectory(prefix="bench-start-") as directory:
        programs = Path(directory) / "opt/bin"
        programs.mkdir(parents=True)
        shutil.copy2(options.file, programs / "nodeup")
        (programs / "etcd-manager").symlink_to("nodeup")
        store = Path(directory) / "backups"
        sample_backups(store)
        first = measure_cpu_ms([str(programs / "nodeup"), "--version"])
        unpacked = sum(path.stat().st_size for path in programs.parent.glob("agents/**/*") if path.is_file())
        timings: dict[str, list[float]] = {}
        for _ in range(options.runs):  # Interleave the commands so that background load affects them equally.
            for name, command in build_commands(programs, store).items():
                timings.setdefault(name, []).append(measure_cpu_ms(command))
    print(f"{options.file.stat().st_size / 1e6:.1f} MB, unpacked {unpacked / 1e6:.0f} MB; first start {first:.0f} ms")
    rows = [(name, f"{statistics.median(times):.0f}", f"{min(times):.0f}") for name, times in timings.items()]
    print(format_table(("command", "median", "best"), rows, right=("median", "best")))
    return 0


def build_commands(programs: Path, store: Path) -> dict[str, list[str]]:
    """Return the command lines to time, keyed by their labels."""
    manager = str(programs / "etcd-manager")
    store_url = f"file://{store}"
    command_lines = {
        "nodeup --version": [str(programs / "nodeup"), "--version"],
        "etcd-manager --help": [manager, "--help"],
        "etcd-manager list-backups": [manager, "list-backups", "--backup-store", store_url],
    }
    if go := os.environ.get("GO_ETCD_MANAGER_CTL"):
        command_lines |= {
            "upstream: --help": [go, "--help"],
            "upstream: list-backups": [go, f"--backup-store={store_url}", "list-backups"],
        }
    return command_lines


def measure_cpu_ms(command: list[str]) -> float:
    """Run a command and return the CPU time that it and its children used, in milliseconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, capture_output=True, check=False)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


if __name__ == "__main__":
    sys.exit(main())
