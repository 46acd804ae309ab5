"""Recover a cluster that lost quorum: check that this is allowed, back up one member, and restore that backup."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.errors import AgentError, BusyError, NotFoundError, RefusedError
from agents.values.timestamps import format_second, format_timestamp
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.status.read import ClusterReport, read_report
from etcdmanager.operations.maintenance.membership_safety import (
    find_member_status,
    find_unresponsive_members_with_data,
    is_report_outdated,
)
from etcdmanager.operations.outage.diagnose import has_rival_data, plan_recovery
from etcdmanager.operations.outage.members import classify_members
from etcdmanager.operations.outage.output import format_next_step
from etcdmanager.operations.outage.sources import Location, Source, StoreFacts, rank_sources
from etcdmanager.operations.restore.checks import cancel_if_another_restore_is_ahead
from etcdmanager.operations.target.latest_report import read_latest_report
from etcdmanager.operations.target.leader_requests import BackupWaitCallback, new_request_id, request_backup_and_wait
from etcdmanager.operations.target.node_config import load_config_for_target
from etcdmanager.operations.target.target import Target, current_user
from etcdmanager.operations.target.upstream_refusals import build_upstream_refusal
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_request import RECOVERY_LABEL, BackupRequest
from etcdmanager.stored.control.restore_command import RestoreCommand, RestoreRequest
from etcdmanager.stored.control.store import QueuedCommand


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberBackup:
    """The backup of one member's local data, with the request that caused it."""

    name: str
    request: BackupRequest


def read_report_for_recovery(target: Target) -> tuple[ClusterReport, RefusedError | None]:
    """Return the last report of this project's managers, and a refusal if upstream seems to have replaced them.

    That is only an inference. It never hides the members, and a manager that is configured on this node overrules it.
    """
    report = read_latest_report(target)
    if (upstream := report.upstream) is None:
        return report, None
    report = replace(read_report(target.store, target.etcd), leader="", leader_lost=True)
    if value_or_none(try_observe(lambda: load_config_for_target(target))) is not None:
        return report, None
    instead = "restore a backup: etcd-manager restore-backup latest"
    return report, build_upstream_refusal(target, upstream, ignored="requests to back up one member", instead=instead)


def check_recovery_allowed(target: Target, report: ClusterReport) -> AgentError | None:
    """Read the queued restores, and return the error that prevents a recovery or None."""
    return _find_blocker(report, target.control.observe().open_commands, datetime.now(UTC))


def choose_member(target: Target, report: ClusterReport, sources: Sequence[Source], name: str) -> str:
    """Return the member's name as the report spells it. Raise NotFoundError if its data cannot be backed up."""
    row = find_member_status(report, name)
    usable = [source.name for source in sources if source.location is Location.MEMBER]
    is_on_disk = row.holds == "cluster" and row.name in find_unresponsive_members_with_data(report)
    if row.name not in usable and not is_on_disk:
        # A report that was built by querying etcd directly does not show what the disks hold.
        cause = "is not responding" if row.holds in {"", "cluster"} else "has no data from this cluster"
        others = f"usable members: {', '.join(usable)}" if usable else "no member is usable"
        raise NotFoundError(
            f"etcd on {row.name} {cause}, so it cannot be used for recovery; {others}",
            hint=f"to see which source loses the least data: etcd-manager recover-from-member {target.etcd}",
        )
    return row.name


def back_up_member(target: Target, name: str, *, timeout: timedelta, on_wait: BackupWaitCallback) -> MemberBackup:
    """Request a pinned backup of a member's local data, which needs no quorum, and wait for it."""
    now = target.now()
    request = BackupRequest(
        id=new_request_id(now),
        requested_by=current_user(),
        requested_at=now,
        label=RECOVERY_LABEL,
        keep=True,
        member=name,
    )
    return MemberBackup(name=request_backup_and_wait(target, request, within=timeout, on_wait=on_wait), request=request)


def queue_recovery(
    target: Target,
    report: ClusterReport,
    store: StoreFacts,
    backup: MemberBackup,
    *,
    reason: str,
    timeout: timedelta,
) -> RestoreCommand:
    """Queue the restore of a member's backup on the reachable peers.

    Raises:
        RefusedError: If another source has newer data.
        BusyError: If another restore was queued first.
    """
    control = target.control
    name = backup.request.member
    gone = list_gone_members(report)
    _require_no_newer_source(target, report, store, backup)
    target.record_event(
        RECOVERY_LABEL, f"recovering from {name} using backup {backup.name}; gone: {', '.join(gone) or 'none'}", reason
    )
    queued_at = target.now()
    restore_request = RestoreRequest(
        requested_by=backup.request.requested_by,
        requested_at=backup.request.requested_at,
        reason=reason or RECOVERY_LABEL,
        gone=gone,
        not_after=queued_at + timeout,
    )
    responding = len(list_members_able_to_restore(report))
    desired = control.read_spec()
    version = (
        desired.etcd_version if desired is not None else next(row.version for row in report.members if row.name == name)
    )
    count = min(responding, desired.member_count) if desired is not None else responding
    spec = ClusterSpec(member_count=count, etcd_version=version)
    command = control.queue_restore(backup=backup.name, spec=spec, queued_at=queued_at, request=restore_request)
    cancel_if_another_restore_is_ahead(target, control, command)
    return command


def list_recovery_sources(report: ClusterReport, store: StoreFacts, now: datetime) -> list[Source]:
    """Return the members and backups from which a new cluster could be started, least data loss first."""
    sources = [s for s in rank_sources(classify_members(report.members), store) if s.location is not Location.TRASH]
    if not report.is_stale(now):
        return sources
    unknown = f"state unknown: the report is {report.staleness_label(now)}"
    return [replace(s, description=unknown) if s.location is Location.MEMBER else s for s in sources]


def list_gone_members(report: ClusterReport) -> tuple[str, ...]:
    """Return the members whose managers are unreachable, which a recovery declares permanently gone."""
    return tuple(sorted(row.name for row in report.members if not row.answers))


def list_members_able_to_restore(report: ClusterReport) -> list[str]:
    """Return the members that can receive the restored data. The restore would wait for any other member."""
    return [
        row.name
        for row in report.members
        if row.answers and (row.holds != "damaged" or (row.evidence is not None and row.evidence.accepts_restore))
    ]


def _find_blocker(report: ClusterReport, restores: Sequence[QueuedCommand], now: datetime) -> AgentError | None:
    """Return the error that prevents a recovery, or None if the recovery can proceed.

    A recovery is prevented by a queued restore, an outdated report, an active pause, or a quorum that no other
    member's data contradicts.
    """
    if restores:
        return BusyError(
            f"a restore of {restores[0].command.backup} has been queued since "
            f"{format_timestamp(restores[0].command.queued_at)}",
            code="restore-under-way",
            hint=f"if no manager has started the restore yet, cancel it: etcd-manager cancel-restore {report.etcd}",
        )
    if is_report_outdated(report, now):
        reported = (
            f"last reported at {format_timestamp(report.told_at)}" if report.told_at is not None else "never reported"
        )
        return RefusedError(
            f"the cluster's status was {reported}; recovery requires a manager to be the leader",
            code="nobody-told-lately",
            hint=(
                "retry in 30 seconds; if the problem persists, find out why there is no leader: "
                f"etcd-manager status {report.etcd}"
            ),
        )
    if report.cluster.has_quorum and not has_rival_data(report):
        reported_at = format_second(report.told_at) if report.told_at is not None else "an unknown time"
        return RefusedError(
            f"S3-quorum-serves: etcd had quorum at {reported_at}, so no recovery is needed",
            code="S3-quorum-serves",
            hint="if machines have failed since then, retry in 30 seconds",
        )
    if pause := report.get_active_pause(now):
        return RefusedError(
            f"{pause.by} paused the leader until {format_timestamp(pause.until)}, so it would not start a restore",
            code="paused",
            hint=f"end the pause first: etcd-manager resume {report.etcd}",
        )
    return None


def _require_no_newer_source(target: Target, report: ClusterReport, store: StoreFacts, backup: MemberBackup) -> None:
    """Raise RefusedError if another source from the same cluster is known to be newer than the member's backup.

    Only that backup shows what the last entries of the member's raft log have added.
    """
    row = find_member_status(report, backup.request.member)
    sources = rank_sources(classify_members(report.members), store)
    own = next((source for source in sources if source.name == row.name), None)
    # Revisions cannot decide between histories, so the choice of another one is the operator's.
    if (row.evidence and row.evidence.side) or (own is not None and not own.is_current):
        return
    manifest = BackupStore(target.store).read_manifest(backup.name)
    # A backup from a full volume has no revision of its own, and an unknown revision is never the older one.
    if manifest is None or not (revision := manifest.revision or (own.last_revision if own else 0)):
        return
    # The operator is free to choose among the members whose etcd responds.
    live = {m.name for m in report.members if m.revision and not row.revision and not (m.evidence and m.evidence.side)}
    rivals = (s for s in sources if s.name in live or s.location is Location.STORE)
    for rival in rivals:
        rival_revision = rival.revision or rival.min_revision
        if rival.is_current and rival.cluster_id in {0, manifest.cluster_id} and rival_revision > revision:
            step = plan_recovery(rival, report, store)
            raise RefusedError(
                f"S3-newer-data: {row.name} has revision {revision}, but {rival.name} has {rival_revision}; "
                "nothing was restored",
                code="S3-newer-data",
                hint="\n".join((f"the data of {row.name} is saved as backup {backup.name}", *format_next_step(step))),
            )
