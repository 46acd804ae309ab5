"""Read the leader's latest report on a cluster from the control store or from the local status file."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.diagnostics.diagnosis import Problem
from agents.errors import AccessError, NotFoundError, SpecError, none_on_error
from agents.stores.concurrent import RequestBatch
from agents.stores.protocol import Store
from agents.values.backup_layout import CONTROL, CREATED_KEY, LOCK_KEY, STATUS_KEY
from agents.values.durations import format_age
from etcdmanager.daemon.election.lock import decode_lock_record
from etcdmanager.daemon.election.lock_record import LockRecord
from etcdmanager.daemon.status.model import AlarmStatus, ClusterStatus, DeltasStatus, ManagerStatus, MemberStatus
from etcdmanager.daemon.status.problems import parse_problem
from etcdmanager.stored.control.backup_store import has_cluster, hint_for_empty_store
from etcdmanager.stored.control.member_health import LOCK_EXPIRY_GRACE, STALE_AFTER
from etcdmanager.stored.control.pause import LeaderPause, PauseFile
from etcdmanager.stored.control.recorder import RECORDER_AGENT, is_recorder_store

if TYPE_CHECKING:
    from etcdmanager.config.spec import ClusterSpec
    from etcdmanager.stored.backups.storage.upstream import UpstreamBackups
    from etcdmanager.stored.control.restore_command import RestoreCommand

#: The author name (`told_by`) of a report that was built by querying the etcd members directly.
QUERIED_DIRECTLY = "asked"


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamCluster:
    """All that the store shows of a cluster whose leader is upstream etcd-manager (see `upstream.py`)."""

    backups: UpstreamBackups
    #: The desired size and version, or None if the spec is missing or unreadable.
    spec: ClusterSpec | None
    #: The restores that upstream's next leader executes. This includes finished ones, because it ignores receipts.
    queued: tuple[RestoreCommand, ...] = ()
    #: The commands in `queued` whose backup is missing or incomplete.
    queued_without_backup: tuple[RestoreCommand, ...] = ()
    #: The last time at which one of this project's managers was the leader, or None if none ever was.
    rolled_back_at: datetime | None = None

    @property
    def document(self) -> dict[str, object]:
        """The value of the --json field `upstream`."""
        newest = self.backups.newest
        return {"spec": self.spec, "lastBackup": {"name": newest.text, "takenAt": newest.taken_at}}


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterReport:
    """The latest known status of one etcd cluster."""

    etcd: str
    #: The manager that wrote the report. The next field, `told_at`, is the time of the report, or None if no manager
    #: has ever reported.
    told_by: str = ""
    told_at: datetime | None = None
    message: str = ""
    #: The cluster status that the leader reported. Its phase is "" if there is no report.
    cluster: ClusterStatus = field(default_factory=ClusterStatus)
    #: The problems that the manager reported. `verdict.judge` adds those that follow from the other fields.
    problems: tuple[Problem, ...] = ()
    #: Whether the `etcd-cluster-created` marker exists in the control store.
    created: bool = False
    #: The holder of the leader lock, or "" if there is none.
    leader: str = ""
    #: Time at which the lock expires or was released. None if there is no lock or it was not read.
    led_until: datetime | None = None
    #: The parse error if the status document could not be read, otherwise "".
    unreadable: str = ""
    #: An operator's request to start no new operations. The pause may have expired.
    pause: LeaderPause | None = None
    #: The state of the manager that wrote the report, such as running or waiting. "" if it was not reported.
    state: str = ""
    #: The reason why the report is known to be outdated, or "" if it is trusted.
    refuted: str = ""
    deltas: DeltasStatus = field(default_factory=DeltasStatus)
    #: The leader lock at the time the report was read, or None if there is no lock or it was not read.
    lock: LockRecord | None = None
    #: Whether the `liveness` check found the lock expired or released, and no manager acquired it.
    leader_lost: bool = False
    #: The offset of the leader's clock from this computer's (positive if it is ahead), if that was measured.
    clock_offset: timedelta = timedelta()
    #: Set if the `liveness` check found that upstream etcd-manager is the leader. The report then has no members.
    upstream: UpstreamCluster | None = None
    #: Whether recorders write the store. `leader` is then the active recorder, and the only member is the one it reads.
    is_recorded: bool = False
    #: The URL of the leader's secondary store, or "" if it has none.
    secondary_store_url: str = ""

    def age(self, now: datetime) -> timedelta | None:
        """Return the age of the report at the local time `now`, or None if there is no report."""
        return None if self.told_at is None else max(now + self.clock_offset - self.told_at, timedelta())

    def staleness_label(self, now: datetime) -> str:
        """Return a label such as "stale, 1m23s old", or "" if the report is current or missing."""
        age = self.age(now)
        return f"stale, {format_age(age)} old" if age is not None and self.is_stale(now) else ""

    def freshness_fields(self, now: datetime) -> dict[str, object]:
        """Return the --json fields that indicate whether the report is current, and what is known in its place."""
        age = self.age(now)
        upstream = {} if self.upstream is None else {"upstream": self.upstream.document}
        return {
            "stale": self.is_stale(now),
            "ageSeconds": None if age is None else int(age.total_seconds()),
            **upstream,
        }

    def for_display(self, now: datetime) -> ClusterReport:
        """Return the report for display. A stale report keeps the member names but drops all health information."""
        if not (staleness := self.staleness_label(now)):
            return self
        members = tuple(
            MemberStatus(name=m.name, role=m.role, problem=f"unknown: the report is {staleness}") for m in self.members
        )
        return replace(
            self, cluster=replace(self.cluster, members=members, has_quorum=False, healthy_voters=0, raft_leader="")
        )

    def is_stale(self, now: datetime) -> bool:
        """Return whether the report is too old to trust or is known to be outdated."""
        age = self.age(now)
        return age is None or bool(self.refuted) or self.leader_lost or age > STALE_AFTER

    def is_leaderless(self, now: datetime) -> bool:
        """Return whether the cluster has no leader at `now`, even if the last leader's report is recent."""
        return self.led_until is not None and (
            not self.leader or now + self.clock_offset - self.led_until > LOCK_EXPIRY_GRACE
        )

    def get_active_pause(self, now: datetime) -> LeaderPause | None:
        """Return the pause, or None if there is none or it has expired."""
        return self.pause if self.pause is not None and self.pause.is_active(now) else None

    def has_problem(self, *codes: str) -> bool:
        """Return whether the manager reported a problem with one of the codes. See `Problem.matches`."""
        return any(problem.matches(*codes) for problem in self.problems)

    @property
    def is_author_serving(self) -> bool:
        """False if the author's own etcd has no raft leader or is not running."""
        return self.state not in {"waiting", "failed"}

    @property
    def author_label(self) -> str:
        """The author of the report for display, or "" if there is none."""
        return "the etcd members" if self.told_by == QUERIED_DIRECTLY else self.told_by

    @property
    def members(self) -> tuple[MemberStatus, ...]:
        """All known managers and their etcd members."""
        return self.cluster.members

    @property
    def desired_member_count(self) -> int:
        """The desired number of members, or 0 if it was not reported."""
        return self.cluster.desired_member_count

    @property
    def is_static(self) -> bool:
        """Whether the leader takes the desired state from --static-config. False if this is unknown."""
        return self.cluster.is_static


@dataclass(frozen=True, slots=True, kw_only=True)
class _WaitingDocument:
    reason: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _StatusDocument:
    """The fields of the status document that this module reads."""

    updated: datetime
    agent: str = ""
    state: str = ""
    message: str = ""
    waiting: tuple[_WaitingDocument, ...] = ()
    details: ManagerStatus = field(default_factory=ManagerStatus)


def read_report(store: Store, etcd: str) -> ClusterReport:
    """Read the leader's report from the control store of a backup store.

    A status document that cannot be parsed is treated as missing, and the report includes the parse error. A corrupt
    status must not make a subcommand fail.

    Raises:
        NotFoundError: If the store has never held a cluster.
    """
    control = store.child(CONTROL)
    with RequestBatch(control.url) as batch:
        is_created = batch.start(lambda: control.exists(CREATED_KEY))
        get_lock = batch.start(lambda: read_lock(control))
        get_pause = batch.start(PauseFile(control).read)
        get_status = batch.start(lambda: control.read(STATUS_KEY))
    created = is_created()
    lock = get_lock()
    # Ignore errors from reading the pause file. If the file is invalid, the leader ignores it too. If this client is
    # not allowed to read it, the pause still appears in the leader's report.
    pause = none_on_error(AccessError, lambda: none_on_error(SpecError, get_pause))
    leader = lock.holder if lock is not None else ""
    if (content := none_on_error(NotFoundError, get_status)) is None:
        require_cluster(store)
        report = ClusterReport(etcd=etcd, message="no manager has reported a status yet")
    else:
        try:
            report = parse_report(content, where=f"{control.url}/{STATUS_KEY}", etcd=etcd, leader=leader)
            return replace(report, created=created, pause=pause, led_until=lock.expires_at if lock else None, lock=lock)
        except SpecError as error:
            cause = "; ".join(line.strip() for line in str(error).splitlines())
            message = f"cannot read the leader's status report: {cause}"
            report = ClusterReport(etcd=etcd, message=message, unreadable=cause)
    is_recorded = not created and is_recorder_store(store)
    return replace(report, created=created, leader=leader, pause=pause, lock=lock, is_recorded=is_recorded)


def build_report_from_members(
    etcd: str,
    members: tuple[MemberStatus, ...],
    *,
    raft_leader: str,
    now: datetime,
    alarms: tuple[AlarmStatus, ...] = (),
    leader: str = "",
) -> ClusterReport:
    """Build a report from the responses of the running etcd members, in the format of a leader's report.

    `leader` is the manager that holds the leader lock.
    """
    voters = [member for member in members if member.role == "voter"]
    healthy = sum(member.serves for member in voters)
    cluster = ClusterStatus(
        phase="Running",
        has_quorum=healthy > 0,
        raft_leader=raft_leader,
        voters=len(voters),
        healthy_voters=healthy,
        members=members,
        alarms=alarms,
    )
    message = "status queried directly from the etcd members"
    return ClusterReport(
        etcd=etcd, message=message, leader=leader, told_by=QUERIED_DIRECTLY, told_at=now, cluster=cluster
    )


def require_cluster(store: Store) -> None:
    """Raise NotFoundError if no etcd cluster was ever configured in this store, which suggests a mistyped URL."""
    if not has_cluster(store):
        raise NotFoundError(f"no etcd cluster found in {store.url}/control", hint=hint_for_empty_store(store))


def parse_report(
    content: bytes, *, where: str = STATUS_KEY, etcd: str = "", created: bool = True, leader: str = ""
) -> ClusterReport:
    """Parse a leader's status document into a report.

    Raises:
        SpecError: If the document is invalid in any way.
    """
    document = decode(_StatusDocument, load_json(content, where=where), where=where).value
    details = document.details
    upstream_leader = details.leader.holder if details.leader is not None and not details.leader.epoch else ""
    return ClusterReport(
        etcd=etcd,
        told_by=details.member.id if details.member is not None else "",
        told_at=document.updated,
        state=document.state,
        message=document.message,
        cluster=details.cluster,
        problems=tuple(parse_problem(entry.reason, entry.hint) for entry in document.waiting),
        created=created,
        leader=leader or upstream_leader,
        deltas=details.deltas,
        is_recorded=document.agent == RECORDER_AGENT,
        secondary_store_url=details.second_store.url if details.second_store is not None else "",
    )


def read_lock(control: Store) -> LockRecord | None:
    """Read the leader lock, or return None if it is missing or cannot be parsed."""
    try:
        return decode_lock_record(control.read(LOCK_KEY))
    except NotFoundError, SpecError:
        return None
