"""A client that writes continuously to a manager group's etcd, and a check that no acknowledged write is lost."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta

from agents.errors import AgentError
from etcdmanager.etcd.client import EtcdClient
from tests.support.managers import ManagerGroup

#: The longest allowed gap between writes, in seconds, during a membership change. An election takes one second, or
#: several on a busy machine. Waiting for an unresponsive peer takes longer than this limit.
MAX_WRITE_GAP_SECONDS = 20.0


@dataclass(slots=True)
class WriteLoad:
    """A client that writes consecutive keys through any member that accepts them, as an API server would."""

    group: ManagerGroup
    written: int = 0
    #: The longest time between two acknowledged writes, in seconds.
    longest_pause: float = 0.0
    pauses: list[float] = field(default_factory=list)

    async def run(self) -> None:
        clients = [self.group.client(name) for name in self.group.names]
        try:
            last = time.monotonic()
            number = 0
            at = 0
            while True:
                try:
                    await clients[at].put(b"load/%06d" % number, b"%d" % number, deadline=timedelta(seconds=1))
                except AgentError:
                    at = (at + 1) % len(clients)
                    await asyncio.sleep(0.005)
                    continue
                now = time.monotonic()
                if now - last > 0.1:
                    self.pauses.append(round(now - last, 2))
                self.longest_pause = max(self.longest_pause, now - last)
                last = now
                number = number + 1
                self.written = number
                await asyncio.sleep(0.005)
        finally:
            for client in clients:
                await client.close()


@asynccontextmanager
async def run_write_load(group: ManagerGroup) -> AsyncIterator[WriteLoad]:
    running = WriteLoad(group)
    task = asyncio.create_task(running.run())
    try:
        yield running
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def until_written(running: WriteLoad, count: int, *, within: float = 60) -> None:
    began = time.monotonic()
    while running.written < count:
        assert time.monotonic() - began < within
        await asyncio.sleep(0.05)


async def find_missing_writes(client: EtcdClient, written: int) -> list[int]:
    """Return the numbers of the acknowledged writes whose keys do not exist."""
    found = set()
    async for page in client.iter_pages():
        found |= {int(kv.value) for kv in page.keys if kv.key.startswith(b"load/")}
    return [number for number in range(written) if number not in found]
