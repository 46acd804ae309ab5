"""Test how a restore affects etcd clients: revisions, watches, leases and member availability."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from datetime import timedelta
from pathlib import Path

import pytest

from agents.errors import AgentError, NotFoundError
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.watch import watch_all
from etcdmanager.peering import messages as m
from tests.etcdmanager.scenarios.helpers import queue_restore, read_value, take_backup, wait_for_restore
from tests.support.managers import ManagerGroup, manager_group
from tests.support.members import HEADER, form_cluster, make_member_environment, running_member, wait_serving
from tests.support.ports import free_ports

pytestmark = pytest.mark.etcd


@pytest.mark.slow
def test_restore_invalidates_old_watches_and_restored_leases_still_expire(tmp_path: Path) -> None:
    """Upstream's restore rewinds revisions, so watchers hang, and drops leases, so leased keys never expire."""
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"first")
            async with group.client("etcd-a") as client:
                lease = await client.grant(5)
                await client.put(b"leased", b"x", lease_id=lease)
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            async with group.client("etcd-a") as client:
                seen = (await client.status()).revision
            receipt = await wait_for_restore(group, queue_restore(group, backup))
            assert receipt.revision > seen + 1_000_000
            assert receipt.bumped
            async with group.client("etcd-a") as client:
                with pytest.raises(NotFoundError) as raised:
                    async for _ in watch_all(client, start=seen + 1):
                        pass
                assert raised.value.code == "etcd-compacted", "a watcher must relist instead of waiting forever"
                async with asyncio.timeout(60):
                    while await client.get(b"leased") is not None:  # noqa: ASYNC110 - polls etcd
                        await asyncio.sleep(0.2)

        asyncio.run(scenario())


def test_restore_does_not_overwrite_newer_cluster_spec(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            path = Path(group.store_url.removeprefix("file://")) / "control/etcd-cluster-spec"
            newer = json.dumps({**json.loads(path.read_bytes()), "fromTheFuture": 1})
            path.write_text(newer)
            await wait_for_restore(group, queue_restore(group, backup))
            assert path.read_text() == newer

        asyncio.run(scenario())


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


async def wait_for_restored_value(client: EtcdClient) -> None:
    """Wait until etcd serves the restored value."""
    while True:
        with contextlib.suppress(AgentError):
            found = await client.get(b"key", deadline=timedelta(seconds=1))
            if found is not None and found.value == b"first":
                return
        await asyncio.sleep(0.01)


async def sample_listening_members(group: ManagerGroup, fewest: list[int]) -> None:
    """Append the number of members that listen on the peer port to `fewest` every 10 ms."""
    while True:
        fewest.append(sum(is_listening(group.address(name), group.peer_port) for name in group.names))
        await asyncio.sleep(0.01)


def test_restored_cluster_is_not_restarted_once_it_serves(tmp_path: Path) -> None:
    """Upstream lifts the quarantine by restarting all members at once, which loses the quorum a second time."""
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            command = queue_restore(group, backup)
            async with group.client("etcd-b") as client:
                await wait_for_restored_value(client)
            listening_counts: list[int] = []
            watching = asyncio.create_task(sample_listening_members(group, listening_counts))
            receipt = await wait_for_restore(group, command)
            await group.wait_for_pre_restore_backup(receipt)
            # On a fast machine, both are done within a few samples.
            await group.until(lambda: len(listening_counts) > 50)
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)
            assert min(listening_counts) == 3
            assert await read_value(group, "etcd-a") == b"first"

        asyncio.run(scenario())


def test_restore_finishes_if_clients_compact_before_verification(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            command = queue_restore(group, backup)

            def swapped() -> bool:
                claim = group.control.read_claim(command)
                return claim is not None and claim.document.committing_at is not None

            # Kill the manager after the restored etcd has started, but before the leader has verified it.
            replaced = group.managers["etcd-a"].etcd_pid()
            # Poll, because another process makes the change.
            while not swapped() or group.managers["etcd-a"].etcd_pid() in {None, replaced}:  # noqa: ASYNC110
                await asyncio.sleep(0.002)
            group.kill("etcd-a")
            claim = group.control.read_claim(command)
            assert claim is not None
            assert claim.document.verified_at is None
            async with group.client("etcd-a") as client:
                await wait_for_restored_value(client)
                await client.compact(await client.put(b"other", b"value"), physical=True)
            group.start("etcd-a")
            receipt = await wait_for_restore(group, command)
            assert receipt.keys == 1
            assert await read_value(group, "etcd-a") == b"first"

        asyncio.run(scenario())


def test_closing_etcd_to_clients_also_closes_listeners_configured_by_operator(tmp_path: Path) -> None:
    """The kops setting listenClientHTTPURLs opens a second client port, which upstream leaves open in quarantine."""
    world = make_member_environment(tmp_path)
    http, metrics = free_ports(2)
    client_ports = (world.ports.client, http, metrics)
    environment = {
        "ETCD_LISTEN_CLIENT_HTTP_URLS": f"https://127.0.0.1:{http}",
        "ETCD_LISTEN_METRICS_URLS": f"http://127.0.0.1:{metrics}",
    }

    async def scenario() -> None:
        async with (
            running_member(world, "etcd-a", "127.0.0.1", etcd_environment=environment) as one,
            one.client() as client,
            one.client(quarantined=True) as fenced,
        ):
            await form_cluster(one)
            await wait_serving(client)
            assert [is_listening("127.0.0.1", port) for port in client_ports] == [True, True, True]
            await one.handlers.reconfigure(m.ReconfigureRequest(quarantined=True), HEADER, caller=None)
            await wait_serving(fenced)
            assert [is_listening("127.0.0.1", port) for port in client_ports] == [False, False, False]
            await one.handlers.reconfigure(m.ReconfigureRequest(quarantined=False), HEADER, caller=None)
            await wait_serving(client)
            assert [is_listening("127.0.0.1", port) for port in client_ports] == [True, True, True]

    asyncio.run(scenario())
