"""Read the backup's objects from a restored etcd that has no clients yet, and replace them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING

from agents.errors import RefusedError
from etcdmanager.etcd.responses import KeyValue
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.table import KEPT_KINDS

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

#: etcd's defaults allow 128 operations and 1.5 MiB in one transaction.
_MAX_OPERATIONS = 128
_MAX_BATCH_BYTES = 1 << 20
_TIMEOUT = timedelta(seconds=30)

#: A key with its new value, or with None if it is deleted.
_Write = tuple[bytes, KeyValue | None]


class RestoredEtcd:
    """A restored etcd. It keeps serving the backup at `revision`, so a write can be repeated or taken back."""

    def __init__(self, client: EtcdClient, revision: int) -> None:
        self._client = client
        self._revision = revision
        #: The backup's keys of each kind, once `read_backup` has run.
        self.backup: dict[Kind, dict[bytes, KeyValue]] = {}

    async def read_backup(self) -> None:
        """Read the backup's objects."""
        for kind in Kind:
            self.backup[kind] = await self._read(kind, self._revision, keys_only=kind is Kind.DEFINITION)

    async def write(self, values: Mapping[bytes, bytes], *, quota_bytes: int, before_batch: Callable[[], None]) -> int:
        """Make `values` the only keys of the kept kinds, whatever an earlier attempt wrote. Return etcd's revision.

        Raises:
            RefusedError: If the database would exceed `quota_bytes`, unless that is 0. Nothing is written then.
        """
        original = {key: one for kind in KEPT_KINDS for key, one in self.backup[kind].items()}
        current: dict[bytes, KeyValue] = {}
        for kind in KEPT_KINDS:
            current |= await self._read(kind, 0, keys_only=True)
        writes = list(_plan_writes(original, current, values))
        if quota_bytes:
            await self._require_room(sum(map(_measure, writes)), quota_bytes)
        for batch in _split_into_batches(writes):
            before_batch()
            puts = [put for _, put in batch if put is not None]
            deletes = [key for key, put in batch if put is None]
            await self._client.write_transaction(puts, deletes, deadline=_TIMEOUT)
        return await self._client.read_revision(deadline=_TIMEOUT)

    async def revert(self, *, before_batch: Callable[[], None]) -> None:
        """Make the kept kinds equal to the backup again."""
        await self.read_backup()
        values = {key: one.value for kind in KEPT_KINDS for key, one in self.backup[kind].items()}
        await self.write(values, quota_bytes=0, before_batch=before_batch)

    async def _read(self, kind: Kind, revision: int, *, keys_only: bool) -> dict[bytes, KeyValue]:
        found: dict[bytes, KeyValue] = {}
        start = kind.prefix
        # "0" is the character after "/".
        end = kind.prefix.removesuffix(b"/") + b"0"
        while True:
            page = await self._client.read_page(start, range_end=end, revision=revision, keys_only=keys_only)
            found |= {one.key: one for one in page.keys}
            if not page.more:
                return found
            start = page.keys[-1].key + b"\0"

    async def _require_room(self, size_bytes: int, quota_bytes: int) -> None:
        status = await self._client.status(deadline=_TIMEOUT)
        # A value can waste up to half of its pages.
        if size_bytes and max(status.db_size_bytes, status.db_in_use_bytes + 2 * size_bytes) > quota_bytes:
            raise RefusedError(
                f"the latest objects take {size_bytes} bytes, which do not fit into etcd's quota", code="S10-quota"
            )


def _plan_writes(
    original: Mapping[bytes, KeyValue], current: Mapping[bytes, KeyValue], values: Mapping[bytes, bytes]
) -> Iterator[_Write]:
    for key in sorted(current.keys() - values.keys()):
        yield key, None
    for key, value in sorted(values.items()):
        old = original.get(key)
        if old is None:
            yield key, KeyValue(key=key, value=value, lease_id=0, create_revision=0, mod_revision=0, version=0)
            continue
        is_untouched = key in current and current[key].mod_revision == old.mod_revision
        # The etcd lease of a key may have expired since the restore, and without it the key would stay for ever.
        if not old.lease_id and not (is_untouched and old.value == value):
            yield key, replace(old, value=value)


def _split_into_batches(writes: Iterable[_Write]) -> Iterator[list[_Write]]:
    batch: list[_Write] = []
    size_bytes = 0
    for write in writes:
        if batch and (len(batch) == _MAX_OPERATIONS or size_bytes + _measure(write) > _MAX_BATCH_BYTES):
            yield batch
            batch = []
            size_bytes = 0
        batch.append(write)
        size_bytes += _measure(write)
    if batch:
        yield batch


def _measure(write: _Write) -> int:
    key, put = write
    return len(key) + (len(put.value) if put else 0)
