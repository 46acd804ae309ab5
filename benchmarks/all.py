"""Run the benchmarks that compare the agents with a peer, one after another.

    python benchmarks/all.py

Exits non-zero if one of them fails, or finds a regression from docs/benchmarks.md. Keep the machine otherwise idle.
"""

from __future__ import annotations

import compileall
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = ("time_to_ready.py", "apply.py", "formation.py", "backup.py", "restore.py", "record.py")


def main() -> int:
    """Run all benchmarks and return the number that failed."""
    # An installation has cached bytecode. Without it (PYTHONDONTWRITEBYTECODE), every start would compile the source.
    for package in ("agents", "nodeup", "protokube", "etcdmanager"):
        compileall.compile_dir(HERE.parent / package, quiet=1)
    failed = 0
    for program in PROGRAMS:
        print(f"\n== benchmarks/{program}", flush=True)
        failed += subprocess.run([sys.executable, str(HERE / program)], check=False).returncode != 0
    return failed


if __name__ == "__main__":
    sys.exit(main())
