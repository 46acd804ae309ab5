"""Restore a snapshot with etcd's own tools."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path
from typing import Any

from tests.support.etcd_binaries import etcd_binaries


def run_tool(version: str, command: str, directory: Path) -> str:
    tool, *words = shlex.split(command)
    done = subprocess.run(
        [etcd_binaries(version) / tool, *words], cwd=directory, capture_output=True, text=True, timeout=60, check=False
    )
    return done.stdout if done.returncode == 0 else f"FAILED: {done.stderr}"


def restore(result: dict[str, Any], directory: Path, version: str = "default") -> None:
    """Run the printed command, and put its result where `running_etcd` expects the data."""
    (command,) = result["restoreCommands"]
    assert "FAILED" not in (output := run_tool(version, command, directory)), output
    (directory / "etcd-restored").rename(directory / "data")
