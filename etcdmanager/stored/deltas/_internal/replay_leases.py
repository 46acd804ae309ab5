"""Keep the leases of a scratch etcd from expiring while deltas are replayed into it.

An expiry would delete keys and create a revision that the cluster never had. The leases keep their original TTLs,
because they become part of the new backup.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Self

from agents.errors import AgentError
from etcdmanager.stored.deltas.segment import Change

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

log = logging.getLogger(__name__)

#: TTL for a lease that expired before the collector could read its TTL. Its keys were deleted soon afterwards.
_UNKNOWN_TTL_SECONDS = 60
#: The TTL of the shortest Kubernetes lease. A shorter lease is revoked when its last key is gone, because thousands of
#: them could not be renewed in time.
_SHORT_TTL_SECONDS = 15
_RENEWALS_PER_TTL = 8
_REQUEST_TIMEOUT = timedelta(seconds=30)


class ReplayLeases:
    """The leases from the full backup and from the deltas. They stay alive for the duration of an `async with`."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        #: The TTL of every lease that is known, and the IDs of the leases that exist, by TTL.
        self._ttls: dict[int, int] = {}
        self._alive: dict[int, set[int]] = {}
        #: One task per TTL, so that many long leases cannot delay a short one.
        self._renewals: list[asyncio.Task[None]] = []
        #: The number of keys of each short lease that the replay has granted, and the lease of each such key.
        self._key_counts = Counter[int]()
        self._short_lease_of: dict[bytes, int] = {}

    async def __aenter__(self) -> Self:
        try:
            for lease in await self._client.leases(deadline=_REQUEST_TIMEOUT):
                if (ttl := (await self._client.lease(lease)).granted_seconds) > 0:
                    self._keep_alive(lease, ttl)
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._renewals:
            task.cancel()
        await asyncio.gather(*self._renewals, return_exceptions=True)

    def record_ttls(self, ttls: Iterable[tuple[int, int]]) -> None:
        """Remember pairs of lease ID and TTL from a delta. The first TTL of a lease counts."""
        for lease, ttl in ttls:
            self._ttls.setdefault(lease, ttl)

    async def ensure_granted(self, lease: int) -> int:
        """Return `lease`, first granting it if it is not 0 and does not exist."""
        ttl = self._ttls.get(lease, _UNKNOWN_TTL_SECONDS)
        if lease and lease not in self._alive.get(ttl, ()):
            await self._client.grant(ttl, lease_id=lease)
            self._keep_alive(lease, ttl)
            if ttl < _SHORT_TTL_SECONDS:
                self._key_counts[lease] = 0
        return lease

    async def revoke_unused(self, applied: Iterable[Change]) -> None:
        """Revoke the short leases whose last key these changes have removed. That creates no revision."""
        detached = set()
        for change in applied:
            if former := self._short_lease_of.pop(change.key, 0):
                self._key_counts[former] -= 1
                detached.add(former)
            if change.value is not None and change.lease in self._key_counts:
                self._short_lease_of[change.key] = change.lease
                self._key_counts[change.lease] += 1
        for lease in detached:
            if not self._key_counts[lease]:
                await self._client.revoke(lease)
                self._alive[self._ttls[lease]].remove(lease)
                del self._key_counts[lease]

    def _keep_alive(self, lease: int, ttl: int) -> None:
        if ttl not in self._alive:
            self._alive[ttl] = set()
            self._renewals.append(asyncio.create_task(self._renew_periodically(ttl)))
        self._ttls[lease] = ttl
        self._alive[ttl].add(lease)

    async def _renew_periodically(self, ttl: int) -> None:
        while True:
            try:
                await self._client.keep_alive(tuple(self._alive[ttl]), deadline=_REQUEST_TIMEOUT)
            except AgentError as error:
                log.debug("failed to renew the leases with a TTL of %d s: %s", ttl, error)
            await asyncio.sleep(ttl / _RENEWALS_PER_TTL)
