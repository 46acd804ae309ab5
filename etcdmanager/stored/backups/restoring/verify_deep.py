"""Verify a backup by starting a private etcd from it and checking what that etcd serves.

The backup must first pass the read-back check in `verify`. A restore drill goes further, and compares the key counts
per resource between the backup's etcd and the live cluster at the same revision.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import NotFoundError, TransientError, VerificationError
from etcdmanager.stored.backups.contents.key_summary import group_prefix
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.restoring.scratch_etcd import run_etcd_from_backup
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.verifying.verify import VerifiedBackup

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

#: Number of path components that identify a Kubernetes resource, as in /registry/<resource>/.
RESOURCE_DEPTH = 2
_PAGE_SIZE = 10_000
#: etcd reports no progress while it hashes the database, so the timeout grows with the size and allows for this rate.
_MIN_HASH_BYTES_PER_SECOND = 1_000_000
_STATUS_TIMEOUT = timedelta(seconds=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class BootedEtcdStats:
    """The statistics reported by an etcd that was started from a backup."""

    version: str
    revision: int
    keys: int
    leases: int
    hash_kv: int
    hash_compact_revision: int


async def verify_deep(
    backups: BackupStore, verified: VerifiedBackup, *, scratch: Path, directories: Sequence[str]
) -> BootedEtcdStats:
    """Restore a backup under `scratch`, start etcd on it and return the statistics that etcd reports.

    `directories` lists additional directories to search for etcd binaries.

    Raises:
        VerificationError: If the statistics do not match the backup.
        NotFoundError: If no suitable etcd is installed (`etcd-binary-missing`).
    """
    restoring = run_etcd_from_backup(
        backups, verified.name, written_by=verified.server_version, scratch=scratch, directories=directories
    )
    async with restoring as client:
        booted = await read_etcd_stats(client)
    require_matching_stats(verified, booted)
    return booted


async def read_etcd_stats(client: EtcdClient) -> BootedEtcdStats:
    """Read the statistics of an etcd that was started from a backup.

    The hash is requested last, because it can take long enough for leases to expire and delete their keys. Kubernetes
    has leases as short as 15 s.
    """
    deadline = timedelta(minutes=1)
    keys = await client.count(deadline=deadline)
    leases = await client.leases(deadline=deadline)
    status = await client.status(deadline=deadline)
    hashed = await client.hash_kv(
        deadline=deadline + timedelta(seconds=status.db_size_bytes / _MIN_HASH_BYTES_PER_SECOND)
    )
    return BootedEtcdStats(
        version=status.version,
        revision=status.revision,
        keys=keys,
        leases=len(leases),
        hash_kv=hashed.hash,
        hash_compact_revision=hashed.compact_revision,
    )


def require_matching_stats(verified: VerifiedBackup, booted: BootedEtcdStats) -> None:
    """Raise VerificationError if etcd's statistics do not match the contents of the backup."""
    contents = verified.contents
    for label, expected, actual in (
        ("keys", contents.keys, booted.keys),
        ("leases", contents.leases, booted.leases),
        ("revision", contents.revision, booted.revision),
    ):
        if expected != actual:
            raise VerificationError(
                f"backup {verified.name} holds {expected} {label}, but the etcd started from it serves {actual}",
                code="backup-differs",
            )
    manifest = verified.manifest
    if manifest is not None and not explain_incomparable_hash(manifest, booted) and manifest.hash_kv != booted.hash_kv:
        raise VerificationError(
            f"backup {verified.name}: hash mismatch: its keys hash to {booted.hash_kv}, "
            f"but the cluster reported {manifest.hash_kv}",
            code="backup-differs",
        )


def explain_incomparable_hash(manifest: BackupManifest | None, booted: BootedEtcdStats) -> str:
    """Return the reason that a restored etcd's HashKV cannot be compared with the HashKV in the manifest.

    Return "" if the hashes can be compared. The hash covers the data that remains after compaction. etcd versions
    differ in whether that data includes a tombstone at the compacted revision (etcd PR 18274, in 3.5 and 3.4 since
    2024).
    """
    if manifest is None or not manifest.hash_kv:
        return "the manifest has no hash of the cluster's keys"
    if manifest.hash_compact_revision != booted.hash_compact_revision:
        return (
            f"the backup is compacted at revision {booted.hash_compact_revision}, "
            f"but the cluster was compacted at {manifest.hash_compact_revision} when its keys were hashed"
        )
    if manifest.hash_compact_revision and manifest.server_version != booted.version:
        return (
            f"the backup was hashed by etcd {booted.version}, but the cluster was hashed by etcd "
            f"{manifest.server_version}"
        )
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillObservation:
    """The statistics and key counts read from the temporary etcd that a drill started from a backup."""

    booted: BootedEtcdStats
    #: Number of keys, grouped by their first two path components.
    counts: Mapping[str, int]
    #: The reason that the HashKV was not compared with the cluster's, or "" if it was compared and matched.
    hash_not_compared: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveClusterKeyCounts:
    """The key counts of the live cluster, at the backup's revision if it is still available."""

    cluster_id: int
    #: The revision of the counts, or 0 if they are for the current revision.
    at_revision: int
    counts: Mapping[str, int]


async def run_restore_drill(
    backups: BackupStore, verified: VerifiedBackup, *, scratch: Path, directories: Sequence[str]
) -> DrillObservation:
    """Start an etcd from a backup and collect its statistics and key counts.

    Raises VerificationError if they do not match the backup, and the errors of `run_etcd_from_backup`.
    """
    restoring = run_etcd_from_backup(
        backups, verified.name, written_by=verified.server_version, scratch=scratch, directories=directories
    )
    async with restoring as client:
        booted = await read_etcd_stats(client)
        counts = await count_keys_by_resource(client, revision=booted.revision)
    require_matching_stats(verified, booted)
    return DrillObservation(
        booted=booted, counts=counts, hash_not_compared=explain_incomparable_hash(verified.manifest, booted)
    )


async def read_live_counts(client: EtcdClient, revision: int) -> LiveClusterKeyCounts:
    """Count the live cluster's keys at `revision`, or at the current revision if that was compacted.

    Kubernetes keeps five minutes of history.
    """
    status = await client.status(deadline=_STATUS_TIMEOUT)
    try:
        counts = await count_keys_by_resource(client, revision=revision)
    except NotFoundError, TransientError:
        return LiveClusterKeyCounts(
            cluster_id=status.cluster_id, at_revision=0, counts=await count_keys_by_resource(client)
        )
    return LiveClusterKeyCounts(cluster_id=status.cluster_id, at_revision=revision, counts=counts)


async def count_keys_by_resource(client: EtcdClient, *, revision: int = 0) -> dict[str, int]:
    """Count the keys at a single revision by their first two path components, without reading values."""
    counts: Counter[str] = Counter()
    async for page in client.iter_pages(revision=revision, limit=_PAGE_SIZE, keys_only=True):
        counts.update(group_prefix(kv.key, 0, RESOURCE_DEPTH).decode(errors="backslashreplace") for kv in page.keys)
    return dict(sorted(counts.items()))


def describe_live_mismatch(
    verified: VerifiedBackup, exercised: DrillObservation, living: LiveClusterKeyCounts | None
) -> str:
    """Describe how the backup's key counts contradict the live cluster's, or return "" if they do not.

    Counts are compared only for the same cluster ID at the same revision, because otherwise they can legitimately
    differ.
    """
    manifest = verified.manifest
    if living is None or manifest is None or not living.at_revision or living.cluster_id != manifest.cluster_id:
        return ""
    names = sorted(exercised.counts.keys() | living.counts.keys())
    rows = ((name, exercised.counts.get(name, 0), living.counts.get(name, 0)) for name in names)
    text = ", ".join([f"{name} {backup} instead of {live}" for name, backup, live in rows if backup != live][:5])
    return text and f"at revision {living.at_revision} the backup's key counts differ from the live cluster's: {text}"
