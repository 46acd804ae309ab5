"""Test peers and stores that hang: they accept connections but never respond."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.etcdmanager.scenarios.behind_proxies import start_behind_proxies
from tests.etcdmanager.scenarios.helpers import read_value, take_backup
from tests.support.managers import ManagerGroup, manager_group
from tests.support.proxy import Direction, tcp_proxy
from tests.support.s3 import s3_server
from tests.support.write_load import MAX_WRITE_GAP_SECONDS, find_missing_writes, run_write_load, until_written

pytestmark = pytest.mark.etcd


def signal_member(group: ManagerGroup, name: str, signum: signal.Signals, *, etcd: bool = True) -> None:
    """Suspend or resume a member's processes. While they are suspended, the kernel still accepts connections."""
    os.kill(group.managers[name].process.pid, signum)
    pid = group.managers[name].etcd_pid()
    if etcd and pid is not None:
        os.kill(pid, signum)


async def check_follower_fault_blocks_nothing(
    group: ManagerGroup, name: str, begin: Callable[[], None], end: Callable[[], None]
) -> None:
    """Inject and clear a fault on a follower, and check that writes and backups continue throughout."""
    await group.until_healthy()
    await take_backup(group, "r1")
    assert group.leader() != name
    async with run_write_load(group) as writing:
        await until_written(writing, 10)
        begin()
        try:
            await take_backup(group, "r2", within=40)
            await group.until(lambda: group.find_wait_reason("peer-absent", group.leader()) != "", within=40)
            await until_written(writing, writing.written + 10)
            assert writing.longest_pause < MAX_WRITE_GAP_SECONDS, writing.pauses
        finally:
            end()
        await group.until(lambda: not group.find_wait_reason("peer-absent", group.leader()), within=60)
    await group.until_healthy(within=60)
    async with group.client(name) as client:
        assert await find_missing_writes(client, writing.written) == []
    print(f"longest pause of writes {writing.longest_pause:.2f} s")


def test_suspended_follower_is_reported_and_blocks_neither_writes_nor_backups(tmp_path: Path) -> None:
    """An upstream leader can hang for 15 minutes here, because its calls have no deadline."""
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until(lambda: group.leader() != "")
            name = next(name for name in group.names if name != group.leader())
            await check_follower_fault_blocks_nothing(
                group,
                name,
                lambda: signal_member(group, name, signal.SIGSTOP),
                lambda: signal_member(group, name, signal.SIGCONT),
            )

        asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("direction", list(Direction))
def test_one_way_partition_of_follower_blocks_neither_writes_nor_backups(tmp_path: Path, direction: Direction) -> None:
    with ExitStack() as stack, manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start("etcd-a")
            group.start("etcd-b")
            await group.until(lambda: group.leader() != "")
            proxies = start_behind_proxies(group, "etcd-c", stack)

            def begin() -> None:
                signal_member(group, "etcd-c", signal.SIGSTOP, etcd=False)
                for proxy in proxies:
                    proxy.stall(direction)

            def end() -> None:
                for proxy in proxies:
                    proxy.heal()
                signal_member(group, "etcd-c", signal.SIGCONT, etcd=False)

            await check_follower_fault_blocks_nothing(group, "etcd-c", begin, end)

        asyncio.run(scenario())


@pytest.mark.slow
def test_another_manager_leads_and_backups_continue_if_machine_of_leader_is_suspended(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await take_backup(group, "r1")
            first = group.leader()
            async with run_write_load(group) as writing:
                await until_written(writing, 10)
                signal_member(group, first, signal.SIGSTOP)
                elapsed = await group.until(lambda: group.leader() not in {"", first}, within=40)
                await take_backup(group, "r2", within=40)
                signal_member(group, first, signal.SIGCONT)
                await group.until(
                    lambda: group.managers[first].status().get("message") == f"following {group.leader()}", within=60
                )
            await group.until_healthy(within=60)
            async with group.client(first) as client:
                assert await find_missing_writes(client, writing.written) == []
            print(f"a new leader took over after {elapsed:.1f} s, longest write pause {writing.longest_pause:.2f} s")

        asyncio.run(scenario())


@pytest.mark.slow
def test_slow_network_causes_no_lost_writes_or_member_replacement(tmp_path: Path) -> None:
    """Each chunk to or from one etcd is delayed by 200 ms. Elections are acceptable, but data loss is not."""
    with ExitStack() as stack, manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start("etcd-a")
            group.start("etcd-b")
            proxies = start_behind_proxies(group, "etcd-c", stack)
            await group.until_healthy()
            before = {m.id for m in await group.members("etcd-a")}
            for proxy in proxies:
                proxy.delay(0.2)
            async with run_write_load(group) as writing:
                await asyncio.sleep(20)
                await take_backup(group, "r1", within=60)
            for proxy in proxies:
                proxy.heal()
                proxy.cut()
            await group.until_healthy(within=60)
            assert {m.id for m in await group.members("etcd-a")} == before, "no member may be replaced"
            async with group.client("etcd-c") as client:
                assert await find_missing_writes(client, writing.written) == []

        asyncio.run(scenario())


@pytest.mark.s3
def test_etcd_is_supervised_while_store_hangs_and_backups_resume_afterwards(tmp_path: Path) -> None:
    with s3_server() as s3, tcp_proxy(("127.0.0.1", int(s3.endpoint.rpartition(":")[2]))) as proxy:
        environment = {**s3.environment, "S3_ENDPOINT": f"http://127.0.0.1:{proxy.port}"}
        with manager_group(tmp_path, 1, store_url=f"{s3.url}/backups/etcd/main", environment=environment) as group:

            async def scenario() -> None:
                group.start_all()
                await group.until_written("etcd-a", b"key", b"first")
                await take_backup(group, "r1")
                proxy.stall()
                pid = group.managers["etcd-a"].etcd_pid()
                assert pid is not None
                os.kill(pid, signal.SIGKILL)
                await group.until(lambda: group.managers["etcd-a"].etcd_pid() not in {None, pid}, within=30)
                await group.until_written("etcd-a", b"key", b"second", within=30)
                # Restart the manager during the outage. It must adopt its etcd without access to the store.
                pid = group.managers["etcd-a"].etcd_pid()
                group.kill("etcd-a")
                group.start("etcd-a")
                await group.until(
                    lambda: "adopted" in group.managers["etcd-a"].log() or bool(group.managers["etcd-a"].status()),
                    within=30,
                )
                await group.until_written("etcd-a", b"key", b"third", within=30)
                assert group.managers["etcd-a"].etcd_pid() == pid
                proxy.heal()
                await take_backup(group, "r2", within=90)
                assert await read_value(group, "etcd-a") == b"third"

            asyncio.run(scenario())


@pytest.mark.s3
@pytest.mark.slow
def test_etcd_that_dies_during_backup_upload_is_restarted_immediately(tmp_path: Path) -> None:
    """Upstream does not restart etcd while it uploads a backup."""
    with s3_server() as s3, tcp_proxy(("127.0.0.1", int(s3.endpoint.rpartition(":")[2]))) as proxy:
        environment = {**s3.environment, "S3_ENDPOINT": f"http://127.0.0.1:{proxy.port}"}
        with manager_group(tmp_path, 1, store_url=f"{s3.url}/backups/etcd/main", environment=environment) as group:

            async def scenario() -> None:
                group.start_all()
                await group.until_written("etcd-a", b"key", b"first")
                await take_backup(group, "r1")
                async with group.client("etcd-a") as client:
                    for number in range(20):
                        await client.put(b"large/%d" % number, os.urandom(1 << 20))
                proxy.delay(0.2, Direction.THERE)
                decided = group.managers["etcd-a"].log().count("(rule backup_on_request)")
                taking = asyncio.create_task(take_backup(group, "r2", within=120))
                await group.until(lambda: group.managers["etcd-a"].log().count("(rule backup_on_request)") > decided)
                await asyncio.sleep(2)
                assert group.control.read_backup_response("r2") is None, "the backup must still be uploading"
                pid = group.managers["etcd-a"].etcd_pid()
                assert pid is not None
                os.kill(pid, signal.SIGKILL)
                elapsed = await group.until(lambda: group.managers["etcd-a"].etcd_pid() not in {None, pid}, within=30)
                await group.until_written("etcd-a", b"key", b"second", within=30)
                proxy.heal()
                await asyncio.gather(taking, return_exceptions=True)
                await take_backup(group, "r3", within=60)
                print(f"etcd was started again after {elapsed:.1f} s")

            asyncio.run(scenario())
