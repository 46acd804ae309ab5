"""Test peer URL changes (a new port, and http to https) with real managers and etcd under write load."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from agents.errors import AgentError
from tests.support.managers import ManagerGroup, manager_group
from tests.support.ports import free_ports
from tests.support.write_load import (
    MAX_WRITE_GAP_SECONDS,
    WriteLoad,
    find_missing_writes,
    run_write_load,
    until_written,
)

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


async def read_peer_urls(group: ManagerGroup) -> dict[str, tuple[str, ...]]:
    """Return the peer URLs that etcd lists, or {} while the first member is restarting."""
    try:
        async with group.client(group.names[0]) as client:
            return {m.name: m.peer_urls for m in (await client.members(linearizable=True)).members}
    except AgentError:
        return {}


async def wait_for_peer_urls(group: ManagerGroup, scheme: str, *, within: float = 60) -> None:
    """Wait until every member is registered with its configured peer URL and listens on it."""
    expected = {name: (f"{scheme}://{group.address(name)}:{group.peer_port}",) for name in group.names}
    started = asyncio.get_running_loop().time()
    while await read_peer_urls(group) != expected:
        assert asyncio.get_running_loop().time() - started < within, f"{await read_peer_urls(group)}\n{group.logs()}"
        await asyncio.sleep(0.2)
    await group.until_healthy()
    for name in group.names:
        _, writer = await asyncio.open_connection(group.address(name), group.peer_port)
        writer.close()


async def change_peer_urls_under_load(group: ManagerGroup, *, scheme: str, before: str = "") -> WriteLoad:
    """Start the cluster, restart its managers with new peer URLs, and wait until the members use them."""
    group.extra = (f"--peer-urls={before}",) if before else ()
    group.start_all()
    await group.until_healthy()
    async with run_write_load(group) as running:
        await until_written(running, 50)
        running.longest_pause = 0.0
        running.pauses = []
        if not before:
            (group.peer_port,) = free_ports(1)
        group.extra = ()
        for name in group.names:
            group.kill(name)
            group.start(name)
        await wait_for_peer_urls(group, scheme)
        await until_written(running, running.written + 50)
    print(f"{running.written} writes, longest pause {running.longest_pause:.2f} s, {running.pauses}")
    for name in group.names:
        async with group.client(name) as client:
            assert await find_missing_writes(client, running.written) == []
    return running


def test_peer_port_change_rolls_out_without_losing_writes(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:
        running = asyncio.run(change_peer_urls_under_load(group, scheme="https"))
        assert running.longest_pause < MAX_WRITE_GAP_SECONDS


def test_peer_url_change_from_http_to_https_rolls_out_without_losing_writes(tmp_path: Path) -> None:
    with manager_group(tmp_path, 3) as group:
        running = asyncio.run(
            change_peer_urls_under_load(group, scheme="https", before=f"http://__address__:{group.peer_port}")
        )
        assert running.longest_pause < MAX_WRITE_GAP_SECONDS
