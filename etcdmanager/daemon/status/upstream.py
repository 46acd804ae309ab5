"""Find out from the backup store whether upstream's Go etcd-manager leads a cluster. Nothing is written.

    created  lock and status  newest backups
    no       any              any                        a new cluster, or only copies of backups
    yes      current          any                        led by this project's manager
    yes      stale            older, or with manifests   this project's managers are down
    yes      unreadable       any                        this project's managers, as far as is known
    yes      deleted          any                        the same
    yes      never written    without manifests          upstream
    yes      stale            later, without manifests   upstream, after a rollback

If upstream's managers are down, the result is still "upstream", and its backups are overdue. The result is an
inference, and a wrong "upstream" would mislead the recovery of a migrated cluster, so every doubt counts against it.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from enum import Enum

from agents.diagnostics.diagnosis import Problem
from agents.errors import AccessError, NotFoundError, SpecError, TransientError, none_on_error
from agents.stores.protocol import Store
from agents.values.backup_layout import CONTROL, CREATED_KEY, LEADER_KEY, LOCK_KEY, STATUS_KEY
from agents.values.durations import format_age
from agents.values.timestamps import format_second
from etcdmanager.daemon.status.advice import insert_cluster_name
from etcdmanager.daemon.status.model import ClusterStatus, DesiredClusterSpec, LastBackup
from etcdmanager.daemon.status.problems import build_problem
from etcdmanager.daemon.status.read import ClusterReport, UpstreamCluster, read_report
from etcdmanager.stored.control.backup_request import REASON_UPSTREAM
from etcdmanager.stored.control.restore_command import RestoreCommand
from etcdmanager.stored.control.store import ControlStore

#: Upstream reads the control store only when a leader is elected: its `ControlRefreshInterval` is ten years.
RESTART_STEP = "restart the etcd-manager container on every control-plane node"
#: The way out of a wrong inference. A leader's first renewal of the lock ends it.
IF_STILL_MIGRATED = "if the cluster is in fact migrated, its managers are down: start them, and see nodeup doctor there"
#: Upstream deletes the data before it copies the backup's keys, and the command is its only record that it has not
#: finished. It does not claim the command, so the store does not show whether it has started.
CANCEL_WARNING = (
    "canceling a restore that upstream has started leaves an EMPTY cluster; it has started if the log of any "
    'control-plane node (with kops: /var/log/etcd*.log) has a recent line "got restore-backup command"'
)


class RollbackEvidence(Enum):
    """The signs that upstream has taken over again, if they are too weak for `find_upstream_cluster`."""

    #: One of this project's managers holds the lock, or upstream has never taken a backup.
    NONE = "none"
    #: The lock is free, and upstream took backups earlier. After a rollback, it may be unable to take another.
    POSSIBLE = "possible"
    #: The lock is free, and upstream took a backup after its last renewal.
    LIKELY = "likely"


def find_upstream_cluster(store: Store, etcd: str) -> UpstreamCluster | None:
    """Return the cluster if upstream etcd-manager is its leader, or else None."""
    report = _read_report_if_needed(store, etcd)
    return None if report is None else recognize_upstream(store, report)


def _read_report_if_needed(store: Store, etcd: str) -> ClusterReport | None:
    """Return the report, or None if it cannot be read and nothing else points to upstream."""
    try:
        return read_report(store, etcd)
    except NotFoundError, AccessError:  # A command that needs the control store reports these errors itself.
        return None
    except TransientError:
        # The backups alone can rule out upstream, but only the status can rule out a migration.
        if recognize_upstream(store, ClusterReport(etcd=etcd, created=True)) is None:
            return None
        raise


def has_native_manager_led(store: Store) -> bool:
    """Return whether one of this project's managers has ever been the leader. If not, either kind may come first."""
    return any(map(store.child(CONTROL).exists, (LOCK_KEY, LEADER_KEY, STATUS_KEY)))


def is_created_by_upstream(store: Store) -> bool:
    """Return whether the cluster was created although none of this project's managers has been the leader.

    Upstream marks a cluster as created before it starts any restore, and takes its first backup only afterward.
    """
    # This project's leader takes the lock before it writes the marker, so the marker must be read first.
    return store.child(CONTROL).exists(CREATED_KEY) and not has_native_manager_led(store)


def find_rollback_evidence(store: Store, etcd: str) -> RollbackEvidence:
    """Return the signs of a rollback. Here doubt counts for upstream, because canceling its restore loses data."""
    report = _read_report_if_needed(store, etcd)
    now = datetime.now(UTC)
    if report is None or not (report.is_leaderless(now) if report.lock else report.is_stale(now)):
        return RollbackEvidence.NONE
    from etcdmanager.stored.backups.storage.reader import BackupReader
    from etcdmanager.stored.backups.storage.upstream import select_upstream_backups

    backups = select_upstream_backups(none_on_error(AccessError, BackupReader(store).list) or (), led_until=None)
    if backups is None or not has_native_manager_led(store):
        return RollbackEvidence.NONE
    led_until = report.lock.renewed_at if report.lock else report.told_at
    newest = max(backup.taken_at for backup in backups.listed if not backup.has_manifest)
    return RollbackEvidence.LIKELY if led_until is not None and newest > led_until else RollbackEvidence.POSSIBLE


def recognize_upstream(store: Store, report: ClusterReport) -> UpstreamCluster | None:
    """Like `find_upstream_cluster`, for a report that was already read. A current report costs no request."""
    now = datetime.now(UTC)
    if not report.created or report.unreadable or not (report.is_stale(now) or report.is_leaderless(now)):
        return None
    # Imported late, because a healthy cluster does not need them.
    from etcdmanager.stored.backups.storage.reader import BackupReader
    from etcdmanager.stored.backups.storage.upstream import select_upstream_backups

    reader = BackupReader(store)
    renewed_at = report.lock.renewed_at if report.lock else None
    led_until = max(filter(None, (report.told_at, renewed_at)), default=None)
    listed = none_on_error(AccessError, reader.list) or ()
    backups = select_upstream_backups(listed, led_until=led_until)
    if backups is None:
        return None
    if led_until is None and has_native_manager_led(store):
        return None  # One of this project's managers has been the leader, and it is unknown until when.
    # A manifest is a sign of such a leader too, unless a migrated member wrote it for an upstream leader.
    if native := next((backup for backup in reversed(backups.listed) if backup.has_manifest), None):
        manifest = reader.read_manifest(native.text)
        if manifest is None or manifest.reason != REASON_UPSTREAM:
            backups = select_upstream_backups(backups.listed, led_until=native.taken_at)
    if backups is None:
        return None
    control = ControlStore(store)
    queued = tuple(entry.command for entry in control.observe().commands)
    complete = {backup.text for backup in listed if backup.size_bytes}
    return UpstreamCluster(
        backups=backups,
        spec=none_on_error(AccessError, lambda: none_on_error(SpecError, control.read_spec)),
        queued=queued,
        queued_without_backup=tuple(command for command in queued if command.backup.strip("/") not in complete),
        rolled_back_at=led_until,
    )


def build_upstream_report(etcd: str, upstream: UpstreamCluster, now: datetime) -> ClusterReport:
    """Build the report for such a cluster, without any status or pause that is left from before a rollback."""
    spec = upstream.spec
    newest = upstream.backups.newest
    cluster = ClusterStatus(
        wanted=DesiredClusterSpec(members=spec.member_count, version=spec.etcd_version) if spec else None,
        last_backup=LastBackup(name=newest.text, taken_at=newest.taken_at),
        backup_stale=upstream.backups.is_overdue(now),
        backups=len(upstream.backups.listed),
    )
    problems = find_queued_restores(upstream)
    if cluster.backup_stale:
        age = format_age(upstream.backups.age(now))
        reason = f"the last backup is {age} old, but one is expected every {format_age(upstream.backups.interval)}"
        problems.append(build_problem("upstream-backup-overdue", reason))
    return ClusterReport(
        etcd=etcd,
        message="upstream etcd-manager runs this cluster, and does not publish the members' health",
        created=True,
        cluster=cluster,
        problems=tuple(replace(problem, fix=insert_cluster_name(problem.fix, etcd)) for problem in problems),
        upstream=upstream,
    )


def find_queued_restores(upstream: UpstreamCluster) -> list[Problem]:
    """Return a problem for each restore command, because any restart of upstream's leader executes it."""
    return [
        describe_missing_backup(command, cancel="etcd-manager cancel-restore")
        if command in upstream.queued_without_backup
        else _describe_queued_restore(command, may_restart=not upstream.queued_without_backup)
        for command in upstream.queued
    ]


def describe_missing_backup(command: RestoreCommand, *, cancel: str) -> Problem:
    """Describe a queued restore whose backup is gone. `cancel` is the command line that cancels it."""
    return build_problem(
        "upstream-backup-missing",
        (
            f"do NOT restart etcd-manager or a control-plane node: backup {command.backup} is "
            "queued for a restore but is missing, so upstream's next election deletes all data and restores nothing"
        ),
        f"cancel the restore now: {cancel}; then restore another backup if you need one, or if etcd is empty",
    )


def _describe_queued_restore(command: RestoreCommand, *, may_restart: bool) -> Problem:
    start = f"to start the restore, {RESTART_STEP}; " if may_restart else ""
    return build_problem(
        "upstream-restore-queued",
        (
            f"upstream's next election replaces all data with backup {command.backup} "
            f"(queued at {format_second(command.queued_at)})"
        ),
        f"{start}to cancel it: etcd-manager cancel-restore; {CANCEL_WARNING}",
    )
