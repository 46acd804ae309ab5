"""Write the latest state of the objects that record the outside world into a restored etcd.

One member does this for the cluster, through raft, while all members are quarantined. Its inputs do not change, so any
member can repeat it after a crash. `etcdmanager.stored.backups._facts` decides what is kept.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path

from agents.errors import AgentError, InvariantError, RefusedError
from etcdmanager.daemon.member.operations import _latest_state as sources
from etcdmanager.daemon.member.operations._latest_state import SYSTEM_NAMESPACE, History, LatestState
from etcdmanager.peering._kept import KeepLatestRequest, KeptObjects
from etcdmanager.stored.backups._facts import merge
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import Cipher, decode_object
from etcdmanager.stored.backups._facts.restored_etcd import RestoredEtcd
from etcdmanager.stored.backups.storage.store import BackupStore

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepLatestJob:
    """One attempt to keep objects."""

    request: KeepLatestRequest
    etcd: RestoredEtcd
    backups: BackupStore
    cipher: Cipher
    member: str
    #: This member's copy of the replaced data, or None if it has none.
    replaced_data: Path | None
    scratch: Path
    quota_bytes: int
    now: datetime
    #: Raises an error if the leader that sent the request has been replaced.
    require_authority: Callable[[], None]

    async def run(self) -> KeptObjects:
        """Keep the objects, and return their summary. After an error, some may have been written."""
        try:
            await self.etcd.read_backup()
            latest = await asyncio.to_thread(self._read_latest)
            merged = await self._merge(latest)
        except AgentError:
            raise
        except Exception as error:  # The data can be anything, and not even a bug here may stop a restore.
            log.exception("failed to compare the backup with the latest state")
            raise InvariantError(f"failed to compare the backup with the latest state: {error!r}") from error
        revision = await self.etcd.write(
            merged.values, quota_bytes=self.quota_bytes, before_batch=self.require_authority
        )
        return replace(merged.summary, revision=revision)

    def _read_latest(self) -> LatestState:
        """Return the newest state of the backup's cluster. The store is read only if it can have a newer one."""
        copy = self._read_copy()
        if copy is not None and copy.has_served and self.request.is_copy_complete:
            return copy
        try:
            recorded = sources.read_recorded_state(self.backups, scratch=self.scratch, now=self.now)
            self._require_same_cluster(recorded)
        except AgentError as error:
            if copy is None:
                raise
            log.warning("cannot read the latest state from the backup store: %s", error)
            return copy
        return copy if copy is not None and copy.revision >= recorded.revision else recorded

    def _read_copy(self) -> LatestState | None:
        """Return the state in this member's trash, or None if it is missing, unreadable or without Kubernetes."""
        if self.replaced_data is None:
            return None
        try:
            copy = sources.read_replaced_data(self.replaced_data, member=self.member)
        except AgentError as error:
            log.warning("cannot read the replaced data: %s", error)
            return None
        if copy.system_namespace is None:
            return None
        self._require_same_cluster(copy)
        return copy

    def _require_same_cluster(self, state: LatestState) -> None:
        if not self._is_same_cluster(state):
            raise RefusedError(f"{state.source} belongs to another Kubernetes cluster than the backup, or to none")

    def _is_same_cluster(self, state: LatestState) -> bool:
        """Compare the UID of kube-system, or the revision that created it if it is opaque."""
        old = self.etcd.backup[Kind.NAMESPACE].get(SYSTEM_NAMESPACE)
        new = state.system_namespace
        if old is None or new is None:
            return False
        objects = [decode_object(Kind.NAMESPACE, SYSTEM_NAMESPACE, one.value, self.cipher) for one in (old, new)]
        uids = [one.uid for one in objects if one is not None and not one.is_opaque]
        return uids[0] == uids[1] if len(uids) == len(objects) else old.create_revision == new.create_revision

    async def _merge(self, state: LatestState) -> merge.Merged:
        values = {kind: {key: one.value for key, one in keys.items()} for kind, keys in self.etcd.backup.items()}
        if state.revision <= self.request.backup_revision:
            return merge.keep_nothing(values)
        backup = await asyncio.to_thread(merge.decode_backup, values, self.cipher)
        latest = await asyncio.to_thread(merge.decode_later, state.values, backup, self.cipher)
        history = await self._read_history(merge.list_history_keys(backup, latest), state.revision)
        final = await asyncio.to_thread(merge.decode_final, history, backup, self.cipher)
        merged = await asyncio.to_thread(merge.merge, backup, latest, final, self.cipher, now=self.now)
        return replace(merged, summary=replace(merged.summary, source=state.source))

    async def _read_history(self, keys: set[bytes], revision: int) -> History:
        """Return as much of the history of deleted objects as is quick to read. The rules also work without it."""
        history: History = {}
        after = self.request.backup_revision
        if keys and self.replaced_data is not None:
            with suppress(AgentError):
                history = await asyncio.to_thread(sources.read_replaced_history, self.replaced_data, keys, after=after)
        if missing := keys - history.keys():
            with suppress(TimeoutError):
                # A store that hangs must not keep the clients waiting.
                async with asyncio.timeout(sources.HISTORY_SECONDS + 1):
                    recorded = await asyncio.to_thread(
                        sources.read_recorded_history, self.backups, missing, after=after, until=revision
                    )
                    history = {**history, **recorded}
        return history
