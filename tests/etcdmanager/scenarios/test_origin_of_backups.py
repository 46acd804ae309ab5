"""Test that rules S3 and S8 distinguish a cluster's own backups from those of another cluster.

Without kops, a backup does not record a cluster name.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from agents.values.backup_layout import MANIFEST
from etcdmanager.cli import run_command_line
from etcdmanager.stored.backups.storage.copying import copy_backup
from tests.etcdmanager.scenarios.helpers import (
    queue_restore,
    read_cluster_id,
    store_path,
    take_backup,
    wait_for_restore,
)
from tests.support.managers import ManagerGroup, manager_group

pytestmark = pytest.mark.etcd


async def start_and_back_up(group: ManagerGroup) -> str:
    group.start_all()
    await group.until_written("etcd-a", b"key", b"value")
    return await take_backup(group, "first")


async def wait_for_leader_report(group: ManagerGroup) -> None:
    """Wait until the leader has reported the live cluster with its data."""
    live = await read_cluster_id(group, "etcd-a")
    await group.until(
        lambda: (
            (report := group.control.read_leader_report()) is not None
            and report.cluster_id == live
            and report.revision > 1
        )
    )


@pytest.mark.slow
def test_restore_requires_clone_flag_only_for_backup_of_another_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def plan(group: ManagerGroup, backup: str) -> str:
        run_command_line(["restore-backup", backup, "--plan", "--backup-store", group.store_url])
        out = capsys.readouterr().out
        assert "To proceed:" in out
        return out

    async def scenario(group: ManagerGroup, other: ManagerGroup) -> None:
        own = await start_and_back_up(group)
        foreign = await start_and_back_up(other)
        second = await take_backup(group, "second")
        copy_backup(other.backups, group.backups, foreign)
        # kops' etcd-manager writes no manifest.
        store_path(group, own, MANIFEST).unlink()
        await wait_for_leader_report(group)

        assert "S8-other-cluster" in plan(group, foreign)
        assert "S8-other-cluster" not in plan(group, own)
        assert "cannot be compared" not in plan(group, own)

        await wait_for_restore(group, queue_restore(group, second))
        await wait_for_leader_report(group)

        assert "S8-other-cluster" in plan(group, foreign)
        assert "S8-other-cluster" not in plan(group, own)

    for name in ("one", "other"):
        (tmp_path / name).mkdir()
    with (
        manager_group(tmp_path / "one", 1, store_url=f"file://{tmp_path}/one/backups") as group,
        manager_group(tmp_path / "other", 1, store_url=f"file://{tmp_path}/other/backups") as other,
    ):
        asyncio.run(scenario(group, other))
