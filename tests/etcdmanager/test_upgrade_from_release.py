"""Test the upgrade of the managers from released versions.

From the previous release, a rolling upgrade and its rollback restart no etcd process and lose no write, and a cluster
with mixed versions can back up and restore. The disks and the store of every release must still open.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.config.spec import kops_cluster_from_url
from tests.etcdmanager.manager_commands import run_etcd_manager
from tests.support.managers import ManagerGroup, manager_group
from tests.support.released import RELEASES, unpack_released
from tests.support.write_load import MAX_WRITE_GAP_SECONDS, find_missing_writes, run_write_load, until_written

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]


async def restart_manager(group: ManagerGroup, name: str, through: tuple[str, ...]) -> None:
    """Restart a manager as systemd would. `through` is the command prefix that selects its version."""
    group.managers[name].process.terminate()
    await asyncio.to_thread(group.managers[name].process.wait)
    (group.directory / f"{name}.status.json").unlink()
    group.through[name] = through
    group.start(name)
    await group.until(lambda: group.managers[name].status().get("state") not in {None, "waiting"}, within=90)
    await group.until_healthy(within=90)


async def back_up(group: ManagerGroup, key: bytes) -> None:
    """Write the key, and have the leader take a backup."""
    await group.until_written(group.names[-1], key, b"kept")
    assert (await run_etcd_manager(group, "backup-now", "main")).returncode == ExitCode.OK


async def restore(group: ManagerGroup, key: bytes) -> None:
    """Overwrite the key, and get it back from the latest backup."""
    await group.until_written(group.names[-1], key, b"lost")
    done = await run_etcd_manager(
        group,
        "restore-backup",
        "main",
        "latest",
        "--discard-newer",
        "--again",
        "--yes",
        "--cluster",
        kops_cluster_from_url(group.store_url),
    )
    assert done.returncode == ExitCode.OK, done.stderr + group.logs()
    await group.until_healthy(within=120)
    await require_value(group, key, b"kept")


async def require_value(group: ManagerGroup, key: bytes, value: bytes) -> None:
    for name in group.names:
        async with group.client(name) as client:
            found = await client.get(key, deadline=timedelta(seconds=5))
            assert found is not None
            assert found.value == value


@pytest.mark.parametrize("commit", RELEASES, ids=lambda commit: commit[:7])
def test_disk_and_backup_of_release_are_served_and_restored(tmp_path: Path, commit: str) -> None:
    tree = unpack_released(tmp_path / "released", commit)

    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy(within=90)
        await back_up(group, b"key")
        await restart_manager(group, "etcd-a", ())
        await require_value(group, b"key", b"kept")
        await restore(group, b"key")

    with manager_group(tmp_path / "group", 1) as group:
        group.through["etcd-a"] = ("env", "-C", str(tree), f"PYTHONPATH={tree}")
        asyncio.run(scenario(group))


def test_manager_upgrade_from_previous_release_and_rollback_lose_no_writes(tmp_path: Path) -> None:
    tree = unpack_released(tmp_path / "released", RELEASES[-1])
    released = ("env", "-C", str(tree), f"PYTHONPATH={tree}")

    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy(within=90)
        await group.until(lambda: len(group.backups.list()) > 0, within=90)
        etcds = [group.managers[name].etcd_pid() for name in group.names]
        async with run_write_load(group) as running:
            for through in ((), released):
                for name in group.names:
                    await restart_manager(group, name, through)
                    await until_written(running, running.written + 20)
        for name in group.names:
            async with group.client(name) as client:
                assert await find_missing_writes(client, running.written) == []
        assert [group.managers[name].etcd_pid() for name in group.names] == etcds
        assert running.longest_pause < MAX_WRITE_GAP_SECONDS
        print(f"{running.written} writes, pauses {running.pauses}")
        for through in ((), released):
            await restart_manager(group, "etcd-a", through)
            key = f"restored {through}".encode()
            await back_up(group, key)
            await restore(group, key)

    with manager_group(tmp_path / "group", 3) as group:
        group.through.update(dict.fromkeys(group.names, released))
        asyncio.run(scenario(group))
