"""Build the cluster view from the peers, etcd's member list, the control store and the backups.

Observation is read-only and makes no decisions. Every request has a deadline and the peers are queried concurrently, so
an unresponsive peer costs one timeout and is reported as absent. If the store cannot be read, there is no view. If a
peer or etcd is unreachable, the view records that.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache

from agents.errors import AgentError, none_on_error
from agents.values.counts import count_of
from agents.values.versions import Version, try_parse_version
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.leader.dependencies import LeaderDependencies
from etcdmanager.daemon.leader.state.backup_stats import find_latest_backups
from etcdmanager.daemon.leader.state.control_reader import ControlReader, ControlState
from etcdmanager.daemon.leader.state.executed_commands import was_executed
from etcdmanager.daemon.leader.state.histories import mark_other_histories
from etcdmanager.daemon.leader.state.maintenance import DEFAULT_MAINTENANCE, MaintenancePolicy
from etcdmanager.daemon.leader.state.memory import LeaderMemory
from etcdmanager.daemon.leader.state.view import (
    MAX_CLOCK_SKEW,
    AbsentPeer,
    BackupPolicy,
    ClusterView,
    DataDirState,
    DuplicatePeer,
    MemberProbe,
    ObservedBackup,
    ObservedPeer,
    QueuedRestore,
    find_majority_token,
    get_minor_version_if_upgrading,
)
from etcdmanager.etcd.log_line import find_exit_reason
from etcdmanager.etcd.responses import Alarm, Member
from etcdmanager.peering.health import to_live_status
from etcdmanager.peering.health_probe import ProgressMonitor
from etcdmanager.peering.kept import KEEPS_CONTROLLERS, KEEPS_PROTECTIONS
from etcdmanager.peering.messages import EtcdCluster, EtcdState, MemberDescription, MemberInfo, RestorePhase
from etcdmanager.stored.backups.formats.restorable import DataVersion
from etcdmanager.stored.backups.storage.details import read_data_version
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.control.store import ControlStoreView, QueuedCommand

log = logging.getLogger(__name__)

#: Timeout for the Describe RPC. A peer responds from memory plus one local call, so even one second is slow, and a
#: timeout reveals a suspended machine.
DESCRIBE_TIMEOUT = timedelta(seconds=3)
#: Timeout for reading etcd's member list. The read is linearizable, so it needs a round trip between members or fails
#: after etcd's own timeout.
MEMBER_LIST_TIMEOUT = timedelta(seconds=2)

#: Time for which a member must have been out of service before the leader probes its etcd directly. No decision needs
#: the result earlier. The exception is a member whose manager reports an empty disk, which is probed immediately. That
#: manager may be a duplicate while the real member runs elsewhere, and the member is replaced one minute after it stops
#: responding.
PROBE_AFTER = timedelta(seconds=20)
PROBE_TIMEOUT = timedelta(seconds=2)

#: Member error codes which mean that the disk has data that the state file does not account for (see
#: `etcdmanager.daemon.member.step`).
_UNEXPLAINED_DATA_CODES = ("EM-M0", "EM-M1", "EM-M2", "EM-M6")

#: Time after which a search for expired backups is repeated if it failed, or if its result has not been used.
_SEARCH_LIFETIME = timedelta(minutes=5)

_Peers = tuple[tuple[ObservedPeer, ...], tuple[AbsentPeer, ...]]


class ClusterObserver:
    """Builder of the `ClusterView`. Each manager has one and uses it only while it is the leader."""

    def __init__(
        self,
        around: LeaderDependencies,
        *,
        retention: RetentionPolicy,
        policy: BackupPolicy,
        static_spec: ClusterSpec | None = None,
        upkeep: MaintenancePolicy = DEFAULT_MAINTENANCE,
    ) -> None:
        """Initialize the observer.

        `static_spec` overrides the spec in the control store, as in upstream's static mode.
        """
        self._dependencies = around
        self._control = ControlReader(around, static_spec=static_spec)
        self._retention = retention
        self._policy = policy
        self._maintenance = upkeep
        #: Unreachable peers that are no longer part of the cluster. The set is kept across elections, because it cannot
        #: be recomputed without a quorum.
        self._departed: frozenset[str] = frozenset()
        #: The progress of the members whose managers do not measure it, by peer ID, with the start time of that etcd.
        self._progress: dict[str, tuple[datetime | None, ProgressMonitor]] = {}
        #: The last member ID of each name, for the peers that cannot report their own.
        self._listed_ids: dict[str, int] = {}

    async def observe(
        self, memory: LeaderMemory, *, epoch: int, now: datetime, store_away: bool = False
    ) -> ClusterView:
        """Return a view of the cluster's current state.

        If `store_away` is True, the store is not read and its last known contents are used instead. If
        `memory.is_idle` is True, the store's contents may come from a cache, and `memory.is_view_cached` is then set.

        Raises:
            AgentError: If the store cannot be read.
            TransientError: If `store_away` is True and the store has never been read.
        """
        was_idle = memory.is_idle
        memory.is_idle = False
        read_store = (
            self._control.get_last_state
            if store_away
            else lambda: self._control.read_state(now, epoch=epoch, is_idle=was_idle)
        )
        described, stored, now = await self._read_peers_and_store(read_store, memory, now)
        loop = asyncio.get_running_loop()
        described_at = loop.time()
        if memory.watched is None and not store_away:
            memory.inherit_health_record(await asyncio.to_thread(self._control.read_health_record))
        memory.is_view_cached = stored.is_cached and not store_away
        if was_idle and not stored.is_cached:  # The doorbell has rung, perhaps because a command changed the backups.
            memory.invalidate_backup_listing()
        documents = stored.documents
        (peers, absent), control = _combine(described, stored.control, memory, now)
        versions = {} if store_away else await self._read_backups(memory, control, now, has_marker=documents.marker)
        is_blank = not (store_away or documents.marker or documents.formation or memory.backups)
        has_copies = is_blank and await asyncio.to_thread(self._has_copies)
        memory.backups_in_use = frozenset(queued.command.backup for queued in control.commands)
        # Listing the backups can take minutes in a slow store. No rule may act on a member's health from then.
        # The view keeps its time, or each backup and hash comparison would be too old for the change that it precedes.
        seen_at = now
        if (waited := timedelta(seconds=loop.time() - described_at)) > DESCRIBE_TIMEOUT:
            seen_at += waited
            (peers, absent), control = _combine(
                await self._describe_all_peers(memory, seen_at), control, memory, seen_at
            )
        members = await self._read_member_list(peers)
        peers = self._record_members(members, peers, memory, seen_at)
        self._departed = _find_departed_peers(self._departed, absent, members, documents.spec)
        absent = tuple(absent_peer for absent_peer in absent if absent_peer.id not in self._departed)
        # If a restore is pending, probe unhealthy members immediately, because the leader must know which members the
        # restore will replace before it starts.
        is_restore_pending = _is_restore_pending(control)
        probes = await self._probe_unhealthy_members(
            members or (), peers, memory, seen_at, after=timedelta(0) if is_restore_pending else PROBE_AFTER
        )
        memory.record_probe_responses((probe.member_id for probe in probes if probe.answers_at), seen_at)
        if members is None and is_restore_pending:
            probes = await self._probe_blank_peers(peers)
        queue = tuple(
            replace(queued, backup_version=versions.get(queued.command.backup)) if queued.claim is None else queued
            for queued in _build_restore_queue(control)
        )
        view = ClusterView(
            cluster_name=self._dependencies.cluster_name,
            now=now,
            epoch=epoch,
            peers=peers,
            absent=absent,
            members=members,
            spec=documents.spec,
            spec_problem=documents.spec_problem,
            is_spec_unreadable=documents.is_spec_unreadable,
            marker=documents.marker,
            has_copies=has_copies,
            formation=documents.formation,
            queue=queue,
            requests=tuple(r for r in control.requests if r.id not in memory.answered),
            member_requests=tuple(r for r in control.member_requests if r.id not in memory.answered),
            backups=memory.backups,
            expired_backups=() if memory.is_search_due(now) else memory.expired,
            policy=self._policy,
            troubles=tuple(memory.troubles[rule] for rule in sorted(memory.troubles)),
            restored_at=control.restored_at,
            incarnations=control.incarnations,
            stored_at=memory.stored_at,
            behind=_compute_clock_lag(control, now),
            is_backing_up=memory.is_backing_up,
            running_backup=memory.running_backup,
            last_backup=max(memory.taken.values(), default=None),
            not_serving_since=tuple(sorted(memory.unhealthy.items())),
            unhealthy_since=tuple(sorted(memory.get_unresponsive_since().items())),
            probes=probes,
            twins=tuple(
                DuplicatePeer(id=i, endpoints=t)
                for i in self._dependencies.group.list_peer_ids()
                if (t := self._dependencies.group.list_duplicate_endpoints(i))
            ),
            store_away=store_away,
            pause=control.pause,
        )
        version = await self._query_cluster_version(view)
        previous = memory.maintenance
        previous = replace(previous, policy=self._maintenance, cluster_version=version, since=previous.since or now)
        maintenance = previous.with_revision_sample(
            now, max((p.etcd.revision for p in view.serving_peers if p.etcd is not None), default=0)
        )
        corrupt = any(raised.alarm is Alarm.CORRUPT for raised in view.alarms)
        memory.maintenance = (
            maintenance
            if members is None
            else maintenance.drop_removed_members([m.id for m in members], corrupt=corrupt)
        )
        return replace(
            view,
            maintenance=memory.maintenance,
            held_for=memory.measure_hold(view, self._dependencies.me),
            keep_progress=tuple(sorted(memory.keep_progress.items())),
        )

    def _record_members(
        self, members: Sequence[Member] | None, peers: Sequence[ObservedPeer], memory: LeaderMemory, now: datetime
    ) -> tuple[ObservedPeer, ...]:
        """Record the members' health and IDs, and return the peers with the ID that each was last listed under."""
        if members is not None:
            serving = [p.etcd.member_id for p in peers if p.is_serving and p.etcd is not None]
            memory.record_member_health(serving, [m.id for m in members], now)
            self._listed_ids |= {member.name: member.id for member in members}
        return tuple(
            replace(peer, last_listed_id=peer.last_listed_id or self._listed_ids.get(peer.node.name, 0))
            for peer in peers
        )

    async def _read_peers_and_store(
        self, read_store: Callable[[], ControlState], memory: LeaderMemory, now: datetime
    ) -> tuple[_Peers, ControlState, datetime]:
        """Return the peers, the control store's contents, and the time at which the peers were queried.

        The peers are queried again after a slow read of the store, because their first responses are outdated by then.
        """
        loop = asyncio.get_running_loop()
        started = loop.time()

        async def describe() -> tuple[_Peers, float]:
            return await self._describe_all_peers(memory, now), loop.time()

        (described, described_at), stored = await asyncio.gather(describe(), asyncio.to_thread(read_store))
        if loop.time() - described_at <= DESCRIBE_TIMEOUT.total_seconds():
            return described, stored, now
        later = now + timedelta(seconds=loop.time() - started)
        return await self._describe_all_peers(memory, later), stored, later

    async def _read_backups(
        self, memory: LeaderMemory, control: ControlStoreView, now: datetime, *, has_marker: bool
    ) -> dict[str, DataVersion | None]:
        """Refresh the backup listing if necessary, and return the version of each backup that awaits its restore."""
        # Forming a cluster or starting a restore requires a fresh backup listing. A restore in progress does not, and
        # listing a large store is slow while clients may be waiting.
        is_idle = has_marker and not control.commands and not control.requests and not control.member_requests
        is_restoring = any(queued.claim is not None and not queued.is_finished for queued in control.commands)
        if not ((is_idle or is_restoring) and memory.is_backup_listing_fresh(now)):
            await asyncio.to_thread(self._refresh_backup_listing, memory, control, now)
        if not _is_restore_pending(control):
            return {}
        waiting = {queued.command.backup for queued in _build_restore_queue(control) if queued.claim is None}
        listed = [backup.name for backup in memory.backups if backup.name in waiting]
        return await asyncio.to_thread(lambda: {name: self._read_backup_version(name) for name in listed})

    def _has_copies(self) -> bool:
        # A secondary store that cannot be read must not keep a new cluster from forming.
        return bool(none_on_error(AgentError, self._dependencies.has_copies))

    def _read_backup_version(self, name: str) -> DataVersion | None:
        # One unreadable backup must not cost the leader its view. The restore reports the error later.
        return none_on_error(AgentError, lambda: read_data_version(self._dependencies.backups, name))

    async def _query_cluster_version(self, view: ClusterView) -> Version | None:
        """Return etcd's cluster version if a rule needs it, and None otherwise.

        Over gRPC, etcd reports this version only in the response to a downgrade validation, which requires 3.5 or
        later.
        """
        members = get_minor_version_if_upgrading(view)
        serving = [p for p in view.configured_peers if p.is_serving]
        if members is None or not serving:
            return None
        client = self._dependencies.etcds.get_client(serving[0].node, quarantined=serving[0].quarantined)
        for above in (0, 1):
            # `members` is the minor version that all members run. etcd's cluster version is either the same or, until
            # etcd has updated it, one minor version lower. Try both.
            try:
                version_text = await client.validate_downgrade(
                    f"{members.major}.{members.minor - above - 1}.0", deadline=MEMBER_LIST_TIMEOUT
                )
            except AgentError as error:
                log.debug("failed to read the cluster version from %s: %s", serving[0].id, error)
                continue
            return Version.parse(version_text)
        return None

    async def _probe_unhealthy_members(
        self,
        members: Sequence[Member],
        peers: Sequence[ObservedPeer],
        memory: LeaderMemory,
        now: datetime,
        *,
        after: timedelta,
    ) -> tuple[MemberProbe, ...]:
        """Connect directly to the etcd of each member that no manager reports as serving.

        The member may be running anyway, if the manager that responds under its name is a duplicate with an empty disk.
        """
        displaced = {p.node.name for p in peers if p.holds is not DataDirState.CLUSTER}
        since = memory.unhealthy
        silent = [m for m in members if m.id in since and (now - since[m.id] >= after or m.name in displaced)]
        return tuple(await asyncio.gather(*(self._probe_member(member, peers) for member in silent))) if silent else ()

    async def _probe_blank_peers(self, peers: Sequence[ObservedPeer]) -> tuple[MemberProbe, ...]:
        """Check whether an etcd is running under the name of each peer that reports an empty disk.

        Such a peer may be a duplicate manager that responds in place of a healthy member's manager. The cluster would
        then wrongly appear to have lost quorum.
        """
        supposed = [
            Member(id=0, name=p.node.name, peer_urls=p.node.peer_urls, client_urls=(), is_learner=False)
            for p in peers
            if p.is_blank
        ]
        return tuple(await asyncio.gather(*(self._probe_member(member, ()) for member in supposed)))

    async def _probe_member(self, member: Member, peers: Sequence[ObservedPeer]) -> MemberProbe:
        node = next((p.node for p in peers if p.node.name == member.name), None)
        addresses = self._dependencies.group.list_addresses(member.name)
        responding_url = await self._dependencies.etcds.probe_member(member, node, addresses, deadline=PROBE_TIMEOUT)
        return MemberProbe(member_id=member.id, name=member.name, answers_at=responding_url)

    async def _describe_all_peers(self, memory: LeaderMemory, now: datetime) -> _Peers:
        ids = self._dependencies.group.list_peer_ids()
        results = await asyncio.gather(*(self._describe_peer(peer_id) for peer_id in ids))
        peers = []
        absent = []
        for peer_id, result in zip(ids, results, strict=True):
            if isinstance(result, ObservedPeer):
                memory.record_peer_present(peer_id)
                peers.append(result)
            else:
                absent.append(memory.record_peer_absent(peer_id, result, now))
        return tuple(peers), tuple(absent)

    async def _describe_peer(self, peer_id: str) -> ObservedPeer | str:
        """Return a peer's reported state, or the reason why it is unreachable.

        A peer that gossip already reports as unreachable is not queried, because the request would only time out.
        """
        if silence := self._dependencies.group.describe_unreachability(peer_id):
            return silence
        connection = self._dependencies.group.get_connection(peer_id)
        if connection is None:
            return "no address is known for this peer"
        try:
            description = await connection.describe(deadline=DESCRIBE_TIMEOUT)
            if description is None:
                peer = await self._add_etcd_status(
                    peer_from_info(peer_id, await connection.info(deadline=DESCRIBE_TIMEOUT))
                )
            else:
                peer = peer_from_description(description)
        except AgentError as error:
            return str(error)
        return await self._add_progress(peer)

    async def _add_progress(self, peer: ObservedPeer) -> ObservedPeer:
        """Measure the progress of a peer's etcd if its manager is upstream's, which does not report it."""
        if peer.etcd is None or peer.etcd.progress is not None:
            self._progress.pop(peer.id, None)
            return peer
        if peer.id not in self._progress or self._progress[peer.id][0] != peer.started_at:
            self._progress[peer.id] = (peer.started_at, ProgressMonitor())
        _, monitor = self._progress[peer.id]
        try:
            client = self._dependencies.etcds.get_client(peer.node, quarantined=peer.quarantined)
        except AgentError as error:
            log.debug("cannot measure the progress of %s: %s", peer.id, error)
            return peer
        progress = await monitor.measure(client, peer.etcd, may_write=not peer.quarantined)
        return replace(peer, etcd=replace(peer.etcd, progress=progress))

    async def _add_etcd_status(self, peer: ObservedPeer) -> ObservedPeer:
        """Add the etcd status to a peer that runs upstream's manager, which does not report that status itself."""
        if peer.holds is not DataDirState.CLUSTER:
            return peer
        try:
            status = await self._dependencies.etcds.get_client(peer.node, quarantined=peer.quarantined).status(
                deadline=MEMBER_LIST_TIMEOUT
            )
        except AgentError as error:
            log.debug("etcd on %s does not respond: %s", peer.id, error)
            return peer
        return replace(peer, etcd=to_live_status(status))

    async def _read_member_list(self, peers: Sequence[ObservedPeer]) -> tuple[Member, ...] | None:
        """Return the member list that a quorum agrees on, or None if no member can provide it.

        The raft leader is queried first.
        """
        configured = tuple(p for p in peers if p.holds is DataDirState.CLUSTER)
        if not configured:
            return None
        token = find_majority_token(configured)
        candidates = [p for p in configured if p.cluster_token == token and p.is_serving and p.etcd is not None]
        candidates.sort(key=lambda p: (p.etcd is None or p.etcd.leader_id != p.etcd.member_id, p.id))
        for peer in candidates[:3]:
            try:
                client = self._dependencies.etcds.get_client(peer.node, quarantined=peer.quarantined)
                response = await client.members(linearizable=True, deadline=MEMBER_LIST_TIMEOUT)
            except AgentError as error:
                log.debug("failed to read etcd's member list from %s: %s", peer.id, error)
                continue
            return tuple(sorted(response.members, key=lambda m: m.id))
        return None

    def _refresh_backup_listing(self, memory: LeaderMemory, control: ControlStoreView, now: datetime) -> None:
        listed = self._dependencies.backups.list()
        memory.backups = tuple(
            ObservedBackup(name=b.text, taken_at=b.taken_at, dated_ahead=b.dated_ahead) for b in listed
        )
        memory.stored_at = max((b.modified for b in listed), default=None)
        memory.forget_unlisted_backups({b.text for b in listed}, now)
        if all(queued.claim is None for queued in control.commands):
            # Reading the backup statistics takes time, so skip that while a restore is in progress. If a restore is
            # only queued, the backup rules still need the statistics.
            until = now + MAX_CLOCK_SKEW
            behind = _compute_clock_lag(control, now)
            last = find_latest_backups(
                self._dependencies.backups, listed, taken=memory.taken, until=until, behind=behind
            )
            memory.maintenance = replace(memory.maintenance, backups=last)
        memory.backups_seen = now

    async def search_expired_backups(self, memory: LeaderMemory, now: Callable[[], datetime]) -> None:
        """Update `memory.expired`. This lists the whole store twice, so no reconcile pass may wait for it."""
        backups = self._dependencies.backups
        memory.expired = ()
        delay = _SEARCH_LIFETIME
        try:
            orphans = await asyncio.to_thread(backups.find_orphans)
            expired = await asyncio.to_thread(
                backups.find_expired, now(), self._retention, protected=memory.backups_in_use
            )
        except AgentError as error:
            log.warning("failed to search for expired backups, will retry: %s", error)
        else:
            memory.expired = (*orphans, *expired)
            delay = _SEARCH_LIFETIME if memory.expired else self._policy.cleanup_interval
        memory.search_at = now() + delay


def _combine(
    described: _Peers, control: ControlStoreView, memory: LeaderMemory, now: datetime
) -> tuple[_Peers, ControlStoreView]:
    """Mark the peers whose data is not the cluster's, and drop the commands that the peers show to be executed."""
    responding, absent = described
    marked = [mark_if_replaced(peer, control.replaced) for peer in responding]
    peers, memory.outvoted = mark_other_histories(marked, memory.outvoted, now)
    return (peers, absent), replace(control, commands=_select_pending_commands(control, peers, handled=memory.answered))


def _is_restore_pending(control: ControlStoreView) -> bool:
    return any(queued.claim is None and not queued.is_finished for queued in control.commands)


def _find_departed_peers(
    before: frozenset[str], absent: Sequence[AbsentPeer], members: Sequence[Member] | None, spec: ClusterSpec | None
) -> frozenset[str]:
    """Return the unreachable peers that have left the cluster, so that they are not reported or waited for.

    A peer has left if a quorum agrees on a complete member list that does not contain it. That covers peers that were
    removed, replaced or declared lost in a restore, even if `--peers` still names them. A peer stops counting as
    departed as soon as it responds or appears in the member list.
    """
    silent = frozenset(absent_peer.id for absent_peer in absent)
    if members is None:
        return before & silent
    # A member that has never started has no name yet, and could be any peer.
    is_complete = spec is not None and len(members) >= spec.member_count and all(member.name for member in members)
    return (silent if is_complete else before & silent) - {member.name for member in members}


def _compute_clock_lag(control: ControlStoreView, now: datetime) -> timedelta:
    """Return how far the local clock lags the store's clock, or zero if it does not lag."""
    return max(control.written_at - now, timedelta()) if control.written_at is not None else timedelta()


def peer_from_description(described: MemberDescription) -> ObservedPeer:
    """Convert a manager's description of its member to the `ObservedPeer` that the rules use. No I/O."""
    holds = _classify_data_dir(described)
    process = described.process
    restore = described.restore
    state = described.info.state if holds is DataDirState.CLUSTER and described.info.state is not None else EtcdState()
    cluster = state.cluster or EtcdCluster(token="")
    own = cluster.find_node(described.peer_id)
    settled = bool(cluster.token) and (process.cluster_token, process.quarantined) == (cluster.token, state.quarantined)
    prepared = restore if restore is not None and restore.phase is RestorePhase.PREPARED else None
    return ObservedPeer(
        id=described.peer_id,
        node=described.info.node,
        holds=holds,
        cluster_token=cluster.token,
        quarantined=state.quarantined,
        exposed=process.running and not process.quarantined,
        started_at=process.started,
        etcd_version=state.etcd_version,
        versions=_parse_versions(tuple([binary.version for binary in described.binaries])),
        etcd=described.etcd if settled else None,
        prepared_token=prepared.cluster_token if prepared is not None else "",
        prepared=prepared.prepared if prepared is not None else None,
        swapping_in=restore.cluster_token if restore is not None and restore.phase is RestorePhase.COMMITTING else "",
        trash=described.disk.trash,
        problem=_describe_member_problem(described),
        state_peer_urls=own.peer_urls if own is not None else (),
        disk_free_bytes=described.disk.free_bytes if described.disk.total_bytes else None,
        disk_latency=described.disk_latency,
        manager_version=described.manager_version,
        data=described.data,
        last_listed_id=_find_logged_member_id(process.last_log_lines) if process.failures else 0,
        hold=described.hold,
        inspection=described.inspection,
        address=described.address,
        peer_cas=described.peer_cas,
        exits=process.failures,
        work=described.work,
        unresponsive_for=process.unresponsive_for,
        fresh_api_server=process.fresh_api_server,
        is_outdated=KEEPS_CONTROLLERS not in described.capabilities,
        can_keep_protections=KEEPS_PROTECTIONS in described.capabilities,
    )


def _find_logged_member_id(lines: Sequence[str]) -> int:
    """Return the ID in the last lines of an etcd that exited, or 0. Its data files may be unreadable."""
    match = re.search(r'"local-member-id":"([0-9a-f]{1,16})"', "".join(lines))
    return int(match[1], 16) if match else 0


def _classify_data_dir(described: MemberDescription) -> DataDirState:
    if described.hold is not None and described.hold.code.startswith(_UNEXPLAINED_DATA_CODES):
        return DataDirState.DAMAGED
    if described.info.state is not None and described.info.state.cluster is not None:
        return DataDirState.CLUSTER
    is_empty = described.info.disk_empty and not described.disk.data_tokens and not described.disk.trash
    return DataDirState.EMPTY if is_empty else DataDirState.REMAINS


def mark_if_replaced(peer: ObservedPeer, replaced: Collection[str]) -> ObservedPeer:
    """Return the peer, marked as having data that a restore replaced if its cluster token is in `replaced`.

    No I/O.
    """
    is_replaced = peer.holds is DataDirState.CLUSTER and peer.cluster_token in replaced
    return replace(peer, holds=DataDirState.REPLACED) if is_replaced else peer


def peer_from_info(peer_id: str, info: MemberInfo) -> ObservedPeer:
    """Convert an upstream manager's `MemberInfo` to an `ObservedPeer`.

    Upstream reports neither its binaries nor the live etcd status, so the result has neither. No I/O.
    """
    peer = peer_from_description(MemberDescription(peer_id=peer_id, info=info))
    is_exposed = peer.holds is DataDirState.CLUSTER and not peer.quarantined
    return replace(peer, exposed=is_exposed, state_peer_urls=(), is_ours=False, is_outdated=False)


def _describe_member_problem(described: MemberDescription) -> str:
    """Return the reason why a member is not in its desired state, or "" if there is no problem."""
    if described.hold is not None:
        return f"{described.hold.reason} ({described.hold.code})"
    process = described.process
    if process.failures and process.last_exit:
        last = find_exit_reason(process.last_log_lines)[:200]
        return f"etcd exited {count_of(process.failures, 'time')}: {process.last_exit}{'; ' + last if last else ''}"
    return ""


@lru_cache(maxsize=64)  # Each peer reports the same versions in every observation.
def _parse_versions(texts: tuple[str, ...]) -> tuple[Version, ...]:
    """Parse and sort the versions. Invalid ones are skipped, because a spec cannot require them."""
    return tuple(sorted({version for text in texts if (version := try_parse_version(text)) is not None}))


def _select_pending_commands(
    control: ControlStoreView, peers: Sequence[ObservedPeer], *, handled: Collection[str]
) -> tuple[QueuedCommand, ...]:
    """Return the commands to execute or to delete. `handled` names those that this leader has tried to delete."""
    configured = tuple(peer for peer in peers if peer.holds is DataDirState.CLUSTER)
    token = find_majority_token(configured)
    commands = (replace(q, receipt=q.receipt or was_executed(q, control, live_token=token)) for q in control.commands)
    return tuple(q for q in commands if not q.is_finished or q.command.name not in handled)


def _build_restore_queue(control: ControlStoreView) -> tuple[QueuedRestore, ...]:
    """Return the queued restore commands, with their progress records (claims) and options."""
    return tuple(
        QueuedRestore(
            command=q.command,
            claim=q.claim.document if q.claim is not None else None,
            done=q.is_finished,
            gone=q.request.gone if q.request is not None else (),
            keep_beyond=q.request.keep_beyond if q.request is not None else None,
            not_after=q.request.not_after if q.request is not None else None,
            supersedes=q.request.supersedes if q.request is not None else "",
            # Upstream's tools write no request, and cannot ask for an exact restore.
            keep_latest=q.request is None or q.request.keep_latest,
        )
        for q in control.commands
    )
