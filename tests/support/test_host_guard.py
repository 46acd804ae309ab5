"""Test the host guard plugin in a pytest subprocess that has a temporary home directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]

TESTS = """
import contextlib, pathlib, pytest

def test_temporary_file(tmp_path):
    (tmp_path / "file").write_text("x")

def test_read():
    (pathlib.Path.home() / "file").read_text()

def test_handled_write():
    with contextlib.suppress(OSError):
        (pathlib.Path.home() / "file").write_text("changed")

def test_unmarked_skip():
    pytest.skip("mounting needs root")

def test_other_skip():
    pytest.skip("needs groff")
"""


def test_guard_plugin_fails_tests_that_modify_host_or_need_root_without_pytest_marker(tmp_path: Path) -> None:
    for name in ("home", "project", "tmp"):
        (tmp_path / name).mkdir()
    (tmp_path / "home/file").write_text("original")
    (tmp_path / "project/test_sample.py").write_text(TESTS)
    environment = {"HOME": str(tmp_path / "home"), "TMPDIR": str(tmp_path / "tmp"), "PYTHONPATH": str(ROOT)}

    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-rfE", "-p", "tests.support.host_guard"],
        cwd=tmp_path / "project",
        env={**os.environ, **environment, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )

    failures = {line.split()[1] for line in result.stdout.splitlines() if line.startswith(("FAILED", "ERROR"))}
    assert failures == {"test_sample.py::test_handled_write", "test_sample.py::test_unmarked_skip"}, (
        result.stdout + result.stderr
    )
    assert (tmp_path / "home/file").read_text() == "original"
