"""Express a full backup as a restore point, and reach a point from an older backup if its base is corrupt."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

from agents.errors import SpecError
from etcdmanager.stored.backups.formats.manifest import POINT_IN_TIME
from etcdmanager.stored.backups.storage.corruption import retry_without_corrupt_backups
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX
from etcdmanager.stored.deltas.base_backups import iter_base_backups
from etcdmanager.stored.deltas.chain import RestorePath, select_chain_backups
from etcdmanager.stored.deltas.point_in_time import RestorePoint, RestorePointFinder
from etcdmanager.stored.deltas.store import DeltaStore

log = logging.getLogger(__name__)


def find_backup_point(backups: BackupStore, name: str) -> RestorePoint | None:
    """Return the point with exactly the backup's content, or None if the backup belongs to no delta chain.

    Raises:
        NotFoundError: If the backup does not exist.
    """
    listed = backups.resolve(name)
    bases = [base for base in iter_base_backups(backups, since=listed.taken_at) if base.name == listed.text]
    chains = DeltaStore(backups.store, backups.keys).list()
    for chain in sorted(chains, reverse=True):
        for base in select_chain_backups(bases, chain, chains):
            path = RestorePath(lineage=chain, full=base, spans=(), revision=base.revision)
            return RestorePoint(path=path, at=base.taken_at)
    return None


def find_point_at_backup_revision(backups: BackupStore, name: str) -> RestorePoint | None:
    """Return the point that rebuilds a backup's revision without that backup, which may be corrupt.

    Return None if the backup records no revision, or no delta chain had started when it was taken.

    Raises:
        NotFoundError: If the backup does not exist, or the chain cannot restore its revision.
        SpecError: If the recorded history is not that of the backup, so that its time would select other data.
    """
    listed = backups.resolve(name)
    if listed.text.endswith(IMPORTED_SUFFIX):
        raise _build_other_history_error(name, "was imported")
    manifest = backups.read_manifest(listed.text) if listed.has_manifest else None
    if manifest is None or not manifest.revision:
        return None
    chains = [chain for chain in DeltaStore(backups.store, backups.keys).list() if chain.started_at <= listed.taken_at]
    if not chains:
        return None
    # A point-in-time backup has a fixed cluster ID, and is named after its time in the history.
    if manifest.reason != POINT_IN_TIME:
        chains = [chain for chain in chains if manifest.is_from_cluster_id(chain.cluster_id)]
    if not chains:
        raise _build_other_history_error(name, "is of another etcd cluster than the deltas from before it")
    log.warning("taking revision %d from the recorded history, not from backup %s", manifest.revision, name)
    return RestorePointFinder(backups).find_by_revision(manifest.revision, in_chain=max(chains))


def read_from_intact_base[Result](
    backups: BackupStore, point: RestorePoint, read: Callable[[RestorePoint], Result]
) -> Result:
    """Call `read` with the point, and after each corrupt base backup with another path to the same revision."""
    untried = [point]

    def attempt() -> Result:
        if untried:
            return read(untried.pop())
        other = RestorePointFinder(backups).find_by_revision(point.path.revision, in_chain=point.path.lineage)
        return read(replace(point, path=other.path))

    return retry_without_corrupt_backups(attempt)


def _build_other_history_error(name: str, reason: str) -> SpecError:
    return SpecError(
        f"cannot rebuild backup {name} from the recorded history, because it {reason}",
        code="usage",
        hint="use that backup directly, without --at",
    )
