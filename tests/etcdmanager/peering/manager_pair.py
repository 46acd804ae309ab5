"""Two managers that ping each other in memory."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import cast

from agents.clock import Clock
from agents.errors import TransientError
from etcdmanager.config.spec import SeedPeer
from etcdmanager.peering.client import PeerClient
from etcdmanager.peering.discovery import StaticDiscovery
from etcdmanager.peering.gossip import Gossip
from etcdmanager.peering.messages import CAPABILITY, PeerInfo
from tests.simulator.virtual_time import VirtualClock, VirtualLoop


class ManagerPair:
    """Two managers that ping each other. `lost` holds the sequence numbers of the pings that are dropped."""

    def __init__(self, loop: VirtualLoop, *, lost: frozenset[int] = frozenset()) -> None:
        self.pings = 0
        self._lost = lost
        self.one, self.other = (self._make_gossip(me, peer, loop) for me, peer in (("a", "b"), ("b", "a")))

    def _make_gossip(self, me: str, peer: str, loop: VirtualLoop) -> Gossip:
        return Gossip(
            PeerInfo(id=me, endpoints=(f"{me}:1",), capabilities=(CAPABILITY,)),
            dial=lambda whom, _: cast("PeerClient", PairConnection(self, whom)),
            discoveries=(StaticDiscovery([SeedPeer(id=peer, endpoints=(f"{peer}:1",))]),),
            clock=cast("Clock", VirtualClock(loop)),
            discovery_interval=timedelta(minutes=1),
        )

    async def ping(self, whom: str, caller: PeerInfo, deadline: timedelta) -> PeerInfo:
        self.pings += 1
        if self.pings in self._lost:
            await asyncio.sleep(deadline.total_seconds())
            raise TransientError("no answer")
        called = self.one if whom == "a" else self.other
        called.record_incoming_ping(caller)
        return called.local_peer_info


class PairConnection:
    """A connection from one manager of the pair to the other."""

    def __init__(self, pair: ManagerPair, whom: str) -> None:
        self._pair = pair
        self._whom = whom

    async def ping(self, info: PeerInfo, *, deadline: timedelta) -> PeerInfo:
        return await self._pair.ping(self._whom, info, deadline)

    async def close(self) -> None:
        """Do nothing, because the fake holds no resources."""
