"""End-to-end tests with real managers and real etcd, using TLS on 127.0.0.1 to 127.0.0.3."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import os
import secrets
import shutil
import signal
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import psutil
import pytest
import requests

from agents.codec.documents import as_list, as_mapping
from agents.errors import AgentError
from agents.exit_codes import ExitCode
from etcdmanager.cli import run_command_line
from etcdmanager.config.spec import ClusterSpec
from tests.etcdmanager.backup_requests import queue_restore, take_backup, wait_for_restore
from tests.fakes.ceph_gateway import ceph_gateway
from tests.support.etcd_binaries import VERSION
from tests.support.managers import ManagerGroup, manager_group
from tests.support.ports import free_ports
from tests.support.s3 import s3_server
from tests.support.swift import swift_server

pytestmark = pytest.mark.etcd


async def read_value(group: ManagerGroup, name: str, key: bytes) -> bytes | None:
    async with group.client(name) as client:
        found = await client.get(key)
        return None if found is None else found.value


def has_wait_reason(group: ManagerGroup, code: str) -> bool:
    """Return whether any manager's status lists a wait reason with this code."""
    for manager in group.managers.values():
        for row in as_list(manager.status().get("waiting", []), where="waiting"):
            if str(as_mapping(row, where="waiting")["reason"]).startswith(f"{code}:"):
                return True
    return False


def test_single_manager_creates_cluster_that_accepts_writes_and_is_backed_up(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(lambda: bool(group.backups.list()))
            assert group.control.is_created()
            assert group.control.read_formation() is None

        asyncio.run(scenario())


def test_three_managers_create_one_cluster_and_every_member_serves_reads(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until_healthy()
            assert [await read_value(group, name, b"key") for name in group.names] == [b"value"] * 3

        asyncio.run(scenario())


def test_cluster_survives_killed_leader_and_member_rejoins_after_restart(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            first = group.leader()
            group.kill(first, etcd=True)
            other = next(name for name in group.names if name != first)
            await group.until_written(other, b"key", b"without it", within=60)
            await group.until(lambda: group.leader() not in {"", first}, within=60)
            group.start(first)
            await group.until_healthy()
            assert await read_value(group, first, b"key") == b"without it"

        asyncio.run(scenario())


def test_etcd_survives_killed_manager_and_is_adopted_after_restart(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            pid = group.managers["etcd-a"].etcd_pid()
            group.kill("etcd-a")
            assert await read_value(group, "etcd-a", b"key") == b"value"
            group.start("etcd-a")
            await group.until(lambda: group.managers["etcd-a"].status().get("state") == "running")
            assert group.managers["etcd-a"].etcd_pid() == pid
            assert await read_value(group, "etcd-a", b"key") == b"value"

        asyncio.run(scenario())


def test_cluster_recovers_with_its_data_after_all_members_are_killed(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            for name in group.names:
                group.kill(name, etcd=True)
            group.start_all()
            await group.until_healthy()
            assert await read_value(group, "etcd-b", b"key") == b"value"

        asyncio.run(scenario())


def test_deleted_cluster_created_marker_is_rewritten_without_data_loss(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(group.control.is_created)
            group.store.delete("control/etcd-cluster-created")
            await group.until(group.control.is_created)
            assert await read_value(group, "etcd-a", b"key") == b"value"

        asyncio.run(scenario())


def test_new_cluster_is_not_created_on_empty_disks_if_backups_exist(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(lambda: bool(group.backups.list()))
            group.kill("etcd-a", etcd=True)
            shutil.rmtree(group.managers["etcd-a"].data_dir)
            group.store.delete("control/etcd-cluster-created")
            group.start("etcd-a")
            await group.until(lambda: has_wait_reason(group, "S1-backups-exist"))
            assert group.control.read_formation() is None

        asyncio.run(scenario())


def test_restore_recovers_keys_and_leases_bumps_revision_and_can_be_undone(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            async with group.client("etcd-a") as client:
                lease = await client.grant(3600)
                await client.put(b"leased", b"x", lease_id=lease)
                for number in range(100):
                    await client.put(b"key/%03d" % number, b"first")
                before = (await client.status()).revision
            backup = await take_backup(group, "r1")
            async with group.client("etcd-b") as client:
                await client.put(b"key/000", b"second")
                await client.delete(b"key/001")
            receipt = await wait_for_restore(group, queue_restore(group, backup))
            assert receipt.keys == 101
            await group.until_healthy()
            for name in group.names:
                assert await read_value(group, name, b"key/000") == b"first"
                assert await read_value(group, name, b"key/001") == b"first"
            async with group.client("etcd-c") as client:
                assert (await client.status()).revision > before + 1_000_000
                found = await client.get(b"leased")
                assert found is not None
                assert found.lease_id == lease
            undo = await wait_for_restore(group, queue_restore(group, await group.wait_for_pre_restore_backup(receipt)))
            await group.until_healthy()
            assert undo.keys == 100
            assert await read_value(group, "etcd-a", b"key/000") == b"second"

        asyncio.run(scenario())


def test_restore_of_truncated_or_unknown_backup_fails_without_changing_cluster(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"value")
            backup = await take_backup(group, "r1")
            path = tmp_path / "store/backups/etcd/main" / backup / "etcd.backup.gz"
            content = gzip.decompress(path.read_bytes())
            path.write_bytes(gzip.compress(content[: len(content) // 2]))
            pid = group.managers["etcd-a"].etcd_pid()
            for name in (backup, "2020-01-01T00:00:00Z-000001"):
                command = queue_restore(group, name)
                await group.until(lambda command=command: group.control.read_failure(command) is not None)
                failure = group.control.read_failure(command)
                assert failure is not None
                assert failure.code
            assert await read_value(group, "etcd-a", b"key") == b"value"
            assert group.managers["etcd-a"].etcd_pid() == pid, "etcd must not have been restarted"

        asyncio.run(scenario())


def test_cluster_is_restored_from_store_after_losing_all_disks(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            backup = await take_backup(group, "r1")
            for name in group.names:
                group.kill(name, etcd=True)
                shutil.rmtree(group.managers[name].data_dir)
            group.start_all()
            await group.until(lambda: has_wait_reason(group, "S1-cluster-was-created"), within=60)
            await wait_for_restore(group, queue_restore(group, backup))
            await group.until_healthy()
            assert await read_value(group, "etcd-c", b"key") == b"value"

        asyncio.run(scenario())


def test_restore_completes_if_leader_is_killed_while_members_replace_their_data(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            leader = group.leader()
            command = queue_restore(group, backup)

            def committing() -> bool:
                claim = group.control.read_claim(command)
                return claim is not None and claim.document.committing_at is not None

            await group.until(committing)
            group.kill(leader)
            group.start(leader)
            await wait_for_restore(group, command)
            await group.until_healthy()
            assert await read_value(group, "etcd-b", b"key") == b"first"

        asyncio.run(scenario())


def test_suspended_leader_is_replaced_and_resumes_as_follower(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            first = group.leader()
            os.kill(group.managers[first].process.pid, signal.SIGSTOP)
            await group.until(lambda: group.leader() not in {"", first}, within=60)
            second = group.leader()
            os.kill(group.managers[first].process.pid, signal.SIGCONT)
            await asyncio.sleep(3)
            assert group.leader() == second
            await group.until(lambda: group.managers[first].status().get("message") == f"following {second}")

        asyncio.run(scenario())


@pytest.mark.slow
def test_member_with_wiped_disk_is_replaced_and_becomes_voter(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            lost = next(name for name in group.names if name != group.leader())
            group.kill(lost, etcd=True)
            shutil.rmtree(group.managers[lost].data_dir)
            group.start(lost)
            started = time.monotonic()

            async def listed() -> bool:
                try:
                    async with group.client(lost) as client:
                        found = await client.members(linearizable=True, deadline=timedelta(seconds=1))
                except AgentError:
                    return False
                return len(found.members) == 3 and not any(m.is_learner for m in found.members)

            while not await listed():
                assert time.monotonic() - started < 120, group.logs()
                await asyncio.sleep(0.5)
            assert await read_value(group, lost, b"key") == b"value"

        asyncio.run(scenario())


def test_running_cluster_is_unaffected_if_store_is_emptied(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            await group.until(lambda: group.control.is_created() and bool(group.backups.list()))
            pids = [group.managers[name].etcd_pid() for name in group.names]
            # A recursive deletion fails if the leader writes a file at the same time.
            (tmp_path / "store/backups/etcd/main").rename(tmp_path / "deleted")
            await group.until(
                lambda: group.control.is_created() and has_wait_reason(group, "no-cluster-spec"), within=60
            )
            assert await read_value(group, "etcd-b", b"key") == b"value"
            assert [group.managers[name].etcd_pid() for name in group.names] == pids
            await group.until(lambda: bool(group.backups.list()))

        asyncio.run(scenario())


@contextlib.contextmanager
def run_object_store(kind: str) -> Iterator[tuple[str, dict[str, str]]]:
    """Run an object store, and yield its URL and the environment variables needed to access it.

    The kind "another" uses the existing store at TEST_STORE_URL.
    """
    match kind:
        case "ceph":
            with ceph_gateway() as ceph:
                yield ceph.s3, dict(ceph.environment)
        case "swift":
            with swift_server() as swift:
                yield swift.url, dict(swift.environment)
        case "another":
            yield f"{os.environ['TEST_STORE_URL']}/{secrets.token_hex(8)}", {}
        case _:
            with s3_server() as s3:
                yield s3.url, dict(s3.environment)


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("s3", marks=pytest.mark.s3),
        pytest.param("ceph", marks=pytest.mark.slow),
        pytest.param("swift", marks=pytest.mark.slow),
        pytest.param(
            "another",
            marks=pytest.mark.skipif("TEST_STORE_URL" not in os.environ, reason="TEST_STORE_URL is not set"),
        ),
    ],
)
def test_leader_election_backup_and_restore_work_with_object_store(kind: str, tmp_path: Path) -> None:
    with (
        run_object_store(kind) as (url, environment),
        manager_group(tmp_path, 3, store_url=f"{url}/backups/etcd/main", environment=environment) as group,
    ):

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            first = group.leader()
            group.kill(first)
            # On Swift, a manager that dies while renewing the lock leaves a marker that expires after 13 s.
            await group.until(lambda: group.leader() not in {"", first}, within=60 if kind == "swift" else 30)
            group.start(first)
            await wait_for_restore(group, queue_restore(group, backup))
            await group.until_healthy()
            assert await read_value(group, "etcd-c", b"key") == b"first"

        asyncio.run(scenario())


def test_status_and_members_commands_report_cluster_health_from_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until(lambda: run_command_line(["status", "--backup-store", group.store_url]) == 0)
            capsys.readouterr()
            assert run_command_line(["members", "--backup-store", group.store_url]) == 0
            table = capsys.readouterr().out
            assert [name for name in group.names if name in table] == list(group.names)
            group.kill(next(name for name in group.names if name != group.leader()), etcd=True)
            await group.until(lambda: run_command_line(["status", "--backup-store", group.store_url]) == 2)
            capsys.readouterr()
            run_command_line(["status", "--backup-store", group.store_url])
            shown = capsys.readouterr().out
            assert "degraded" in shown
            assert "2/3" in shown

        asyncio.run(scenario())


def test_leader_releases_lock_on_sigterm_and_leaves_etcd_running(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            first = group.leader()
            manager = group.managers[first]
            pid = manager.etcd_pid()
            manager.process.terminate()
            assert await asyncio.to_thread(manager.process.wait, 60) == 0
            assert group.leader() != first, (
                "the leader must release the lock, so that the others need not wait for it to expire"
            )
            await group.until(lambda: group.leader() not in {"", first})
            assert pid is not None
            assert psutil.pid_exists(pid)
            await group.until_written(first, b"key", b"served by an etcd without a manager")

        asyncio.run(scenario())


def test_health_readiness_status_and_metrics_are_served_on_loopback(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with manager_group(tmp_path, 1, extra=(f"--etcd-manager-metrics-port={port}",)) as group:

        def get(path: str) -> str:
            response = requests.get(f"http://127.0.0.1:{port}{path}", timeout=60)
            response.raise_for_status()
            return response.text

        def ready() -> bool:
            try:
                return get("/readyz") == "ok\n"
            except OSError:
                return False

        async def scenario() -> None:
            group.start_all()
            await group.until(ready)
            assert get("/healthz") == "ok\n"
            assert '"kind": "Status"' in get("/status")
            assert "etcd_manager_is_leader 1.0" in get("/metrics")

        asyncio.run(scenario())


def test_second_manager_on_same_data_directory_exits_with_busy_exit_code(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            first = group.start("etcd-a")
            await group.until_written("etcd-a", b"key", b"value")
            second = group.start("etcd-a")
            assert await asyncio.to_thread(second.process.wait, 60) == ExitCode.BUSY
            assert first.process.poll() is None
            group.managers["etcd-a"] = first

        asyncio.run(scenario())


async def list_voters(group: ManagerGroup, asked: str) -> list[str]:
    """Return the voter names from a linearizable member list, or [] if there is a learner or no quorum."""
    try:
        async with group.client(asked) as client:
            found = await client.members(linearizable=True, deadline=timedelta(seconds=1))
    except AgentError:
        return []
    return [] if any(m.is_learner for m in found.members) else sorted(m.name for m in found.members)


def test_cluster_scales_from_one_member_to_three_and_back(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def until_voters(names: list[str]) -> None:
            started = time.monotonic()
            while await list_voters(group, "etcd-a") != names:
                assert time.monotonic() - started < 60, group.logs()
                await asyncio.sleep(0.3)

        async def scenario() -> None:
            group.control.write_spec(ClusterSpec(member_count=1, etcd_version=VERSION))
            group.start_all()
            await until_voters(["etcd-a"])
            await group.until_written("etcd-a", b"key", b"value")
            group.control.write_spec(ClusterSpec(member_count=3, etcd_version=VERSION))
            await until_voters(["etcd-a", "etcd-b", "etcd-c"])
            assert await read_value(group, "etcd-c", b"key") == b"value"
            group.control.write_spec(ClusterSpec(member_count=1, etcd_version=VERSION))
            await asyncio.sleep(1)
            started = time.monotonic()
            left: list[str] = []
            while len(left) != 1:
                assert time.monotonic() - started < 60, group.logs()
                found = [await list_voters(group, name) for name in group.names]
                left = min((names for names in found if names), key=len, default=[])
                await asyncio.sleep(0.3)
            assert await read_value(group, left[0], b"key") == b"value"

        asyncio.run(scenario())
