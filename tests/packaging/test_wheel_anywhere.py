"""Check that the installed wheel works from any directory, without the source tree."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from bundle import build_wheel

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]
#: Imitates the `nodeup` launcher script that pip generates.
LAUNCHER = "import sys, nodeup.cli; assert nodeup.__file__.startswith(sys.argv.pop(1)); sys.exit(nodeup.cli.main())"


def test_nodeup_plan_command_from_installed_wheel_works_in_any_directory(tmp_path: Path) -> None:
    store = [
        "--cluster=demo.example.com",
        f"--store=file://{tmp_path}/state/demo.example.com",
        f"--boot-config-dir={tmp_path}/boot",
    ]
    subprocess.run(
        [sys.executable, ROOT / "examples/make_state_store.py", *store], check=True, stdout=subprocess.DEVNULL
    )
    site = tmp_path / "site"
    with zipfile.ZipFile(build_wheel(tmp_path)) as wheel:
        wheel.extractall(site)
    plan = ["plan", f"--conf={tmp_path}/boot/control-plane-main/kube_env.yaml", f"--root={tmp_path}/machine"]
    (tmp_path / "machine").mkdir()
    command = [sys.executable, "-c", LAUNCHER, str(site), *plan]
    done = subprocess.run(
        command, cwd="/", env={**os.environ, "PYTHONPATH": str(site)}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 2, done.stderr
    assert " changes, " in done.stdout
