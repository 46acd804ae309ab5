"""Simulated machines, each with a manager, a disk and an etcd, that serve the real leader's requests.

Only the far side of the leader's calls is simulated. The leader, epoch fencing, join reservations, the work exclusion
table and all store documents use the real code.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import zlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, cast

from agents.errors import (
    BusyError,
    ConflictError,
    DeadlineError,
    InvariantError,
    NotFoundError,
    RefusedError,
    TransientError,
)
from agents.host.protocol import Host
from agents.values.backup_layout import META, SNAPSHOT
from etcdmanager.config.spec import EtcdNode
from etcdmanager.daemon.member.authorization import LeaderTracker
from etcdmanager.daemon.member.operations.join_reservation import JoinReservation
from etcdmanager.daemon.member.stale_data import shows_replacement
from etcdmanager.daemon.member.storage.layout import MemberLayout
from etcdmanager.daemon.member.work import MemberWorkTracker
from etcdmanager.etcd.client import CALL_TIMEOUT
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.etcd.responses import HashKV, KeyValue, Member, MemberList, MemberStatus, RaisedAlarm, RangePage
from etcdmanager.peering import messages as m
from etcdmanager.peering.health import STALLED_AFTER, to_live_status
from etcdmanager.peering.health_probe import _ABSENT_KEY
from etcdmanager.peering.kept import (
    ATTEMPT_KEY,
    KEEPS_CONTROLLERS,
    KEEPS_LATEST,
    KEEPS_RECORDS,
    TIMEOUT_CODE,
    KeepLatestRequest,
    KeptObjects,
    NoResultError,
)
from etcdmanager.peering.reports import DataReport, ReadProgress, RecordedMember
from etcdmanager.peering.work import WorkKind
from etcdmanager.stored.backups.formats.manifest import BackupManifest, BackupMeta, VerificationRecord
from etcdmanager.stored.backups.kept_objects.restored_etcd import RestoredEtcd
from etcdmanager.stored.control.backup_name import BackupName
from tests.simulator.kept_objects import BATCH_TAKES, STORE, TRASH, RestoredObjects, list_writes, make_key_value
from tests.simulator.membership import MemberEntry, Membership, Removal
from tests.simulator.simulated_store import CachingBackupStore
from tests.simulator.virtual_time import START, VirtualClock

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient
    from tests.simulator.cluster import SimulatedCluster

NAME = "etcd"
#: Seconds that an etcd needs to start.
STARTS_IN = 1.0
#: Seconds that a write or a linearizable read takes on a slow disk.
SLOW_WRITE_TAKES = 1.5
REMOVED = "the member has been permanently removed"


@cache
def make_etcd_node(name: str) -> EtcdNode:
    """Return the name and URLs of a machine's etcd."""
    return EtcdNode(
        name=name,
        peer_urls=(f"https://{name}:2380",),
        client_urls=(f"https://{name}:4001",),
        quarantined_client_urls=(f"https://{name}:3994",),
        tls_enabled=True,
    )


@dataclass(slots=True)
class EtcdGeneration:
    """One history of the etcd cluster, with its member list and revision. Several can share a token and an ID."""

    token: str
    id: int
    rows: dict[int, MemberEntry]
    #: The latest revision that a quorum has.
    revision: int = 1
    #: Number of acknowledged client writes that the cluster holds.
    keys: int = 0
    #: The time of the last client write.
    written_at: float = float("-inf")
    raft_leader: str = ""
    #: True if the last log entry is a member removal. The commit of that entry is then not yet on any disk.
    ends_with_removal: bool = False
    #: The objects that a restore keeps, or None if no restore made this generation.
    objects: RestoredObjects | None = None
    #: The name of a history that no manager created, or "" for the token's first history.
    branch: str = ""
    #: For each history that this one descends from, the last `MachineDisk.position` that both share.
    origins: dict[str, tuple[int, int]] = field(default_factory=dict)
    #: See `Membership`.
    removals: tuple[Removal, ...] = ()
    changes: int = 0
    founders: Membership = field(init=False)

    def __post_init__(self) -> None:
        self.founders = self.membership

    @property
    def key(self) -> str:
        """The key in `SimulatedCluster.etcds`."""
        return self.branch or self.token

    @property
    def index(self) -> int:
        """The length of the committed raft log."""
        return self.revision + self.changes

    @property
    def membership(self) -> Membership:
        return Membership(rows=tuple(map(replace, self.rows.values())), removals=self.removals, changes=self.changes)

    def remove(self, removal: Removal) -> None:
        del self.rows[removal.member_id]
        self.removals += (removal,)
        self.ends_with_removal = not removal.is_forced

    def contains(self, disk: MachineDisk) -> bool:
        """Return whether this history has the disk's whole log."""
        return disk.key == self.key or (disk.key in self.origins and disk.position <= self.origins[disk.key])

    def find_writer(self, revision: int) -> str:
        """Return the key of the history in which `revision` was written."""
        return next((key for key, (shared, _) in self.origins.items() if revision <= shared), self.key)


@dataclass(slots=True, kw_only=True)
class PreparedData:
    """Restored data that is staged next to the live data."""

    token: str
    backup: str
    nodes: tuple[EtcdNode, ...]
    revision: int
    keys: int
    version: str
    #: True if the machine's faulty disk made the data differ from the backup.
    lies: bool = False
    is_ready: bool = False


@dataclass(slots=True)
class MachineDisk:
    """The persistent state of a machine, which survives a crash but not a disk loss."""

    token: str = ""
    member_id: int = 0
    nodes: tuple[EtcdNode, ...] = ()
    quarantined: bool = False
    version: str = ""
    #: The latest revision in the member's raft log.
    revision: int = 0
    trash: list[str] = field(default_factory=list)
    #: Maps each cluster token in the trash to its (revision, keys).
    kept: dict[str, tuple[int, int]] = field(default_factory=dict)
    prepared: PreparedData | None = None
    files: dict[str, bytes] = field(default_factory=dict)
    #: The highest leader epoch that this machine has accepted.
    heard: int = 0
    #: The `EtcdGeneration.branch` of the data, and the key of the history of each cluster token in the trash.
    branch: str = ""
    kept_from: dict[str, str] = field(default_factory=dict)
    #: What the manager reads from the files of each cluster token in the trash.
    kept_reports: dict[str, DataReport | None] = field(default_factory=dict)
    #: See `MemberLayout.replaced_tokens`.
    replaced_tokens: frozenset[str] = frozenset()
    #: The membership as far as this member has learned it.
    membership: Membership = field(default_factory=Membership)
    #: Number of removals that only the database records, because the log starts after them.
    purged_removals: int = 0
    #: True from a rollback until the member follows a raft leader again.
    is_rolled_back: bool = False

    @property
    def key(self) -> str:
        """The key of the data's history in `SimulatedCluster.etcds`."""
        return self.branch or self.token

    @property
    def position(self) -> tuple[int, int]:
        """The end of the raft log, as the revision and the number of membership changes."""
        return self.revision, self.membership.changes

    @property
    def index(self) -> int:
        return sum(self.position)


class _DiskFiles:
    """The part of `Host` that epoch fencing needs to store the highest epoch in a file."""

    def __init__(self, disk: MachineDisk) -> None:
        self._disk = disk

    def read(self, path: str) -> bytes:
        if path not in self._disk.files:
            raise NotFoundError(f"{path} does not exist")
        return self._disk.files[path]

    def write(self, path: str, content: bytes, **_: object) -> None:
        self._disk.files[path] = content


class SimulatedMachine:
    """A machine whose methods handle the leader's requests. `caller` is the ID of the requesting manager."""

    def __init__(self, world: SimulatedCluster, name: str, *, is_ours: bool = True) -> None:
        self.world = world
        self.id = name
        self.is_ours = is_ours
        self.keep_capabilities: tuple[str, ...] = (KEEPS_LATEST, KEEPS_RECORDS, KEEPS_CONTROLLERS)
        capabilities = (m.CAPABILITY, m.PROMISES) if is_ours else ()
        self.info = m.PeerInfo(id=name, endpoints=(f"{name}:3996",), capabilities=capabilities)
        self.clock = VirtualClock(world.loop)
        self.disk = MachineDisk()
        self.up = True
        #: The reason why the state file is unreadable, or "" if it is intact.
        self.damaged = ""
        #: True if etcd exits right after every start.
        self.ends = False
        #: The error with which etcd exits when it meets the other members (see `histories`), or "".
        self.exit_reason = ""
        self.is_full = False
        #: The request type that this machine always refuses, or "".
        self.refuses = ""
        #: The peers that etcd has marked as inactive, although raft reaches them. Seen with etcd 3.5.16.
        self.inactive_peers = frozenset[str]()
        #: True if the disk returns different data than was written.
        self.lies = False
        #: True if each attempt to keep objects fails after its first batches.
        self.fails_keeping = False
        #: "hung" if the disk completes no write, "stuck" if only the database's writes hang, "slow", or "".
        self.disk_fault = ""
        #: The time at which the fault began, and the raft leader that etcd knew then.
        self.disk_fault_at = 0.0
        self.last_known_leader = 0
        self.stands_still_until = float("-inf")
        self.ready_at = 0.0
        #: Cache of (change counter, revision, description).
        self._described: tuple[int, int, m.MemberDescription] | None = None
        #: Requests in progress. They can outlive their caller.
        self.tasks = set[asyncio.Task[object]]()
        #: A duplicate manager with the same peer ID that receives this machine's requests.
        self.twin: SimulatedMachine | None = None
        self.reset_manager()
        self.restart_etcd()

    def reset_manager(self) -> None:
        """Reset the manager as a restart does, keeping only the state on disk."""
        self.leadership = LeaderTracker(
            cast("Host", _DiskFiles(self.disk)), MemberLayout("/d"), cluster_name=NAME, elapsed=self.clock.monotonic
        )
        self.preparation = JoinReservation()
        self._checked_in: object = None
        for task in tuple(self.tasks):
            task.cancel()
        self.busy_since = dict[WorkKind, float]()
        self.work = MemberWorkTracker(self.clock, data_directory=Path("/nonexistent"))
        if self.disk.prepared is not None and not self.disk.prepared.is_ready:
            self.disk.prepared = None

    def quarantine_if_data_replaced(self) -> None:
        """Ask the store and the peers for a missed restore, as `StaleDataGuard` does. Earlier releases ask no peer."""
        world = self.world
        disk = self.disk
        if not self.is_ours or not disk.token:
            return
        before = (disk.quarantined, disk.replaced_tokens)
        if world.can_reach_store(self.id):
            outdated = world.control.read_outdated_tokens()
            disk.quarantined |= disk.token in outdated
            disk.replaced_tokens = (disk.replaced_tokens - {disk.token}) | outdated
        if not self.is_released:
            peers = (one for one in world.machines.values() if one is not self and world.can_reach(self.id, one.id))
            descriptions = [(one.twin or one)._describe() for one in peers if one.is_ours]
            disk.quarantined |= any(shows_replacement(peer, disk.token) for peer in descriptions)
        if before != (disk.quarantined, disk.replaced_tokens):
            world.record_change()

    def check_if_situation_changed(self) -> None:
        """Repeat the check for a missed restore when a running `StaleDataGuard` would."""
        world = self.world
        reachable = world.list_visible_peers(self.id)
        situation = (self.disk.token, reachable, world.holder, world.can_reach_store(self.id))
        is_leader_away = bool(world.holder) and not world.are_in_contact(self.id, world.holder)
        if (is_leader_away or situation != self._checked_in) and self.is_awake and not self.is_released:
            self._checked_in = situation
            self.quarantine_if_data_replaced()

    def restart_etcd(self, *, takes: float = STARTS_IN) -> None:
        """Stop etcd, and start it again after `takes` seconds."""
        self.started_at = self.clock.now()
        self.ready_at = self.world.loop.time() + takes
        self.world.record_change()
        self.world.loop.call_at(self.ready_at, self.world.record_change)

    @contextmanager
    def track_work(self, kind: WorkKind) -> Iterator[None]:
        """Mark the machine as busy during the block, and make the start and end visible to leaders."""
        with self.work.track(kind):
            self.busy_since[kind] = self.world.loop.time()
            self.world.record_change()
            try:
                yield
            finally:
                self.busy_since.pop(kind, None)
                self.world.record_change()

    @property
    def is_released(self) -> bool:
        """True if the manager is of 0.8.0, which does not learn of a restore from its peers."""
        return self.id in self.world.elections.released

    @property
    def applies_entries(self) -> bool:
        """False while the disk keeps etcd from applying the raft log."""
        return self.disk_fault not in {"hung", "stuck"}

    def break_disk(self, fault: str) -> None:
        """Start or end a disk fault."""
        if self.applies_entries:
            self.disk_fault_at = self.world.loop.time()
        etcd = self.etcd
        self.last_known_leader = self.status(etcd).leader_id if etcd is not None else 0
        self.disk_fault = fault
        self.world.record_change()
        self.world.loop.call_later(STALLED_AFTER.total_seconds(), self.world.record_change)

    async def wait_for_disk(self) -> None:
        """Wait as a write to the disk does."""
        while self.disk_fault == "hung":  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(5)
        if self.disk_fault == "slow":
            await asyncio.sleep(SLOW_WRITE_TAKES)

    @property
    def is_awake(self) -> bool:
        """False while the machine is suspended."""
        return self.stands_still_until <= self.world.loop.time()

    @property
    def history(self) -> EtcdGeneration | None:
        """The cluster that the data on the disk belongs to, or None if there is no data."""
        return self.world.etcds.get(self.disk.key)

    @property
    def is_started(self) -> bool:
        """True if etcd gets as far as contacting the other members."""
        runs = self.up and not self.ends and not self.damaged and self.world.loop.time() >= self.ready_at
        # An etcd that starts on such a disk never gets as far as listening.
        return runs and (self.applies_entries or self.ready_at <= self.disk_fault_at)

    @property
    def is_removed(self) -> bool:
        """True if etcd exits because its cluster has removed it. A rolled-back member must first learn that."""
        found = self.history
        return found is not None and self.disk.member_id not in found.rows and not self.disk.is_rolled_back

    @property
    def etcd(self) -> EtcdGeneration | None:
        """The cluster that this machine's etcd currently runs in, or None if etcd is not running."""
        return self.history if self.is_started and not self.exit_reason and not self.is_removed else None

    # Request handlers

    def notify(self, view: m.LeadershipClaim, caller: str) -> m.LeadershipResponse:
        answer = self.leadership.handle_claim(view, caller=caller, healthy=self.world.list_visible_peers(self.id))
        if answer.accepted:
            self.world.invariants.check_accepted_epoch(self, view.epoch)
            self.disk.heard = max(self.disk.heard, view.epoch)
        return answer

    def _authorize(self, header: m.RequestHeader, caller: str, what: str) -> None:
        """Raise an error unless the caller is the leader and the machine accepts this request type."""
        if what == self.refuses:
            raise RefusedError(
                f"{what} always fails on this machine", code="refused-for-good", hint="repair that machine"
            )
        self.leadership.authorize(header, caller=caller)
        self.world.invariants.check_accepted_epoch(self, header.epoch)

    def build_member_info(self) -> m.MemberInfo:
        disk = self.disk
        state = None
        if disk.token and not self.damaged:
            cluster = m.EtcdCluster(token=disk.token, nodes=disk.nodes)
            state = m.EtcdState(cluster=cluster, etcd_version=disk.version, quarantined=disk.quarantined)
        return m.MemberInfo(
            cluster_name=NAME, node=make_etcd_node(self.id), state=state, disk_empty=not disk.token and not disk.trash
        )

    def describe(self) -> m.MemberDescription | None:
        """Return the member's description.

        The description is cached while nothing changes and the machine is idle.
        """
        if not self.is_ours:
            return None
        changes = self.world.changes
        revision = self.disk.revision
        if self._described is None or self._described[0] != changes or self._described[2].work:
            self._described = changes, revision, self._describe()
        elif self._described[1] != revision:
            cached = self._described[2]
            etcd = self.etcd
            status = self._live_status(etcd) if etcd else None
            current = replace(cached, etcd=status, data=self._report_data(), now=self.clock.now())
            self._described = changes, revision, current
        return self._described[2]

    def _describe(self) -> m.MemberDescription:
        disk = self.disk
        etcd = self.etcd
        prepared = disk.prepared
        last_exit = REMOVED if self.is_removed and not self.damaged else self.exit_reason
        if self.ends:
            last_exit = "exit status 1"
        report = None
        if prepared is not None:
            stats = m.PreparedRestore(
                revision=prepared.revision,
                keys=prepared.keys,
                tool="etcdutl",
                hash=zlib.crc32(prepared.backup.encode()) ^ prepared.lies,
                has_controllers=self.world.has_controllers,
                can_keep_latest=self.world.keeps_latest,
            )
            phase = m.RestorePhase.PREPARED if prepared.is_ready else m.RestorePhase.PREPARING
            report = m.RestoreReport(
                phase=phase,
                cluster_token=prepared.token,
                backup_name=prepared.backup,
                prepared=stats if prepared.is_ready else None,
            )
        return m.MemberDescription(
            peer_id=self.id,
            info=self.build_member_info(),
            capabilities=(m.CAPABILITY, m.WORK, *self.keep_capabilities),
            disk=m.DiskReport(
                has_state=bool(disk.token),
                data_tokens=(disk.token,) if disk.token else (),
                trash=tuple(disk.trash),
                free_bytes=10 << 30,
            ),
            process=m.ProcessReport(
                running=etcd is not None,
                started=self.started_at if etcd is not None else None,
                cluster_token=disk.token,
                quarantined=disk.quarantined,
                failures=3 if last_exit else 0,
                last_exit=last_exit,
            ),
            etcd=self._live_status(etcd) if etcd is not None else None,
            binaries=tuple(m.BinariesReport(version=v, directory="/opt") for v in self.world.versions),
            restore=report,
            hold=m.MemberBlockingReason(code="EM-M0-state-damaged", reason=self.damaged) if self.damaged else None,
            now=self.clock.now(),
            work=self.work.list_running() if self.busy_since else (),
            data=self._report_data(),
            replaced_tokens=() if self.is_released else tuple(disk.replaced_tokens),
        )

    def _report_data(self) -> DataReport | None:
        """Return what the manager reads from the member's files."""
        disk = self.disk
        if self.damaged or not disk.token:
            return None
        if self.history is None or not disk.member_id:
            return DataReport(is_missing=True)
        logged = disk.membership.removals[disk.purged_removals :]
        return DataReport(
            cluster_id=self.history.id,
            member_id=disk.member_id,
            revision=disk.revision,
            applied_index=disk.index,
            members=tuple(RecordedMember(id=r.id, name=r.name, peer_urls=r.urls) for r in disk.membership.rows),
            removed_ids=tuple(sorted(one.member_id for one in disk.membership.removals)),
            requested_removals=tuple(one.member_id for one in logged if not one.is_forced),
            forced_removals=tuple(one.member_id for one in logged if one.is_forced),
        )

    def _live_status(self, etcd: EtcdGeneration) -> m.LiveStatus:
        """Return what the manager reports."""
        status = to_live_status(self.status(etcd))
        stalled_for = 0.0 if self.applies_entries else self.world.loop.time() - self.disk_fault_at + 0.001
        return replace(status, progress=ReadProgress(is_confirmed=True, age=timedelta(seconds=stalled_for)))

    def status(self, etcd: EtcdGeneration) -> MemberStatus:
        """Return etcd's status, which stops changing if the disk hangs (see etcd's server/etcdserver/raft.go)."""
        leader, group = self.world.get_raft_group(etcd)
        leader_id = leader.disk.member_id if leader is not None and self.id in group else 0
        return MemberStatus(
            cluster_id=etcd.id,
            member_id=self.disk.member_id,
            version=self.disk.version,
            revision=self.disk.revision,
            leader_id=self.last_known_leader if self.disk_fault == "hung" else leader_id,
            # Terms are not counted, but a member that has missed an election is in an earlier one.
            raft_term=0 if self.disk_fault == "hung" else 1,
            raft_index=self.disk.revision,
            raft_applied_index=self.disk.revision,
            db_size_bytes=1 << 20,
            db_in_use_bytes=1 << 20,
            db_quota_bytes=8 << 30,
            is_learner=self.disk.member_id in etcd.rows and etcd.rows[self.disk.member_id].is_learner,
            storage_version="",
            downgrade_target="",
            errors=(),
        )

    def join(self, request: m.JoinRequest, header: m.RequestHeader, caller: str) -> None:
        self._authorize(header, caller, "join")
        now = self.clock.monotonic()
        disk = self.disk
        if request.phase is m.JoinPhase.CANCEL_PREPARE:
            self.preparation.cancel(request.cluster_token, now)
            return
        if disk.token == request.cluster_token and request.phase is not m.JoinPhase.PREPARE:
            return
        if self.damaged or disk.token:
            raise RefusedError(self.damaged or "etcd process already running", code="etcd-running")
        if request.phase is m.JoinPhase.PREPARE:
            self.preparation.reserve(request.cluster_token, now)
            return
        self.preparation.require_reserved(request.cluster_token, now)
        disk.token = request.cluster_token
        disk.nodes = request.nodes
        disk.version = request.etcd_version
        disk.revision = 1
        disk.quarantined = request.phase is m.JoinPhase.INITIAL_CLUSTER and not request.start_open
        self.world.start_empty_member(self, is_new_cluster=request.phase is m.JoinPhase.INITIAL_CLUSTER)
        self.restart_etcd()

    def reconfigure(self, request: m.ReconfigureRequest, header: m.RequestHeader, caller: str) -> None:
        self._authorize(header, caller, "reconfigure")
        disk = self.disk
        if not disk.token:
            raise RefusedError("cluster not running", code="no-cluster")
        before = (disk.quarantined, disk.version)
        disk.quarantined, disk.version = request.quarantined, request.set_etcd_version or disk.version
        if not disk.quarantined and disk.token in self.world.etcds:
            self.world.keeping.check_opening(self)
        if before[1] != disk.version:
            self.world.invariants.check_version_change(self, self.etcd)
        if before != (disk.quarantined, disk.version) or not self.is_ours:
            self.world.restart_member(self, why="version" if before[1] != disk.version else "quarantine")

    def stop_etcd(self, header: m.RequestHeader, caller: str) -> None:
        self._authorize(header, caller, "stop_etcd")
        if self.disk.prepared is not None:
            raise RefusedError("a restore is under way at this member", code="restore-under-way")
        self.world.invariants.check_discard(self, by=caller)
        self.world.invariants.check_member_stop(self)
        self.move_data_to_trash()

    def move_data_to_trash(self) -> None:
        """Move the member's current data to the trash."""
        disk = self.disk
        if disk.token:
            etcd = self.world.etcds[disk.key]
            disk.kept_from[disk.token] = disk.key
            disk.kept_reports[disk.token] = self._report_data()
            disk.trash.append(disk.token)
            disk.kept[disk.token] = (disk.revision, etcd.keys - (etcd.revision - disk.revision))
        disk.token = ""
        disk.branch = ""
        disk.membership = Membership()
        disk.purged_removals = 0
        disk.is_rolled_back = False
        disk.member_id = 0
        disk.quarantined = False
        disk.nodes = ()
        self.world.record_change()

    def describe_replaced(self, token: str) -> m.LogEnd:
        if token not in self.disk.kept:
            raise NotFoundError("the trash holds no such data", code="replaced-data-gone")
        data = self.disk.kept_reports[token]
        # The index is the revision here, which leaves out the changes of the membership.
        index = self.disk.kept[token][0]
        return m.LogEnd(term=1, index=index, data=data and replace(data, applied_index=index))

    async def take_backup(
        self,
        request: m.TakeBackupRequest,
        header: m.RequestHeader,
        caller: str,
        report: Callable[[m.OperationProgress], None] = lambda _: None,
    ) -> m.TakenBackup:
        self._authorize(header, caller, "take_backup")
        with self.track_work(WorkKind.BACKUP):
            if request.replaced_token:
                if request.replaced_token not in self.disk.kept:
                    raise NotFoundError("the trash holds no such data", code="replaced-data-gone")
                life = self.world.etcds[self.disk.kept_from[request.replaced_token]]
                revision, keys = self.disk.kept[request.replaced_token]
            elif self.disk.token not in self.world.etcds or (self.etcd is None and not request.from_disk):
                raise RefusedError("etcd not running", code="etcd-not-running")
            else:
                life = self.world.etcds[self.disk.key]
                revision = self.disk.revision
                keys = life.keys - (life.revision - revision)
            if self.is_full:
                raise RefusedError("there is no room for a copy", code="S10-no-room")
            await self.wait_for_disk()
            took = timedelta(seconds=self.world.backup_takes)
            minutes, seconds = divmod(took.total_seconds(), 60)
            for minute in range(int(minutes)):
                await asyncio.sleep(60)
                report(m.OperationProgress(stage="snapshot", done_bytes=minute + 1, total_bytes=int(minutes) + 1))
            await asyncio.sleep(seconds)
            return self.store_backup(life, revision, keys, request.reason, took=took)

    def store_backup(
        self, life: EtcdGeneration, revision: int, keys: int, reason: str, *, took: timedelta = timedelta()
    ) -> m.TakenBackup:
        now = self.clock.now() - took
        name = str(BackupName.for_time(now, self.world.next_id()))
        content = f"{life.id} {revision} {keys}".encode()
        store = self.world.open_store_for(self.id)
        store.write(f"{name}/{SNAPSHOT}", content)
        meta = BackupMeta(etcd_version=self.disk.version or "3.5.16", taken_at=now, spec=self.world.wanted)
        manifest = replace(
            _MANIFEST,
            taken_at=now,
            reason=reason,
            cluster_id=life.id,
            member_id=self.disk.member_id,
            revision=revision,
            keys=keys,
            gz_size_bytes=len(content),
            took_seconds=took.total_seconds(),
            checks=(VerificationRecord(checked_at=now, kind="capture"),),
        )
        try:
            CachingBackupStore(store).commit(name, meta, manifest)
        finally:
            # The backup also exists if only the store's response was lost.
            if self.world.store.exists(f"{name}/{META}"):
                self.world.record_backup(life.id)
        return m.TakenBackup(name=name, revision=revision, keys=keys, verified=True)

    async def prepare_restore(
        self, request: m.PrepareRestoreRequest, header: m.RequestHeader, caller: str
    ) -> m.PreparedRestore:
        self._authorize(header, caller, "prepare_restore")
        disk = self.disk
        with self.track_work(WorkKind.RESTORE):
            if disk.prepared is not None:
                if disk.prepared.token == request.cluster_token:
                    return m.PreparedRestore(revision=disk.prepared.revision)
                raise BusyError("another restore is prepared", code="restore-under-way")
            if disk.token == request.cluster_token:
                raise RefusedError("that cluster runs already", code="restore-token-in-use")
            if self.is_full:
                raise RefusedError("there is no room for a copy", code="S10-no-room")
            manifest = CachingBackupStore(self.world.open_store_for(self.id)).read_manifest(request.backup_name)
            if manifest is None:
                raise NotFoundError("no such backup", code="backup-not-found")
            prepared = disk.prepared = PreparedData(
                token=request.cluster_token,
                backup=request.backup_name,
                nodes=request.nodes,
                # etcd's restore tool bumps a database without writes from revision 0.
                revision=(manifest.revision if manifest.revision > 1 else 0) + request.bump_revision,
                keys=manifest.keys,
                version=request.etcd_version,
                lies=self.lies,
            )
            try:
                await self.wait_for_disk()
                # Each disk has a different speed.
                await asyncio.sleep(self.world.restore_takes * (0.6 + 0.2 * (ord(self.id[-1]) % 5)))
                if disk.prepared is not prepared:
                    raise RefusedError("the restore was aborted", code="restore-aborted")
                prepared.is_ready = True
            finally:
                if disk.prepared is prepared and not prepared.is_ready:
                    disk.prepared = None
        return m.PreparedRestore(revision=prepared.revision, keys=prepared.keys)

    async def commit_restore(self, token: str, header: m.RequestHeader, caller: str, *, quarantined: bool) -> str:
        self._authorize(header, caller, "commit_restore")
        prepared = self.disk.prepared
        if prepared is None or prepared.token != token:
            if self.disk.token == token:
                return ""
            raise NotFoundError(f"no restore is prepared for cluster {token}", code="restore-not-prepared")
        if not prepared.is_ready:
            raise RefusedError("the restore is being prepared", code="restore-not-prepared")
        await self.wait_for_disk()
        # Stopping etcd takes a random amount of time.
        await asyncio.sleep(self.world.random.random())
        if self.disk.prepared is not prepared:
            raise BusyError("it is being swapped in", code="member-busy")
        self.world.invariants.check_discard(self, by=caller)
        self.world.swap_in_restored_data(self, prepared, quarantined=quarantined)
        return self.disk.trash[-1] if self.disk.trash else ""

    async def keep_latest(self, request: KeepLatestRequest, header: m.RequestHeader, caller: str) -> KeptObjects:
        self._authorize(header, caller, "keep_latest")
        if request.is_rehearsal:
            return await self._rehearse(request)
        if self.etcd is None or not self.disk.quarantined or self.disk.token != request.cluster_token:
            raise TransientError("etcd does not run the restored data in quarantine", code="etcd-not-running")
        client = SimulatedEtcdClient(self.world, self.id, self.id, quarantined=True)
        writer = client._with_guard(ATTEMPT_KEY, request.attempt.encode())
        etcd = RestoredEtcd(cast("EtcdClient", writer), request.restored_revision)
        await etcd.open_backup()
        source = await self._read_latest_state(request)
        fitting = await self._find_fitting_step(request)
        batches = itertools.count()

        def before_batch() -> None:
            self.leadership.authorize(header, caller=caller)
            if self.fails_keeping and next(batches) == 2:
                raise RefusedError("the latest objects cannot be written", code="refused-for-good")

        revision = await etcd.write(list_writes(source), before_batch=before_batch)
        return replace(fitting, source=source, revision=revision)

    async def _rehearse(self, request: KeepLatestRequest) -> KeptObjects:
        prepared = self.disk.prepared
        if prepared is None or not prepared.is_ready or prepared.token != request.cluster_token or self.etcd is None:
            raise TransientError("etcd does not run beside the prepared data", code="etcd-not-running")
        await asyncio.sleep(self.world.restore_takes / 4)
        return await self._find_fitting_step(request)

    async def _find_fitting_step(self, request: KeepLatestRequest) -> KeptObjects:
        """Return the step that fits, or fail in the way in which the objects exceed the world's limit."""
        limit = self.world.keep_limit
        if request.step >= limit.step or (request.is_rehearsal and not limit.affects_rehearsal):
            return KeptObjects(step=request.step)
        match limit.kind:
            case "quota":
                return KeptObjects(step=limit.step, step_because="the objects exceed etcd's quota")
            case "bug":
                raise InvariantError("an object has an unexpected shape")
            case "time":
                await asyncio.sleep(15 * 60)
                return KeptObjects(step=request.step)
            case _:
                self.world.loop.call_soon(self.world.restart_manager, self.id)
                await asyncio.sleep(1)
                raise TransientError(f"{self.id} exited during the request", code="peer-unreachable")

    async def _read_latest_state(self, request: KeepLatestRequest) -> str:
        """Return the source of the latest state, after the time that reading it takes."""
        has_copy = request.replaced_token in self.disk.kept
        if has_copy:
            self.world.keeping.check_source(self.world.etcds[request.replaced_token])
        await asyncio.sleep(self.world.restore_takes / 4)
        if has_copy and request.is_copy_complete:
            return TRASH
        if not CachingBackupStore(self.world.open_store_for(self.id)).list():
            raise NotFoundError("the store has no backup", code="backup-not-found")
        return STORE

    async def defragment(self, header: m.RequestHeader, caller: str) -> None:
        self._authorize(header, caller, "defragment")
        with self.track_work(WorkKind.DEFRAGMENTATION):
            self.world.restart_member(self, why="defragmentation", takes=self.world.defragment_takes)
            await asyncio.sleep(self.world.defragment_takes)

    def abort_restore(self, token: str, header: m.RequestHeader, caller: str) -> None:
        self._authorize(header, caller, "abort_restore")
        if self.disk.prepared is not None and self.disk.prepared.token == token:
            self.disk.prepared = None
            self.world.record_change()


_MANIFEST = BackupManifest(
    cluster="sim",
    etcd_cluster=NAME,
    taken_at=START,
    reason="schedule",
    label="",
    server_version="3.5.16",
    cluster_id=1,
    member_id=1,
    members=(),
    raft_term=1,
    raft_index=1,
    gz_size_bytes=1,
    gz_sha256="",
    db_size_bytes=1,
    db_sha256="",
    revision=1,
    compacted_revision=0,
    keys=0,
    versions=0,
    leases=0,
    hash_kv=0,
    hash_compact_revision=0,
    took_seconds=0.0,
    checks=(),
)


class SimulatedPeerClient:
    """The part of `PeerClient` that a leader uses, connecting one simulated manager to another."""

    def __init__(self, world: SimulatedCluster, me: str, peer: str) -> None:
        self._world = world
        self._me = me
        self.id = peer

    async def _send_quick_request[T](self, answer: Callable[[SimulatedMachine], T], deadline: timedelta) -> T:
        if self._world.has_instant_link(self._me, self.id):
            return answer(self._responding_manager(self._world.machines[self.id]))
        return await self._world.send_quick_request(
            self._me, self.id, lambda one: answer(self._responding_manager(one)), deadline
        )

    async def _send_request[T](self, act: Callable[[SimulatedMachine], Awaitable[T]], deadline: timedelta) -> T:
        return await self._world.send_request(
            self._me, self.id, lambda one: act(self._responding_manager(one)), deadline
        )

    def _responding_manager(self, one: SimulatedMachine) -> SimulatedMachine:
        return one.twin if one.twin is not None and self._me != self.id else one

    async def notify_leadership(self, view: m.LeadershipClaim, *, deadline: timedelta) -> m.LeadershipResponse:
        return await self._send_quick_request(lambda one: one.notify(view, self._me), deadline)

    async def info(self, *, deadline: timedelta) -> m.MemberInfo:
        return await self._send_quick_request(lambda one: one.build_member_info(), deadline)

    async def describe(self, *, deadline: timedelta) -> m.MemberDescription | None:
        return await self._send_quick_request(lambda one: one.describe(), deadline)

    async def join(self, request: m.JoinRequest, header: m.RequestHeader, *, deadline: timedelta) -> None:
        await self._send_quick_request(lambda one: one.join(request, header, self._me), deadline)

    async def reconfigure(self, request: m.ReconfigureRequest, header: m.RequestHeader, *, deadline: timedelta) -> None:
        await self._send_quick_request(lambda one: one.reconfigure(request, header, self._me), deadline)

    async def stop_etcd(self, header: m.RequestHeader, *, deadline: timedelta) -> None:
        await self._send_quick_request(lambda one: one.stop_etcd(header, self._me), deadline)

    async def do_backup(self, storage: str, info: m.BackupInfo, header: m.RequestHeader, *, deadline: timedelta) -> str:
        request = m.TakeBackupRequest(storage=storage, info=info, reason="request")
        return (await self._send_request(lambda one: one.take_backup(request, header, self._me), deadline)).name

    async def take_backup(
        self,
        request: m.TakeBackupRequest,
        header: m.RequestHeader,
        *,
        deadline: timedelta,
        on_progress: Callable[[m.OperationProgress], None] = lambda _: None,
    ) -> m.TakenBackup:
        listeners = [on_progress]

        def report(progress: m.OperationProgress) -> None:
            for listener in listeners:
                listener(progress)

        try:
            return await self._send_request(lambda one: one.take_backup(request, header, self._me, report), deadline)
        finally:
            listeners.clear()  # The member may continue, but the stream has ended.

    async def describe_replaced(self, token: str, *, deadline: timedelta) -> m.LogEnd:
        return await self._send_quick_request(lambda one: one.describe_replaced(token), deadline)

    async def prepare_restore(
        self,
        request: m.PrepareRestoreRequest,
        header: m.RequestHeader,
        *,
        deadline: timedelta,
        on_progress: object = None,
    ) -> m.PreparedRestore:
        return await self._send_request(lambda one: one.prepare_restore(request, header, self._me), deadline)

    async def commit_restore(
        self, cluster_token: str, header: m.RequestHeader, *, deadline: timedelta, quarantined: bool = False
    ) -> str:
        return await self._send_request(
            lambda one: one.commit_restore(cluster_token, header, self._me, quarantined=quarantined), deadline
        )

    async def keep_latest(
        self, request: KeepLatestRequest, header: m.RequestHeader, *, deadline: timedelta
    ) -> KeptObjects:
        """Send the request, and classify its errors as `PeerClient` does."""
        with self._world.keeping.watch_attempt(self._me, self.id, request):
            try:
                return await self._send_request(lambda one: one.keep_latest(request, header, self._me), deadline)
            except (DeadlineError, TransientError) as error:
                if error.code == "deadline":
                    raise DeadlineError(str(error), code=TIMEOUT_CODE) from error
                if error.code == "peer-unreachable":
                    raise NoResultError(str(error)) from error
                raise

    async def defragment(self, header: m.RequestHeader, *, deadline: timedelta) -> None:
        await self._send_request(lambda one: one.defragment(header, self._me), deadline)

    async def abort_restore(self, cluster_token: str, header: m.RequestHeader, *, deadline: timedelta) -> None:
        await self._send_quick_request(lambda one: one.abort_restore(cluster_token, header, self._me), deadline)


class SimulatedEtcdClient:
    """The part of `EtcdClient` that a leader uses, connected to one simulated member."""

    def __init__(self, world: SimulatedCluster, me: str, peer: str, *, quarantined: bool = False) -> None:
        self._world = world
        self._me = me
        self._peer = peer
        self._quarantined = quarantined
        self._guards: dict[bytes, bytes] = {}

    def _with_guard(self, key: bytes, value: bytes) -> SimulatedEtcdClient:
        guarded = copy.copy(self)
        guarded._guards = {key: value}
        return guarded

    async def _send_request[T](self, act: Callable[[SimulatedMachine, EtcdGeneration], T], deadline: timedelta) -> T:
        def ask(one: SimulatedMachine) -> T:
            if one.etcd is None:
                raise TransientError(f"etcd of {self._peer} does not answer", code="etcd-unreachable")
            return act(one, one.etcd)

        return await self._world.send_quick_request(self._me, self._peer, ask, deadline)

    async def _send_quorum_request[T](
        self, act: Callable[[EtcdGeneration, frozenset[str]], T], deadline: timedelta
    ) -> T:
        """Run a request that needs a quorum, and a member that applies the raft log."""
        member = self._world.machines[self._peer]
        if member.disk_fault and member.etcd is not None:
            takes = SLOW_WRITE_TAKES if member.applies_entries else float("inf")
            await asyncio.sleep(min(takes, deadline.total_seconds()))
            if takes > deadline.total_seconds():
                raise DeadlineError(f"etcd of {self._peer} timed out", code="etcd-deadline")

        def ask(one: SimulatedMachine, etcd: EtcdGeneration) -> T:
            leader, group = self._world.get_raft_group(etcd)
            if leader is None or one.id not in group:
                raise TransientError("etcdserver: no leader", code="etcd-no-leader")
            return act(etcd, group)

        return await self._send_request(ask, deadline)

    async def _change_membership(
        self, act: Callable[[EtcdGeneration, frozenset[str]], None], deadline: timedelta
    ) -> None:
        def change(etcd: EtcdGeneration, group: frozenset[str]) -> None:
            act(etcd, group)
            self._world.invariants.check_membership_epoch(self._me)
            self._world.commit_membership(etcd, group)

        await self._send_quorum_request(change, deadline)

    async def status(self, *, deadline: timedelta = timedelta(seconds=5)) -> MemberStatus:
        return await self._send_request(lambda one, etcd: one.status(etcd), deadline)

    async def members(self, *, linearizable: bool = False, deadline: timedelta = timedelta(seconds=5)) -> MemberList:
        def rows(etcd: EtcdGeneration, _: frozenset[str]) -> MemberList:
            listed = tuple(
                Member(
                    id=r.id,
                    name=r.name,
                    peer_urls=r.urls,
                    client_urls=(f"https://{r.name}:4001",) if r.has_run else (),
                    is_learner=r.is_learner,
                )
                for r in etcd.rows.values()
            )
            return MemberList(cluster_id=etcd.id, members=listed)

        return await self._send_quorum_request(rows, deadline)

    async def add_learner(self, peer_urls: Sequence[str], *, deadline: timedelta) -> None:
        def add(etcd: EtcdGeneration, group: frozenset[str]) -> None:
            if any(set(r.urls) & set(peer_urls) for r in etcd.rows.values()):
                raise ConflictError("member exists", code="etcd-member-exists")
            if any(r.is_learner for r in etcd.rows.values()):
                raise ConflictError("too many learner members in cluster", code="etcd-too-many-learners")
            connected = group - self._world.machines[self._peer].inactive_peers
            if any(not r.is_learner and r.name not in connected for r in etcd.rows.values()):
                raise TransientError("etcdserver: unhealthy cluster", code="etcd-unhealthy-cluster")
            self._world.invariants.check_member_addition(self._me)
            number = self._world.next_id()
            etcd.rows[number] = MemberEntry(number, "", tuple(peer_urls), is_learner=True)

        await self._change_membership(add, deadline)

    async def promote(self, member_id: int, *, deadline: timedelta) -> None:
        def promote(etcd: EtcdGeneration, group: frozenset[str]) -> None:
            row = etcd.rows.get(member_id)
            if row is None:
                raise NotFoundError("member not found", code="etcd-member-not-found")
            if not row.is_learner:  # ErrMemberNotLearner in etcd's server/etcdserver/api/membership/cluster.go
                raise ConflictError("can only promote a learner member", code="etcd-not-a-learner")
            if row.name not in group:
                raise TransientError("learner not ready", code="etcd-learner-not-ready")
            row.is_learner = False

        await self._change_membership(promote, deadline)

    async def remove(self, member_id: int, *, deadline: timedelta) -> None:
        def remove(etcd: EtcdGeneration, group: frozenset[str]) -> None:
            row = etcd.rows.get(member_id)
            if row is None:
                raise NotFoundError("member not found", code="etcd-member-not-found")
            self._world.invariants.check_member_removal(self._me, etcd, row, group)
            if row.name == self._peer:
                # A real etcd stops when it applies its own removal, and may fail the request with "server stopped".
                self._world.invariants.record_violation(f"a member was asked to remove itself: {row.name}")
            voters = [r for r in etcd.rows.values() if not r.is_learner]
            connected = group - self._world.machines[self._peer].inactive_peers
            active = sum(1 for r in voters if r.name in connected)
            if (
                not row.is_learner
                and row.name in connected
                and active - 1 < quorum_size(len(voters))
                and len(voters) > 1
                and active < len(voters)
            ):
                raise TransientError("etcdserver: unhealthy cluster", code="etcd-unhealthy-cluster")
            etcd.remove(Removal(member_id=member_id))

        await self._change_membership(remove, deadline)

    async def update(self, member_id: int, peer_urls: Sequence[str], *, deadline: timedelta) -> None:
        def update(etcd: EtcdGeneration, _: frozenset[str]) -> None:
            if member_id not in etcd.rows:
                raise NotFoundError("member not found", code="etcd-member-not-found")
            etcd.rows[member_id].urls = tuple(peer_urls)

        await self._change_membership(update, deadline)

    async def move_leader(self, member_id: int, *, deadline: timedelta) -> None:
        """Transfer the leadership, which needs only the leader's raft loop."""

        def move(one: SimulatedMachine, etcd: EtcdGeneration) -> None:
            leader, group = self._world.get_raft_group(etcd)
            if leader is not one:
                raise ConflictError("etcdserver: not leader", code="etcd-not-leader")
            row = etcd.rows.get(member_id)
            if row is None or row.name not in group or row.is_learner:
                raise TransientError("etcdserver: bad leader transferee", code="etcd-bad-transferee")
            etcd.raft_leader = row.name
            self._world.record_change()

        await self._send_request(move, deadline)

    async def hash_kv(self, *, revision: int = 0, deadline: timedelta = timedelta(seconds=30)) -> HashKV:
        def read(one: SimulatedMachine, etcd: EtcdGeneration) -> HashKV:
            self._world.invariants.record_hash_comparison()
            at = revision or one.disk.revision
            if at > one.disk.revision:
                raise TransientError("required revision is a future revision", code="etcd-future-revision")
            content = f"{etcd.find_writer(at)} {at}".encode()
            return HashKV(hash=zlib.crc32(content) ^ one.lies, revision=at, compact_revision=1)

        return await self._send_request(read, deadline)

    async def read_page(
        self,
        start: bytes = b"",
        *,
        range_end: bytes = b"",
        revision: int = 0,
        deadline: timedelta = timedelta(seconds=30),
        **_: object,
    ) -> RangePage:
        """Return the objects of a restore. The simulation only counts all other keys."""

        def read(one: SimulatedMachine, etcd: EtcdGeneration) -> RangePage:
            found: dict[bytes, KeyValue] = {}
            if etcd.objects is not None:
                is_backup = revision == etcd.objects.restored_revision
                found = etcd.objects.read_backup() if is_backup else etcd.objects.current
            keys = tuple(found[key] for key in sorted(found) if start <= key < range_end)
            return RangePage(keys=keys, revision=one.disk.revision, more=False, count=len(keys))

        return await self._send_request(read, deadline)

    async def read_revision(self, *, deadline: timedelta) -> int:
        return await self._send_quorum_request(lambda etcd, _: etcd.revision, deadline)

    async def put(self, key: bytes, value: bytes, *, deadline: timedelta) -> None:
        await self._write([make_key_value(key, value, 0)], [], deadline)

    async def delete(self, key: bytes, *, deadline: timedelta) -> None:
        if key == _ABSENT_KEY:
            await self._send_quorum_request(lambda _etcd, _group: None, deadline)
        else:
            await self._write([], [key], deadline)

    async def write_transaction(
        self, puts: Sequence[KeyValue], deletes: Sequence[bytes], *, deadline: timedelta
    ) -> None:
        await asyncio.sleep(BATCH_TAKES)
        await self._write(puts, deletes, deadline)

    async def _write(self, puts: Sequence[KeyValue], deletes: Sequence[bytes], deadline: timedelta) -> None:
        def write(etcd: EtcdGeneration, group: frozenset[str]) -> None:
            objects = etcd.objects
            if objects is None or self._world.machines[self._peer].disk.quarantined != self._quarantined:
                raise TransientError(f"etcd of {self._peer} does not listen on this port", code="etcd-unreachable")
            if any(objects.values.get(key) != value for key, value in self._guards.items()):
                raise ConflictError("a later writer has taken over", code="etcd-writer-fenced")
            if not puts and not objects.current.keys() & set(deletes):
                return
            if {*deletes, *(one.key for one in puts)} != {ATTEMPT_KEY}:
                self._world.keeping.check_write(objects)
            self._world.commit_write(etcd, group)
            objects.current |= {one.key: make_key_value(one.key, one.value, etcd.revision) for one in puts}
            for key in deletes:
                objects.current.pop(key, None)

        await self._send_quorum_request(write, deadline)

    async def count(self, *, revision: int = 0, deadline: timedelta = timedelta(seconds=30)) -> int:
        return await self._send_quorum_request(
            lambda etcd, _: etcd.keys - (etcd.revision - (revision or etcd.revision)), deadline
        )

    async def compact(self, revision: int, *, physical: bool, deadline: timedelta) -> None:
        await self._send_quorum_request(lambda _etcd, _group: None, deadline)

    async def defragment(self, *, deadline: timedelta) -> None:
        async def work(one: SimulatedMachine) -> None:
            self._world.restart_member(one, why="defragmentation", takes=self._world.defragment_takes)
            await asyncio.sleep(self._world.defragment_takes)

        await self._world.send_request(self._me, self._peer, work, deadline)

    async def disarm(self, alarm: RaisedAlarm, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        await self._send_quorum_request(lambda _etcd, _group: None, deadline)

    async def grant(self, seconds: int, *, deadline: timedelta = CALL_TIMEOUT) -> int:
        return await self._send_quorum_request(lambda _etcd, _group: 1, deadline)

    async def revoke(self, lease: int, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        def log(etcd: EtcdGeneration, _: frozenset[str]) -> None:
            etcd.ends_with_removal = False

        await self._send_quorum_request(log, deadline)
