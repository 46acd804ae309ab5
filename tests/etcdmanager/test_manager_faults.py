"""Test faults between real managers: duplicate peer IDs, network partitions and suspended leaders."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcdmanager.config.spec import ClusterSpec
from tests.support.etcd_binaries import VERSION
from tests.support.managers import ManagerGroup, manager_group
from tests.support.members import write_cas
from tests.support.ports import free_ports
from tests.support.s3 import s3_server

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def format_members(members: object) -> str:
    return repr(members)


def read_lock(group: ManagerGroup) -> bytes:
    """Return the current content of the leader lock."""
    return group.store.child("control").read("_lock.json")


def install_foreign_ca(group: ManagerGroup, name: str) -> None:
    """Give one manager a different manager CA, which cuts it off from its peers in both directions."""
    write_cas(group.directory / "other-pki")
    for suffix in ("crt", "key"):
        content = (group.directory / f"other-pki/etcd-manager-ca.{suffix}").read_bytes()
        (group.directory / f"pki-{name}/etcd-manager-ca.{suffix}").write_bytes(content)


def test_peer_with_duplicate_id_and_empty_disk_is_reported_and_never_replaces_live_member(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            leader = group.leader()
            duplicated = next(name for name in group.names if name != leader)
            before = await group.members(leader)
            group.start("etcd-e", identity=duplicated)
            addresses = (group.address(duplicated), group.address("etcd-e"))
            await group.until(lambda: all(one in group.find_wait_reason("twins", leader) for one in addresses))
            # Stop the real manager, so that only the duplicate responds under this peer ID.
            group.kill(duplicated)
            await group.until(lambda: "does not run etcd member" in group.find_wait_reason("twins", leader), within=120)
            await asyncio.sleep(timedelta(seconds=75).total_seconds())
            assert format_members(await group.members(leader)) == format_members(before)
            assert f"{group.address(duplicated)}:{group.client_port}" in group.find_wait_reason("twins", leader)
            group.kill("etcd-e")
            group.start(duplicated)
            await group.until(lambda: not group.find_wait_reason("twins", leader), within=90)
            assert format_members(await group.members(duplicated)) == format_members(before)

        asyncio.run(scenario())


def test_restore_without_quorum_waits_while_peer_with_duplicate_id_hides_live_member(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until(lambda: len(group.backups.list()) > 0)
            leader = group.leader()
            hidden, dead = (name for name in group.names if name != leader)
            group.kill(dead, etcd=True)
            group.kill(hidden)
            paused = group.managers[hidden].etcd_pid()
            assert paused is not None
            os.kill(paused, signal.SIGSTOP)
            group.start("etcd-e", identity=hidden)
            await group.until(lambda: group.find_wait_reason("no-quorum", leader) != "", within=60)
            alone = ClusterSpec(member_count=1, etcd_version=VERSION)
            group.control.queue_restore(backup=group.backups.list()[-1].text, spec=alone, queued_at=datetime.now(UTC))
            await group.until(lambda: "has no data" in group.find_wait_reason("twins", leader), within=60)
            assert group.address(hidden) in group.find_wait_reason("twins", leader)
            assert [queued.claim for queued in group.control.observe().open_commands] == [None]
            os.kill(paused, signal.SIGKILL)
            await group.until(lambda: len(group.control.list_receipts()) == 1, within=90)

        asyncio.run(scenario())


def test_isolated_leader_yields_to_connected_manager_and_reports_reason(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            isolated = group.leader()
            # Restart the other managers later. On a slow machine they would otherwise take the lock before the isolated
            # leader is running again.
            for name in group.names:
                group.kill(name)
            install_foreign_ca(group, isolated)
            lock = read_lock(group)
            group.start(isolated)
            await group.until(lambda: read_lock(group) != lock)
            for name in set(group.names) - {isolated}:
                group.start(name)
            await group.until(lambda: group.find_wait_reason("managers-cut-off", isolated) != "", within=60)
            elapsed = await group.until(lambda: group.leader() not in {"", isolated}, within=60)
            other = group.leader()
            await group.until(lambda: group.find_wait_reason("few-managers-reached", isolated) != "", within=60)
            await asyncio.sleep(40)
            assert group.leader() == other, "no flapping"
            assert len(await group.members(other)) == 3
            print(f"a new leader took over {elapsed:.1f} s after the old leader reported that it was isolated")

        asyncio.run(scenario())


def test_leader_suspended_for_one_minute_discards_its_pending_actions(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until(lambda: len(group.backups.list()) > 0)
            first = group.leader()
            process = group.managers[first].process
            group.control.write_spec(ClusterSpec(member_count=1, etcd_version=VERSION))
            os.kill(process.pid, signal.SIGSTOP)
            group.control.write_spec(ClusterSpec(member_count=3, etcd_version=VERSION))
            await asyncio.sleep(60)
            second = group.leader()
            assert second not in {"", first}
            states = {name: (group.managers[name].data_dir / "state").read_bytes() for name in group.names}
            before = format_members(await group.members(second))
            os.kill(process.pid, signal.SIGCONT)
            await group.until(lambda: group.managers[first].status().get("message") == f"following {second}")
            await asyncio.sleep(10)
            assert group.leader() == second
            assert format_members(await group.members(second)) == before
            assert {name: (group.managers[name].data_dir / "state").read_bytes() for name in group.names} == states

        asyncio.run(scenario())


@pytest.mark.s3
def test_lost_member_is_replaced_while_store_is_unavailable(tmp_path: Path) -> None:
    port = free_ports(1)[0]
    with s3_server(port=port) as s3:
        url = f"{s3.url}/backups/etcd/main"
        environment = dict(s3.environment)
        with manager_group(tmp_path, 3, store_url=url, environment=environment) as group:
            asyncio.run(replace_member_during_store_outage(group, port, s3.stop))


async def replace_member_during_store_outage(group: ManagerGroup, port: int, stop_store: Callable[[], None]) -> None:
    group.start_all()
    await group.until_healthy()
    await group.until_written("etcd-a", b"key", b"value")
    await group.until(lambda: len(group.backups.list()) > 0)
    leader = group.leader()
    lost = next(name for name in group.names if name != leader)
    before = {m.name: m.id for m in await group.members(leader)}
    await asyncio.to_thread(stop_store)
    group.kill(lost, etcd=True)
    shutil.rmtree(group.managers[lost].data_dir)
    group.start(lost)
    await group.until(lambda: group.find_wait_reason("store-away", leader) != "", within=60)
    async with asyncio.timeout(150):
        while not await is_member_replaced(group, lost, before[lost]):  # noqa: ASYNC110 - polls other processes
            await asyncio.sleep(0.5)
    with s3_server(port=port):
        await group.until(lambda: not group.find_wait_reason("store-away", leader), within=90)
        await group.until_written(lost, b"key", b"later")
        assert {m.name for m in await group.members(lost)} == set(group.names)


async def is_member_replaced(group: ManagerGroup, name: str, former: int) -> bool:
    """Return whether the member has a new ID and all three members are voters."""
    found = await group.members(name)
    return len(found) == 3 and not any(m.is_learner or m.id == former for m in found)
