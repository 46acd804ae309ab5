"""Test that a manager stops its etcd when the machine shuts down, and at no other time."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from tests.etcdmanager.shutdowns import SHUTDOWN_JOB, systemd_group, terminate
from tests.support.managers import ManagerGroup

pytestmark = [pytest.mark.etcd]


async def find_raft_leader(group: ManagerGroup, name: str) -> str:
    async with group.client(name) as client:
        leader_id = (await client.status()).leader_id
        return next(member.name for member in (await client.members()).members if member.id == leader_id)


def test_shutdown_moves_raft_leadership_before_stopping_etcd(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        leader = await find_raft_leader(group, "etcd-a")
        (tmp_path / "jobs").write_text(SHUTDOWN_JOB)

        assert not await terminate(group, leader)

        log = group.managers[leader].log().partition("the machine is shutting down")[2]
        assert -1 < log.find("moved the raft leadership to") < log.find("sending SIGTERM to etcd"), log
        assert "SIGKILL" not in log
        others = [name for name in group.names if name != leader]
        successor = await find_raft_leader(group, others[0])
        assert f"moved the raft leadership to {successor}" in log

        # The whole cluster may be shutting down. The last members have no successor or no quorum.
        for name in sorted(others, key=lambda name: name == successor):
            assert not await terminate(group, name)

    with systemd_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


def test_etcd_survives_manager_restarts_until_machine_shuts_down(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup, notifications: socket.socket) -> None:
        group.start_all()
        await group.until_healthy()
        assert await terminate(group, "etcd-a"), "a restart of the manager must leave etcd running"

        (tmp_path / "jobs").unlink()
        manager = group.start("etcd-a")
        assert await terminate(group, "etcd-a"), "etcd must keep running if systemd cannot be queried"
        assert "cannot determine whether the machine is shutting down" in manager.log()

        (tmp_path / "jobs").write_text(SHUTDOWN_JOB)
        group.environment["NOTIFY_SOCKET"] = notifications.getsockname()
        group.start("etcd-a")
        extended = asyncio.create_task(asyncio.to_thread(wait_for_timeout_extension, notifications))
        assert not await terminate(group, "etcd-a")
        await extended

    with systemd_group(tmp_path, 1) as group, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(tmp_path / "notify"))
        notifications.settimeout(60)
        asyncio.run(scenario(group, notifications))


def wait_for_timeout_extension(notifications: socket.socket) -> None:
    while not notifications.recv(4096).startswith(b"EXTEND_TIMEOUT_USEC="):
        pass
