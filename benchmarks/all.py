"""Run every benchmark that docs/benchmarks.md reports, one after another.

    python benchmarks/all.py

Exits non-zero if any result misses its target. Keep the machine otherwise idle, because other load affects the results.
"""

from __future__ import annotations

import compileall
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = (
    "plan.py",
    "preflight.py",
    "start.py",
    "downloads.py",
    "apply.py",
    "time_to_ready.py",
    "fleet.py",
    "balancer.py",
    "formation.py",
    "store_cost.py",
    "backup.py",
    "restore.py",
    "kept_pods.py",
    "growth.py",
    "record.py",
)


def main() -> int:
    """Run all benchmarks and return the number that missed a target."""
    # An installation has cached bytecode. Without it (PYTHONDONTWRITEBYTECODE), every start would compile the source.
    for package in ("agents", "nodeup", "protokube", "etcdmanager"):
        compileall.compile_dir(HERE.parent / package, quiet=1)
    missed = 0
    for program in PROGRAMS:
        print(f"\n== benchmarks/{program}", flush=True)
        missed += subprocess.run([sys.executable, str(HERE / program)], check=False).returncode != 0
    return missed


if __name__ == "__main__":
    sys.exit(main())
