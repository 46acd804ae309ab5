"""Tests of `undelete` on a store that upstream etcd-manager runs, which has only full backups."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from tests.support.upstream_store import write_upstream_store


@pytest.mark.parametrize("words", [("namespace/shop",), ("--since", "10m")])
def test_undelete_without_a_time_lists_the_times_of_the_backups(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], words: tuple[str, ...]
) -> None:
    store = LocalStore(tmp_path / "store")
    names = write_upstream_store(store, [datetime.now(UTC) - timedelta(minutes=age) for age in (19, 4)])
    options = ("--backup-store", store.url, "--kubeconfig", f"{tmp_path}/none", "--output", f"{tmp_path}/out")

    assert run_command_line(["undelete", *words, *options]) == ExitCode.NOT_FOUND

    error = capsys.readouterr().err
    assert "a full backup every 15m" in error
    assert ", ".join(name.rpartition("-")[0] for name in reversed(names)) in error
