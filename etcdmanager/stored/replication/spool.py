"""The spool, a local directory that holds backups during a backup store outage until they can be uploaded.

`spool_plan` decides the next step. If the process is interrupted at any point, each backup is in the spool, in the
store, or in both. The methods of `Spool` block. Each member's `SpoolController` checks whether the store is reachable
and runs the steps in threads.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import shutil
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import assert_never

from agents.clock import Clock
from agents.errors import AgentError, TransientError, VerificationError
from agents.host import strict_paths
from agents.stores.url import open_store
from agents.values.backup_layout import CONTROL, CREATED_KEY, META
from etcdmanager.stored.backups.formats.encryption import KeySource, no_keys
from etcdmanager.stored.backups.formats.key_sources import allow_unencrypted
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.storage.copying import copy_backup
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_name import require_valid_name
from etcdmanager.stored.replication.spool_plan import (
    DropSpooledBackup,
    SpooledBackup,
    SpoolIdle,
    SpoolObservation,
    TakeSpoolBackup,
    UploadSpooledBackup,
    decide_spool_step,
    has_equivalent_in_store,
)

log = logging.getLogger(__name__)


class Spool:
    """The spool directory of one member. No other process writes to it."""

    def __init__(self, directory: Path, *, keys: KeySource = no_keys) -> None:
        self._directory = directory
        # A backup that was spooled before encryption was required is genuine, and must not be deleted as corrupt.
        self.backups = BackupStore(open_store(str(directory), environment={}), keys=allow_unencrypted(keys))

    def list_spooled(self) -> tuple[SpooledBackup, ...]:
        """Return the backups in the spool, oldest first."""
        listed = self.backups.list()
        return tuple(
            SpooledBackup(name=backup.text, taken_at=backup.taken_at, size_bytes=backup.size_bytes) for backup in listed
        )

    def free_bytes(self) -> int:
        """Return the free space on the spool's file system, even if the directory does not exist yet."""
        directory = self._directory
        while not strict_paths.exists(directory):
            directory = directory.parent
        stats = os.statvfs(directory)
        return stats.f_bavail * stats.f_frsize

    def remove_incomplete(self) -> None:
        """Remove the leftovers of interrupted backups. Must not be called while a backup is being taken."""
        complete = {backup.text for backup in self.backups.list()}
        try:
            leftovers = [entry for entry in self._directory.iterdir() if entry.name not in complete]
        except FileNotFoundError:
            return
        for entry in leftovers:
            log.info("removing incomplete backup %s", entry)
            shutil.rmtree(entry, ignore_errors=True)

    def drop(self, name: str) -> None:
        """Delete a spooled backup if it exists, metadata first. Raise TransientError if the deletion fails."""
        self.backups.store.delete(f"{require_valid_name(name)}/{META}")
        try:
            shutil.rmtree(self._directory / name)
        except FileNotFoundError:
            return
        except OSError as error:
            raise TransientError(f"cannot delete {self._directory / name}: {error}", code="spool-drop") from error

    def upload(self, name: str, store: BackupStore, *, interval: timedelta, keep_going: Callable[[], None]) -> None:
        """Upload a spooled backup to the store, verify it by reading it back, and delete it from the spool.

        If the store raises an error, the backup stays in the spool. The backup is deleted without an upload if it is
        corrupt or the store already has an equivalent one.
        """
        manifest = self.backups.read_manifest(name)
        if manifest is not None and has_equivalent_in_store(
            manifest, _find_nearby_manifests(store, manifest, interval), interval=interval
        ):
            log.info("skipping the upload of backup %s: the store already has a backup from that time", name)
        else:
            try:
                copied = copy_backup(self.backups, store, name, keep_going=keep_going, read_back=True)
            except VerificationError as error:
                # Log without a traceback, because a corrupt backup is not a bug in this program.
                log.error("spooled backup %s is corrupt and will be deleted: %s", name, error)  # noqa: TRY400
            else:
                log.info("uploaded spooled backup %s: %d bytes", name, copied.size_bytes)
        self.drop(name)


def _find_nearby_manifests(
    store: BackupStore, manifest: BackupManifest, interval: timedelta
) -> tuple[BackupManifest, ...]:
    """Return the manifests of the store's other verified backups from about the same time as `manifest`.

    The times may differ by up to half of the backup interval.
    """
    near = [b for b in store.list() if abs(b.taken_at - manifest.taken_at) <= interval / 2]
    manifests = (store.read_manifest_if_verified(backup) for backup in near)
    return tuple(other for other in manifests if other is not None and other.gz_sha256 != manifest.gz_sha256)


#: Interval between spool steps. The exact time of spooling is not important.
POLL_INTERVAL = timedelta(seconds=30)
#: Number of checks of an available store per backup interval. Each check is a billed request from every manager.
_CHECKS_PER_BACKUP_INTERVAL = 5
#: The key that is requested to check whether the store is reachable. It does not have to exist.
_PROBE_KEY = f"{CONTROL}/{CREATED_KEY}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SpoolStatus:
    """An immutable snapshot of the spool's status."""

    #: The spool directory, or "" if spooling is disabled.
    directory: str = ""
    #: The backups in the spool, oldest first.
    spooled: tuple[SpooledBackup, ...] = ()
    #: The time since which the store has been unreachable or has rejected backups. None if it is working.
    away_since: datetime | None = None
    #: The reason that the last step failed or that no backup can be spooled. Empty if there is no problem.
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadFailures:
    """The wall-clock times of this member's consecutive failed backup uploads.

    Both are None if uploads are not failing.
    """

    #: The time of the first of the consecutive failures.
    failing_since: datetime | None = None
    failed_at: datetime | None = None

    def with_attempt(self, *, failed: bool, now: datetime) -> UploadFailures:
        """Return the updated record after one more upload attempt."""
        return UploadFailures(failing_since=self.failing_since or now, failed_at=now) if failed else UploadFailures()


@dataclass(frozen=True, slots=True, kw_only=True)
class SpoolDependencies:
    """The callbacks through which the spool controller accesses the local member.

    The `take` callback backs up the local etcd into the given store, unless that etcd is cut off from its cluster.
    """

    take: Callable[[BackupStore], Awaitable[None]]
    #: Returns the size of the local etcd's database, or None while etcd is not serving.
    db_size: Callable[[], Awaitable[int | None]]
    uploads: Callable[[], UploadFailures]
    #: A callback that returns whether any manager is the leader. It detects a store that is reachable but read-only, in
    #: which case no manager can take the leader lock and no regular backups are taken.
    is_led: Callable[[], bool] = field(default=lambda: True)
    #: A callback that raises an error if the volume with the spool directory has been detached, which can happen at any
    #: time.
    require_ground: Callable[[], None] = field(default=lambda: None)


class _StoppedError(Exception):
    """Raised in the worker thread to abort an upload after the controller has stopped."""


class SpoolController:
    """The control loop that spools backups during a store outage and uploads them afterwards."""

    def __init__(
        self,
        spool: Spool,
        store: BackupStore,
        work: SpoolDependencies,
        *,
        directory: str,
        interval: timedelta,
        clock: Clock,
    ) -> None:
        self._spool = spool
        self._store = store
        self._work = work
        self._interval = interval
        self._clock = clock
        self._away_since: datetime | None = None
        self._taken_at: datetime | None = None
        #: Monotonic time until which the store is assumed to be available, if nothing suggests otherwise.
        self._assume_available_until = -math.inf
        self._stop = threading.Event()
        self.news = SpoolStatus(directory=directory)

    async def run(self) -> None:
        """Run spool steps until the task is canceled."""
        try:
            while True:
                has_more = await self.run_step()
                await asyncio.sleep(0 if has_more else POLL_INTERVAL.total_seconds())
        finally:
            self._stop.set()

    async def run_step(self) -> bool:
        """Run one step, and return whether the next step should follow immediately."""
        if self._can_skip_step():
            return False
        try:
            view = await self._observe()
            step = decide_spool_step(view)
            self._update_status(view, step.problem if isinstance(step, SpoolIdle) else "")
            if isinstance(step, SpoolIdle):
                return False
            await self._execute_step(step)
        except AgentError as error:
            if str(error) != self.news.problem:
                log.warning("failed to process the backups spooled on this machine: %s", error)
            self.news = replace(self.news, problem=str(error))
            return False
        return True

    def _can_skip_step(self) -> bool:
        """Return whether a recent step found nothing to do, and nothing has suggested an outage since."""
        return (
            self._clock.monotonic() < self._assume_available_until
            and self.news == SpoolStatus(directory=self.news.directory)
            and self._work.is_led()
            and self._work.uploads().failed_at is None
        )

    async def _observe(self) -> SpoolObservation:
        now = self._clock.now()
        self._assume_available_until = (
            self._clock.monotonic() + self._interval.total_seconds() / _CHECKS_PER_BACKUP_INTERVAL
        )
        is_available = await asyncio.to_thread(self._is_store_available)
        self._away_since = None if is_available else self._away_since or now
        uploads = self._work.uploads()
        # Ignore an upload failure that is older than one backup interval. Since this member has not been asked again,
        # the leader has obtained its backups from another member.
        failing = uploads.failed_at is not None and now - uploads.failed_at < self._interval
        since = [t for t in (self._away_since, uploads.failing_since if failing else None) if t is not None]
        spooled = await asyncio.to_thread(self._list_spool)
        return SpoolObservation(
            now=now,
            interval=self._interval,
            away_for=now - min(since) if since else None,
            answers=is_available,
            spooled=spooled,
            free_bytes=await asyncio.to_thread(self._spool.free_bytes),
            db_size_bytes=await self._work.db_size(),
            taken_at=self._taken_at,
        )

    async def _execute_step(self, step: TakeSpoolBackup | UploadSpooledBackup | DropSpooledBackup) -> None:
        await asyncio.to_thread(self._work.require_ground)
        match step:
            case TakeSpoolBackup():
                await asyncio.to_thread(self._spool.remove_incomplete)
                await self._work.take(self._spool.backups)
                self._taken_at = self._clock.now()
            case UploadSpooledBackup(name=name):
                try:
                    await asyncio.to_thread(
                        self._spool.upload,
                        name,
                        self._store,
                        interval=self._interval,
                        keep_going=self._raise_if_stopped,
                    )
                except _StoppedError:
                    return
            case DropSpooledBackup(name=name, why=why):
                log.warning("deleting spooled backup %s before it was uploaded: %s", name, why)
                await asyncio.to_thread(self._spool.drop, name)
            case _:
                assert_never(step)

    def _is_store_available(self) -> bool:
        if not self._work.is_led():
            return False
        try:
            self._store.store.exists(_PROBE_KEY)
        except AgentError as error:
            log.debug("the store is unreachable: %s", error)
            return False
        return True

    def _list_spool(self) -> tuple[SpooledBackup, ...]:
        self._work.require_ground()
        return self._spool.list_spooled()

    def _raise_if_stopped(self) -> None:
        if self._stop.is_set():
            raise _StoppedError
        self._work.require_ground()

    def _update_status(self, view: SpoolObservation, problem: str) -> None:
        if problem and problem != self.news.problem:
            log.warning("the store is unavailable, and no backup can be spooled to the local disk: %s", problem)
        since = view.now - view.away_for if view.away_for is not None else None
        self.news = replace(self.news, spooled=view.spooled, away_since=since, problem=problem)
