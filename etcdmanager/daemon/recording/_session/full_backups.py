"""Take the full backups of a recording: on schedule, for a new delta chain, and on an operator's request."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta
from pathlib import Path

from agents.clock import Clock
from agents.errors import AgentError, TransientError
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.recording._session.endpoints import ConnectedMember
from etcdmanager.daemon.recording.settings import RecorderSettings
from etcdmanager.etcd._internal.disk_space import SpaceNeed, require_space
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from etcdmanager.stored.control.backup_request import REASON_DELTAS, REASON_REQUEST, BackupRequest, BackupResponse
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.chain import BaseBackup
from etcdmanager.stored.deltas.collect import DeltaCollector, read_linearized_status

#: Time for the collector to notice a broken watch, after a request on the watch's connection has completed.
_WATCH_SETTLE_TIME = timedelta(seconds=0.2)
#: Space for the two 64 MB files of etcd's write-ahead log that may be allocated next, and as much again for deltas.
_RESERVED_BYTES = 256 << 20


class FullBackups:
    """Takes backups that are known to belong to the delta chain that is being collected.

    A backup is assigned to a chain by its time and cluster ID, and a restored cluster may have the same ID. A backup is
    therefore completed only if the watch, which has checked etcd's history, has lasted until the end of the snapshot.
    No etcd can be restored without breaking that watch.
    """

    def __init__(
        self,
        settings: RecorderSettings,
        backups: BackupStore,
        member: ConnectedMember,
        collector: DeltaCollector,
        clock: Clock,
    ) -> None:
        self._connection = settings.connection
        self._backups = backups
        self._control = ControlStore(backups.store)
        self._member = member
        self._collector = collector
        self._clock = clock
        self._taker = BackupTaker(scratch=Path(tempfile.gettempdir()), clock=clock, by=settings.name)
        self._doorbell: bytes | None = None

    def read_requests(self) -> tuple[BackupRequest, ...]:
        """Return the open requests of `backup-now`. The store is listed only after the doorbell has rung."""
        doorbell = self._control.read_doorbell()
        requests = self._control.observe().requests if doorbell != self._doorbell else ()
        self._doorbell = None if requests else doorbell
        return requests

    async def take(self, request: BackupRequest | None, *, is_base: bool) -> BaseBackup:
        """Take a verified backup, and respond to `request` if there is one."""
        reason = REASON_REQUEST if request else REASON_DELTAS if is_base else "schedule"
        try:
            backup = await self._take(reason, request.label if request else "")
            if request is not None and request.keep:
                await asyncio.to_thread(self._backups.pin, backup.name, until=request.keep_until)
        except AgentError as error:
            await self._respond(request, code=error.code, error=str(error))
            raise
        await self._respond(request, backup=backup.name)
        return backup

    async def _respond(
        self, request: BackupRequest | None, *, backup: str = "", code: str = "", error: str = ""
    ) -> None:
        if request is not None:
            now = self._clock.now()
            response = BackupResponse(id=request.id, answered_at=now, backup=backup, code=code, error=error)
            await asyncio.to_thread(self._control.write_backup_response, response)

    async def _take(self, reason: str, label: str) -> BaseBackup:
        chain = self._collector.news.lineage

        async def require_same_history() -> None:
            await read_linearized_status(self._member.client)
            await asyncio.sleep(_WATCH_SETTLE_TIME.total_seconds())
            if chain is None or self._collector.news.lineage != chain or chain.cluster_id != status.cluster_id:
                raise TransientError("etcd's history changed during the backup", code="backup-broken-off")

        # The snapshot needs a new connection, and the certificate of the watch may have expired in the meantime.
        async with self._connection.create_client(self._member.endpoint) as client:
            taken_at = self._collector.now().replace(microsecond=0)
            status = await read_linearized_status(client)
            if reason == "schedule":
                await asyncio.to_thread(_require_store_space, self._backups.url, status.db_size_bytes)
            voters = sum(not member.is_learner for member in (await client.members()).members)
            parameters = BackupParameters(
                etcd_cluster="etcd",
                spec=ClusterSpec(member_count=voters, etcd_version=status.version),
                reason=reason,
                label=label,
                taken_at=taken_at,
            )
            taken = await self._taker.take(_GuardedSource(client, require_same_history), self._backups, parameters)
        if not taken.verified:
            raise TransientError(
                f"backup {taken.name} could not be verified, so the recorded changes cannot be applied to it",
                code="backup-unverified",
                hint=f"free some space in {tempfile.gettempdir()}, or set TMPDIR",
            )
        return BaseBackup(name=taken.name, cluster_id=status.cluster_id, revision=taken.revision, taken_at=taken_at)


def _require_store_space(url: str, db_size_bytes: int) -> None:
    """Raise RefusedError if a backup would leave too little space in a local store, which may share etcd's disk.

    etcd exits when its disk is full, and needs a copy of its database to defragment. A recorder with a full store
    cannot write the lock, so retention would never run again.
    """
    if not url.startswith("file://"):
        return
    need = SpaceNeed(
        purpose="take a scheduled backup",
        written_bytes=db_size_bytes,
        reserve_bytes=db_size_bytes + _RESERVED_BYTES,
        hint="free some space, or shorten --hourly-backups-retention and --daily-backups-retention",
    )
    require_space(Path(url.removeprefix("file://")), need)


class _GuardedSource:
    """A snapshot source whose stream fails at its end if `guard` raises an error."""

    def __init__(self, client: EtcdClient, guard: Callable[[], Awaitable[None]]) -> None:
        self._client = client
        self._guard = guard
        self.status = client.status
        self.members = client.members
        self.hash_kv = client.hash_kv

    async def snapshot(self) -> AsyncIterator[bytes]:
        async for chunk in self._client.snapshot():
            yield chunk
        await self._guard()
