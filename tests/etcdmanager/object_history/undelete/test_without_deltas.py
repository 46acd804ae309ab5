"""Tests of `undelete` on a store that upstream etcd-manager runs, which has only full backups."""

from __future__ import annotations

from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from agents.errors import NotFoundError
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from etcdmanager.object_history.apiserver.decoder import ObjectDecoder
from etcdmanager.object_history.objects.names import resolve_selector
from etcdmanager.object_history.timeline.timeline import Timeline
from etcdmanager.object_history.undelete.request import RecordedHistory, Request
from etcdmanager.object_history.undelete.scope import Scope
from etcdmanager.stored.backups.storage.store import BackupStore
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


def test_object_that_is_absent_from_a_backup_leads_to_the_earlier_backups(tmp_path: Path) -> None:
    store = LocalStore(tmp_path / "store")
    now = datetime.now(UTC)
    names = write_upstream_store(store, [now - timedelta(minutes=age) for age in (64, 49, 34, 4)])
    history = RecordedHistory(
        timeline=Timeline(BackupStore(store)),
        url=store.url,
        open_decoder=lambda: nullcontext(Mock(spec=ObjectDecoder)),
        scratch=tmp_path,
        now=lambda: now,
    )
    scope = Scope(selectors=[resolve_selector("namespace/shop", namespace="", custom_resources=tuple)])

    with pytest.raises(NotFoundError, match="did not exist") as raised:
        history.search(Request(scope=scope, at="30m"), None)

    assert f"earlier backup: {names[1].rpartition('-')[0]}, {names[0].rpartition('-')[0]} (" in raised.value.hint
