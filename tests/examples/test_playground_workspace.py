"""Tests for the machines on which the playground refuses to start."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

pytestmark = [pytest.mark.root, pytest.mark.skipif(not shutil.which("unshare"), reason="needs unshare")]


@pytest.mark.parametrize(
    ("preparation", "message"),
    [
        ("mount -t tmpfs -o size=100m none $TMPDIR", "has 100 of 2048 MiB free; set TMPDIR"),
        ("mount -t tmpfs -o noexec none $TMPDIR", "is mounted with noexec; set TMPDIR"),
        ("mount -t tmpfs none /etc && mkdir /etc/node-agents", "use one that is not part of a cluster"),
    ],
    ids=["small directory", "noexec", "node of a cluster"],
)
def test_unsuitable_machine_is_refused(tmp_path: Path, preparation: str, message: str) -> None:
    script = f'{preparation} && exec "$0" -m examples.playground'
    command = ("env", f"TMPDIR={tmp_path}", "unshare", "--mount", "--net", "sh", "-c", script, sys.executable)

    result = subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    assert (result.returncode, message in result.stderr) == (1, True), result.stderr
