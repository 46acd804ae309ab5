"""Test the leader in the simulator after restores by hand, forced clusters and disks that go back in time."""

from __future__ import annotations

import logging

import pytest

from tests.simulator.__main__ import run_block
from tests.simulator.cluster import SimulatedCluster
from tests.simulator.history_scenarios import generate_history_scenario
from tests.simulator.scenario import ALL, FaultScenario, ScenarioEvent, apply_event, build_world, describe_problems

pytestmark = pytest.mark.extended

A = "etcd-a"
B = "etcd-b"
C = "etcd-c"
A_AND_B = f"{A} and {B}"
SPLITS = ("etcdutl-bare", "etcdutl-alone", "etcdutl-listed", "force")
#: Longer than all of the leader's delays before it replaces a member.
LONG = 480.0


@pytest.fixture(autouse=True)
def _disable_logging(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)


def start(machines: str = "abc", *, spare: str = "", go: str = "", released: str = "") -> SimulatedCluster:
    """Return a running cluster that has had writes since the snapshots of its disks."""
    world = build_world(FaultScenario(seed=0, machines=machines, spare=spare, go=go, released=released, events=()))
    apply(world, "write", wait=10)
    apply(world, "snapshot", ALL, wait=10)
    return world


def apply(world: SimulatedCluster, what: str, whom: str = "", *, wait: float = 0.0) -> None:
    apply_event(world, ScenarioEvent(0.0, what, whom))
    world.loop.run(world.run_for(wait, hurry=5 if wait > 100 else 1))
    assert not world.broken


def list_discarded(world: SimulatedCluster) -> list[str]:
    return [name for name in world.names if world.machines[name].disk.trash]


def list_groups(world: SimulatedCluster) -> list[str]:
    """Return the letters of the machines in each cluster that accepts writes."""
    groups = (world.get_raft_group(etcd)[1] for etcd in world.list_serving_clusters())
    return sorted("".join(sorted(name[-1] for name in group)) for group in groups)


def read_notices(world: SimulatedCluster) -> dict[str, str]:
    return {notice.code: notice.reason for notice in world.leaders[world.holder][0].news.decision.remarks}


def read_wait(world: SimulatedCluster) -> str:
    """Return the code of the condition that the leader waits for, or "" if it is free to act."""
    return getattr(world.leaders[world.holder][0].news.decision.action, "code", "")


# Histories that disagree


@pytest.mark.parametrize(
    ("fault", "whom", "groups"),
    [
        ("etcdutl-bare", A, ["a", "bc"]),
        ("etcdutl-bare", A_AND_B, ["a", "b"]),
        ("etcdutl-bare", ALL, ["a", "b", "c"]),
        ("etcdutl-alone", A, ["a", "bc"]),
        ("etcdutl-alone", C, ["ab", "c"]),
        ("etcdutl-alone", A_AND_B, ["a", "b"]),
        ("etcdutl-alone", ALL, ["a", "b", "c"]),
        ("etcdutl-listed", A, ["bc"]),
        ("etcdutl-listed", A_AND_B, ["ab"]),
        ("force", A, ["a"]),
        ("force", A_AND_B, ["a", "b"]),
        ("force", ALL, ["a", "b", "c"]),
    ],
)
def test_leader_changes_nothing_and_names_all_sides_of_a_split(fault: str, whom: str, groups: list[str]) -> None:
    world = start(spare="x")
    apply(world, fault, whom)
    before = [etcd.changes for etcd in world.etcds.values()]
    apply(world, "write", wait=LONG)

    assert list_groups(world) == groups
    assert [etcd.changes for etcd in world.etcds.values()] == before
    assert all(name in read_notices(world)["histories-differ"] for name in (A, B, C))


@pytest.mark.parametrize("fault", ["etcdutl-alone", "force"])
@pytest.mark.parametrize("is_purged", [False, True])
def test_majority_grown_from_empty_members_does_not_evict_the_good_copies(fault: str, *, is_purged: bool) -> None:
    world = start(spare="xy")
    apply(world, "die", B)
    apply(world, "die", C)
    apply(world, fault, A, wait=LONG)
    assert list_groups(world) == ["axy"]
    if is_purged:
        apply(world, "purge", ALL)
    apply(world, "boot", B)
    apply(world, "boot", C, wait=LONG)

    assert list_discarded(world) == []
    assert any(B in reason and C in reason for reason in read_notices(world).values())


@pytest.mark.parametrize("fault", ["etcdutl-alone", "force"])
@pytest.mark.parametrize("go", ["", "bc"])
def test_peers_that_are_not_serving_yet_keep_their_data(fault: str, go: str) -> None:
    world = start(go=go)
    for name in (B, C):
        world.machines[name].restart_etcd(takes=200)
    apply(world, fault, A, wait=LONG)
    assert list_discarded(world) == []


def test_member_restored_by_hand_does_not_become_the_cluster_while_the_majority_is_briefly_down() -> None:
    world = start()
    restored, other = sorted({A, B, C} - {world.holder})
    apply(world, "etcdutl-alone", restored, wait=90)
    apply(world, "die", other)

    apply(world, "write", wait=30)
    assert "no-quorum" in read_wait(world)

    apply(world, "write", wait=60)
    assert "no-quorum" not in read_wait(world)


def test_replacement_of_a_member_restored_by_hand_waits_for_the_cluster_that_removed_it() -> None:
    world = start(spare="xy")
    restored, other = sorted({A, B, C} - {world.holder})
    apply(world, "etcdutl-alone", restored, wait=90)
    (etcd,) = (etcd for etcd in world.list_serving_clusters() if len(etcd.rows) == 3)
    apply(world, "replace", restored)
    while len(etcd.rows) == 3:
        world.loop.run(world.run_for(0.01))

    apply(world, "die", other, wait=200)
    assert list_groups(world) == [restored[-1]]
    assert read_wait(world) == "histories-differ"

    apply(world, "boot", other, wait=200)
    assert len(list_groups(world)) == 1
    assert list_discarded(world) == [restored]


@pytest.mark.parametrize("fault", SPLITS)
def test_restore_command_reunites_a_split_cluster(fault: str) -> None:
    world = start()
    apply(world, fault, A, wait=60)
    apply(world, "discard", wait=120)
    assert describe_problems(world) == ""


# Disks that go back in time


def test_rollback_to_before_a_growth_does_not_evict_the_later_members() -> None:
    world = start("a", spare="bc")
    apply(world, "members", "3", wait=120)
    apply(world, "rollback", A, wait=LONG)
    assert list_groups(world) == ["a", "bc"]
    assert "histories-differ" in read_notices(world)


def test_rollback_to_before_a_replacement_does_not_evict_the_new_member() -> None:
    world = start(spare="x")
    apply(world, "die", C, wait=LONG)
    assert list_groups(world) == ["abx"]
    apply(world, "rollback", f"{A} and {B} and {C}", wait=LONG)
    assert list_groups(world) == ["abc"]
    assert list_discarded(world) == []


def test_majority_rolled_back_to_before_a_restore_does_not_evict_the_restored_member() -> None:
    world = start()
    apply(world, "discard", wait=120)
    restored = world.machines[C].history
    apply(world, "rollback", A_AND_B, wait=LONG)
    assert world.machines[C].history is restored
    assert list_groups(world) == []


def test_rolled_back_follower_catches_up_after_the_next_raft_election() -> None:
    world = start()
    apply(world, "rollback", C, wait=10)
    assert list_groups(world) == ["ab"]
    apply(world, "die", A)
    apply(world, "boot", A, wait=60)
    assert describe_problems(world) == ""
    assert list_discarded(world) == []


@pytest.mark.parametrize("fault", ["rollback", "etcdutl-listed"])
@pytest.mark.parametrize("machines", ["a", "abc"])
def test_cluster_that_goes_back_as_a_whole_serves_the_older_data(fault: str, machines: str) -> None:
    world = start(machines)
    world.is_busy = False
    apply(world, fault, ALL, wait=120)
    assert list_groups(world) == [machines]
    assert world.list_serving_clusters()[0].keys < world.acked
    assert "histories-differ" not in read_notices(world)


# Repairs that stay automatic


@pytest.mark.parametrize("managers", [{}, {"go": "c"}, {"released": "c"}], ids=["current", "upstream", "released"])
@pytest.mark.parametrize(
    ("events", "group", "discarded"),
    [
        pytest.param([("wipe", C)], "abc", [], id="lost disk"),
        pytest.param([("members", "1")], "a", [B, C], id="shrink"),
        pytest.param([("die", C), ("members", "1"), ("boot", C)], "a", [B, C], id="shrink with a member off"),
        pytest.param([("member-remove", C)], "abc", [C], id="member remove"),
        pytest.param([("member-remove", A)], "abc", [A], id="member remove of the leader"),
        pytest.param([("die", C), ("member-remove", C), ("boot", C)], "abc", [C], id="member remove while it is off"),
        pytest.param([("discard", ""), ("rollback", C)], "abc", [A, B, C], id="rollback to before a restore"),
    ],
)
def test_ordinary_repair_is_automatic(
    events: list[tuple[str, str]], group: str, discarded: list[str], managers: dict[str, str]
) -> None:
    world = start(**managers)
    for what, whom in events:
        apply(world, what, whom, wait=240)
    assert describe_problems(world) == ""
    assert list_groups(world) == [group]
    assert list_discarded(world) == discarded


def test_replaced_machine_is_cleaned_up_by_a_later_leader_after_the_log_was_purged() -> None:
    world = start(spare="x")
    apply(world, "die", C, wait=LONG)
    apply(world, "purge", ALL)
    apply(world, "kill", world.holder)
    apply(world, "boot", C, wait=240)
    assert list_groups(world) == ["abx"]
    assert list_discarded(world) == [C]


def test_member_rolled_back_to_before_its_own_replacement_is_replaced_again() -> None:
    world = start()
    apply(world, "wipe", C, wait=240)
    apply(world, "rollback", C, wait=LONG)
    assert describe_problems(world) == ""
    assert list_discarded(world) == [C]


@pytest.mark.parametrize(("before", "fault"), [("write", "member-remove"), ("discard", "rollback")])
def test_pause_holds_back_the_discard_until_the_operator_resumes(before: str, fault: str) -> None:
    world = start()
    apply(world, before, wait=60)
    apply(world, "pause", wait=30)
    apply(world, fault, C, wait=240)
    assert C not in list_discarded(world)

    apply(world, "resume", wait=240)
    assert C in list_discarded(world)
    assert describe_problems(world) == ""


# Random scenarios


def test_random_histories_violate_no_safety_invariant() -> None:
    _, broken = run_block(0, 100, generate=generate_history_scenario)
    assert broken == {}, "to inspect a failure, run: .venv/bin/python -m tests.simulator --histories --story SEED"


@pytest.mark.parametrize("seed", [7300075, 7300215])
def test_pre_restore_backup_of_one_of_several_histories_has_a_warning(seed: int) -> None:
    assert run_block(seed, 1, generate=generate_history_scenario) == ({}, {})


# Known limits. These tests record unwanted behavior, and must change when it is fixed.


def test_known_limit_rolled_back_majority_evicts_the_absent_member_with_later_writes() -> None:
    world = start(spare="x")
    apply(world, "die", C)
    apply(world, "rollback", A_AND_B, wait=LONG)
    apply(world, "boot", C)
    world.loop.run(world.run_for(LONG, hurry=5))
    assert world.broken == [f"data was discarded although its cluster had not removed the member: {C}"]


def test_known_limit_forced_cluster_grows_after_its_log_was_purged() -> None:
    world = start(spare="xy")
    apply(world, "force", A, wait=60)
    apply(world, "purge", ALL)
    apply(world, "kill", A, wait=LONG)
    assert list_groups(world) == ["axy"]
    assert list_discarded(world) == []


# The invariant itself


@pytest.mark.parametrize("fault", [*SPLITS, "rollback"])
def test_invariant_rejects_the_discard_of_a_member_that_only_another_history_has_dropped(fault: str) -> None:
    world = start()
    apply(world, "die", C)
    apply(world, fault, A_AND_B, wait=5)
    apply(world, "members", "1", wait=120)
    world.invariants.check_discard(world.machines[C], by=world.holder)
    assert world.broken == [f"data was discarded although its cluster had not removed the member: {C}"]


def test_invariant_rejects_the_discard_of_a_removed_member_during_a_pause() -> None:
    world = start()
    apply(world, "pause", wait=30)
    apply(world, "member-remove", C)
    world.invariants.check_discard(world.machines[C], by=world.holder)
    assert world.broken == [f"data was discarded during a pause: {C}"]
