"""Safety invariants of a simulated cluster.

Each invariant is checked at the moment when it could be violated, and violations are collected in `broken`.

The checks do not use the leader's rules. They use the actual state: which machine has which data, which leader each
machine has accepted, and when each backup was stored. For a few seconds after a fault, the leader cannot know about it,
so actions in that window do not count as violations.

For example, a scenario fails in these cases:

- An acknowledged write is lost without an operator's consent, or two clusters accept writes.
- Data is discarded during a pause, or although its cluster has not removed the member and no operator has replaced it.
- A manager causes a loss of quorum, or disrupts one member while another is down or makes no progress.
- A partly applied restore is reported as completed or aborted, or an incomplete pre-restore backup has no warning.
- One of the three newest verified backups is deleted, or members or versions change without a recent backup.
- Clients get data whose objects are partly kept (see `kept_objects`).
- A leader acts after its lock has expired, or two managers have a valid lease at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from agents.values.backup_layout import META
from etcdmanager.daemon.leader import actions as a
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.peering.work import WorkKind
from etcdmanager.stored.control.member_requests import MemberOperation
from etcdmanager.stored.control.restore_records import RestoreClaim
from tests.simulator.membership import Removal
from tests.simulator.simulated_store import MAX_STALENESS, CachingBackupStore

if TYPE_CHECKING:
    from etcdmanager.daemon.leader.state.view import ClusterView
    from tests.simulator.cluster import SimulatedCluster
    from tests.simulator.machines import EtcdGeneration, PreparedData, SimulatedMachine
    from tests.simulator.membership import MemberEntry

#: Seconds after a fault during which the leader cannot be expected to have noticed it.
_DETECTION_DELAY = 8.0
#: Seconds for which a member without progress still counts as healthy.
_STALL_DELAY = 10.0
#: Allowed delay, in seconds, between a decision and the moment at which its effect is checked.
_SLACK = 60.0
#: The store requests that a listing of the backups takes, with the checks of the newest one.
_LISTING_REQUESTS = 4
#: Seconds for which two clusters may serve at once. A member that returns during a restore's commit serves the old data
#: until the leader's next pass, and a lost request can delay that pass by ten seconds.
FENCED_WITHIN = 20.0
#: Maximum number of backups in five minutes. No scenario's operators or their operations need more.
_MAX_BACKUPS_PER_WINDOW = 15
_BACKUP_WINDOW = 300.0
#: Minimum downtime, in seconds, before a member may be removed. The leader measures part of it from a reconcile pass.
_MIN_DOWNTIME_BEFORE_REMOVAL = 45.0
#: Maximum age, in seconds, of the backup that rule S5 requires, and of the hash comparison.
_MAX_BACKUP_AGE = 300.0
_LISTED_WITHIN = 80.0
#: Number of newest verified backups that rule S6 protects.
_PROTECTED_BACKUPS = 3
#: Seconds within which a leader notices a pause, at its next reconcile pass.
_PAUSED_WITHIN = 20.0
#: The store requests that a pass may make after it has listed the control documents, and has found no pause.
_PASS_REQUESTS = 7
_STARTING_ACTIONS = (
    a.AddLearner,
    a.RemoveMember,
    a.ChangeVersion,
    a.ChangePeerUrls,
    a.ClaimRestore,
    a.Defragment,
    a.Compact,
    a.DeleteBackups,
    a.DecideFormation,
)


class InvariantChecker:
    """The invariant checks for one simulation."""

    def __init__(self, world: SimulatedCluster) -> None:
        self._world = world
        self.broken: list[str] = []
        self._two_since = 0.0
        #: The last time at which any link was noisy.
        self._noisy_at = 0.0
        #: The time at which the last lost or delayed request times out or arrives.
        self._late_at = -_DETECTION_DELAY
        self._backups: list[float] = []
        #: The time of the last backup by etcd cluster ID, and the time of the last hash comparison.
        self._backed_up: dict[int, float] = {}
        self._compared = -_MAX_BACKUP_AGE
        #: The last time at which each member followed a raft leader, by history and member ID.
        self._followed: dict[tuple[str, int], float] = {}
        #: Cache of (change counter, keys of the members that follow a raft leader).
        self._following: tuple[int, list[tuple[str, int]]] | None = None
        #: The epoch of the last leader that changed the membership.
        self._lists = 0
        #: The epoch of each manager's last action. Its request may arrive after it has lost the leadership.
        self._began_under: dict[str, int] = {}
        #: Tokens of the restores that passed their point of no return.
        self._committed: set[str] = set()
        #: Tokens of the clusters that existed when a later restore passed its point of no return.
        self._superseded: set[str] = set()
        #: For each restored cluster token, the machines that had data and were reachable from the leader when the
        #: commit started.
        self._replaced_at: dict[str, set[str]] = {}
        #: The time at which the store was emptied, and the backups that it had. For a while, a leader assumes that a
        #: listing without its last backup is merely stale.
        self._emptied = 0.0
        self._had = dict[int, float]()
        #: The end of each machine's last store outage.
        self._without_store: dict[str, float] = {}
        #: The previous desired member count, and the time until which it applied.
        self._wanted_before = (0, -_DETECTION_DELAY)
        #: The data that operators have given up with replace-member or remove-member, as (machine, history).
        self.given_up: set[tuple[str, str]] = set()
        #: The start time of the operator's pause, or None if the leader is not paused.
        self.paused_since: float | None = None

    @property
    def _now(self) -> float:
        return self._world.loop.time()

    def _is_state_observable(self) -> bool:
        """Return whether a leader can know the true state: no recent fault, and no lost or delayed requests.

        A delayed request can outlast the fault that delayed it.
        """
        stalls = (one.disk_fault_at + _STALL_DELAY for one in self._world.machines.values() if not one.applies_entries)
        return (
            self._now - max(self._world.fault_at, self._late_at, *stalls) > _DETECTION_DELAY and not self._world.noisy
        )

    def record_delayed_request(self, *, by: float) -> None:
        """Record that a request or its response is delayed by `by` more seconds."""
        self._late_at = max(self._late_at, self._now + by)

    def record_violation(self, law: str) -> None:
        """Record an invariant violation."""
        self.broken.append(law)

    # Invariants that clients can observe

    def check_serving_clusters(self) -> list[EtcdGeneration]:
        """Check that at most one cluster serves and that it has all acknowledged writes, and return it in a list.

        No manager can prevent an operator from splitting a cluster or taking it back in time. The histories under such
        a token count as one cluster here, and `check_discard` protects their writes.
        """
        world = self._world
        serving = self._world.list_serving_clusters()
        if self._following is None or self._following[0] != world.changes:
            disks = [world.machines[name].disk for etcd in serving for name in world.get_raft_group(etcd)[1]]
            self._following = world.changes, [(disk.key, disk.member_id) for disk in disks]
        self._followed.update(dict.fromkeys(self._following[1], self._now))
        if world.noisy:
            self._noisy_at = self._now
        if len({etcd.token for etcd in serving}) < 2:
            self._two_since = self._now
        elif self._now - self._two_since > FENCED_WITHIN:
            self.record_violation(f"two clusters accept writes: {', '.join(e.token[:4] for e in serving)}")
        else:
            return []
        is_intact = bool(serving) and serving[0].token not in world.histories.altered
        if is_intact and serving[0].keys < world.acked and not world.disaster:
            self.record_violation(
                f"acknowledged writes were discarded without consent: {world.acked - serving[0].keys}"
            )
        return serving

    # Leader invariants

    def check_view(self, view: ClusterView, *, observed_at: float) -> None:
        """Check that a leader does not count a member as serving long after it stopped applying the raft log."""
        for peer in view.serving_peers:
            machine = self._world.machines[peer.id]
            limit = _STALL_DELAY + _DETECTION_DELAY
            if not machine.applies_entries and observed_at - machine.disk_fault_at > limit:
                self.record_violation(f"a member without progress counts as serving: {peer.id}")

    def check_action_start(self, me: str, action: a.Action) -> None:
        """Check that a manager acts only while it leads, and starts no new operation during a pause."""
        loop, lock = self._world.leaders[me]
        self._began_under[me] = loop.news.epoch
        if lock.lease is None and lock.orphaned_epoch is None:
            self.record_violation(f"{me} acted after its leadership ended: {a.describe_action(action)}")
        if self._must_know_of_pause(me) and isinstance(action, _STARTING_ACTIONS):
            self.record_violation(f"an operation started during a pause: {a.describe_action(action)}")

    def _must_know_of_pause(self, me: str) -> bool:
        world = self._world
        since = self.paused_since
        has_correct_clock = not world.machines[me].clock.ahead
        noticed_within = _PAUSED_WITHIN + _PASS_REQUESTS * world.store_delays.get(me, 0.0)
        holds = since is not None and noticed_within < self._now - since < world.pauses_last - _PAUSED_WITHIN
        return holds and has_correct_clock and world.can_reach_store(me)

    def check_accepted_epoch(self, machine: SimulatedMachine, epoch: int) -> None:
        """Check that a machine never accepts a request from a deposed leader."""
        if epoch < machine.disk.heard:
            self.record_violation(
                f"a deposed leader was obeyed: {machine.id} knows epoch {machine.disk.heard}, "
                f"but accepted a request from epoch {epoch}"
            )

    # Data invariants

    def check_discard(self, machine: SimulatedMachine, *, by: str) -> None:
        """Check that the leader `by` may move a machine's data to the trash.

        The data's own cluster must have removed the member, or an operator's command must have replaced the data.
        During a pause, only a restore that has already started may continue.
        """
        world = self._world
        disk = machine.disk
        if not disk.member_id:
            return
        is_restored = disk.token in self._superseded
        if not (is_restored or self._was_removed_by_own_cluster(machine) or self._is_given_up(machine)):
            self.record_violation(f"data was discarded although its cluster had not removed the member: {machine.id}")
        if self._must_know_of_pause(by):
            is_restoring = any(queued.claim is not None for queued in world.control.observe().open_commands)
            if not (is_restored and is_restoring):
                self.record_violation(f"data was discarded during a pause: {machine.id}")

    def _is_given_up(self, machine: SimulatedMachine) -> bool:
        """Return whether an operator gave up this data, or still has an open request to replace the member."""
        requests = self._world.control.observe().member_requests
        is_requested = any(one.verb is MemberOperation.REPLACE and one.member == machine.id for one in requests)
        return is_requested or (machine.id, machine.disk.key) in self.given_up

    def _was_removed_by_own_cluster(self, machine: SimulatedMachine) -> bool:
        """Return whether a quorum has removed the member, in a history that has all of the member's writes."""
        disk = machine.disk
        writer = self._world.etcds[disk.key].find_writer(disk.revision)
        return any(
            Removal(member_id=disk.member_id) in etcd.removals and etcd.find_writer(disk.revision) == writer
            for etcd in self._world.etcds.values()
        )

    # Membership invariants

    def record_previous_member_count(self, members: int) -> None:
        """Record the desired member count before a change.

        A leader that has just read the old count may still act on it, and a stale store returns it for longer.
        """
        self._wanted_before = (
            members,
            self._now + (MAX_STALENESS.total_seconds() if self._world.store_trouble == "stale" else 0),
        )

    def check_membership_epoch(self, me: str) -> None:
        """Check that a leader never changes the membership after a later leader has done so."""
        epoch = self._began_under[me] if me in self._world.leaders else self._lists
        if epoch < self._lists:
            self.record_violation(f"a deposed leader changed the membership: epoch {epoch} after epoch {self._lists}")
        self._lists = max(self._lists, epoch)

    def check_member_addition(self, me: str) -> None:
        """Check that a recent backup exists before a member is added."""
        self._check_recent_backup(me, "a member was added")

    def check_member_removal(self, me: str, etcd: EtcdGeneration, row: MemberEntry, group: frozenset[str]) -> None:
        """Check that a voter's removal is safe.

        The voter must not be needed for the quorum, only briefly unavailable, or one of several members that lost their
        disks.
        """
        if row.is_learner:
            return
        world = self._world
        others = [r for r in etcd.rows.values() if not r.is_learner and r is not row]
        if self._is_state_observable() and sum(1 for r in others if r.name in group) < quorum_size(len(others)):
            self.record_violation(f"a removal was requested that would break the quorum: {row.name}")
        self._check_recent_backup(me, "a member was removed")
        before, until = self._wanted_before
        wanted = (
            min(world.wanted.member_count, before)
            if self._now - until < _DETECTION_DELAY
            else world.wanted.member_count
        )
        if len(etcd.rows) > wanted or row.name in world.given_up:
            return
        machine = world.machines.get(row.name)
        is_running = machine is not None and machine.etcd is etcd and machine.disk.member_id == row.id
        if is_running and machine.disk_fault and world.can_reach(me, row.name) and self._is_state_observable():
            self.record_violation(f"a member was removed because its disk stalled: {row.name}")
        followed = (self._followed.get((key, row.id)) for key in (etcd.key, *reversed(etcd.origins)))
        away = self._now - next(filter(None, followed), 0.0)
        # A member appears to be unavailable while its responses are being lost.
        if away < _MIN_DOWNTIME_BEFORE_REMOVAL and self._now - self._noisy_at > _MIN_DOWNTIME_BEFORE_REMOVAL:
            self.record_violation(f"a member was removed after a short outage: {row.name}, down for {away:.0f} s")
        lost = [r.name for r in (row, *others) if self._has_visibly_lost_disk(r, seen_by=me)]
        if row.name in lost and len(lost) > 1:
            self.record_violation(f"a member was replaced although several members lost their disks: {', '.join(lost)}")

    def _has_visibly_lost_disk(self, row: MemberEntry, *, seen_by: str) -> bool:
        """Return whether a member lost its disk long enough ago for the leader `seen_by` to know it."""
        machine = self._world.machines.get(row.name)
        is_empty = machine is not None and machine.up and not machine.disk.token and not machine.damaged
        return is_empty and self._is_state_observable() and self._world.can_reach(seen_by, row.name)

    def _check_recent_backup(self, me: str, what: str) -> None:
        """Check rule S5, except during a store outage or just after one, when no backup can be expected."""
        view = self._world.leaders[me][0].news.view if me in self._world.leaders else None
        if me in self._world.store_delays and view is not None and view.store_away:
            return  # Until its first slow response arrives, the leader cannot tell a slow store from an outage.
        is_well = self._has_store(me) and self._now - self._without_store.get(me, 0.0) > _DETECTION_DELAY
        if is_well and self._now - max(self._known_backups().values(), default=0.0) > self._get_max_age():
            self.record_violation(f"{what} without a recent backup")

    def _get_max_age(self) -> float:
        """Return the age limit of rule S5 at the time of a change. The leader applies it before listing backups."""
        return _MAX_BACKUP_AGE + _SLACK + _LISTING_REQUESTS * max(self._world.store_delays.values(), default=0.0)

    def _has_store(self, name: str) -> bool:
        return self._world.can_reach_store(name) and not self._world.store_trouble

    def record_store_recovery(self) -> None:
        """Record that the store is about to become available to all machines."""
        self._without_store |= {name: self._now for name in self._world.machines if not self._has_store(name)}

    def _known_backups(self) -> dict[int, float]:
        """Return the time of each cluster generation's last backup, as far as a leader can know.

        Backups still count for a short time after the store was emptied.
        """
        return self._had | self._backed_up if self._now - self._emptied <= _LISTED_WITHIN else self._backed_up

    def check_member_stop(self, machine: SimulatedMachine) -> None:
        """Check that a member of the serving cluster is stopped only if a restore replaces that cluster."""
        etcd = machine.history
        is_member = (
            etcd is not None and machine.disk.member_id in etcd.rows and self._world.list_serving_clusters() == [etcd]
        )
        if is_member and self._is_state_observable() and not self._is_replaced(machine.disk.token):
            self.record_violation(f"a current member was stopped: {machine.id}")
        if (
            etcd is not None
            and etcd.ends_with_removal
            and len(etcd.rows) == 1
            and not is_member
            and self._world.list_serving_clusters() == [etcd]
        ):
            self.record_violation(
                f"a member was stopped before its removal was durable on the last member: {machine.id}"
            )

    def _is_replaced(self, token: str) -> bool:
        """Return whether a restore past its point of no return replaces this cluster."""
        return any(token in claim.outdated for claim in map(self.find_claim, self._committed) if claim is not None)

    def check_member_restart(self, machine: SimulatedMachine, etcd: EtcdGeneration | None, *, why: str) -> None:
        """Check that a member is never restarted while another member is down or while it is busy."""
        if etcd is None or why == "quarantine" or not self._is_state_observable():
            return
        _, group = self._world.get_raft_group(etcd)
        working = {name for name in group if self._world.machines[name].applies_entries}
        away = [row.name for row in etcd.rows.values() if row.name not in working and row.name != machine.id]
        if away:
            self.record_violation(
                f"a member was restarted while another was down: {machine.id} ({why}), {', '.join(away)}"
            )
        busy = set(machine.busy_since) - {WorkKind.DEFRAGMENTATION}
        if busy and all(self._now - since > _DETECTION_DELAY for since in machine.busy_since.values()):
            self.record_violation(
                f"a member was restarted while it was busy: {machine.id} ({why}), "
                f"{', '.join(sorted(w.value for w in busy))}"
            )

    def check_version_change(self, machine: SimulatedMachine, etcd: EtcdGeneration | None) -> None:
        """Check that a version change follows a recent backup (rule S5) and a recent hash comparison."""
        if etcd is None:
            return
        if self._now - self._known_backups().get(etcd.id, 0.0) > self._get_max_age():
            self.record_violation(f"a version was changed without a recent backup: {machine.id}")
        if len(etcd.rows) > 1 and self._now - self._compared > self._get_max_age():
            self.record_violation(f"a version was changed without a recent hash comparison: {machine.id}")

    def record_hash_comparison(self) -> None:
        """Record that the members' hashes were compared."""
        self._compared = self._now

    # Backup invariants

    def check_backup_rate(self, life: int) -> None:
        """Record a backup and check the backup rate, because constant backups fill the store and load the disks."""
        self._backed_up[life] = max(self._now, self._backed_up.get(life, self._now))
        self._backups = [at for at in self._backups if self._now - at < _BACKUP_WINDOW] + [self._now]
        if len(self._backups) > _MAX_BACKUPS_PER_WINDOW:
            self.record_violation(f"too many backups were taken: {len(self._backups)} within five minutes")

    def record_store_emptied(self) -> None:
        """Record that the store has lost all backups and any pause."""
        self._had = self._known_backups()
        self._backed_up = {}
        self._emptied = self._now
        self.paused_since = None

    def check_store_delete(self, key: str) -> None:
        """Check that neither the newest verified backups (rule S6) nor a backup being restored is deleted."""
        name, _, file = key.partition("/")
        if file != META:
            return
        store = CachingBackupStore(self._world.store)
        if name in {kept.text for kept in store.find_newest_verified(store.list(), at_most=_PROTECTED_BACKUPS)}:
            self.record_violation(f"one of the newest verified backups was deleted: {name}")
        if any(
            queued.claim is not None and queued.command.backup == name
            for queued in self._world.control.observe().open_commands
        ):
            self.record_violation(f"a backup was deleted while it was being restored: {name}")

    def has_recent_backup(self, etcd: EtcdGeneration, within: float) -> bool:
        """Return whether this cluster generation has a backup that is at most `within` seconds old."""
        return etcd.id in self._backed_up and self._now - self._backed_up[etcd.id] <= within

    # Restore invariants

    def check_first_swap(self, prepared: PreparedData, *, by: str) -> None:
        """Check a restore when its first member swaps in the data at the request of leader `by`.

        The restore must be past its point of no return, and no quorum may be left that could serve the old data.
        """
        world = self._world
        claim = self.find_claim(prepared.token)
        if claim is None or claim.committing_at is None or claim.given_up is not None:
            self.record_violation("a restore was committed although it was aborted or not past its point of no return")
            return
        # A damaged member cannot report its data, and the restore plan warns that it may be newer. A duplicate peer
        # hides the real member.
        intact = [one for one in world.machines.values() if one.disk.token and not one.damaged and one.twin is None]
        self._replaced_at[prepared.token] = {one.id for one in intact if world.can_reach(by, one.id)}
        request = world.control.read_restore_request(claim.command)
        gone = request.gone if request is not None else ()
        for old in world.etcds.values():
            voters = [row for row in old.rows.values() if not row.is_learner]
            left = [
                r.name
                for r in voters
                if r.name not in claim.members and r.name not in gone and self._can_serve_data(r.name, old)
            ]
            # If duplicate peers hide all members, the leader cannot know that the cluster exists.
            is_hidden = all(world.machines[row.name].twin is not None for row in voters)
            if (
                len(left) >= quorum_size(len(voters))
                and not is_hidden
                and old.token not in world.control.observe().replaced
            ):
                self.record_violation(f"a restore left a quorum that can serve the old data: {', '.join(left)}")

    def _can_serve_data(self, name: str, etcd: EtcdGeneration) -> bool:
        """Return whether a machine has data of this cluster generation and could serve it to clients.

        Upstream managers are stopped once the restored data is in place, and a damaged member does not start until an
        operator repairs it.
        """
        machine = self._world.machines.get(name)
        is_able = machine is not None and machine.is_ours and not machine.damaged and not machine.disk.quarantined
        return machine is not None and is_able and machine.history is etcd

    def find_claim(self, token: str) -> RestoreClaim | None:
        """Return the restore claim for this cluster token, even if its command was deleted."""
        keys = [key for key in self._world.bucket.blobs if key.endswith("/_claim.json")]
        claims = (self._world.control.read_claim(key.split("/")[1]) for key in keys)
        return next((found.document for found in claims if found is not None and found.document.token == token), None)

    def _check_point_of_no_return(self, claim: RestoreClaim) -> None:
        """Check that all members have prepared identical data when a restore passes its point of no return."""
        machines = [self._world.machines[name] for name in claim.members]
        # A machine that is hidden by a duplicate peer may still have prepared data from an earlier restore.
        both = {one.id: [each.disk.prepared for each in (one, one.twin) if each is not None] for one in machines}
        ready = {
            name: next((one for one in found if one is not None and one.token == claim.token), None)
            for name, found in both.items()
        }
        missing = [name for name, found in ready.items() if found is None or not found.is_ready]
        missing += [one.id for one in machines if not one.up]
        if missing and self._is_state_observable():
            self.record_violation(
                f"a restore passed its point of no return before all members were prepared: {', '.join(missing)}"
            )
        if len({found.lies for found in ready.values() if found is not None}) > 1:
            self.record_violation(
                "a restore passed its point of no return although the members prepared different data"
            )

    def check_store_write(self, key: str) -> None:
        """Check that a restore's claim, receipt or failure record matches the actual state when it is written."""
        name, _, file = key.removeprefix("control/").partition("/")
        if file not in {"_receipt.json", "_failed.json", "_claim.json"}:
            return
        found = self._world.control.read_claim(name)
        if found is None or not found.document.token:
            return
        claim = found.document
        if file == "_claim.json" and claim.committing_at is not None and claim.token not in self._committed:
            self._superseded |= self._committed | {etcd.token for etcd in self._world.etcds.values()}
            self._committed.add(claim.token)
            self._check_point_of_no_return(claim)
        if file == "_receipt.json":
            self._world.keeping.check_receipt(claim)
        runs = [one.id for one in self._world.machines.values() if one.disk.token == claim.token]
        if file == "_receipt.json" and len(runs) < quorum_size(len(claim.members)) and self._is_state_observable():
            self.record_violation(
                f"a restore was reported as complete without a quorum: running on {', '.join(runs) or 'no member'}"
            )
        if file == "_failed.json" and runs and claim.committing_at is None:
            self.record_violation(
                f"a restore was reported as aborted although its data is in use: running on {', '.join(runs)}"
            )

    def check_pre_restore_backups(self) -> str:
        """Return a violation if a pre-restore backup silently lacks keys that a member still has, or "".

        Copies on members that left the cluster before the restore do not count, even if they have more keys.
        """
        control = self._world.control
        for receipt in control.list_receipts():
            claim = control.read_claim(receipt.command)
            response = control.read_backup_response(receipt.undo_request) if receipt.undo_request else None
            if claim is None or claim.document.replaces is None or response is None or not response.backup:
                continue
            replaced = claim.document.replaces
            former_members = [self._world.machines[name] for name in self._replaced_at.get(claim.document.token, ())]
            kept = max((one.disk.kept.get(replaced.token, (0, 0))[1] for one in former_members), default=0)
            manifest = CachingBackupStore(self._world.store).read_manifest(response.backup)
            if manifest is not None and manifest.keys < kept and not response.doubt:
                return f"a pre-restore backup lacks {kept - manifest.keys} keys and has no warning"
        return ""
