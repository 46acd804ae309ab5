"""Record from one member for as long as its watch lasts and this recorder holds the lock.

    TaskGroup ─┬─ deltas    checks etcd's history against the chain, then streams every change to the store
               ├─ backups   takes full backups, once the history has been checked
               ├─ member    polls the member's status and the member list
               └─ lock      renews the lock

An error in one task ends the session. The next session checks the cluster's identity and history again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AgentError, ConflictError, NotFoundError, SpecError, TransientError, none_on_error
from agents.retry import compute_delay
from agents.service.ticks import sleep_until_tick
from agents.values.backup_layout import SNAPSHOT
from etcdmanager.daemon.recording._session.endpoints import ConnectedMember, EndpointSelector
from etcdmanager.daemon.recording._session.full_backups import FullBackups
from etcdmanager.daemon.recording._session.lock import LIFETIME, RENEW_INTERVAL, RecorderLock
from etcdmanager.daemon.recording._session.state import RecorderState
from etcdmanager.daemon.recording.settings import RecorderSettings
from etcdmanager.daemon.status.read import ClusterReport, read_report
from etcdmanager.etcd.responses import MemberStatus
from etcdmanager.stored.backups.storage.reader import CLOCK_SKEW_TOLERANCE
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_request import BackupRequest
from etcdmanager.stored.deltas.base_backups import NAME_RESOLUTION, iter_base_backups
from etcdmanager.stored.deltas.chain import DeltaChainId, backup_belongs_to_chain
from etcdmanager.stored.deltas.collect import DeltaCollector
from etcdmanager.stored.deltas.store import DeltaStore

log = logging.getLogger(__name__)

LOCK_LOST = "record-lock-lost"
_TICK = timedelta(seconds=1)
#: Interval for reading the member's status, and for checking for backup requests.
_POLL_INTERVAL = timedelta(seconds=5)
_FIRST_BACKUP_RETRY = timedelta(seconds=15)
_MAX_BACKUP_RETRY = timedelta(minutes=5)
#: After this many failed backups, the session ends. Another recorder or another member may do better.
_BACKUP_ATTEMPTS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class RecorderParts:
    """The components that outlive a session."""

    settings: RecorderSettings
    backups: BackupStore
    lock: RecorderLock
    endpoints: EndpointSelector
    state: RecorderState
    clock: Clock


class RecordingSession:
    """One uninterrupted period of recording. `check_ownership` raises an error if the store is not this cluster's."""

    def __init__(
        self, parts: RecorderParts, member: ConnectedMember, *, check_ownership: Callable[[], Awaitable[None]]
    ) -> None:
        self._parts = parts
        self._member = member
        self._check_ownership = check_ownership
        self._deltas = DeltaStore(parts.backups.store, parts.backups.keys)
        self._collector = DeltaCollector(
            self._deltas,
            parts.backups,
            etcd=lambda: member.client,
            ask_full=self._request_base_backup,
            clock=parts.clock,
            may_continue=self._may_continue,
            merges_batches=True,
        )
        self._full_backups = FullBackups(parts.settings, parts.backups, member, self._collector, parts.clock)
        self._needs_base = False

    async def run(self) -> None:
        """Record until the task is canceled or an AgentError is raised."""
        await self._wait_for_newest_backup_time()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._collector.collect(self._member.client))
                tasks.create_task(self._take_backups())
                tasks.create_task(self._poll_member())
                tasks.create_task(self._publish_progress())
                tasks.create_task(self._renew_lock())
        except ExceptionGroup as group:
            if not all(isinstance(error, AgentError) for error in group.exceptions):
                raise
            raise group.exceptions[0] from None
        finally:
            self._parts.state.earlier_loss_at = self._collector.news.lost_at or self._parts.state.earlier_loss_at

    async def _wait_for_newest_backup_time(self) -> None:
        """Wait until this clock has passed the newest backup and chain, which a faster clock may have dated.

        A chain that started earlier would take over a backup from before a restore.
        """
        backups = self._parts.backups
        state = self._parts.state
        state.backup = await asyncio.to_thread(lambda: next(iter_base_backups(backups), None))
        times = [chain.started_at for chain in await asyncio.to_thread(self._deltas.list)]
        times += [state.backup.taken_at] if state.backup else []
        delays = (at + NAME_RESOLUTION - self._parts.clock.now() for at in times)
        delay = max((delay for delay in delays if delay <= 2 * CLOCK_SKEW_TOLERANCE), default=timedelta())
        await asyncio.sleep(max(delay.total_seconds(), 0))

    def _may_continue(self, chain: DeltaChainId, chains: Collection[DeltaChainId]) -> bool:
        """Return False if there are signs of a restore that the collector's comparison of changes cannot see."""
        now = self._collector.now()
        if any(chain < other and other.started_at <= now for other in chains):
            return False
        report = none_on_error(
            NotFoundError, lambda: none_on_error(SpecError, lambda: read_report(self._parts.backups.store, ""))
        )
        if report is not None and has_raft_log_restarted(report, chain, self._member.status):
            log.warning("etcd was restored, because its raft log has restarted; starting a new chain after %s", chain)
            return False
        return True

    def _request_base_backup(self, reason: str) -> None:
        log.info("taking a full backup: %s", reason)
        self._needs_base = True

    async def _take_backups(self) -> None:
        state = self._parts.state
        clock = self._parts.clock
        retry_at = polled_at = 0.0
        while True:
            await sleep_until_tick(_TICK)
            chain = self._collector.news.lineage
            now = self._collector.now()
            if chain is None or now < chain.started_at:
                continue
            requests: tuple[BackupRequest, ...] = ()
            if clock.monotonic() - polled_at >= _POLL_INTERVAL.total_seconds():
                polled_at = clock.monotonic()
                requests = await asyncio.to_thread(
                    lambda: none_on_error(AgentError, self._full_backups.read_requests) or ()
                )
            if self._collector.news.unanchored_since is not None:
                await asyncio.to_thread(none_on_error, AgentError, self._forget_deleted_backup)
            last = state.backup
            is_due = (
                self._needs_base
                or last is None
                or not backup_belongs_to_chain(last, chain)
                or abs(now - last.taken_at) >= state.backup_interval
            )
            if (requests or (is_due and clock.monotonic() >= retry_at)) and not await self._back_up(chain, requests):
                delay = compute_delay(state.failed_backups, first=_FIRST_BACKUP_RETRY, cap=_MAX_BACKUP_RETRY)
                retry_at = clock.monotonic() + delay.total_seconds()

    def _forget_deleted_backup(self) -> None:
        state = self._parts.state
        backups = self._parts.backups
        if state.backup is not None and not backups.store.exists(f"{state.backup.name}/{SNAPSHOT}"):
            state.backup = next(iter_base_backups(backups), None)

    async def _back_up(self, chain: DeltaChainId, requests: tuple[BackupRequest, ...]) -> bool:
        """Take one backup, and return whether that succeeded."""
        state = self._parts.state
        await self._check_ownership()
        now = self._collector.now()
        if any(chain < other and other.started_at <= now for other in await asyncio.to_thread(self._deltas.list)):
            raise TransientError(f"another recorder has started a delta chain after {chain}", code="delta-torn")
        is_base = state.backup is None or not backup_belongs_to_chain(state.backup, chain)
        try:
            state.backup = await self._full_backups.take(next(iter(requests), None), is_base=is_base)
        except AgentError as error:
            log.warning(
                "failed to take a backup (%s): %s%s", error.code, error, f" ({error.hint})" if error.hint else ""
            )
            state.set_problem("backup", error, now)
            state.failed_backups += 1
            if state.failed_backups % _BACKUP_ATTEMPTS == 0:
                raise
            return False
        state.clear_problem("backup")
        state.failed_backups = 0
        self._needs_base = False
        return True

    async def _poll_member(self) -> None:
        while True:
            await self._parts.endpoints.learn_members(self._member)
            await sleep_until_tick(_POLL_INTERVAL)
            self._parts.state.etcd = await self._member.client.status()

    async def _publish_progress(self) -> None:
        state = self._parts.state
        first_revision = 0
        while True:
            await sleep_until_tick(_TICK)
            news = self._collector.news
            if news.lineage is None:
                continue
            state.deltas = news
            first_revision = first_revision or news.written_revision
            if news.problem:
                state.set_problem(
                    "recording", TransientError(news.problem, code=news.problem_code), self._parts.clock.now()
                )
            # A new watch is not enough to clear a problem, because the next write may fail in the same way.
            elif news.current_at is not None or news.written_revision > first_revision:
                state.clear_problem("recording")

    async def _renew_lock(self) -> None:
        lock = self._parts.lock
        clock = self._parts.clock
        renewed_at = clock.monotonic()
        delay = RENEW_INTERVAL
        while True:
            await asyncio.sleep(delay.total_seconds())
            started_at = clock.monotonic()
            try:
                is_held = await asyncio.to_thread(lock.hold)
            except AgentError:
                if clock.monotonic() - renewed_at > LIFETIME.total_seconds():
                    raise
                delay = _TICK
                continue
            if not is_held:
                raise ConflictError("another recorder has taken over", code=LOCK_LOST)
            renewed_at = started_at
            delay = RENEW_INTERVAL


def has_raft_log_restarted(report: ClusterReport, chain: DeltaChainId, etcd: MemberStatus) -> bool:
    """Return whether a member that has caught up is behind the raft position that was reported for this chain.

    A restore starts a new raft log, even if it keeps the cluster ID and every key.
    """
    return report.deltas.lineage == str(chain) and any(
        etcd.raft_term < member.raft_term or etcd.raft_index < member.raft_index for member in report.members
    )
