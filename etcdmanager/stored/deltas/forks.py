"""Check that etcd's history is the one that a delta chain has recorded, before the chain is continued.

If a volume is rolled back to a snapshot, etcd keeps its cluster ID and reuses revision numbers for different changes.
Only the content of a revision shows the difference. Two histories are very unlikely to make the same changes at the
same revisions after they have forked, so only the end of the chain is compared.

The comparisons raise NotFoundError with code `etcd-compacted` if etcd no longer has the revision to compare.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import islice, takewhile
from typing import TYPE_CHECKING

from agents.errors import DeadlineError, NotFoundError
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.deltas.base_backups import iter_base_backups
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan, backup_belongs_to_chain
from etcdmanager.stored.deltas.segment import Change
from etcdmanager.stored.deltas.store import DeltaStore

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient
    from etcdmanager.etcd.responses import MemberStatus

#: Limits on the changes and files that are compared. Each costs a request, which delays the deltas after a failover.
_MAX_CHANGES = 32
_MAX_FILES = 3


def read_last_changes(deltas: DeltaStore, lineage: DeltaChainId, spans: Collection[RevisionSpan]) -> tuple[Change, ...]:
    """Return the last changes of a chain, in order and without a gap. Raises the same errors as `DeltaStore.read`."""
    newest_first = sorted(spans, key=lambda span: span.last, reverse=True)[:_MAX_FILES]
    changes: tuple[Change, ...] = ()
    first = newest_first[0].last + 1
    for span in newest_first:
        if len(changes) < _MAX_CHANGES and span.first < first <= span.last + 1:
            earlier = (change for change in deltas.read(lineage, span).changes if change.revision < first)
            changes = (*earlier, *changes)[-_MAX_CHANGES:]
            first = span.first
    return changes


def read_last_manifests(backups: BackupStore, lineage: DeltaChainId, *, revision: int) -> tuple[BackupManifest, ...]:
    """Return the manifests of a chain's newest full backups at or after `revision`.

    The newest one is not enough, because it may have been taken after the rollback.
    """
    fulls = (f for f in iter_base_backups(backups, since=lineage.started_at) if backup_belongs_to_chain(f, lineage))
    newest = islice(takewhile(lambda full: full.revision >= revision, fulls), _MAX_FILES)
    return tuple(manifest for full in newest if (manifest := backups.read_manifest(full.name)) is not None)


async def differs_from_changes(client: EtcdClient, changes: Sequence[Change]) -> bool:
    """Return whether etcd's keys at the revision of the last change contradict these consecutive changes."""
    for key, change in {change.key: change for change in changes}.items():
        page = await client.read_page(key, range_end=b"", revision=changes[-1].revision)
        expected = [] if change.value is None else [(change.revision, change.value, change.lease)]
        if [(found.mod_revision, found.value, found.lease_id) for found in page.keys] != expected:
            return True
        # A deleted key is also missing from a history that never had it.
        if change.value is None and await _was_missing(client, key, revision=change.revision - 1):
            return True
    return False


async def differs_from_backup(client: EtcdClient, manifest: BackupManifest, status: MemberStatus) -> bool:
    """Return whether etcd's keys at a backup's revision contradict the backup's key count or hash.

    `status` must be linearized, and read after the backup was found.
    """
    if status.revision < manifest.revision:
        return True
    if manifest.has_statistics and await client.count(revision=manifest.revision) != manifest.keys:
        return True
    # The hash also depends on the last compaction, and on how etcd's version treats that compaction.
    if not manifest.hash_kv or manifest.server_version != status.version:
        return False
    try:
        hashed = await client.hash_kv(revision=manifest.revision)
    # etcd may refuse to hash the revision at which it was compacted, and a slow disk must not stop the collection.
    except DeadlineError, NotFoundError:
        return False
    return hashed.compact_revision == manifest.hash_compact_revision and hashed.hash != manifest.hash_kv


async def _was_missing(client: EtcdClient, key: bytes, *, revision: int) -> bool:
    """Return whether a key is known not to have existed at a revision. Return False if that revision was compacted."""
    try:
        return not (await client.read_page(key, range_end=b"", revision=revision, keys_only=True)).keys
    except NotFoundError:
        return False
