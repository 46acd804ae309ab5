"""An etcd client that writes continuously and reconnects as soon as the port accepts connections.

gRPC backs off for up to two seconds between connection attempts. With a plain gRPC client, that backoff would be
measured as part of the outage.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from datetime import timedelta

from agents.errors import AgentError
from etcdmanager.etcd.client import EtcdClient

_RETRY_SECONDS = 0.02
#: Seconds between two successful writes across all members. This is the resolution of an outage measurement.
_WRITE_INTERVAL_SECONDS = 0.05


async def write_until_revision_exceeds(
    dials: Iterable[Callable[[], EtcdClient]], *, above: int = 0
) -> tuple[float, float]:
    """Write through every member until a write returns a revision greater than `above`.

    Returns:
        The monotonic times of the last write at or below that revision and of the first write above it.
    """
    factories = list(dials)
    below = [time.monotonic()]
    writers = [
        asyncio.create_task(
            _write_to_member(
                dial, above, below, pause=_WRITE_INTERVAL_SECONDS * len(factories), first=_WRITE_INTERVAL_SECONDS * n
            )
        )
        for n, dial in enumerate(factories)
    ]
    await asyncio.wait(writers, return_when=asyncio.FIRST_COMPLETED)
    first_above = min(writer.result() for writer in writers if writer.done())
    for writer in writers:
        writer.cancel()
    await asyncio.gather(*writers, return_exceptions=True)
    return below[-1], first_above


async def _write_to_member(
    dial: Callable[[], EtcdClient], above: int, below: list[float], *, pause: float, first: float
) -> float:
    """Return the time of the first write with a revision above `above`. Append earlier write times to `below`."""
    await asyncio.sleep(first)
    while True:
        async with dial() as client:
            while True:
                try:
                    revision = await client.put(b"alive", b"yes", deadline=timedelta(milliseconds=500))
                except AgentError:
                    # Probe the port only after a failure. etcd logs every empty connection, which takes as long as a
                    # write.
                    if not await _is_listening(client):
                        break
                    await asyncio.sleep(_RETRY_SECONDS)
                    continue
                if revision > above:
                    return time.monotonic()
                below.append(time.monotonic())
                await asyncio.sleep(pause)
        await _wait_until_listening(client)


async def _wait_until_listening(client: EtcdClient) -> None:
    while not await _is_listening(client):  # noqa: ASYNC110 - polls another process
        await asyncio.sleep(_RETRY_SECONDS)


async def _is_listening(client: EtcdClient) -> bool:
    """Return whether the client's endpoint accepts TCP connections."""
    host, _, port = client.endpoints[0].partition("://")[2].rpartition(":")
    try:
        _, writer = await asyncio.open_connection(host, int(port))
    except OSError:
        return False
    writer.close()
    return True
