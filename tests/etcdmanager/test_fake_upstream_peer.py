"""Test two Python managers with one fake upstream (Go) manager and real etcd, with either kind as leader."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import AgentError, RefusedError
from etcdmanager.config.spec import ClusterSpec
from tests.fakes.go_peer import GoPeer
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.managers import ManagerGroup, manager_group

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

SPEC = ClusterSpec(member_count=3, etcd_version=VERSION)


@asynccontextmanager
async def run_mixed_cluster(group: ManagerGroup, go: str) -> AsyncIterator[GoPeer]:
    """Run the fake upstream peer as `go` and Python managers for the other members, and wait for discovery."""
    peer = GoPeer(group=group, name=go, etcd_dir=Path(etcd_binaries(VERSION)))
    async with peer.running():
        for name in group.names:
            if name != go:
                group.start(name)
        async with asyncio.timeout(60):
            while len(peer.reached) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        yield peer


async def wait_for_voters(group: ManagerGroup, asked: str, count: int, *, within: float = 60) -> None:
    try:
        async with asyncio.timeout(within):
            while True:
                found = await group.members(asked)
                if len(found) == count and not any(m.is_learner for m in found):
                    return
                await asyncio.sleep(0.3)
    except TimeoutError:
        raise AssertionError(f"{await group.members(asked)}\n{group.logs()}") from None


def test_upstream_leader_can_create_and_restore_cluster_but_its_unsafe_stop_request_is_refused(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            async with run_mixed_cluster(group, "etcd-a") as go:
                await group.until(lambda: group.leader() == "", within=60)
                assert await go.elect() == {}
                await go.create_cluster(SPEC)
                await go.quarantine(group.names, on=False)
                await group.until_healthy()
                async with group.client("etcd-b") as client:
                    lease = await client.grant(3600)
                    await client.put(b"leased", b"x", lease_id=lease)
                    for number in range(300):
                        await client.put(b"key/%03d" % number, b"first")
                backup = await go.backup("etcd-b", SPEC)
                await group.until_written("etcd-b", b"key/000", b"second")
                assert group.leader() == "", "a Python manager must not lead while an upstream manager has a lower ID"

                with pytest.raises(RefusedError) as refused:
                    await go.stop_peer_etcd("etcd-b")
                assert refused.value.code == "veto-stop"
                assert await read_value(group, "etcd-b", b"key/000") == b"second"

                command = group.control.queue_restore(backup=backup, spec=SPEC, queued_at=datetime.now(UTC))
                await go.create_cluster(SPEC)
                async with asyncio.timeout(60):
                    await restore_with_retry(go, "etcd-b", backup)
                group.control.delete_command(command.name)
                await go.quarantine(group.names, on=False)
                await group.until_healthy()
                async with group.client("etcd-c") as client:
                    found = await client.get(b"leased")
                    assert found is not None
                    assert found.lease_id == lease
                    assert (await client.lease(lease)).ttl_seconds > 3000
                    assert await client.count() == 301
                assert await read_value(group, "etcd-a", b"key/000") == b"first"
            # The upstream manager has stopped. After upstream's one-minute peer timeout, a Python manager takes over
            # the cluster.
            await group.until(lambda: group.leader() in {"etcd-b", "etcd-c"}, within=120)
            await group.until(group.control.is_created, within=60)

        asyncio.run(scenario())


def test_python_leader_creates_and_restores_cluster_with_upstream_member(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            async with run_mixed_cluster(group, "etcd-c") as go:
                await group.until_healthy(within=60)
                assert "JoinCluster INITIAL_CLUSTER" in go.calls
                assert "Reconfigure quarantined=False" in go.calls
                await group.until_written("etcd-c", b"key", b"first")
                assert set(await go.elect()) & {"etcd-a", "etcd-b"}, (
                    "the upstream manager must be rejected because its ID is not the lowest"
                )
                await group.until(lambda: len(group.backups.list()) > 0)
                backup = group.backups.list()[-1].text
                await group.until_written("etcd-a", b"other", b"second")
                command = group.control.queue_restore(backup=backup, spec=SPEC, queued_at=datetime.now(UTC)).name
                await group.until(lambda: group.control.read_receipt(command) is not None, within=120)
                assert "StopEtcd" in go.calls
                await wait_for_voters(group, "etcd-a", 3, within=120)
                assert "JoinCluster JOIN_EXISTING" in go.calls
                assert await read_value(group, "etcd-c", b"other") is None

        asyncio.run(scenario())


async def restore_with_retry(go: GoPeer, name: str, backup: str) -> None:
    """Retry DoRestore until the new etcd responds, as the upstream leader's loop does."""
    while True:
        try:
            await go.restore(name, backup)
        except RefusedError:
            raise
        except AgentError:
            await asyncio.sleep(0.5)
        else:
            return


async def read_value(group: ManagerGroup, name: str, key: bytes) -> bytes | None:
    async with group.client(name) as client:
        found = await client.get(key, deadline=timedelta(seconds=5))
        return None if found is None else found.value
