"""Test machines that are stopped, lost or rebuilt elsewhere, including upstream's integration test cases."""

from __future__ import annotations

import asyncio
import shutil
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from agents.errors import AgentError
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.restore_command import RestoreRequest
from tests.etcdmanager.scenarios.helpers import (
    queue_restore,
    read_value,
    set_member_count,
    store_path,
    take_backup,
    wait_for_restore,
)
from tests.support.etcd_binaries import VERSION
from tests.support.managers import manager_group
from tests.support.ports import free_ports
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.etcd


def test_two_of_three_restarted_machines_serve_all_data(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            for name in group.names:
                group.kill(name, etcd=True)
            del group.managers["etcd-a"]
            group.start("etcd-b")
            group.start("etcd-c")
            await group.until_written("etcd-b", b"another", b"by two")
            assert await read_value(group, "etcd-c") == b"value"
            group.start("etcd-a")
            await group.until_healthy(within=60)
            assert await read_value(group, "etcd-a", b"another") == b"by two"

        asyncio.run(scenario())


@pytest.mark.slow
def test_gone_machines_without_the_store_learn_of_the_restore_from_a_peer(tmp_path: Path) -> None:
    """The restored member has a new disk, and has rebooted without the store too."""
    with manager_group(tmp_path, 3) as group:
        gone = ("etcd-b", "etcd-c")

        async def is_in_quarantine(name: str) -> bool:
            async with group.client(name, quarantined=True) as client:
                try:
                    return bool((await client.status()).leader_id)
                except AgentError:
                    return False

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            backup = await take_backup(group, "r1")
            for name in group.names:
                group.kill(name, etcd=True)
            shutil.rmtree(group.managers["etcd-a"].data_dir)
            survivor = group.start("etcd-a")
            now = datetime.now(UTC)
            command = group.control.queue_restore(
                backup=backup,
                spec=ClusterSpec(member_count=1, etcd_version=VERSION),
                queued_at=now,
                request=RestoreRequest(requested_by="test", requested_at=now, discard_newer=True, gone=gone),
            )
            await wait_for_restore(group, command.name, within=120)
            await group.until((survivor.data_dir / "replaced-tokens").exists)
            group.kill("etcd-a", etcd=True)

            group.store_url = "s3://state/main"
            endpoint = f"http://127.0.0.1:{free_ports(1)[0]}"
            group.environment = {"S3_ENDPOINT": endpoint, "S3_ACCESS_KEY_ID": "a", "S3_SECRET_ACCESS_KEY": "b"}
            group.start("etcd-a")
            await group.until_written("etcd-a", b"key", b"without the store and the peers")
            for name in gone:
                group.start(name)
            for name in gone:
                await wait_until_async(partial(is_in_quarantine, name), within=60)
            await group.until_written("etcd-a", b"key", b"beside the old cluster")

        asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param("3.5.16", "3.5.16", id="the same etcd"),
        pytest.param("3.4.23", "3.5.16", id="a later etcd"),
        pytest.param("3.5.1", "3.5.30", id="a later patch"),
        pytest.param("3.6.14", "3.7.1", id="a later etcd than 3.6"),
        pytest.param("3.7.1", "3.7.1", id="the same 3.7"),
    ],
)
def test_backup_is_restored_on_new_machines_with_new_cas_addresses_and_names(
    tmp_path: Path, before: str, after: str
) -> None:
    """Only the store survives, as after the loss of a region."""
    with manager_group(tmp_path / "old", 1, version=before) as old:

        async def back_up_old_cluster() -> str:
            old.start_all()
            await old.until_written("etcd-a", b"key", b"value")
            return await take_backup(old, "r1")

        backup = asyncio.run(back_up_old_cluster())
    with manager_group(tmp_path / "new", 3, version=after) as group:

        async def restore_new_cluster() -> None:
            shutil.rmtree(store_path(group))
            shutil.copytree(store_path(old), store_path(group))
            set_member_count(group, 3, version=after)
            group.start_all()
            await group.until(lambda: group.find_wait_reason("S1-cluster-was-created") != "", within=60)
            receipt = await wait_for_restore(group, queue_restore(group, backup, version=after))
            assert receipt.members == group.names
            await group.until_healthy(within=60)
            assert await read_value(group, "etcd-c") == b"value"

        asyncio.run(restore_new_cluster())


@pytest.mark.slow
@pytest.mark.parametrize("version", ["3.4.23", "3.5.0", "3.5.30", "3.6.14", "3.7.1"])
def test_cluster_grows_from_one_to_three_on_every_supported_etcd_version(tmp_path: Path, version: str) -> None:
    with manager_group(tmp_path, 3, version=version) as group:

        async def scenario() -> None:
            set_member_count(group, 1, version=version)
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            set_member_count(group, 3, version=version)
            await group.until_healthy(within=90)
            for name in group.names:
                assert await read_value(group, name) == b"value"
                async with group.client(name) as client:
                    assert str((await client.status()).version) == version

        asyncio.run(scenario())


@pytest.mark.parametrize(
    ("version", "damage"),
    [
        pytest.param(VERSION, Path.unlink, id="deleted"),
        *(
            pytest.param(version, damage, id=f"{version} {name}", marks=pytest.mark.slow)
            for version, name, damage in (
                ("3.4.23", "deleted", Path.unlink),
                ("3.5.30", "overwritten", lambda path: path.write_bytes(path.read_bytes()[:-4] + b"torn")),
                ("3.6.14", "emptied", lambda path: path.write_bytes(b"")),
                ("3.7.1", "deleted", Path.unlink),
            )
        ),
    ],
)
def test_new_members_get_the_restored_keys_although_the_raft_snapshot_is_lost(tmp_path, version, damage) -> None:
    with manager_group(tmp_path, 3, version=version) as group:

        async def scenario() -> None:
            set_member_count(group, 1, version=version)
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            backup = await take_backup(group, "r1")
            await wait_for_restore(group, queue_restore(group, backup, count=1, version=version))
            await group.until_written("etcd-a", b"later", b"value")
            group.kill("etcd-a", etcd=True)
            for path in group.managers["etcd-a"].data_dir.glob("data/*/member/snap/*.snap"):
                damage(path)

            group.start("etcd-a")
            set_member_count(group, 3, version=version)
            await group.until_healthy(within=120)

            assert [await read_value(group, name) for name in group.names] == [b"value"] * 3

        asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("version", ["3.5.30", "3.6.14"])
def test_lost_raft_snapshot_is_replaced_before_an_election(tmp_path: Path, version: str) -> None:
    """A new leader sends its log at once to a learner that is already waiting."""
    with manager_group(tmp_path, 3, version=version) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            backup = await take_backup(group, "r1")
            await wait_for_restore(group, queue_restore(group, backup, version=version))
            await group.until_written("etcd-a", b"key", b"value")
            for name in group.names:
                group.kill(name, etcd=True)
            (snapshot,) = group.managers["etcd-a"].data_dir.glob("data/*/member/snap/*.snap")
            snapshot.unlink()

            group.start("etcd-a")

            await group.until(lambda: any(snapshot.parent.glob("*.snap")))

        asyncio.run(scenario())
