"""Test recovery from full databases and inconsistent members, with real managers and real etcd."""

from __future__ import annotations

import asyncio
import os
import re
import time
from pathlib import Path

import pytest

from agents.codec.documents import as_list, as_mapping
from agents.errors import RefusedError
from agents.exit_codes import ExitCode
from etcdmanager.cli import run_command_line
from etcdmanager.etcd.client import EtcdClient
from tests.etcdmanager.backup_requests import queue_restore, take_backup, wait_for_restore
from tests.etcdmanager.maintenance_setup import FAST_MAINTENANCE_ENV, QUOTA, corrupt_value
from tests.support.managers import ManagerGroup, manager_group

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

ALL_AGREE = "all members hold the same keys at revision 2 (3 compared)"
#: The alarm is cleared once half of the quota is free. The next write copies the last page, which has several values.
LARGEST_PAGE_BYTES = 2 << 20


def read_manager_logs(group: ManagerGroup) -> str:
    return "\n".join(manager.log() for manager in group.managers.values())


def read_wait_reasons(group: ManagerGroup) -> str:
    manager = group.managers.get(group.leader())
    rows = as_list(manager.status().get("waiting", []), where="waiting") if manager is not None else []
    return "; ".join(str(as_mapping(row, where="waiting")["reason"]) for row in rows)


async def fill_to_quota(client: EtcdClient, *, writes: int = 200) -> None:
    """Overwrite four keys until etcd rejects a write. All but the last value of each key can be compacted."""
    for number in range(writes):
        await client.put(b"key/%d" % (number % 4), os.urandom(512 << 10))


@pytest.mark.parametrize("version", ["3.4.23", "3.5.16", "3.5.30", "3.7.1"])
def test_cluster_recovers_automatically_after_reaching_quota(tmp_path: Path, version: str) -> None:
    with manager_group(tmp_path, 3, version=version, environment=FAST_MAINTENANCE_ENV) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            async with group.client("etcd-a") as client:
                # Half of the history must be old enough to compact, or a defragmentation alone can end the alarm.
                await fill_to_quota(client, writes=24)
                await asyncio.sleep(15)
                with pytest.raises(RefusedError, match="database space exceeded"):
                    await fill_to_quota(client)
                started = time.monotonic()
                await group.until_written("etcd-a", b"after", b"it writes again", within=120)
                print(f"{version}: writes again after {time.monotonic() - started:.1f} s")
            await group.until(lambda: "disarmed alarm NOSPACE" in read_manager_logs(group))
            assert "compacted at revision" in read_manager_logs(group)
            for name in group.names:
                assert f"defragmented {name}" in read_manager_logs(group)
                async with group.client(name) as client:
                    assert (await client.status()).db_size_bytes <= QUOTA // 2 + LARGEST_PAGE_BYTES
                    assert await client.get(b"after") is not None

        asyncio.run(scenario())


@pytest.mark.parametrize("version", ["3.4.23", "3.5.16"])
def test_backup_taken_at_quota_is_writable_as_soon_as_it_is_restored(tmp_path: Path, version: str) -> None:
    with manager_group(
        tmp_path, 1, version=version, environment=FAST_MAINTENANCE_ENV | {"ETCD_MANAGER_COMPACT_OLDER_THAN": "20s"}
    ) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            async with group.client("etcd-a") as client:
                with pytest.raises(RefusedError, match="database space exceeded"):
                    await fill_to_quota(client)
            await wait_for_restore(group, queue_restore(group, await take_backup(group, "full")))
            async with group.client("etcd-a") as client:
                await client.put(b"after", os.urandom(1 << 20))
                assert (await client.status()).db_size_bytes < QUOTA // 2

        asyncio.run(scenario())


@pytest.mark.parametrize("version", ["3.4.23", "3.5.30", "3.7.1"])
def test_inconsistent_member_is_reported_and_not_restarted(tmp_path: Path, version: str) -> None:
    with manager_group(tmp_path, 3, version=version, environment=FAST_MAINTENANCE_ENV) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"as it was written")
            await group.until(lambda: ALL_AGREE in read_manager_logs(group))
            pid = group.managers["etcd-c"].etcd_pid()
            corrupt_value(group, "etcd-c", b"as it was written", b"as it was DAMAGED")
            await group.until(
                lambda: (
                    "members-differ: " in read_wait_reasons(group)
                    and "the keys of etcd-c differ" in read_wait_reasons(group)
                )
            )
            assert group.managers["etcd-c"].etcd_pid() == pid

        asyncio.run(scenario())


def wipe_member(group: ManagerGroup, name: str) -> None:
    """Move a member's data and state aside and restart it, as the incident runbook describes."""
    group.kill(name, etcd=True)
    data_dir = group.managers[name].data_dir
    (data_dir / "old").mkdir()
    for path in (data_dir / "data", *data_dir.glob("state*")):
        path.rename(data_dir / "old" / path.name)
    group.start(name)


@pytest.mark.timeout(300)
def test_corrupt_alarm_is_cleared_after_member_is_replaced_following_runbook(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """etcd's periodic check raises the alarm. The leader replaces a member with an empty disk after one minute."""
    with manager_group(
        tmp_path, 3, environment=FAST_MAINTENANCE_ENV | {"ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME": "3s"}
    ) as group:

        async def etcd_manager(*words: str) -> tuple[int, str]:
            code = await asyncio.to_thread(run_command_line, [*words, "--backup-store", group.store_url])
            return code, capsys.readouterr().out

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"as it was written")
            await group.until(lambda: ALL_AGREE in read_manager_logs(group))
            raft_leader = ""
            for name in group.names:
                async with group.client(name) as client:
                    raft_leader = name if (await client.status()).is_leader else raft_leader
            # Avoid the leader's own member, whose restart would delay the test by an election.
            corrupted = next(name for name in group.names if name not in {raft_leader, group.leader()})
            good = next(name for name in group.names if name != corrupted)
            corrupt_value(group, corrupted, b"as it was written", b"as it was DAMAGED")
            await group.until(
                lambda: (
                    f"rejects all writes; the hash comparison found different keys on {corrupted}"
                    in read_wait_reasons(group)
                    and f"the keys of {corrupted} differ" in read_wait_reasons(group)
                )
            )

            taken = {}
            for name in (corrupted, good):
                code, out = await etcd_manager("backup-now", "--member", name)
                assert code == ExitCode.OK, out
                taken[name] = re.search(r"created backup (\S+)", out)[1]
                assert f"of {name}, pinned until " in out
            # The leader marks the diverged member's backup after its next comparison.
            await group.until(lambda: not group.backups.read_manifest(taken[corrupted]).is_verified)
            assert group.backups.read_manifest(taken[good]).is_verified
            code, out = await etcd_manager("diff", taken[corrupted], taken[good])
            assert (code, "~ key" in out) == (ExitCode.FINDING, True), out

            wipe_member(group, corrupted)
            await group.until(lambda: "disarmed alarm CORRUPT" in read_manager_logs(group), within=150)
            await group.until_written(good, b"after", b"it writes again")
            await group.until_written(corrupted, b"after", b"it was replaced", within=150)
            await group.until(
                lambda: "CORRUPT" not in read_wait_reasons(group) and "members-differ" not in read_wait_reasons(group)
            )

        asyncio.run(scenario())


def test_rolling_defrag_command_defragments_every_member(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with manager_group(tmp_path, 3, environment=FAST_MAINTENANCE_ENV) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            words = ["defrag", "--rolling", "--backup-store", group.store_url]
            planned = await asyncio.to_thread(run_command_line, [*words, "--plan"])
            while planned != ExitCode.OK or capsys.readouterr().out.count("etcd-") < 3:
                await asyncio.sleep(0.5)
                planned = await asyncio.to_thread(run_command_line, [*words, "--plan"])
            assert await asyncio.to_thread(run_command_line, [*words, "--yes", "--cluster", "store"]) == ExitCode.OK
            output = capsys.readouterr().out
            for name in group.names:
                assert f"{name} was defragmented" in output
                assert f"defragmented {name}" in read_manager_logs(group)

        asyncio.run(scenario())


def test_status_reports_quota_and_free_space(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1, environment=FAST_MAINTENANCE_ENV) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")

            def row() -> dict[str, object]:
                details = as_mapping(group.managers["etcd-a"].status().get("details", {}), where="details")
                cluster = details.get("cluster")
                rows = as_list(as_mapping(cluster, where="cluster")["members"], where="members") if cluster else []
                return as_mapping(rows[0], where="row") if rows else {}

            await group.until(lambda: row().get("quotaBytes") == QUOTA and bool(row().get("serves")))
            assert row()["freeBytes"]

        asyncio.run(scenario())
