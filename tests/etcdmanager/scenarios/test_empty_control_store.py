"""Test that an empty control store never causes a second cluster to be created while data exists."""

from __future__ import annotations

import asyncio
import shutil
import signal
from pathlib import Path

import pytest

from tests.etcdmanager.scenarios.helpers import (
    capture_footprint,
    read_cluster_id,
    read_value,
    set_member_count,
    store_path,
)
from tests.support.managers import manager_group

pytestmark = pytest.mark.etcd


def test_deleted_cluster_created_marker_file_is_rewritten_despite_simultaneous_failover(
    tmp_path: Path,
) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(lambda: group.control.is_created() and len(group.backups.list()) > 0)
            before = capture_footprint(group)
            identity = await read_cluster_id(group, "etcd-a")
            for backup in group.backups.list():
                store_path(group, backup.text).rename(tmp_path / backup.text)
            group.store.delete("control/etcd-cluster-created")
            first = group.leader()
            group.managers[first].process.send_signal(signal.SIGTERM)
            await asyncio.to_thread(group.managers[first].process.wait, 60)
            await group.until(group.control.is_created)
            assert group.leader() != first
            assert group.control.read_formation() is None
            assert capture_footprint(group) == before
            assert await read_cluster_id(group, "etcd-b") == identity
            assert await read_value(group, "etcd-b") == b"value"

        asyncio.run(scenario())


def test_managers_starting_with_empty_store_serve_existing_data(tmp_path: Path) -> None:
    """This happens if all machines reboot with a wrong --backup-store or a bucket that a lifecycle rule emptied."""
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            identity = await read_cluster_id(group, "etcd-a")
            for name in group.names:
                group.kill(name, etcd=True)
            shutil.rmtree(store_path(group))
            set_member_count(group, 3)
            group.start_all()
            await group.until_healthy(within=60)
            await group.until(group.control.is_created)
            assert group.control.read_formation() is None
            assert await read_cluster_id(group, "etcd-c") == identity
            assert await read_value(group, "etcd-c") == b"value"
            assert not any((group.managers[name].data_dir / "data-trashcan").exists() for name in group.names)

        asyncio.run(scenario())


def test_no_cluster_is_created_with_empty_store_if_one_disk_has_data(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            for name in group.names:
                group.kill(name, etcd=True)
            shutil.rmtree(store_path(group))
            for name in ("etcd-a", "etcd-b"):
                shutil.rmtree(group.managers[name].data_dir)
            set_member_count(group, 3)
            group.start_all()
            await group.until(lambda: group.find_wait_reason("no-quorum") != "", within=60)
            assert group.control.read_formation() is None
            assert not group.control.is_created()
            assert [bool(group.managers[name].etcd_pid()) for name in group.names] == [False, False, True]

        asyncio.run(scenario())
