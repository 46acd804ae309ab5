"""Compare the members, backups and deltas from which a cluster without quorum could be recovered."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.values.durations import format_age
from etcdmanager.daemon.status.model import MemberStatus
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.operations.maintenance.membership_safety import find_unresponsive_members_with_data
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX
from etcdmanager.stored.deltas.latest_point import find_latest_point

#: The data directory states in which a member has the cluster's current data, rather than data that a restore replaced.
#: Older managers report an empty state.
CURRENT_DATA_STATES = frozenset({"", "cluster"})
#: The label for the recovery source that consists of the newest backup plus its deltas. The label is the
#: `restore-backup` option that selects this data.
_DELTAS_SOURCE = "--at latest"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoverySource:
    """A member or backup from which a new cluster could be started.

    The `revision` field is 0 if the revision is unknown. The `says` field is a description of the source for the
    operator.
    """

    source: str
    revision: int
    says: str
    is_member: bool
    #: etcd's cluster ID for this data, or 0 if unknown. Revisions from different cluster IDs are not comparable.
    cluster_id: int = 0


def list_recovery_sources(report: ClusterReport, backups: BackupStore, now: datetime) -> tuple[RecoverySource, ...]:
    """Return the possible recovery sources, least data loss first.

    Sources are sorted by revision. If the revisions are equal, a member comes before a backup.
    """
    state = (
        f"state unknown: the report is {report.staleness_label(now)}" if report.is_stale(now) else "etcd is responding"
    )
    sources = [
        RecoverySource(
            source=row.name, revision=row.revision, says=state, is_member=True, cluster_id=_parse_cluster_id(row)
        )
        for row in report.members
        if row.answers and row.revision and row.holds in CURRENT_DATA_STATES
    ]
    # Skip imported backups, because they may be of any age and from any cluster.
    listed = tuple(
        backup for backup in backups.list() if backup.size_bytes and not backup.text.endswith(IMPORTED_SUFFIX)
    )
    # The newest backup may be unverified and turn out to be unusable, so also list the newest verified backup.
    candidates = dict.fromkeys(
        (*([backups.resolve("latest", listed)] if listed else []), *backups.find_newest_verified(listed, at_most=1))
    )
    sources += (_source_from_backup(backup, backups, now) for backup in candidates)
    # Unreadable deltas must not prevent recovery from a member.
    if (latest := value_or_none(try_observe(lambda: find_latest_point(backups)))) is not None and (
        point := latest.point
    ) is not None:
        description = f"backup and deltas, up to {format_age(now - point.at)} ago" + (
            f"; {latest.problem}" if latest.problem else ""
        )
        sources.append(
            RecoverySource(
                source=_DELTAS_SOURCE,
                revision=point.end.revision,
                says=description,
                is_member=False,
                cluster_id=point.end.cluster_id,
            )
        )
    live_cluster_ids = {c.cluster_id for c in sources if c.is_member}
    # Members whose etcd is not responding may have newer data than every other source.
    unresponsive = [
        RecoverySource(source=name, revision=0, says="has data on disk, but etcd is not responding", is_member=True)
        for name in find_unresponsive_members_with_data(report)
    ]
    # Sort sources with the live cluster's ID first, because their data is newer than any backup from before the last
    # restore.
    return (
        *unresponsive,
        *sorted(
            sources,
            key=lambda c: (
                bool(live_cluster_ids) and c.cluster_id not in live_cluster_ids,
                -c.revision,
                not c.is_member,
                c.source,
            ),
        ),
    )


def format_recovery_command(target: Target, copy: RecoverySource, gone: Sequence[str]) -> str:
    """Return the command line that recovers the cluster from the given source.

    The command passes unreachable peers to --gone, because a restore would otherwise wait for them.
    """
    if copy.is_member:
        return f"etcd-manager recover-from-member {target.etcd} {copy.source} {target.options}"
    return " ".join(
        ("etcd-manager restore-backup", target.etcd, copy.source, *(f"--gone {name}" for name in gone), target.options)
    )


def list_gone_members(report: ClusterReport) -> tuple[str, ...]:
    """Return the members whose managers are unreachable, which a recovery declares permanently gone."""
    return tuple(sorted(row.name for row in report.members if not row.answers))


def list_members_recoverable_from_disk(report: ClusterReport) -> list[str]:
    """Return the members whose etcd is not responding but whose manager can back up the data on disk."""
    return [
        name for name in find_unresponsive_members_with_data(report) if name in list_members_able_to_restore(report)
    ]


def list_members_able_to_restore(report: ClusterReport) -> list[str]:
    """Return the members that can receive the restored data.

    A member that cannot read its own state is excluded. It could not prepare the restored data directory, and the
    restore would wait for it.
    """
    return [row.name for row in report.members if row.answers and row.holds != "damaged"]


def _source_from_backup(backup: ListedBackup, backups: BackupStore, now: datetime) -> RecoverySource:
    description = f"backup, {format_age(now - backup.taken_at)} old" + (
        ", dated in the future because of a wrong clock" if backup.dated_ahead else ""
    )
    if (manifest := backups.read_manifest_if_verified(backup)) is None:
        # Do not show the manifest's revision for an unverified backup, because the backup's data may be missing.
        return RecoverySource(source=backup.text, revision=0, says=f"{description}, NOT VERIFIED", is_member=False)
    return RecoverySource(
        source=backup.text,
        revision=manifest.revision,
        says=description,
        is_member=False,
        cluster_id=manifest.cluster_id,
    )


def _parse_cluster_id(row: MemberStatus) -> int:
    try:
        return int(row.cluster_id or "0", 16)
    except ValueError:
        return 0
