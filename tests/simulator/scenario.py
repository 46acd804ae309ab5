"""Generate fault scenarios from seeds, run them on a simulated cluster and check the outcome.

A scenario is a list of events, each some seconds after the previous one. After the last event, all faults end. The
cluster must then heal by itself, or its leader must report what an operator has to do. A scenario that violates an
invariant is shrunk until no event can be removed, and is then printed.

Scenarios are generated from these events:

- Machines crash, lose disks, lose power together, or are duplicated. Disks hang or become slow.
- Requests are lost, repeated or delayed, and operations keep running after the leader that started them is gone.
- The store fails, is slow, fills up, is emptied, or returns data that is ten seconds old. Clocks jump.
- Operators run and interrupt commands, often during the leader's operations.
- Operators alter disks and the membership by hand. Only `history_scenarios` generates these events.

Some scenarios have a store without conditional writes, or a manager of the previous release, 0.8.0.
A recovered cluster must have a backup taken since it was created or last restored, and a pre-restore
backup for each restore. One in four recovered clusters is observed for twenty more simulated minutes.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from random import Random

from etcdmanager.daemon.leader.actions import Notice, Rest, Wait
from etcdmanager.etcd.quorum import quorum_size
from tests.simulator.cluster import SimulatedCluster, add_old_backups, make_empty_cluster, make_running_cluster
from tests.simulator.kept_objects import KeepLimit
from tests.simulator.machines import MachineDisk, SimulatedMachine
from tests.simulator.operators import OPERATOR_COMMANDS, run_operator_command

#: Virtual seconds within which a cluster must heal. This exceeds both the replacement delay for a dead voter and the
#: restore timeout.
HEALS_WITHIN = 30 * 60.0
#: If the leader's notices stay the same for this many seconds, it is waiting for an operator. This exceeds the
#: replacement delay for a dead voter, and the time that members may take to prepare or to keep objects.
STALLED_AFTER = 12 * 60.0


@dataclass(frozen=True, slots=True)
class ScenarioEvent:
    """An event of type `what` that affects `whom`, `after` seconds after the previous event."""

    after: float
    what: str
    whom: str = ""
    #: If not 0, the event fires earlier: during the leader's nth action, if that starts in time.
    begun: int = 0
    #: If not 0, the operator command is interrupted after this many store requests.
    cut: int = 0

    def __str__(self) -> str:
        cut = f" (interrupted after {self.cut} requests)" if self.cut else ""
        descriptions = EVENT_DESCRIPTIONS | PERMANENT_FAULTS | _OVERLOADS | _KEEPING_FAULTS | _DISK_FAULTS | _BY_HAND
        soon = f"during leader action {self.begun}, or " if self.begun else ""
        return f"{soon}{self.after:5.1f} s later  {descriptions[self.what].format(self.whom)}{cut}"


@dataclass(frozen=True, slots=True)
class FaultScenario:
    """An initial cluster configuration and a sequence of events."""

    seed: int
    #: One letter per machine.
    machines: str
    events: tuple[ScenarioEvent, ...]
    #: The machines that start empty, and the machines that run the upstream manager.
    spare: str = ""
    go: str = ""
    #: True if clients write continuously, rather than only at write events.
    is_busy: bool = True
    #: True if the cluster has not been created yet.
    is_new: bool = False
    #: True if the store has backups from the past few days.
    is_old: bool = False
    #: The kind of store (see `ElectionBucket`), and the machines that run a released manager.
    store: str = ""
    released: str = ""
    #: True if restores keep the latest state of objects.
    keeps_latest: bool = False
    keep_limit: KeepLimit = field(default_factory=KeepLimit)

    def __str__(self) -> str:
        head = (
            f"{len(self.machines)} members ({self.machines}), spare machines: {self.spare or 'none'}, "
            f"upstream managers: {self.go or 'none'}"
        )
        head += "; clients write continuously" if self.is_busy else ""
        head += "; the cluster is not created yet" if self.is_new else ""
        head += "; the store has days of backups" if self.is_old else ""
        head += f"; the store is {self.store}" if self.store else ""
        head += f"; released managers: {self.released}" if self.released else ""
        head += "; restores keep objects" if self.keeps_latest else ""
        head += f" with {self.keep_limit}" if self.keep_limit.step else ""
        return "\n".join([f"seed {self.seed}: {head}", *(f"  {event}" for event in self.events)])


EVENT_DESCRIPTIONS = {
    "die": "{}'s machine dies",
    "boot": "{}'s machine starts",
    "wipe": "{}'s machine comes back with an empty disk",
    "flood": "{}'s machine and the next one come back with empty disks",
    "fire": "all machines come back with empty disks",
    "blackout": "all machines lose power and restart one after another",
    "kill": "{}'s manager is killed and restarted",
    "deaf": "{} becomes unreachable from the other machines",
    "mute": "{} can no longer reach the other machines",
    "apart": "{} is partitioned from the other machines",
    "noisy": "requests to and from {} are lost, duplicated and delayed",
    "links": "the network recovers",
    "store-away": "the store becomes unavailable",
    "store-full": "the store is full",
    "store-lossy": "the store intermittently fails or loses responses",
    "store-stale": "the store returns data that is up to ten seconds old",
    "store-slow": "the store takes two seconds to respond",
    "store-cut": "{} cannot reach the store",
    "store-empty": "the store is emptied, and kops rewrites the spec",
    "store-well": "the store recovers",
    "still": "{}'s machine freezes for 40 s",
    "ahead": "{}'s clock jumps three hours ahead",
    "behind": "{}'s clock jumps three hours back",
    "full": "{}'s disk is full",
    "lies": "{}'s disk returns corrupt data",
    "tear": "{}'s state file is corrupted",
    "crash": "{}'s etcd crashes at every start",
    "twin": "a duplicate manager with {}'s ID and an empty disk responds in its place",
    "slow": "disks are slow: backups and restores take two minutes",
    "restore": "an operator restores the latest backup unless newer writes exist",
    "discard": "an operator restores the oldest backup and discards newer writes",
    "supersede": "an operator supersedes the first restore with a restore of the latest backup",
    "gone": "{}'s machine is permanently lost, and an operator restores the latest backup without it",
    "alone": "an operator scales to 1 member and restores the latest backup",
    "expire": "an operator queues a restore of the latest backup that expires after 20 s",
    "kops": "an operator restores the latest backup with upstream's etcd-manager-ctl",
    "cancel": "an operator cancels the first restore",
    "unqueue": "the first restore's command is deleted",
    "prune": "an operator deletes all backups except the newest",
    "backup": "an operator requests a backup",
    "write": "a client writes",
    "pause": "an operator pauses the leader",
    "resume": "an operator resumes the leader",
    "members": "an operator scales to {} members",
    "upgrade": "an operator requests etcd {}",
    "move": "an operator moves the raft leadership to {}",
    "replace": "an operator replaces {}",
    "remove": "an operator removes {}",
    "save": "an operator requests a backup of {}",
    "defragment": "an operator defragments {}",
}
#: Faults that are never repaired, used in one scenario out of ten. The cluster must tolerate them, or the leader must
#: report what an operator has to do.
PERMANENT_FAULTS = {
    "keeps": "the store denies all deletes",
    "refuses": "{} permanently refuses one type of request",
    "returns": "the machines that were declared gone return with their old disks",
}
#: Faults that take the place of "store-slow" in some scenarios.
_OVERLOADS = {
    "store-overloaded": "each store request takes up to ten seconds",
    "store-far": "each store request of {} takes up to ten seconds",
}
#: Disk faults, which are added to one scenario in three.
_DISK_FAULTS = {
    "disk-hung": "{}'s disk stops completing writes",
    "disk-stuck": "{}'s etcd still writes its log, but can no longer apply it",
    "disk-slow": "each write to {}'s disk takes 1.5 s",
    "disk-well": "{}'s disk recovers",
    "disk-stall": "{}'s disk stops completing writes for 30 s",
}
#: Events that follow a disk fault. Most take another member out of service.
_AFTER_DISK_FAULT = ("upgrade", "upgrade", "defragment", "members", "remove", "replace", "wipe", "disk-well", "write")
#: Faults of the restores that keep objects. They are never repaired.
_KEEPING_FAULTS = {
    "keep-fails": "{}'s attempts to keep objects fail after two batches",
    "keep-impossible": "all attempts to keep objects fail after two batches",
    "downgrade": "{}'s manager is replaced by one of 0.8.0",
}
#: Events that bypass the managers. Their target is `ALL`, or names joined by " and ". They are never undone.
_BY_HAND = {
    "snapshot": "an operator takes a disk snapshot of {}",
    "rollback": "an operator restarts {} from the disk snapshot",
    "etcdutl-bare": "an operator runs etcdutl snapshot restore on {}, without options",
    "etcdutl-alone": "an operator runs etcdutl snapshot restore on {}, listing only the member itself",
    "etcdutl-listed": "an operator runs etcdutl snapshot restore on {}, listing all members",
    "force": "an operator runs etcd with --force-new-cluster on {}",
    "member-remove": "an operator runs etcdctl member remove for {}",
    "purge": "etcd purges its old log files on {}",
}
_MACHINE_EVENTS = tuple(
    what for what, words in EVENT_DESCRIPTIONS.items() if "{}" in words and what not in {"members", "upgrade"}
)

_REQUESTS = (
    "join",
    "reconfigure",
    "stop_etcd",
    "take_backup",
    "prepare_restore",
    "commit_restore",
    "abort_restore",
    "defragment",
)

#: In one scenario out of this many, the healed cluster is also checked for stability while idle.
_STABILITY_CHECK_EVERY = 4

_OPERATION_EVENTS = (
    *("restore", "restore", "restore", "supersede", "gone", "discard", "kops", "expire", "alone"),
    *("write", "members", "upgrade", "wipe", "replace", "store-empty"),
)
_DISTURBANCES = (
    *(
        "write",
        "write",
        "write",
        "write",
        "die",
        "kill",
        "wipe",
        "still",
        "noisy",
        "apart",
        "store-lossy",
        "store-stale",
        "cancel",
        "crash",
        "members",
    ),
    *(
        "lies",
        "slow",
        "prune",
        "unqueue",
        "upgrade",
        "pause",
        "blackout",
        "boot",
        "alone",
        "restore",
        "store-slow",
        "store-cut",
    ),
)
_BEFORE_KEEPING = ((), (), ("keep-fails",), ("keep-impossible",))
_DURING_KEEPING = (
    *("die", "die", "kill", "kill", "still", "deaf", "apart", "noisy", "crash", "wipe", "fire", "blackout"),
    *("supersede", "supersede", "gone", "downgrade", "store-lossy", "store-stale", "store-away", "slow"),
)
#: Operator commands that tend to follow a machine failure, as a reaction or by coincidence.
_REACTIONS = ("replace", "replace", "remove", "remove", "members", "upgrade", "gone", "restore", "move", "defragment")
_FAILURES = frozenset({"die", "crash", "full", "tear", "lies", "twin", "apart", "wipe", "still"})
#: Event target that stands for the current leader.
LEADER = "the leader"
ALL = "all machines"


def generate_scenario(seed: int) -> FaultScenario:
    """Generate the scenario for a seed."""
    random = Random(seed)
    machines = random.choice(("abc", "abc", "abc", "abc", "a", "abcde"))
    spare = random.choice(("", "", "x"))
    go = random.choice(("", "", "", "", "", machines[-1])) if len(machines) > 1 else ""
    events = []
    what = ""
    for _ in range(random.randint(1, 8)):
        # Operations take a few seconds, and most bugs appear during them, so they are often disturbed.
        begins = what in _OPERATION_EVENTS and random.random() < 0.5
        reacts = what in _FAILURES and random.random() < 0.3
        what = random.choice(
            _DISTURBANCES
            if begins
            else _REACTIONS
            if reacts
            else random.choice((tuple(EVENT_DESCRIPTIONS), _OPERATION_EVENTS))
        )
        whom = ""
        if what in _MACHINE_EVENTS:
            whom = random.choice((LEADER, f"etcd-{random.choice(machines + spare)}"))
        elif what == "members":
            whom = random.choice(("1", "3", "5"))
        elif what == "upgrade":
            whom = random.choice(("3.5.16", "3.5.17"))
        after = random.uniform(0, 10) if begins else random.choice((0.0, 0.3, 1.0, 2.0, 5.0, 13.0, 40.0, 90.0, 400.0))
        begun = random.choice((0, 1, 2, 3, 4, 5, 6, 8)) if begins else 0
        cut = random.choice((0, 0, 0, 0, 0, 1, 2, 3, 5, 8)) if what in OPERATOR_COMMANDS else 0
        events.append(ScenarioEvent(round(after, 1) if not begun else 20.0, what, whom, begun, cut))
    if random.random() < 0.15:
        events.insert(0, ScenarioEvent(0.0, "slow"))
    lasting = Random(f"lasting {seed}")
    if lasting.random() < 0.1:
        what = lasting.choice(tuple(PERMANENT_FAULTS))
        whom = lasting.choice((LEADER, *(f"etcd-{letter}" for letter in machines))) if what == "refuses" else ""
        event = ScenarioEvent(lasting.choice((0.0, 5.0, 90.0)), what, whom)
        events.insert(len(events) if what == "returns" else lasting.randint(0, len(events)), event)
    events = [_vary_slow_store(event, Random(f"overload {seed} {n}")) for n, event in enumerate(events)]
    age = random.random()
    election = lasting.random()
    story = FaultScenario(
        seed=seed,
        machines=machines,
        spare=spare,
        go=go,
        is_busy=random.random() < 0.5,
        events=tuple(events),
        is_new=age < 0.1,
        is_old=age > 0.8,
        store=lasting.choice(("unconditional", "immutable")) if election < 0.15 and not go else "",
        released=lasting.choice(machines) if election > 0.9 else "",
    )
    story = _limit_keeping(_vary_keeping(story, Random(f"keeping {seed}")), Random(f"limit {seed}"))
    return _add_disk_fault(story, Random(f"disk {seed}"))


def _add_disk_fault(story: FaultScenario, random: Random) -> FaultScenario:
    """Insert a disk fault into every third scenario, followed by an event that must respect it."""
    if random.random() >= 1 / 3:
        return story

    def choose_machine() -> str:
        return random.choice((LEADER, f"etcd-{random.choice(story.machines)}"))

    what = random.choice(("disk-hung", "disk-hung", "disk-stuck", "disk-slow", "disk-stall"))
    fault = ScenarioEvent(random.choice((0.0, 2.0, 13.0)), what, choose_machine())
    then = random.choice(_AFTER_DISK_FAULT)
    whom = {"upgrade": "3.5.17", "members": "1", "write": "", "disk-well": fault.whom}.get(then, choose_machine())
    sequel = ScenarioEvent(random.choice((1.0, 13.0, 40.0, 90.0, 400.0)), then, whom)
    at = random.randint(0, len(story.events))
    if any(event.what == "returns" for event in story.events[:at]):
        at = 0
    return replace(story, events=(*story.events[:at], fault, sequel, *story.events[at:]))


def _vary_keeping(story: FaultScenario, random: Random) -> FaultScenario:
    """Make the restores of every second scenario keep objects, and start half of those with a disturbed restore."""
    if random.random() < 0.5:
        return story
    if story.is_new or random.random() < 0.5:
        return replace(story, keeps_latest=True)

    def choose_machine() -> str:
        return random.choice((LEADER, f"etcd-{random.choice(story.machines)}"))

    events = [ScenarioEvent(0.0, what, choose_machine()) for what in random.choice(_BEFORE_KEEPING)]
    events.append(ScenarioEvent(0.0, "discard"))
    # The leader's third action rehearses, its fifth passes the point of no return, and its seventh keeps objects.
    for begun in (random.randint(3, 9), random.randint(1, 4)):
        what = random.choice(_DURING_KEEPING)
        events.append(ScenarioEvent(20.0, what, choose_machine(), begun))
    return replace(story, keeps_latest=True, events=(*events, *story.events[:3]))


def _limit_keeping(story: FaultScenario, random: Random) -> FaultScenario:
    """Make the objects too many for the first steps in half of the scenarios that keep them."""
    if not story.keeps_latest or random.random() < 0.5:
        return story
    kind = random.choice(("memory", "memory", "memory", "time", "quota", "bug"))
    step = random.randint(1, 2 if kind == "quota" else 3)
    return replace(story, keep_limit=KeepLimit(step, kind, affects_rehearsal=random.random() < 0.5))


def _vary_slow_store(event: ScenarioEvent, random: Random) -> ScenarioEvent:
    if event.what != "store-slow":
        return event
    what = random.choice((event.what, *_OVERLOADS))
    return replace(event, what=what, whom=LEADER if what == "store-far" else "")


@dataclass(slots=True)
class ScenarioOutcome:
    """A scenario's result: the violated invariant or "", and the leader's last codes if the cluster did not heal."""

    broken: str
    codes: tuple[str, ...] = ()
    rounds: int = 0


def run_scenario(story: FaultScenario) -> ScenarioOutcome:
    """Run a scenario to its end."""
    world = build_world(story)
    return world.loop.run(_run_scenario(world, story))


def build_world(story: FaultScenario) -> SimulatedCluster:
    """Return the simulation in which a scenario starts."""
    begin = make_empty_cluster if story.is_new else make_running_cluster
    world = begin(story.machines, seed=story.seed, go=story.go, spare=story.spare)
    if story.is_old:
        add_old_backups(world)
    world.is_busy = story.is_busy
    world.has_controllers = story.seed % 3 == 2
    world.keeps_latest = story.keeps_latest
    world.keep_limit = story.keep_limit
    world.elections.bucket.kind = story.store
    for letter in story.released:
        world.elections.released.add(f"etcd-{letter}")
        world.kill_manager(f"etcd-{letter}")
        world.start_manager(f"etcd-{letter}")
    return world


async def _run_scenario(world: SimulatedCluster, story: FaultScenario) -> ScenarioOutcome:
    """Apply the events, end the temporary faults, and check the outcome."""
    await world.run_for(max(5 + 8 * bool(story.store), world.elections.settles_in * (not story.is_new)))
    for event in story.events:
        await _run_until_event(world, event)
        if world.broken:
            break
    await world.run_for(10)
    _end_faults(world)
    if not world.leaders:
        return ScenarioOutcome("", ("no manager is left",), world.rounds)
    if story.store and len(world.leaders) < quorum_size(max(len(world.machines), world.wanted.member_count)):
        return ScenarioOutcome(world.broken[0] if world.broken else "", ("no-majority",), world.rounds)
    notices = await _wait_for_healing(world)
    if notices and world.disaster and not world.broken:
        # After the loss of all disks, only an operator can recover the cluster, with the restore that the leader
        # suggests.
        run_operator_command(world, "restore", "")
        notices = await _wait_for_healing(world)
    if notices is None:
        await _check_healed_cluster(world, story)
    else:
        world.keeping.check_not_blocked()
    if notices is not None and not world.broken and not any(isinstance(one, Wait) or one.hint for one in notices):
        world.invariants.record_violation(
            f"the cluster did not heal and the leader gave no hint: {describe_problems(world)}"
        )
    return ScenarioOutcome(
        world.broken[0] if world.broken else "", tuple(one.code for one in notices or ()), world.rounds
    )


async def _wait_for_healing(world: SimulatedCluster) -> list[Wait | Notice] | None:
    """Run until the cluster is healed and return None, or until it stalls and return the leader's notices."""
    end = world.loop.time() + HEALS_WITHIN
    notices = list[Wait | Notice]()
    restores = _list_restore_progress(world)
    since = world.loop.time()
    while not world.broken and world.loop.time() < min(end, since + STALLED_AFTER):
        await world.run_for(30, hurry=5)
        if _is_healed(world):
            return None
        if notices != (notices := await _collect_notices(world)):
            since = world.loop.time()
        if restores != (restores := _list_restore_progress(world)):
            since = world.loop.time()
    return await _collect_notices(world)


def _list_restore_progress(world: SimulatedCluster) -> list[bool]:
    """Return whether each open restore is verified. A slow restore has no notices, before or after that step."""
    claims = (queued.claim and queued.claim.document for queued in world.control.observe().open_commands)
    return [claim is not None and claim.verified_at is not None for claim in claims]


async def _run_until_event(world: SimulatedCluster, event: ScenarioEvent) -> None:
    """Advance time, and fire the event either during the chosen leader action or at the end of its delay."""
    if event.begun:
        world.ambush = (event.begun, partial(apply_event, world, event))
    await world.run_for(event.after, hurry=5 if event.after > 100 else 1)
    if not world.broken and (not event.begun or world.ambush is not None):
        world.ambush = None
        apply_event(world, event)


async def _check_healed_cluster(world: SimulatedCluster, story: FaultScenario) -> None:
    """Check that a healed cluster is backed up and stays stable."""
    life = world.list_serving_clusters()[0]
    if any(one.refuses == "take_backup" for one in world.machines.values()):
        return  # The leader reports the refusal, and there may be no other member to back up.
    for _ in range(6):
        if world.invariants.has_recent_backup(life, within=float("inf")):
            break
        await world.run_for(30, hurry=5)
    else:
        world.invariants.record_violation("a cluster has run for minutes without a backup")
    if violation := world.invariants.check_pre_restore_backups():
        world.invariants.record_violation(violation)
    if story.seed % _STABILITY_CHECK_EVERY or world.broken:
        return
    world.is_busy = False
    before = world.restarted
    # Passes must be more frequent than the retries of a permanent failure (`decide.MAX_RETRY_BACKOFF`), as they are for
    # a real leader. Otherwise the retries would use up every pass.
    await world.run_for(20 * 60, hurry=12)
    if world.restarted != before or not _is_healed(world):
        world.invariants.record_violation(
            f"a healed cluster did not stay stable: {world.restarted - before} restarts, {describe_problems(world)}"
        )
    if not world.invariants.has_recent_backup(life, within=20 * 60):
        world.invariants.record_violation("a healthy cluster is no longer backed up")


async def _collect_notices(world: SimulatedCluster) -> list[Wait | Notice]:
    """Wait until the leader is idle and return its notices, which are incomplete while it is acting."""
    for _ in range(20):
        leader = world.leaders.get(world.holder)
        decision = leader[0].news.decision if leader is not None else None
        if decision is not None and isinstance(decision.action, Wait | Rest):
            return [*([decision.action] if isinstance(decision.action, Wait) else []), *decision.remarks]
        await world.run_for(1)
    return []


# one case per event
def apply_event(world: SimulatedCluster, event: ScenarioEvent) -> None:  # noqa: C901, PLR0912, PLR0915
    """Apply an event to the simulation."""
    machine = world.machines.get(world.holder if event.whom == LEADER else event.whom)
    if event.what not in OPERATOR_COMMANDS | {"write"}:
        world.fault_at = world.loop.time()
        world.elections.disturb()
    others = [name for name in world.machines if machine is None or name != machine.id]
    match event.what:
        case "die" | "wipe" | "boot" | "kill" if machine is not None:
            _apply_power_event(world, event.what, machine.id)
        case what if what in _BY_HAND:
            _apply_by_hand(world, what, world.names if event.whom == ALL else tuple(event.whom.split(" and ")))
        case "flood" if machine is not None:
            for name in (machine.id, *others[:1]):
                _apply_power_event(world, "wipe", name)
        case "fire":
            world.disaster = True
            for name in world.machines:
                _apply_power_event(world, "wipe", name)
        case "blackout":
            for name in world.machines:
                _apply_power_event(world, "die", name)
                world.loop.call_later(world.random.choice((5, 20, 60, 120)), _apply_power_event, world, "boot", name)
        case "deaf" | "mute" | "apart" if machine is not None:
            world.cuts |= {(other, machine.id) for other in others if event.what != "mute"}
            world.cuts |= {(machine.id, other) for other in others if event.what != "deaf"}
        case "noisy" if machine is not None:
            world.noisy |= {(other, machine.id) for other in others} | {(machine.id, other) for other in others}
        case "links":
            world.cuts.clear()
            world.noisy.clear()
        case "store-away" | "store-full" | "store-lossy" | "store-stale":
            world.store_trouble = event.what.removeprefix("store-")
        case "store-slow":
            world.loop.threads_take = 2.0
        case "store-overloaded":
            world.overload_store(world.random.choice((2.5, 5.0, 10.0)), world.machines)
        case "store-far" if machine is not None:
            world.overload_store(world.random.choice((2.5, 5.0, 10.0)), [machine.id])
        case "store-cut" if machine is not None:
            world.store_away.add(machine.id)
        case "store-empty" if _is_all_data_hidden(world):
            return  # Real managers detect duplicate peers, but here no trace of the cluster would remain.
        case "store-empty" if not world.control.observe().commands and not _has_replaced_data(world):
            world.empty_store()
        case "store-empty":
            return  # Without the restore's documents, it would be impossible to tell which data is current.
        case "store-well":
            world.repair_store()
        case "still" if machine is not None:
            machine.stands_still_until = world.loop.time() + 40
        case "ahead" | "behind" if machine is not None:
            world.keeping.has_clock_steps = True
            machine.clock.ahead += timedelta(hours=3 if event.what == "ahead" else -3)
        case "full" if machine is not None:
            machine.is_full = True
        case "disk-hung" | "disk-stuck" | "disk-slow" if machine is not None:
            machine.break_disk(event.what.removeprefix("disk-"))
        case "disk-well" if machine is not None:
            machine.break_disk("")
        case "disk-stall" if machine is not None:
            machine.break_disk("hung")
            world.loop.call_later(30, apply_event, world, ScenarioEvent(0.0, "disk-well", machine.id))
        case "lies" if machine is not None:
            machine.lies = True
        case "tear" if machine is not None:
            machine.damaged = "the state file is torn"
        case "crash" if machine is not None:
            machine.ends = True
        case "twin" if machine is not None:
            machine.twin = SimulatedMachine(world, machine.id, is_ours=machine.is_ours)
        case "keep-fails" if machine is not None:
            machine.fails_keeping = True
        case "keep-impossible":
            for one in world.machines.values():
                one.fails_keeping = True
        case "downgrade" if machine is not None:
            world.elections.released.add(machine.id)
            _apply_power_event(world, "kill", machine.id)
        case "keeps":
            world.bucket.keeps_all = True
        case "refuses" if machine is not None:
            machine.refuses = world.random.choice(_REQUESTS)
        case "returns" if not all(_can_learn_of_restore(world, name) for name in world.gone):
            return
        case "returns":
            for name in sorted(world.gone):
                world.gone.discard(name)
                _apply_power_event(world, "boot", name)
        case "slow":
            world.backup_takes = world.restore_takes = 120.0
        case "write":
            world.write()
        case what if what in (*_MACHINE_EVENTS, *_KEEPING_FAULTS, *_DISK_FAULTS, "refuses") and machine is None:
            return  # The event targets the leader, but there is none.
        case _:
            if event.what == "gone" and machine is not None:
                _apply_power_event(world, "die", machine.id)
                world.gone.add(machine.id)
            run_operator_command(
                world, event.what, machine.id if machine is not None else event.whom, cut_after=event.cut
            )
    world.record_change()


def _apply_by_hand(world: SimulatedCluster, what: str, names: tuple[str, ...]) -> None:  # noqa: C901 - one per event
    """Apply an event of `_BY_HAND`. Machines whose data changes are all stopped first, and then started together."""
    world.list_serving_clusters()  # Raft replicates lazily, so bring the disks up to date.
    members = tuple(name for name in world.names if world.machines[name].disk.token)
    stopped = () if what in {"snapshot", "member-remove", "purge"} else names
    for name in stopped:
        _apply_power_event(world, "die", name)
    for name in names:
        machine = world.machines[name]
        match what:
            case "snapshot":
                world.histories.take_snapshot(machine)
            case "rollback":
                world.histories.roll_back(machine)
            case "force":
                world.histories.force_new_cluster(machine)
            case "member-remove":
                world.histories.remove_member(machine)
            case "purge":
                if machine.etcd is not None:
                    machine.disk.purged_removals = len(machine.disk.membership.removals)
            case _:
                listed = {"etcdutl-bare": (), "etcdutl-alone": (name,), "etcdutl-listed": members}
                world.histories.restore_by_hand(machine, listed[what])
    for name in stopped:
        _apply_power_event(world, "boot", name)


def _apply_power_event(world: SimulatedCluster, what: str, name: str) -> None:
    if name in world.gone:
        return
    machine = world.machines[name]
    world.fault_at = world.loop.time()
    if what != "boot" or not machine.up:
        world.kill_manager(name)
    if what == "wipe" and (world.disaster or _can_lose_disk(world, name)):
        machine.disk = MachineDisk()
        machine.damaged = ""
    starts_etcd = what == "wipe" or not machine.up
    machine.up = what != "die"
    starts_manager = what in {"wipe", "kill"} or (what == "boot" and starts_etcd)
    if starts_manager:
        machine.reset_manager()
    if machine.up and starts_etcd:
        machine.restart_etcd()
    if starts_manager:
        machine.quarantine_if_data_replaced()
    if machine.up and name not in world.leaders:
        world.start_manager(name)


def _can_learn_of_restore(world: SimulatedCluster, name: str) -> bool:
    """Return whether a machine that boots now reaches the store or a restored member. No manager is safe otherwise."""
    if not world.store_trouble and name not in world.store_away:
        return True
    machine = world.machines[name]
    restored = (one for one in world.machines.values() if one.disk.token not in {"", machine.disk.token})
    is_reached = any(
        one.up and one.is_ours and not (one.twin or one.damaged or (name, one.id) in world.cuts) for one in restored
    )
    return is_reached and machine.is_ours and not machine.is_released


def _has_replaced_data(world: SimulatedCluster) -> bool:
    """Return whether a machine that missed a restore still has the replaced data in place."""
    replaced = world.control.observe().replaced
    return any(machine.disk.token in replaced for machine in world.machines.values())


def _is_all_data_hidden(world: SimulatedCluster) -> bool:
    """Return whether every machine with data is hidden by an empty duplicate peer."""
    holders = [machine for machine in world.machines.values() if machine.disk.token]
    return bool(holders) and all(machine.twin is not None for machine in holders)


def _can_lose_disk(world: SimulatedCluster, name: str) -> bool:
    """Return whether every cluster keeps a quorum of complete copies without this disk.

    No manager could prevent data loss otherwise.
    """
    for etcd in world.etcds.values():
        voters = [row.name for row in etcd.rows.values() if not row.is_learner]
        whole = [
            one.id for one in world.machines.values() if one.history is etcd and one.disk.revision >= etcd.revision
        ]
        copies = [other for other in whole if other != name and other in voters]
        if (
            name in voters
            and any(one.history is etcd for one in world.machines.values())
            and len(copies) < quorum_size(len(voters))
        ):
            return False
    return True


def _end_faults(world: SimulatedCluster) -> None:
    """Clear all temporary faults, and end any pause."""
    world.cuts.clear()
    world.noisy.clear()
    world.repair_store()
    world.backup_takes = 1.0
    world.restore_takes = 2.0
    world.ambush = None
    run_operator_command(world, "resume", "")
    for name, machine in world.machines.items():
        if machine.twin is not None:
            world.fault_at = world.loop.time()  # The duplicate's prepared data disappears with it.
        machine.clock.ahead = timedelta()
        machine.twin = None
        machine.stands_still_until = 0.0
        machine.disk_fault = ""
        if name in world.gone:
            continue  # This machine is never repaired.
        was_damaged = bool(machine.damaged)
        machine.damaged = ""
        machine.ends = False
        machine.is_full = False
        machine.lies = False
        if not machine.up:
            _apply_power_event(world, "boot", name)
        elif was_damaged:
            _apply_power_event(world, "kill", name)  # Restart the manager, as the hint instructs.
    world.record_change()


def describe_problems(world: SimulatedCluster) -> str:
    """Return how the cluster differs from its spec, or "" if it matches."""
    serving = world.list_serving_clusters()
    if len(serving) != 1:
        return f"{len(serving)} clusters serve"
    etcd = serving[0]
    _, group = world.get_raft_group(etcd)
    machines = [one for one in world.machines.values() if one.disk.token and one.id not in world.gone]
    usable = min(world.wanted.member_count, len(world.machines) - len(world.gone))
    asked = world.control.observe()
    wrong = {
        "members": len(etcd.rows) != usable,
        "learners": any(row.is_learner for row in etcd.rows.values()),
        "members without a raft leader": len(group) != len(etcd.rows),
        "members of another cluster": any(one.history is not etcd for one in machines),
        "quarantine": any(one.disk.quarantined for one in machines),
        "versions": any(one.disk.version != world.wanted.etcd_version for one in machines),
        "restores": bool(asked.open_commands),
        "requests": bool(asked.requests or asked.member_requests),
        "prepared data": any(one.disk.prepared for one in machines),
    }
    return ", ".join(what for what, applies in wrong.items() if applies)


def _is_healed(world: SimulatedCluster) -> bool:
    return not describe_problems(world)


def shrink_scenario(story: FaultScenario, law: str) -> FaultScenario:
    """Return the scenario without the events that are not needed to violate the same invariant."""

    def breaks(events: tuple[ScenarioEvent, ...]) -> bool:
        return _violation_kind(run_scenario(replace(story, events=events)).broken) == _violation_kind(law)

    events = story.events
    at = 0
    while at < len(events):
        fewer = events[:at] + events[at + 1 :]
        if breaks(fewer):
            events = fewer
        else:
            at += 1
    return replace(story, events=events)


def _violation_kind(broken: str) -> str:
    """Return a violation message without its details and numbers."""
    return "".join(c for c in broken.partition(":")[0] if not c.isdigit())
