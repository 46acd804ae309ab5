"""Check that a rollout never takes more nodes down than allowed, and that it ends, whatever fails on the way."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from agents.errors import RefusedError
from agents.kube.api import Document
from agents.kube.node_annotations import TaskPhase
from nodeup.rollout.coordinator.decide import Observations, decide
from nodeup.rollout.coordinator.indexes import NodeIndex
from nodeup.rollout.coordinator.transitions import abort, pause, resume
from nodeup.rollout.model.nodes import LOST_AFTER, ClusterNode, parse_node
from nodeup.rollout.model.record import Rollout, RolloutPhase
from nodeup.rollout.model.task import Preview, TaskKind
from nodeup.rollout.model.waves import compute_max_unavailable
from tests.fakes.memory_kube_api import NODES
from tests.fakes.rollout_nodes import START, build_node, build_rollout
from tests.fakes.rollout_simulation import SimulatedCoordinator, Simulation
from tests.support.examples import examples

LIMITS = st.sampled_from(["0", "1", "2", "3", "10%", "50%", "100%"])
EXCLUDED_LABEL = "node.kubernetes.io/exclude-from-external-load-balancers"
PICKS = st.integers(0, 50)


@pytest.mark.parametrize(
    ("setting", "size", "expected"),
    [("1", 9, 1), ("4", 2, 4), ("0", 9, 1), ("25%", 11, 2), ("25%", 3, 1), ("100%", 7, 7), ("", 7, 1), ("-2", 7, 1)],
)
def test_max_unavailable_is_rounded_down_but_is_at_least_one(setting: str, size: int, expected: int) -> None:
    assert compute_max_unavailable(setting, size) == expected


@settings(max_examples=examples(150))
@given(
    group=st.sampled_from(["cp", "api", "web"]),
    limit=LIMITS,
    has_canary=st.booleans(),
    # For each node: whether this rollout updated it, and for how many minutes it has been NotReady.
    states=st.lists(st.tuples(st.booleans(), st.sampled_from([None, None, None, 1, 60])), min_size=1, max_size=12),
)
def test_admission_counts_nodes_that_are_not_ready(
    group: str, limit: str, states: list[tuple[bool, int | None]], *, has_canary: bool
) -> None:
    rollout = build_rollout({group: limit}, passed_canaries=(group,) if has_canary else ())
    nodes = []
    lost = set()
    for number, (is_updated, minutes) in enumerate(states):
        document = build_node(f"node-{number}", group)
        document["metadata"]["uid"] = str(number)
        node = parse_node(document, {})
        if is_updated:
            node = replace(node, applied=replace(node.applied, revision=rollout.groups[0].revision, rollout=rollout.id))
        if minutes is not None:
            node = replace(node, is_ready=False, not_ready_since=START - timedelta(minutes=minutes))
        if minutes == 60 and not is_updated:
            lost.add(node.name)
        nodes.append(node)

    decided = decide(rollout, NodeIndex(rollout, nodes), Observations(), START)

    started = {node.name for node in decided.active}
    down = started | {node.name for node in nodes if not node.is_ready}
    allowed = compute_max_unavailable(limit, len(nodes)) if group == "web" else 1
    assert not started or len(down) <= allowed or (group != "cp" and len(down - lost) == 1)
    assert has_canary or len(started) <= 1
    assert started or decided.message or decided.is_cleaning_up or decided.failure


class RolloutMachine(RuleBasedStateMachine):
    """Two coordinators without a Lease, with stale caches and crashes, among failing nodes and a busy operator.

    The invariants are checked against the Nodes and the agents after every single write, not against the record.
    """

    @initialize(
        control_planes=st.integers(0, 3),
        api=st.integers(0, 2),
        web=st.tuples(st.integers(1, 6), LIMITS),
        db=st.tuples(st.integers(0, 3), LIMITS),
        needs_drain=st.booleans(),
    )
    def start(
        self, control_planes: int, api: int, web: tuple[int, str], db: tuple[int, str], *, needs_drain: bool
    ) -> None:
        self.groups = {"cp": (control_planes, "3"), "api": (api, "2"), "web": web, "db": db}
        self.simulation = simulation = Simulation(self.groups, needs_rehearsal=control_planes > 0)
        simulation.agents.preview = Preview(drain_reasons=("reason",) if needs_drain else ())
        self.coordinators = [simulation.coordinator, SimulatedCoordinator(simulation.cluster, simulation.clock)]
        self.nodes = simulation.nodes
        self.updated_groups: set[str] = set()
        self.updates: Counter[str] = Counter()
        self.is_rehearsed = control_planes == 0
        simulation.cluster.on_change = self.check_write

    def check_write(self, collection: str, document: Document) -> None:
        if collection != NODES:
            return
        node = parse_node(document, {})
        previous = self.nodes.pop(node.name, None)
        if node.name in self.simulation.cluster.collections[NODES]:
            self.nodes[node.name] = node
        kinds = {task.id: task.kind for task in self.simulation.agents.started}
        status = node.task_status
        if status and status.phase is TaskPhase.SUCCEEDED and previous and previous.task_status != status:
            self.is_rehearsed |= kinds[status.task] is TaskKind.REHEARSE
            if kinds[status.task] is TaskKind.APPLY:
                self.updated_groups.add(node.group)
                self.updates[node.uid] += 1
                assert self.updates[node.uid] == 1, f"{node.name} was updated twice"
        # A node that failed keeps its cordon, but not the label.
        documents = self.simulation.cluster.collections[NODES]
        drained = {name for name, item in documents.items() if EXCLUDED_LABEL in item["metadata"]["labels"]}
        down = [item for item in self.nodes.values() if item.name in drained or kinds.get(item.task) is TaskKind.APPLY]
        if down:
            self.check_down(down)

    def check_down(self, down: list[ClusterNode]) -> None:
        assert self.is_rehearsed
        [group] = {node.group for node in down}
        size, limit = self.groups[group]
        may_batch = group in {"web", "db"} and group in self.updated_groups
        assert len(down) <= (compute_max_unavailable(limit, size) if may_batch else 1)

    def pick(self, number: int) -> str:
        """Return the name of a node. The active nodes are the most likely ones."""
        names = [node.name for node in self.simulation.rollout.active if node.name in self.nodes] * 5
        names += sorted(self.nodes)
        return names[number % len(names)]

    @rule(
        which=st.integers(0, 1),
        sees_nodes=st.booleans(),
        crash_after=st.none() | st.integers(0, 12),
    )
    def run_coordinator(self, which: int, crash_after: int | None, *, sees_nodes: bool) -> None:
        self.coordinators[which].run_pass(sees_nodes=sees_nodes, crash_after=crash_after)

    @rule(which=st.integers(0, 1), rounds=st.integers(1, 25))
    def make_progress(self, which: int, rounds: int) -> None:
        self.simulation.coordinator, remaining = self.coordinators[which], iter(range(rounds, -1, -1))
        self.simulation.run(lambda _: next(remaining) == 0)

    @rule(number=PICKS)
    def run_agent(self, number: int) -> None:
        self.simulation.agents.work(self.simulation.api.get(f"{NODES}/{self.pick(number)}"))

    @rule(number=PICKS, kind=st.sampled_from(TaskKind), phase=st.sampled_from([TaskPhase.FAILED, TaskPhase.REFUSED]))
    def make_task_fail(self, number: int, kind: TaskKind, phase: TaskPhase) -> None:
        self.simulation.agents.failures[self.pick(number), kind] = phase

    @rule(number=PICKS, is_silent=st.booleans())
    def break_node(self, number: int, *, is_silent: bool) -> None:
        self.simulation.set_ready(name := self.pick(number), is_ready=False)
        if is_silent:
            self.simulation.silent.add(name)

    @rule()
    def repair_nodes(self) -> None:
        self.simulation.silent.clear()
        self.simulation.agents.failures.clear()
        for node in tuple(self.nodes.values()):
            self.simulation.set_ready(node.name, is_ready=True)

    @rule(number=PICKS)
    def replace_node(self, number: int) -> None:
        node = self.nodes[self.pick(number)]
        self.simulation.api.delete(f"{NODES}/{node.name}")
        self.simulation.add_node(node.name, node.group)

    @rule(duration=st.sampled_from([timedelta(seconds=1), LOST_AFTER, timedelta(hours=2)]))
    def wait(self, duration: timedelta) -> None:
        self.simulation.clock.advance(duration)

    @rule(transition=st.sampled_from([resume, resume, resume, resume, pause, pause, abort]))
    def operate(self, transition: Callable[..., Rollout]) -> None:
        with suppress(RefusedError):
            self.simulation.change(transition)

    def teardown(self) -> None:
        """The rollout ends unattended. Once the nodes work again, one resume completes it and leaves nothing behind."""
        if not hasattr(self, "simulation"):
            return
        self.simulation.run_to_end()
        self.repair_nodes()
        self.simulation.run()
        self.simulation.run(after=timedelta(minutes=1))
        was_ending = self.simulation.rollout.is_cleaning_up
        self.operate(resume)
        rollout = self.simulation.run()
        assert rollout.phase.is_final, rollout
        failed = {name for name, node in self.nodes.items() if node.is_cordoned and not node.task}
        assert set(self.simulation.list_leftovers()) == failed
        if rollout.phase is RolloutPhase.COMPLETE and not was_ending:
            assert not failed
            assert all(node.applied.rollout == rollout.id for node in self.nodes.values())


class WavesMachine(RolloutMachine):
    """The same faults in a group whose waves grow, and whose nodes may come to need a drain."""

    @initialize(size=st.integers(20, 45))
    def start(self, size: int) -> None:
        super().start(0, 0, (size, ""), (0, "1"), needs_drain=False)

    def check_down(self, down: list[ClusterNode]) -> None:
        assert len(down) <= min(self.groups["web"][0] // 10, self.updates.total() + 1)
        documents = self.simulation.cluster.collections[NODES]
        assert not any(EXCLUDED_LABEL in documents[node.name]["metadata"]["labels"] for node in down)

    @rule()
    def need_drain(self) -> None:
        self.simulation.agents.preview = Preview(drain_reasons=("reason",))

    @rule()
    def repair_nodes(self) -> None:
        self.simulation.agents.preview = Preview()
        super().repair_nodes()


TestWaves = WavesMachine.TestCase
TestWaves.settings = settings(max_examples=examples(10), stateful_step_count=30)
TestRollout = RolloutMachine.TestCase
TestRollout.settings = settings(max_examples=examples(30), stateful_step_count=30)
