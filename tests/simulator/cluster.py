"""A simulated cluster that runs the real election and leader loop against simulated machines, network and raft.

The safety invariants are checked by `InvariantChecker`.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from random import Random
from typing import Any, cast

from agents.errors import AgentError, DeadlineError, TransientError
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.election.elector import Leadership
from etcdmanager.daemon.leader.actions import Action, PassPointOfNoReturn
from etcdmanager.daemon.leader.dependencies import EtcdConnections, KnownManagers, LeaderDependencies
from etcdmanager.daemon.leader.execution.executor import ActionExecutor
from etcdmanager.daemon.leader.execution.member_calls import ActionContext
from etcdmanager.daemon.leader.loop import IDLE_INTERVAL, LeaderLoop
from etcdmanager.daemon.leader.state.observe import ClusterObserver
from etcdmanager.daemon.leader.state.view import BackupPolicy
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.peering import messages as m
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from tests.simulator.elections import SimulatedElections
from tests.simulator.histories import Histories
from tests.simulator.invariants import InvariantChecker
from tests.simulator.kept_objects import KeepChecker, KeepLimit, RestoredObjects
from tests.simulator.machines import (
    NAME,
    STARTS_IN,
    EtcdGeneration,
    PreparedData,
    SimulatedEtcdClient,
    SimulatedMachine,
    SimulatedPeerClient,
    make_etcd_node,
)
from tests.simulator.membership import MemberEntry
from tests.simulator.simulated_store import CachingBackupStore, CachingControlStore, SimulatedBucket, SimulatedStore
from tests.simulator.virtual_time import START, VirtualLoop

#: Seconds within which gRPC's keepalive detects a dead connection (see peering.client).
_KEEPALIVE_TIMEOUT = 15.0
#: Seconds between client writes, and between checks for a new leader.
_TICK_INTERVAL = 2.0
#: Lower and upper bound, in seconds, on the time between reconcile passes while nothing changes. A change triggers a
#: pass at once. Otherwise the wait grows with the time since the last change, which barely delays the rules because
#: their timeouts are minutes long.
_PASS_INTERVAL_BOUNDS = (20.0, 240.0)
#: Seconds between the reconcile passes of an idle leader.
_IDLE_SECONDS = IDLE_INTERVAL.total_seconds()


class _SimulatedPeerGroup(KnownManagers):
    """The peers as one machine's manager sees them."""

    def __init__(self, world: SimulatedCluster, me: str) -> None:
        self._world = world
        self._me = me

    def list_peer_ids(self) -> tuple[str, ...]:
        return self._world.names

    def get_peer_info(self, peer_id: str) -> m.PeerInfo | None:
        return self._world.machines[peer_id].info if self._world.are_in_contact(self._me, peer_id) else None

    def describe_unreachability(self, peer_id: str) -> str:
        return "" if self._world.are_in_contact(self._me, peer_id) else "silent"

    def list_addresses(self, peer_id: str) -> tuple[str, ...]:
        return (f"{peer_id}:3996",)

    def list_duplicate_endpoints(self, peer_id: str) -> tuple[str, ...]:
        return ()

    def get_connection(self, peer_id: str) -> Any:
        return SimulatedPeerClient(self._world, self._me, peer_id)


class _SimulatedEtcdConnections(EtcdConnections):
    """One machine's clients for all etcd members."""

    def __init__(self, world: SimulatedCluster, me: str) -> None:
        self._world = world
        self._me = me

    def get_client(self, node: Any, *, quarantined: bool) -> Any:
        return SimulatedEtcdClient(self._world, self._me, node.name, quarantined=quarantined)

    async def probe_member(self, member: Any, node: Any, addresses: Any, *, deadline: timedelta) -> str:
        for one in self._world.machines.values():
            is_target = one.disk.member_id == member.id if member.id else one.id == member.name
            if is_target and one.etcd is not None and self._world.can_reach(self._me, one.id):
                return f"https://{one.id}:4001"
        return ""


class _MonitoredExecutor(ActionExecutor):
    """An executor that notifies the world before it executes each action."""

    def __init__(self, world: SimulatedCluster, me: str, around: LeaderDependencies) -> None:
        super().__init__(around, now=world.machines[me].clock.now)
        self._world = world
        self._me = me

    async def execute(self, order: ActionContext) -> None:
        order.authority.require_valid()
        self._world.on_action_start(self._me, order.action)
        await super().execute(order)


class SimulatedCluster:
    """The complete state of one simulation. Every machine has all etcd `versions` installed."""

    #: True if the backups are those of a Kubernetes cluster.
    has_controllers = False
    #: True if the backups have Kubernetes objects, and operators want restores to keep their latest state.
    keeps_latest = False
    keep_limit = KeepLimit()

    def __init__(self, names: str, *, wanted: int, seed: int, go: str = "") -> None:  # noqa: PLR0915 - one per field
        self.loop = VirtualLoop()
        self.random = Random(seed)
        self.versions = ("3.5.16", "3.5.17")
        self.wanted = ClusterSpec(member_count=wanted, etcd_version="3.5.16")
        self.bucket = SimulatedBucket(
            now=lambda: START + timedelta(seconds=self.loop.time()),
            on_delete=self._on_store_delete,
            on_write=self._on_store_write,
        )
        self.etcds: dict[str, EtcdGeneration] = {}
        self.histories = Histories(self)
        self.store_away: set[str] = set()
        self.store_trouble = ""
        #: The seconds that each store request takes, by machine. Other machines get their responses at once.
        self.store_delays: dict[str, float] = {}
        #: Directed (source, target) links that are cut, and links that lose, duplicate and delay requests.
        self.cuts: set[tuple[str, str]] = set()
        self.noisy: set[tuple[str, str]] = set()
        self.backup_takes = 1.0
        self.restore_takes = 2.0
        self.defragment_takes = 2.0
        self.backups_taken = 0
        self.acked = 0
        #: Tokens of the restored clusters that are allowed to lose newer writes.
        self._may_replace: set[str] = set()
        self.invariants = InvariantChecker(self)
        self.keeping = KeepChecker(self)
        #: The restore commands that an operator has deleted.
        self.unqueued: set[str] = set()
        self.broken = self.invariants.broken
        #: Duration of an operator's pause, in seconds.
        self.pauses_last = 600.0
        #: Members that an operator asked to replace or remove.
        self.given_up: set[str] = set()
        #: A pending fault as (n, callback). The callback fires during the leader's nth action from now.
        self.ambush: tuple[int, Callable[[], None]] | None = None
        #: True if all disks were lost at once and no cluster has been created or restored since.
        self.disaster = False
        #: Machines that are permanently lost.
        self.gone: set[str] = set()
        self.is_busy = True
        self.fault_at = -100.0
        self.rounds = 0
        #: Number of etcd restarts that leaders have caused.
        self.restarted = 0
        self.told: list[str] = []
        self._numbers = itertools.count(1)
        self._raft: dict[str, tuple[SimulatedMachine | None, frozenset[str]]] = {}
        self._serving: list[EtcdGeneration] | None = None
        #: Number of state changes that a leader could observe. The store has its own counter.
        self.changes = 0
        #: For each leader, the state that it last observed and the time at which it first observed that state.
        self._seen: dict[str, tuple[object, float]] = {}
        self.names = tuple(sorted(f"etcd-{letter}" for letter in names))
        self._in_sight: dict[str, tuple[m.PeerInfo, ...]] = {}
        self.machines: dict[str, SimulatedMachine] = {}
        for letter in names:
            self.machines[f"etcd-{letter}"] = SimulatedMachine(self, f"etcd-{letter}", is_ours=letter not in go)
        #: The store as operators see it. It never fails, because operators retry.
        self.store = SimulatedStore(self.bucket, lambda: "")
        self.control = CachingControlStore(self.store)
        self.leaders: dict[str, tuple[LeaderLoop, Leadership]] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        # With the longer time, the lock record has its long lifetime before the election is paused.
        self.elections = SimulatedElections(self, settles_in=20.0 if seed % 4 == 1 else 4.0)

    @property
    def holder(self) -> str:
        """The manager that most recently had the leader lease, or "" if none has had it."""
        return self.elections.last_leader

    # Services for the simulated components

    def next_id(self) -> int:
        return next(self._numbers)

    def record_change(self) -> None:
        """Record a state change that a leader could observe.

        Client writes and the passing of time do not count as changes.
        """
        self.changes += 1
        self._raft.clear()
        self._in_sight.clear()
        self._serving = None
        self.histories.settle()

    def can_reach(self, one: str, other: str) -> bool:
        """Return whether requests from `one` reach `other`."""
        return one == other or ((one, other) not in self.cuts and self.machines[one].up and self.machines[other].up)

    def are_in_contact(self, one: str, other: str) -> bool:
        """Return whether `other` is up and the two machines are connected in at least one direction."""
        return self.machines[other].up and (self.can_reach(one, other) or self.can_reach(other, one))

    def list_visible_peers(self, me: str) -> tuple[m.PeerInfo, ...]:
        found = self._in_sight.get(me)
        if found is None:
            found = self._in_sight[me] = tuple(
                self.machines[name].info for name in self.names if self.are_in_contact(me, name)
            )
        return found

    def can_reach_store(self, name: str) -> bool:
        machine = self.machines[name]
        return (
            machine.up
            and name not in self.store_away
            and self.store_trouble != "away"
            and self.loop.time() >= machine.stands_still_until
        )

    def open_store_for(self, name: str) -> SimulatedStore:
        def trouble() -> str:
            if name in self.store_delays and self.loop.is_in_blocking_job:
                self.loop.block_for(self.store_delays[name])
            if not self.can_reach_store(name):
                return "away"
            if self.store_trouble == "lossy":
                return self.random.choice(("", "", "", "away", "lost"))
            return self.store_trouble

        def is_well() -> bool:
            return not self.store_trouble and name not in self.store_delays and self.can_reach_store(name)

        return SimulatedStore(self.bucket, trouble, is_well=is_well)

    def overload_store(self, seconds: float, names: Iterable[str]) -> None:
        """Make each store request of the given machines take `seconds`."""
        self.store_delays |= dict.fromkeys(names, seconds)
        self.loop.jobs_block = True
        self.elections.disturb()

    def has_instant_link(self, me: str, peer: str) -> bool:
        """Return whether a request from `me` reaches `peer` without delay."""
        return (
            (me, peer) not in self.noisy
            and self.machines[me].stands_still_until <= self.loop.time()
            and self.can_reach(me, peer)
        )

    async def send_quick_request[T](
        self, me: str, peer: str, answer: Callable[[SimulatedMachine], T], deadline: timedelta
    ) -> T:
        """Deliver a request from `me` to `peer` whose handler returns immediately."""
        if self.has_instant_link(me, peer):
            return answer(self.machines[peer])

        async def act(one: SimulatedMachine) -> T:
            return answer(one)

        return await self.send_request(me, peer, act, deadline)

    async def send_request[T](
        self, me: str, peer: str, act: Callable[[SimulatedMachine], Awaitable[T]], deadline: timedelta
    ) -> T:
        """Deliver a request from `me` to `peer`. On a noisy link, it may be lost, duplicated or delayed."""
        caller = self.machines[me]
        if caller.stands_still_until > self.loop.time():
            await asyncio.sleep(caller.stands_still_until - self.loop.time())
        if not self.can_reach(me, peer):
            raise TransientError(f"{peer} cannot be reached", code="peer-unreachable")
        one = self.machines[peer]
        if (me, peer) in self.noisy:
            await self._inject_network_fault(act, one, min(deadline.total_seconds(), _KEEPALIVE_TIMEOUT))
        work = self.loop.create_task(act(one))
        one.tasks.add(work)
        work.add_done_callback(one.tasks.discard)
        try:
            async with asyncio.timeout(deadline.total_seconds()):
                done = cast("T", await asyncio.shield(work))
        except TimeoutError as error:
            self._abandon_request(work)
            raise DeadlineError(f"request to {peer} timed out", code="deadline") from error
        except asyncio.CancelledError:
            current_task = asyncio.current_task()
            if work.cancelled() and current_task is not None and not current_task.cancelling():
                raise TransientError(f"{peer} exited during the request", code="peer-unreachable") from None
            self._abandon_request(work)
            raise
        if not one.up:
            raise TransientError(f"{peer} is gone", code="peer-unreachable")
        return done

    def _abandon_request(self, work: asyncio.Task[Any]) -> None:
        """Randomly cancel an abandoned request or let it finish.

        A dead caller sends no cancellation, and work in a thread cannot be interrupted.
        """
        if self.random.random() < 0.5:
            work.cancel()
        elif not work.done():
            self.loop.create_task(self._run_ignoring_errors(work))

    async def _inject_network_fault(
        self, act: Callable[[SimulatedMachine], Awaitable[object]], one: SimulatedMachine, deadline: float
    ) -> None:
        """Randomly lose a request or its response, or deliver it late or twice. Return if delivery should proceed."""
        roll = self.random.random()
        if roll < 0.25:
            self.invariants.record_delayed_request(by=deadline)
        if roll < 0.15:
            await asyncio.sleep(deadline)
            raise DeadlineError(f"{one.id} did not respond", code="deadline")
        if roll < 0.25:
            self.loop.create_task(self._deliver_late(act, one, deadline * self.random.random() * 2))
            await asyncio.sleep(deadline)
            raise DeadlineError(f"the response from {one.id} was lost", code="deadline")
        if roll < 0.3:
            await act(one)

    async def _deliver_late(
        self, act: Callable[[SimulatedMachine], Awaitable[object]], one: SimulatedMachine, pause: float
    ) -> None:
        manager = one.leadership
        await asyncio.sleep(pause)
        self.invariants.record_delayed_request(by=0)
        if one.up and one.leadership is manager:  # A manager restart closes the connection and drops the request.
            await self._run_ignoring_errors(act(one))

    async def _run_ignoring_errors(self, work: Awaitable[object]) -> None:
        """Run a request to completion and discard its result or error."""
        with suppress(AgentError):
            await work

    # Raft

    def get_raft_group(self, etcd: EtcdGeneration) -> tuple[SimulatedMachine | None, frozenset[str]]:
        """Return the raft leader and the members in its group, or (None, empty) if there is no quorum.

        Every member of the group has all writes.
        """
        found = self._raft.get(etcd.key)
        if found is None:
            found = self._raft[etcd.key] = self._elect(etcd)
        return found

    def _elect(self, etcd: EtcdGeneration) -> tuple[SimulatedMachine | None, frozenset[str]]:
        running = [one for one in self.machines.values() if one.etcd is etcd and one.disk_fault != "hung"]
        running = [one for one in running if one.disk.member_id in etcd.rows]
        voters = [one for one in running if not etcd.rows[one.disk.member_id].is_learner]
        needed = quorum_size(sum(1 for row in etcd.rows.values() if not row.is_learner))
        for one in sorted(voters, key=lambda v: (-v.disk.revision, v.id != etcd.raft_leader, v.id)):
            group = [
                other for other in running if self.can_reach(one.id, other.id) and self.can_reach(other.id, one.id)
            ]
            if sum(1 for other in group if other in voters) < needed:
                continue
            if one.disk.index < etcd.index and any(other.disk.is_rolled_back for other in group):
                continue  # Such a leader would start another history, which `Histories` decides.
            if one.disk.revision < etcd.revision and not self.disaster:
                self.broken.append(
                    f"acknowledged writes were lost: {one.id} became raft leader at revision {one.disk.revision}, "
                    f"but revision {etcd.revision} was written"
                )
                etcd.revision = one.disk.revision
            etcd.raft_leader = one.id
            membership = etcd.membership
            for other in group:
                other.disk.revision = etcd.revision
                other.disk.membership = membership
                other.disk.is_rolled_back = False
            return one, frozenset(other.id for other in group)
        return None, frozenset()

    def list_serving_clusters(self) -> list[EtcdGeneration]:
        """Return the clusters to which clients can write."""
        if self._serving is None:
            groups = ((etcd, self.get_raft_group(etcd)[1]) for etcd in self.etcds.values())
            self._serving = [
                etcd for etcd, group in groups if any(not self.machines[name].disk.quarantined for name in group)
            ]
        return self._serving

    def write(self) -> None:
        """Simulate a client that writes one key to each cluster that accepts writes."""
        for etcd in self.invariants.check_serving_clusters():
            self.commit_write(etcd, self.get_raft_group(etcd)[1])
            self.acked, etcd.written_at = etcd.keys, self.loop.time()

    def commit_write(self, etcd: EtcdGeneration, group: frozenset[str]) -> None:
        """Append one write to the raft logs of the members in `group`."""
        etcd.revision += 1
        etcd.keys += 1
        etcd.ends_with_removal = False
        for name in group:
            self.machines[name].disk.revision = etcd.revision

    def commit_membership(self, etcd: EtcdGeneration, group: frozenset[str]) -> None:
        """Append a change of `etcd.rows` to the raft logs of the members in `group`."""
        etcd.changes += 1
        for name in group:
            disk = self.machines[name].disk
            # The others may disconnect a removed member before it learns of the commit. Here, every second one learns.
            if disk.member_id in etcd.rows or disk.member_id % 2:
                disk.membership = etcd.membership
        self.record_change()

    # Effects of leader actions

    def start_empty_member(self, machine: SimulatedMachine, *, is_new_cluster: bool) -> None:
        """Start a member without data, either as a founding member or as the learner that was added for it."""
        disk = machine.disk
        etcd = self._find_cluster_to_join(machine)
        if etcd is None and is_new_cluster:
            if self.acked and (not self.disaster or self.control.is_created() or CachingBackupStore(self.store).list()):
                self.broken.append("a new cluster was created although the previous one had acknowledged writes")
            self.acked = 0
            self.disaster = False
            rows = {n: MemberEntry(n, node.name, node.peer_urls) for node in disk.nodes if (n := self.next_id())}
            etcd = self.etcds[disk.token] = EtcdGeneration(disk.token, self.next_id(), rows)
        if etcd is None:
            return
        named = next((r for r in etcd.rows.values() if r.name == machine.id), None)
        unnamed = next(
            (r for r in etcd.rows.values() if not r.name and r.urls == make_etcd_node(machine.id).peer_urls), None
        )
        if is_new_cluster and named is not None:
            if named.has_run and etcd.revision > 1 and not self.disaster:
                self.broken.append(f"{machine.id} votes under its old member ID without its raft log")
            disk.member_id = named.id
            disk.membership = etcd.founders
            named.has_run = True
        elif unnamed is not None:
            unnamed.name, unnamed.has_run, disk.member_id, disk.revision = machine.id, True, unnamed.id, 0
            disk.branch = etcd.branch
            disk.purged_removals = len(etcd.removals)  # A learner starts from a snapshot of the database.

    def _find_cluster_to_join(self, machine: SimulatedMachine) -> EtcdGeneration | None:
        """Return the history that last added a learner for the machine, or else the first one with its token."""
        added = {
            row.id: etcd
            for etcd in self.etcds.values()
            for row in etcd.rows.values()
            if etcd.token == machine.disk.token and not row.name and row.urls == make_etcd_node(machine.id).peer_urls
        }
        return added[max(added)] if added else machine.history

    def restart_member(self, machine: SimulatedMachine, *, why: str, takes: float = STARTS_IN) -> None:
        """Restart a member's etcd on behalf of a leader."""
        self.restarted += 1
        self.invariants.check_member_restart(machine, machine.etcd, why=why)
        machine.restart_etcd(takes=takes)

    def swap_in_restored_data(self, machine: SimulatedMachine, prepared: PreparedData, *, quarantined: bool) -> None:
        """Replace a member's data with the prepared restore data."""
        if prepared.token not in self.etcds:
            self.invariants.check_first_swap(prepared, by=self.holder or machine.id)
            rows = {
                n: MemberEntry(n, node.name, node.peer_urls, has_run=True)
                for node in prepared.nodes
                if (n := self.next_id())
            }
            self.etcds[prepared.token] = EtcdGeneration(
                prepared.token, self.next_id(), rows, revision=prepared.revision, keys=prepared.keys
            )
            if self.disaster or self._may_lose_writes(prepared):
                self._may_replace.add(prepared.token)
            self.disaster = False
        if not any(one.disk.token == prepared.token for one in self.machines.values()):
            self._start_from_backup(self.etcds[prepared.token], prepared)
        if prepared.token in self._may_replace:
            self.acked = min(self.acked, self.etcds[prepared.token].keys)
        machine.move_data_to_trash()
        etcd = self.etcds[prepared.token]
        disk = machine.disk
        disk.token = prepared.token
        disk.nodes = prepared.nodes
        disk.version = prepared.version
        disk.revision = prepared.revision
        disk.member_id = next((r.id for r in etcd.founders.rows if r.name == machine.id), 0)
        disk.membership = etcd.founders
        disk.prepared = None
        disk.quarantined = quarantined
        if not disk.quarantined:
            self.keeping.check_opening(machine)
        machine.restart_etcd()

    def _start_from_backup(self, etcd: EtcdGeneration, prepared: PreparedData) -> None:
        """Give a restored cluster the backup's data, at its first start or after the loss of all its disks."""
        claim = self.invariants.find_claim(etcd.token)
        etcd.revision = prepared.revision
        etcd.keys = prepared.keys
        etcd.objects = RestoredObjects(prepared.revision, keeps_latest=claim is not None and claim.keeps_latest)

    def _may_lose_writes(self, prepared: PreparedData) -> bool:
        """Return whether a restore may lose newer writes.

        It may if the operator agreed, or if no running member could have reported those writes.
        """
        claim = self.invariants.find_claim(prepared.token)
        request = self.control.read_restore_request(claim.command) if claim is not None else None
        if claim is not None and (request is None or request.keep_beyond is None):
            return True
        old = [one for one in self.machines.values() if one.disk.token not in {"", prepared.token}]
        # An upstream manager reports nothing about its etcd, and a removed member has no etcd.
        silent = (
            one.ends or one.damaged or one.twin is not None or (not one.is_ours and one.etcd is None)
            for one in old
            if one.up
        )
        return all(silent)

    def record_backup(self, life: int) -> None:
        """Count a stored backup of the cluster whose ID is `life`."""
        self.backups_taken += 1
        self.invariants.check_backup_rate(life)

    def _on_store_delete(self, key: str) -> None:
        self.invariants.check_store_delete(key)

    def _on_store_write(self, key: str) -> None:
        self.invariants.check_store_write(key)

    def repair_store(self) -> None:
        """Clear all store faults."""
        self.invariants.record_store_recovery()
        self.store_away.clear()
        self.store_delays.clear()
        self.loop.jobs_block = False
        self.store_trouble = ""
        self.loop.threads_take = 0.0

    def empty_store(self) -> None:
        """Delete everything in the store, including the leader lock, and rewrite the spec as kops does."""
        self.bucket.clear()
        self.invariants.record_store_emptied()
        self.elections.empty_store()
        self.control.write_spec(self.wanted)

    def on_action_start(self, me: str, action: Action) -> None:
        """Check the invariants for a starting action, and schedule the pending fault if it is due."""
        self.invariants.check_action_start(me, action)
        if isinstance(action, PassPointOfNoReturn):
            self.keeping.fenced_at.setdefault(action.claim.token, self.loop.time())
        if self.ambush is not None:
            left, strike = self.ambush
            self.ambush = (left - 1, strike) if left > 1 else None
            if left <= 1:
                # Fire the fault while the action is running.
                self.loop.call_later(self.random.random(), strike)

    # Managers

    def start_manager(self, name: str) -> None:
        """Start the manager on a machine."""
        machine = self.machines[name]
        if not machine.is_ours:
            return
        store = self.open_store_for(name)
        lock = self.elections.start(name)
        dependencies = LeaderDependencies(
            cluster_name=NAME,
            me=name,
            group=_SimulatedPeerGroup(self, name),
            etcds=_SimulatedEtcdConnections(self, name),
            control=CachingControlStore(store),
            backups=CachingBackupStore(store),
        )
        observer = ClusterObserver(
            dependencies, retention=RetentionPolicy(), policy=BackupPolicy(interval=timedelta(minutes=15))
        )
        executor = _MonitoredExecutor(self, name, dependencies)
        loop = LeaderLoop(
            dependencies, lock, observer, executor, now=machine.clock.now, elapsed=machine.clock.monotonic
        )
        self.leaders[name] = (loop, lock)

    def kill_manager(self, name: str) -> None:
        """Kill a manager and cancel all of its running work."""
        self.elections.kill(name)
        task = self._tasks.pop(name, None)
        if task is not None:
            task.cancel()
        for work in tuple(self.machines[name].tasks):
            work.cancel()
        if name in self.leaders:
            self.leaders.pop(name)[0].cancel_tasks()

    def restart_manager(self, name: str) -> None:
        """Kill a manager and start it again, as the kernel and systemd do if it runs out of memory."""
        if name not in self.leaders:
            return
        self.fault_at = self.loop.time()
        self.elections.disturb()
        self.kill_manager(name)
        self.machines[name].reset_manager()
        self.machines[name].quarantine_if_data_replaced()
        self.start_manager(name)
        self.record_change()

    async def run_for(self, seconds: float, *, hurry: float = 1.0) -> None:
        """Advance the simulation by `seconds`. `hurry` stretches the idle intervals to make it faster."""
        end = self.loop.time() + seconds
        while self.loop.time() < end and not self.broken:
            self.elections.pause_if_settled()
            for name, (loop, _) in self.leaders.items():
                self.machines[name].check_if_situation_changed()
                task = self._tasks.get(name)
                if (task is None or task.done()) and (loop.news.leading or name == self.holder):
                    self._tasks[name] = self.loop.create_task(self._run_leader_pass(name, hurry))
            if self.is_busy:
                self.write()
            else:
                self.invariants.check_serving_clusters()
            self.broken += [f"the leader loop crashed: {problem}" for problem in self.loop.problems[:1]]
            await asyncio.sleep(min(_TICK_INTERVAL * hurry, end - self.loop.time()))

    async def _run_leader_pass(self, name: str, hurry: float) -> None:
        """Run one reconcile pass of a leader, then wait until the next one is due.

        Passes are skipped while nothing changes, because they would reach the same decision.
        """
        self.rounds += 1
        loop, lock = self.leaders[name]
        started = self.loop.time()
        seen = self._state_fingerprint(lock)
        before, since = self._seen.get(name, (None, started))
        since = since if before == seen else started
        self._seen[name] = seen, since
        previous_view = loop.news.view
        pause = (await loop.reconcile_once()).total_seconds()
        if loop.news.view is not None and loop.news.view is not previous_view:
            self.invariants.check_view(loop.news.view, observed_at=started)
        pause = _IDLE_SECONDS * hurry if pause >= 1 and hurry > 1 else pause
        await asyncio.sleep(pause)
        until = started + min(max(_PASS_INTERVAL_BOUNDS[0], started - since), _PASS_INTERVAL_BOUNDS[1])
        is_calm = not (loop.news.view is not None and loop.news.view.troubles)
        while (
            is_calm
            and self.loop.time() < until
            and not self.noisy
            and self.store_trouble != "lossy"
            and seen == self._state_fingerprint(lock)
        ):
            pause = max(pause, min(2 * pause, _IDLE_SECONDS))
            await asyncio.sleep(pause)

    def _state_fingerprint(self, lock: Leadership) -> tuple[int, int, bool]:
        """Return a value that changes with every change that a leader can observe."""
        return self.changes, self.bucket.versions, lock.lease is not None


def make_empty_cluster(names: str = "abc", *, seed: int = 0, go: str = "", spare: str = "") -> SimulatedCluster:
    """Return a simulation with empty machines and a spec for one member per letter in `names`."""
    world = SimulatedCluster(names + spare, wanted=len(names), seed=seed, go=go)
    world.control.write_spec(world.wanted)
    for name in world.machines:
        world.start_manager(name)
    return world


def make_running_cluster(
    names: str = "abc", *, wanted: int = 0, seed: int = 0, go: str = "", spare: str = ""
) -> SimulatedCluster:
    """Return a running cluster on the machines `names`, with one backup. The `spare` machines are empty."""
    world = SimulatedCluster(names + spare, wanted=wanted or len(names), seed=seed, go=go)
    rows = {
        n: MemberEntry(n, f"etcd-{letter}", make_etcd_node(f"etcd-{letter}").peer_urls, has_run=True)
        for letter in names
        if (n := world.next_id())
    }
    etcd = world.etcds["token-1"] = EtcdGeneration("token-1", world.next_id(), rows, revision=10, keys=9)
    world.acked = 9
    world.control.write_spec(world.wanted)
    world.control.write_created_marker(START)
    world.control.record_cluster_token("token-1")
    for row in rows.values():
        disk = world.machines[row.name].disk
        disk.token = "token-1"
        disk.member_id = row.id
        disk.membership = etcd.founders
        disk.version = "3.5.16"
        disk.revision = 10
        disk.nodes = tuple(make_etcd_node(r.name) for r in rows.values())
    world.machines["etcd-a"].store_backup(etcd, 10, 9, "schedule")
    world.loop._now += STARTS_IN
    for name in world.machines:
        world.start_manager(name)
    return world


def add_old_backups(world: SimulatedCluster) -> None:
    """Add backups that are between one hour and two days old, as a long-running cluster would have."""
    here = world.machines["etcd-a"]
    now = world.loop.time()
    etcd = next(iter(world.etcds.values()))
    for hours in (50.2, 49.9, 26, 5.5, 5.25, 3.1, 2.9, 1.2):
        world.loop.set_time(now - hours * 3600)
        here.store_backup(etcd, 2, 1, "schedule")
    world.loop.set_time(now)
