"""What nodes run, built from this checkout: a benchmark of the checkout itself would measure whichever Python made `.venv`."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.machines.harness.rootfs import CACHE

ROOT = Path(__file__).resolve().parents[1]


def built() -> Path:
    """Return the directory of the executable for nodes."""
    out = CACHE / "executables" / "benchmark"
    subprocess.run([sys.executable, ROOT / "packaging/bundle.py", "--out", out], check=True, capture_output=True)
    return out


def installed(name: str, into: Path) -> Path:
    """Return the program of that name, unpacked below a directory as it is below /opt/kops."""
    (into / "bin").mkdir(parents=True)
    shutil.copy(built() / "nodeup", into / "bin/nodeup")
    program = into / "bin" / name
    program.symlink_to("nodeup")
    subprocess.run([program, "--version"], check=True, capture_output=True)
    return program
