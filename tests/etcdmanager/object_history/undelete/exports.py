"""Export objects for the tests of undelete's search."""

from __future__ import annotations

from pathlib import Path

from etcdmanager.cli import run_command_line
from tests.support.recorded_cluster import RecordedCluster


def export(cluster: RecordedCluster, directory: Path, *words: str) -> int:
    options = ("--backup-store", cluster.store_url, "--kubeconfig", str(directory / "missing"))
    return run_command_line(["undelete", *words, "--output", str(directory / "out"), *options])
