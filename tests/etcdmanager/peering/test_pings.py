"""Test how often managers ping each other, in virtual time."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import cast

from agents.clock import Clock
from agents.errors import TransientError
from etcdmanager.config.spec import SeedPeer
from etcdmanager.peering.client import PeerClient
from etcdmanager.peering.discovery import StaticDiscovery
from etcdmanager.peering.gossip import FAST_TIMERS, Gossip
from etcdmanager.peering.messages import CAPABILITY, PeerInfo
from tests.etcdmanager.peering.manager_pair import ManagerPair
from tests.simulator.virtual_time import VirtualClock, VirtualLoop


def test_idle_managers_exchange_about_one_ping_every_two_seconds() -> None:
    loop = VirtualLoop()
    pair = ManagerPair(loop)

    async def run_one_minute() -> None:
        running = [asyncio.ensure_future(gossip.run()) for gossip in (pair.one, pair.other)]
        await asyncio.sleep(60)
        for task in running:
            task.cancel()

    loop.run(run_one_minute())
    assert 12 <= pair.pings <= 36, "the count includes occasional pings in the opposite direction"


def test_single_lost_ping_does_not_mark_peer_unhealthy() -> None:
    loop = VirtualLoop()
    pair = ManagerPair(loop, lost=frozenset(range(4, 100, 7)))

    async def run_one_minute() -> list[bool]:
        running = [asyncio.ensure_future(gossip.run()) for gossip in (pair.one, pair.other)]
        await asyncio.sleep(1)
        seen = []
        for _ in range(600):
            await asyncio.sleep(0.1)
            seen += [health.healthy for gossip in (pair.one, pair.other) for health in gossip.list_peer_health()]
        for task in running:
            task.cancel()
        return seen

    seen = loop.run(run_one_minute())
    assert len(seen) == 1200
    assert all(seen)
    assert FAST_TIMERS.suspect > FAST_TIMERS.ping + FAST_TIMERS.ping_deadline + FAST_TIMERS.ping_again


def test_unresponsive_peer_is_marked_unhealthy_within_timeout() -> None:
    loop = VirtualLoop()
    pair = ManagerPair(loop, lost=frozenset(range(20, 1000)))

    async def until_silent() -> float:
        running = [asyncio.ensure_future(gossip.run()) for gossip in (pair.one, pair.other)]
        while pair.pings < 20:  # noqa: ASYNC110 - polls the gossip tasks
            await asyncio.sleep(0.1)
        started = loop.time()
        while any(health.healthy for gossip in (pair.one, pair.other) for health in gossip.list_peer_health()):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        for task in running:
            task.cancel()
        return loop.time() - started

    assert 0 < loop.run(until_silent()) <= FAST_TIMERS.suspect.total_seconds() + 0.1


class DeadConnection:
    """A connection to an address at which every ping times out."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint

    async def ping(self, _: PeerInfo, *, deadline: timedelta) -> PeerInfo:
        await asyncio.sleep(deadline.total_seconds())
        raise TransientError("no answer")

    async def close(self) -> None:
        """Do nothing, because the fake holds no resources."""


def test_moved_peer_is_dialed_at_new_address_despite_pending_ping_to_old_one() -> None:
    loop = VirtualLoop()
    gossip = Gossip(
        PeerInfo(id="a", capabilities=(CAPABILITY,)),
        dial=lambda _, where: cast("PeerClient", DeadConnection(where)),
        discoveries=(StaticDiscovery([SeedPeer(id="b", endpoints=("old:1",))]),),
        clock=cast("Clock", VirtualClock(loop)),
        discovery_interval=timedelta(minutes=1),
    )

    def called() -> str:
        peer = gossip.peer("b")
        return "" if peer is None else peer.endpoint

    async def scenario() -> None:
        running = asyncio.ensure_future(gossip.run())
        gossip.record_incoming_ping(PeerInfo(id="b", endpoints=("old:1",), capabilities=(CAPABILITY,)))
        assert called() == "old:1"
        await asyncio.sleep(3)
        for _ in range(5):
            gossip.record_incoming_ping(PeerInfo(id="b", endpoints=("new:1",), capabilities=(CAPABILITY,)))
            assert called() == "new:1"
            await asyncio.sleep(1)
        running.cancel()

    loop.run(scenario())
