"""Test scaling, member replacement and recovery with real managers and etcd, using the CLI if possible."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.config.spec import ClusterSpec
from tests.support.etcd_binaries import VERSION
from tests.support.forks import run_process
from tests.support.managers import NAMES, ManagerGroup, manager_group

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

CLUSTER = "prod.example.com"


def set_member_count(group: ManagerGroup, count: int) -> None:
    group.control.write_spec(ClusterSpec(member_count=count, etcd_version=VERSION))


async def run_etcd_manager(group: ManagerGroup, *words: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "etcdmanager.cli", *words, "--backup-store", group.store_url, "--name", CLUSTER]
    return await asyncio.to_thread(run_process, argv)


async def wait_for_members(group: ManagerGroup, asked: str, *names: str, within: float = 90) -> None:
    """Wait until a linearizable member list from `asked` contains exactly these members, all as voters."""
    try:
        async with asyncio.timeout(within):
            while True:
                found = await group.members(asked)
                if sorted(m.name for m in found) == sorted(names) and not any(m.is_learner for m in found):
                    return
                await asyncio.sleep(0.3)
    except TimeoutError:
        raise AssertionError(f"{await group.members(asked)}\n{group.logs()}") from None


async def wait_for_voters(group: ManagerGroup, count: int) -> list[str]:
    """Wait until etcd lists `count` members, all voters, and return their names.

    The names are not known in advance, because the leader tries another peer if adding one fails.
    """
    async with asyncio.timeout(120):
        while True:
            for asked in group.names:
                found = await group.members(asked)
                if len(found) == count and not any(m.is_learner for m in found):
                    return sorted(m.name for m in found)
            await asyncio.sleep(0.3)


async def read_value(group: ManagerGroup, name: str) -> bytes | None:
    async with group.client(name) as client:
        found = await client.get(b"key")
        return None if found is None else found.value


def test_cluster_scales_up_to_five_members_and_back_down_to_one(tmp_path: Path) -> None:
    with manager_group(tmp_path, 5) as group:

        async def scenario() -> None:
            set_member_count(group, 1)
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            for count in (3, 5, 3, 1):
                set_member_count(group, count)
                voters = await wait_for_voters(group, count)
                await group.until_written(voters[0], b"key", b"%d" % count)
                assert await read_value(group, voters[-1]) == b"%d" % count
            await group.until(lambda: [name for name in NAMES if _list_data_dirs(group, name)] == voters)

        asyncio.run(scenario())


def _list_data_dirs(group: ManagerGroup, name: str) -> list[str]:
    return [path.name for path in (group.managers[name].data_dir / "data").iterdir() if not path.name.startswith(".")]


def test_cluster_scales_from_five_to_three_by_removing_dead_members(tmp_path: Path) -> None:
    with manager_group(tmp_path, 5) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            gone = [name for name in NAMES if name != group.leader()][:2]
            for name in gone:
                group.kill(name, etcd=True)
            set_member_count(group, 3)
            left = [name for name in NAMES if name not in gone]
            await wait_for_members(group, left[0], *left)
            await group.until_written(left[0], b"key", b"value")

        asyncio.run(scenario())


@pytest.mark.timeout(700)
def test_dead_voter_is_replaced_by_empty_peer_with_different_name(tmp_path: Path) -> None:
    """This is the only test that waits for the five-minute replacement delay in real time."""
    with manager_group(tmp_path, 4) as group:

        async def scenario() -> None:
            set_member_count(group, 3)
            group.start_all()
            await wait_for_members(group, "etcd-a", "etcd-a", "etcd-b", "etcd-c")
            leader = group.leader()
            dead = next(name for name in ("etcd-a", "etcd-b", "etcd-c") if name != leader)
            group.kill(dead, etcd=True)
            started = datetime.now(UTC)
            left = sorted({"etcd-a", "etcd-b", "etcd-c", "etcd-d"} - {dead})
            await wait_for_members(group, next(n for n in left if n != "etcd-d"), *left, within=420)
            assert (datetime.now(UTC) - started).total_seconds() > 290
            await group.until_written("etcd-d", b"key", b"value")

        asyncio.run(scenario())


def test_move_leader_replace_member_and_safe_to_stop_commands_work_on_live_cluster(tmp_path: Path) -> None:
    with manager_group(tmp_path, 4) as group:

        async def scenario() -> None:
            set_member_count(group, 3)
            group.start_all()
            await wait_for_members(group, "etcd-a", "etcd-a", "etcd-b", "etcd-c")
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(lambda: run_safe_to_stop(group) == ExitCode.OK, within=90)
            moved = await run_etcd_manager(group, "move-leader", "etcd-c", "--yes", "--cluster", CLUSTER)
            assert moved.returncode == ExitCode.OK, moved.stderr
            async with group.client("etcd-c") as client:
                status = await client.status()
                assert status.is_leader
            yes = ("--yes", "--cluster", CLUSTER, "--reason", "INC-1")
            refused = await run_etcd_manager(group, "remove-member", "etcd-c", *yes)
            assert refused.returncode == ExitCode.REFUSED
            assert "members-as-wanted" in refused.stderr
            replaced = await run_etcd_manager(group, "replace-member", "etcd-c", *yes)
            assert replaced.returncode == ExitCode.OK, replaced.stderr
            await wait_for_members(group, "etcd-a", "etcd-a", "etcd-b", "etcd-d")
            assert await read_value(group, "etcd-d") == b"value"
            history = await run_etcd_manager(group, "history")
            assert "INC-1" in history.stdout
            group.kill("etcd-b", etcd=True)
            await group.until(lambda: run_safe_to_stop(group, "etcd-a") == ExitCode.REFUSED, within=90)

        asyncio.run(scenario())


def run_safe_to_stop(group: ManagerGroup, name: str = "etcd-b") -> int:
    argv = [
        sys.executable,
        "-m",
        "etcdmanager.cli",
        "members",
        "--safe-to-stop",
        name,
        "--backup-store",
        group.store_url,
    ]
    return subprocess.run(argv, capture_output=True, check=False).returncode


def test_recovery_from_surviving_member_preserves_writes_newer_than_any_backup(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until(lambda: len(group.backups.list()) > 0)
            await group.until_written("etcd-a", b"key", b"in no backup")
            for name in ("etcd-b", "etcd-c"):
                group.kill(name, etcd=True)
            await group.until(
                lambda: group.leader() == "etcd-a" and group.find_wait_reason("no-quorum", "etcd-a") != "", within=60
            )
            await group.until(lambda: is_recoverable(group), within=60)
            done = await run_etcd_manager(
                group, "recover-from-member", "main", "etcd-a", "--yes", "--cluster", CLUSTER, "--json"
            )
            assert done.returncode == ExitCode.OK, done.stderr + group.logs()
            assert json.loads(done.stdout)["members"] == ["etcd-a"]
            assert await read_value(group, "etcd-a") == b"in no backup"
            await group.until_written("etcd-a", b"key", b"later")
            trash = [path.name for path in (group.managers["etcd-a"].data_dir / "data-trashcan").iterdir()]
            assert trash, "the replaced data must be kept in the trash"

        asyncio.run(scenario())


def test_dead_peer_is_forgotten_after_scale_down(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until(lambda: len(group.backups.list()) > 0)
            leader = group.leader()
            dead = max(name for name in group.names if name != leader)
            group.kill(dead, etcd=True)
            await group.until(lambda: group.find_wait_reason("peer-absent", leader) != "", within=60)
            set_member_count(group, 2)
            await group.until(lambda: group.find_wait_reason("peer-absent", leader) == "", within=120)
            await group.until(lambda: run_safe_to_stop(group, dead) == ExitCode.NOT_FOUND, within=60)
            assert dead not in (await run_etcd_manager(group, "members")).stdout

        asyncio.run(scenario())


def is_recoverable(group: ManagerGroup) -> bool:
    argv = [
        sys.executable,
        "-m",
        "etcdmanager.cli",
        "recover-from-member",
        "main",
        "etcd-a",
        "--plan",
        "--backup-store",
        group.store_url,
    ]
    return subprocess.run(argv, capture_output=True, check=False).returncode == 0


def test_last_member_restarts_after_power_loss_right_after_scale_down(
    tmp_path: Path,
) -> None:
    """etcd persists the commit of a member removal only with its next entry.

    Without such an entry, the restarted member waits forever for the vote of the removed member.
    """
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until_healthy()
            set_member_count(group, 1)
            await group.until(lambda: sum(bool(_list_data_dirs(group, name)) for name in group.names) == 1, within=120)
            (last,) = (name for name in group.names if _list_data_dirs(group, name))
            group.kill(last, etcd=True)
            group.start(last)
            await group.until_written(last, b"after", b"write", within=40)
            assert await read_value(group, last) == b"value"

        asyncio.run(scenario())
