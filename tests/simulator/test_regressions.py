"""Regression tests for bugs that the simulator found, each reduced to a minimal scenario."""

from __future__ import annotations

from datetime import timedelta
from itertools import permutations

import pytest

from etcdmanager.daemon.leader import decide
from etcdmanager.daemon.leader.actions import Notice, Wait
from tests.simulator import invariants
from tests.simulator.cluster import add_old_backups, make_running_cluster
from tests.simulator.machines import EtcdGeneration, MachineDisk, make_etcd_node
from tests.simulator.membership import MemberEntry
from tests.simulator.scenario import (
    LEADER,
    FaultScenario,
    ScenarioEvent,
    apply_event,
    build_world,
    describe_problems,
    generate_scenario,
    run_scenario,
)

pytestmark = pytest.mark.extended

REGRESSION_SCENARIOS = {
    "restore that runs before the superseding one does not take partly kept data for the latest state": FaultScenario(
        seed=926173871,
        machines="abc",
        go="c",
        is_busy=False,
        keeps_latest=True,
        events=(
            *(ScenarioEvent(0, "discard"), ScenarioEvent(20, "apart", LEADER, begun=7)),
            *(ScenarioEvent(20, "gone", LEADER, begun=3), ScenarioEvent(0, "supersede")),
        ),
    ),
    "raft leader with a hung disk is no rival of its successor": FaultScenario(
        seed=924795516,
        machines="abcde",
        is_busy=True,
        is_new=True,
        events=(ScenarioEvent(2, "disk-hung", LEADER), ScenarioEvent(40, "wipe", "etcd-b")),
    ),
    "raft leader is not asked to remove itself": FaultScenario(
        seed=116, machines="abcde", spare="x", events=(ScenarioEvent(90, "replace", LEADER),)
    ),
    "wiped founding member is not started again while the member list is unknown": FaultScenario(
        seed=3754,
        machines="abc",
        spare="x",
        is_busy=True,
        is_new=True,
        events=(
            ScenarioEvent(0, "flood", "etcd-a"),
            ScenarioEvent(5, "kill", "etcd-b"),
            ScenarioEvent(2, "crash", "etcd-b"),
        ),
    ),
    "verified restore is not reported complete after its members lose their disks": FaultScenario(
        seed=2255857,
        machines="abc",
        is_busy=False,
        is_new=True,
        events=(
            *(ScenarioEvent(2, "supersede"), ScenarioEvent(20, "store-slow", begun=2), ScenarioEvent(13, "fire")),
            *(
                ScenarioEvent(20, "store-cut", LEADER, begun=2),
                ScenarioEvent(5, "mute", "etcd-b"),
                ScenarioEvent(90, "refuses", "etcd-c"),
            ),
        ),
    ),
    "backup does not appear newer if the clock is set back during an aborted restore": FaultScenario(
        seed=2231909,
        machines="abcde",
        spare="x",
        is_busy=False,
        events=(
            *(
                ScenarioEvent(0, "slow"),
                ScenarioEvent(400, "ahead", "etcd-a"),
                ScenarioEvent(2, "lies", "etcd-b"),
                ScenarioEvent(400, "remove", "etcd-d", cut=5),
            ),
            *(
                ScenarioEvent(90, "write"),
                ScenarioEvent(2, "upgrade", "3.5.17", cut=5),
                ScenarioEvent(0.3, "supersede"),
            ),
        ),
    ),
    "upstream member that returns while a restore is superseded is stopped": FaultScenario(
        seed=1981931,
        machines="abc",
        go="c",
        is_busy=False,
        is_old=True,
        events=(
            *(ScenarioEvent(13, "tear", "etcd-c"), ScenarioEvent(1, "restore"), ScenarioEvent(0.3, "die", "etcd-a")),
            *(ScenarioEvent(20, "store-cut", LEADER, begun=5), ScenarioEvent(90, "supersede")),
        ),
    ),
    "pre-restore backup skips a partitioned member if a better copy is briefly unavailable": FaultScenario(
        seed=1824670,
        machines="abc",
        is_old=True,
        events=(
            *(ScenarioEvent(5, "discard"), ScenarioEvent(0.3, "mute", "etcd-c"), ScenarioEvent(90, "restore", cut=1)),
            *(ScenarioEvent(5, "still", "etcd-a"), ScenarioEvent(13, "full", LEADER)),
        ),
    ),
    "pre-restore backup skips a long-crashed member if responses of the others are lost": FaultScenario(
        seed=1874605,
        machines="abc",
        spare="x",
        events=(
            ScenarioEvent(20, "crash", LEADER, begun=2),
            ScenarioEvent(13, "noisy", LEADER),
            ScenarioEvent(90, "kops"),
            ScenarioEvent(400, "upgrade", "3.5.16", cut=3),
        ),
    ),
    "leader need not know of an empty disk whose manager's response was just lost": FaultScenario(
        seed=1915990,
        machines="abcde",
        go="e",
        events=(
            ScenarioEvent(0.3, "wipe", LEADER),
            ScenarioEvent(20, "noisy", "etcd-b", begun=8),
            ScenarioEvent(40, "wipe", "etcd-b"),
        ),
    ),
    "slow backup named by a skewed clock does not stay recent for longer": FaultScenario(
        seed=1181636,
        machines="abcde",
        spare="x",
        is_new=True,
        events=(
            *(
                ScenarioEvent(0, "slow"),
                ScenarioEvent(2, "blackout"),
                ScenarioEvent(1, "noisy", "etcd-a"),
                ScenarioEvent(5, "ahead", LEADER),
            ),
            *(
                ScenarioEvent(1, "members", "5", cut=2),
                ScenarioEvent(40, "deaf", LEADER),
                ScenarioEvent(400, "wipe", LEADER),
            ),
        ),
    ),
    "backup deleted right after it was taken counts for one minute but not two": FaultScenario(
        seed=1092851,
        machines="abc",
        is_busy=False,
        is_old=True,
        events=(
            *(
                ScenarioEvent(40, "store-empty"),
                ScenarioEvent(13, "wipe", "etcd-c"),
                ScenarioEvent(0.3, "store-full"),
                ScenarioEvent(0.3, "store-empty"),
            ),
            *(ScenarioEvent(20, "alone", begun=3), ScenarioEvent(1, "members", "5", cut=2)),
        ),
    ),
    "member removal is made durable without client writes": FaultScenario(
        seed=0, machines="abc", is_busy=False, events=(ScenarioEvent(5, "members", "1"),)
    ),
    "backups continue despite a permanently failing action": FaultScenario(
        seed=1008212,
        machines="abc",
        is_busy=False,
        events=(ScenarioEvent(400, "fire"), ScenarioEvent(400, "store-empty"), ScenarioEvent(5, "keeps")),
    ),
    "founding member that starts late has no old identity": FaultScenario(
        seed=1007212,
        machines="abc",
        is_new=True,
        events=(
            ScenarioEvent(40, "fire"),
            ScenarioEvent(20, "noisy", LEADER, begun=5),
            ScenarioEvent(0.3, "store-empty"),
            ScenarioEvent(8.8, "unqueue"),
        ),
    ),
    "member replacement without the store continues when the store recovers": FaultScenario(
        seed=327081,
        machines="abcde",
        go="e",
        is_busy=False,
        events=(
            ScenarioEvent(400, "slow"),
            ScenarioEvent(13, "store-slow"),
            ScenarioEvent(400, "wipe", LEADER),
            ScenarioEvent(90, "store-away"),
        ),
    ),
    "clock step does not prevent member replacement": FaultScenario(
        seed=0, machines="abcde", events=(ScenarioEvent(8, "ahead", "the leader"), ScenarioEvent(1.5, "wipe", "etcd-b"))
    ),
    "clock step does not prevent the retry of a failed action": FaultScenario(
        seed=7250,
        machines="abc",
        is_busy=False,
        events=(
            ScenarioEvent(2, "wipe", "etcd-b"),
            ScenarioEvent(1.5, "store-full"),
            ScenarioEvent(8, "replace", "etcd-b"),
            ScenarioEvent(90, "backup"),
            ScenarioEvent(0.3, "ahead", "the leader"),
        ),
    ),
    "restored cluster is backed up once while the next restore waits": FaultScenario(
        seed=0,
        machines="abc",
        spare="x",
        events=(ScenarioEvent(2, "discard"), ScenarioEvent(13, "members", "5"), ScenarioEvent(13, "discard")),
    ),
    "restore with an upstream manager leaves no quorum of the old cluster": FaultScenario(
        seed=0,
        machines="abc",
        go="c",
        events=(
            ScenarioEvent(3, "die", "the leader"),
            ScenarioEvent(1.5, "discard"),
            ScenarioEvent(0, "wipe", "the leader"),
        ),
    ),
    "backup request for a member gets a response after the member is removed": FaultScenario(
        seed=119,
        machines="abc",
        go="c",
        events=(ScenarioEvent(2, "discard"), ScenarioEvent(2, "save", "etcd-c"), ScenarioEvent(0, "members", "1")),
    ),
    "deleted backup does not permit a membership change": FaultScenario(
        seed=379,
        machines="abc",
        events=(
            ScenarioEvent(90, "store-empty"),
            ScenarioEvent(0.3, "wipe", "etcd-b"),
            ScenarioEvent(90, "store-empty"),
        ),
    ),
    "member unaware of its removal does not hide members that could serve old data": FaultScenario(
        seed=0,
        machines="abc",
        events=(
            ScenarioEvent(1, "apart", "etcd-c"),
            ScenarioEvent(1, "members", "1"),
            ScenarioEvent(40, "die", "etcd-a"),
            ScenarioEvent(0, "links"),
            ScenarioEvent(5, "restore"),
            ScenarioEvent(40, "write"),
        ),
    ),
    "restored cluster is backed up even if the command is deleted midway": FaultScenario(
        seed=0,
        machines="abc",
        is_old=True,
        is_busy=False,
        events=(ScenarioEvent(0, "discard"), ScenarioEvent(20, "unqueue", begun=5)),
    ),
    "member long hidden by a duplicate peer is not removed after a short outage": FaultScenario(
        seed=0,
        machines="abc",
        events=(ScenarioEvent(5, "twin", "etcd-b"), ScenarioEvent(90, "crash", "etcd-b"), ScenarioEvent(20, "write")),
    ),
    "stale listing of completed requests does not repeat the backup": FaultScenario(
        seed=0,
        machines="abc",
        events=(ScenarioEvent(0.3, "store-stale"), *(ScenarioEvent(20, "save", "etcd-a") for _ in range(3))),
    ),
    "old backup does not appear recent after the clock is set back": FaultScenario(
        seed=200880,
        machines="abcde",
        is_old=True,
        events=(
            ScenarioEvent(5, "discard"),
            ScenarioEvent(2, "behind", LEADER),
            ScenarioEvent(400, "wipe", "etcd-d"),
            ScenarioEvent(90, "write"),
        ),
    ),
    "pre-restore backup is not taken from a previously removed member": FaultScenario(
        seed=1758,
        machines="abc",
        is_old=True,
        events=(
            ScenarioEvent(5, "alone"),
            ScenarioEvent(20, "alone", begun=8),
            ScenarioEvent(20, "still", LEADER, begun=8),
            ScenarioEvent(2, "wipe", LEADER),
        ),
    ),
    "backup age is correct if the clock is set back during the backup": FaultScenario(
        seed=9348,
        machines="abc",
        is_new=True,
        is_busy=False,
        events=(ScenarioEvent(0, "slow"), ScenarioEvent(5, "behind", LEADER), ScenarioEvent(400, "store-empty")),
    ),
    "founding member that loses its disk early does not vote without its log": FaultScenario(
        seed=5406076,
        machines="abc",
        spare="x",
        events=(ScenarioEvent(0, "fire"), ScenarioEvent(40, "store-empty"), ScenarioEvent(20, "wipe", LEADER, begun=2)),
    ),
    "restore does not start while a duplicate peer hides a live member": FaultScenario(
        seed=61119,
        machines="abc",
        go="c",
        is_busy=False,
        events=(ScenarioEvent(0.3, "twin", "etcd-b"), ScenarioEvent(0, "restore"), ScenarioEvent(13, "write")),
    ),
    "restore does not start if quorum seems lost only because of a duplicate peer": FaultScenario(
        seed=1275249,
        machines="abc",
        events=(
            ScenarioEvent(0.3, "die", LEADER),
            ScenarioEvent(90, "alone"),
            ScenarioEvent(0.3, "twin", "etcd-c"),
            ScenarioEvent(1, "deaf", "etcd-b"),
            ScenarioEvent(90, "write"),
        ),
    ),
    "back-to-back restores know the cluster that the first one created": FaultScenario(
        seed=1400765,
        machines="a",
        spare="x",
        is_busy=False,
        events=(
            ScenarioEvent(5, "expire", cut=3),
            ScenarioEvent(0.3, "store-empty"),
            ScenarioEvent(13, "upgrade", "3.5.16"),
            ScenarioEvent(5, "restore"),
            ScenarioEvent(20, "still", LEADER, begun=5),
            ScenarioEvent(0.3, "gone", LEADER),
            ScenarioEvent(1, "kops"),
        ),
    ),
    "unresponsive learner under an upstream manager is reported": FaultScenario(
        seed=1348868,
        machines="abc",
        spare="x",
        go="c",
        is_busy=False,
        events=(ScenarioEvent(0.3, "crash", "etcd-c"), ScenarioEvent(40, "twin", "etcd-c"), ScenarioEvent(90, "write")),
    ),
    "restore onto a learner waits for the sole voter, which could serve alone": FaultScenario(
        seed=1606809,
        machines="a",
        spare="x",
        events=(
            ScenarioEvent(90, "members", "5"),
            ScenarioEvent(20, "die", LEADER, begun=1),
            ScenarioEvent(20, "alone", begun=1),
            ScenarioEvent(90, "write"),
        ),
    ),
    "upstream member with replaced data is stopped even if the restored cluster is down": FaultScenario(
        seed=1638214,
        machines="abc",
        go="c",
        is_busy=False,
        events=(
            ScenarioEvent(90, "blackout"),
            ScenarioEvent(0.3, "tear", "etcd-a"),
            ScenarioEvent(5, "blackout"),
            ScenarioEvent(2, "kops", cut=2),
            ScenarioEvent(13, "alone"),
            ScenarioEvent(20, "crash", LEADER, begun=8),
            ScenarioEvent(90, "discard"),
        ),
    ),
    "members that lose their disks seconds apart are not replaced one by one": FaultScenario(
        seed=0,
        machines="abcde",
        events=(ScenarioEvent(1, "wipe", "etcd-b"), ScenarioEvent(10, "wipe", "etcd-d"), ScenarioEvent(90, "write")),
    ),
    "repaired machine does not serve data that a restore replaced": FaultScenario(
        seed=105053,
        machines="abc",
        is_old=True,
        events=(
            ScenarioEvent(0.3, "members", "1"),
            ScenarioEvent(400, "tear", "etcd-a"),
            ScenarioEvent(90, "discard"),
            ScenarioEvent(20, "die", "etcd-b", begun=5),
        ),
    ),
    "machine repaired during a restore starts quarantined without being told": FaultScenario(
        seed=330149,
        machines="a",
        spare="x",
        is_busy=False,
        events=(ScenarioEvent(90, "tear", LEADER), ScenarioEvent(400, "alone"), ScenarioEvent(0, "refuses", "etcd-a")),
    ),
    "newly joined member drops data that a restore prepared on it": FaultScenario(
        seed=290523,
        machines="abc",
        is_busy=False,
        events=(ScenarioEvent(13, "kops"), ScenarioEvent(90, "refuses", "etcd-a"), ScenarioEvent(2, "fire")),
    ),
    "pre-restore backup uses the longest log rather than the last running etcd": FaultScenario(
        seed=153473,
        machines="abc",
        spare="x",
        events=(
            ScenarioEvent(90, "mute", "etcd-b"),
            ScenarioEvent(20, "crash", LEADER, begun=6),
            ScenarioEvent(90, "gone", "etcd-c"),
            ScenarioEvent(20, "prune", begun=8, cut=3),
        ),
    ),
    "backup from before a failed claim attempt is not the pre-restore backup": FaultScenario(
        seed=236319,
        machines="abcde",
        spare="x",
        go="e",
        events=(
            ScenarioEvent(0, "slow"),
            ScenarioEvent(13, "discard"),
            ScenarioEvent(20, "store-lossy", begun=6),
            ScenarioEvent(400, "gone", "etcd-e"),
        ),
    ),
    "next restore knows the data replaced by a restore whose command was deleted": FaultScenario(
        seed=232550,
        machines="abc",
        events=(
            ScenarioEvent(90, "alone"),
            ScenarioEvent(13, "full", LEADER),
            ScenarioEvent(1, "gone", "etcd-a"),
            ScenarioEvent(20, "unqueue", begun=4),
            ScenarioEvent(0.3, "kops"),
        ),
    ),
    "repaired machine knows the data replaced by a restore whose command was deleted": FaultScenario(
        seed=277101,
        machines="abc",
        spare="x",
        go="c",
        is_busy=False,
        events=(
            ScenarioEvent(20, "alone", begun=6),
            ScenarioEvent(20, "members", "1", begun=3, cut=2),
            ScenarioEvent(0, "tear", LEADER),
            ScenarioEvent(40, "gone", "etcd-b"),
            ScenarioEvent(20, "unqueue", begun=4),
        ),
    ),
    "rejoined member is not stopped by a delayed request": FaultScenario(
        seed=191965,
        machines="abc",
        is_busy=False,
        events=(
            ScenarioEvent(1, "gone", LEADER),
            ScenarioEvent(0.3, "kill", LEADER),
            ScenarioEvent(1, "alone"),
            ScenarioEvent(20, "noisy", LEADER, begun=3),
            ScenarioEvent(5, "ahead", "etcd-c"),
            ScenarioEvent(0, "members", "5"),
        ),
    ),
    "commit repeated by the next leader tolerates a dead first caller": FaultScenario(
        seed=220582,
        machines="abc",
        spare="x",
        is_busy=False,
        events=(
            ScenarioEvent(1, "gone", LEADER),
            ScenarioEvent(8.2, "kill", LEADER),
            ScenarioEvent(1, "upgrade", "3.5.16"),
        ),
    ),
    "version change is allowed right after the store is emptied": FaultScenario(
        seed=245164,
        machines="abcde",
        is_old=True,
        is_busy=False,
        events=(
            ScenarioEvent(0, "upgrade", "3.5.17"),
            ScenarioEvent(20, "noisy", "etcd-b", begun=6),
            ScenarioEvent(40, "store-empty"),
        ),
    ),
    "downtime of a member hidden by a duplicate peer starts when the member stops": FaultScenario(
        seed=0,
        machines="abc",
        events=(ScenarioEvent(5, "twin", "etcd-c"), ScenarioEvent(20, "wipe", "etcd-c"), ScenarioEvent(90, "write")),
    ),
    "next leader does not count the time in which a hidden member was serving": FaultScenario(
        seed=0,
        machines="abcde",
        events=(
            ScenarioEvent(5, "twin", "etcd-c"),
            ScenarioEvent(90, "die", LEADER),
            ScenarioEvent(0, "crash", "etcd-c"),
            ScenarioEvent(90, "write"),
        ),
    ),
}


@pytest.mark.parametrize("what", REGRESSION_SCENARIOS)
def test_regression_scenario_violates_no_invariant(what: str) -> None:
    assert run_scenario(REGRESSION_SCENARIOS[what]).broken == ""


@pytest.mark.parametrize("seed", [594128488, 594128774], ids=["pause with a slow store", "keeping that times out"])
def test_slow_operation_is_not_mistaken_for_a_violation(seed: int) -> None:
    assert run_scenario(generate_scenario(seed)).broken == ""


@pytest.mark.parametrize(
    ("rule", "begun"),
    [("abort_newer_data", 2), ("fence_old_cluster", 3)],
    ids=["final check for newer data", "the fence"],
)
def test_simulator_detects_lost_writes_if_a_safety_rule_for_restores_is_removed(
    monkeypatch: pytest.MonkeyPatch, rule: str, begun: int
) -> None:
    """A write during a restore's preparation survives with all rules, and is lost if the rule is removed."""
    scenario = FaultScenario(
        seed=7,
        machines="abc",
        is_busy=False,
        events=(ScenarioEvent(1, "restore"), ScenarioEvent(20, "write", begun=begun)),
    )
    assert run_scenario(scenario).broken == ""
    monkeypatch.setattr(decide, "RESTORING_RULES", tuple(r for r in decide.RESTORING_RULES if r.__name__ != rule))
    assert "acknowledged writes were discarded" in run_scenario(scenario).broken


def test_member_returning_during_restore_is_cut_off_from_clients_at_next_reconcile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(invariants, "FENCED_WITHIN", 3.0)
    scenario = FaultScenario(
        seed=0,
        machines="abc",
        events=(ScenarioEvent(5, "members", "1"), ScenarioEvent(15, "tear", "etcd-a"), ScenarioEvent(40, "discard")),
    )
    assert run_scenario(scenario).broken == ""


def test_briefly_unavailable_member_is_kept_if_leader_clock_jumps_ahead() -> None:
    world = make_running_cluster("abc", spare="x")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "die", "etcd-c"))
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "ahead", "the leader"))
        await world.run_for(30)
        assert {row.name for row in world.etcds["token-1"].rows.values()} == {"etcd-a", "etcd-b", "etcd-c"}

    world.loop.run(scenario())


def test_member_that_recovered_while_leader_could_not_read_store_is_not_removed_on_its_next_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = make_running_cluster("abc", spare="x")
    # The lock is still renewed, but all other store responses are lost.
    monkeypatch.setattr(world.random, "choice", lambda fates: fates[-1])

    async def scenario() -> None:
        for after, what in ((5, "die"), (30, "store-lossy"), (5, "boot"), (400, "die"), (1, "store-well")):
            await world.run_for(after)
            apply_event(world, ScenarioEvent(0, what, "etcd-c"))
        await world.run_for(60)
        assert {row.name for row in world.etcds["token-1"].rows.values()} == {"etcd-a", "etcd-b", "etcd-c"}
        assert world.broken == []

    world.loop.run(scenario())


def test_membership_change_does_not_touch_another_etcd_cluster_running_on_a_peer() -> None:
    world = make_running_cluster("bcd", wanted=1, spare="a")
    stranger = world.machines["etcd-a"]
    row = MemberEntry(world.next_id(), stranger.id, make_etcd_node(stranger.id).peer_urls, has_run=True)
    world.etcds["other"] = EtcdGeneration("other", world.next_id(), {row.id: row})
    stranger.disk = MachineDisk(token="other", member_id=row.id, version="3.5.16", revision=1, quarantined=True)

    world.loop.run(world.run_for(6))

    assert len(world.etcds["token-1"].rows) < 3
    assert list(world.etcds["other"].rows) == [row.id]


def test_replacing_one_of_two_wiped_members_lets_cluster_heal() -> None:
    world = make_running_cluster("abcde")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-b"))
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-d"))
        await world.run_for(180)
        decision = world.leaders[world.holder][0].news.decision
        assert decision is not None
        assert "replace-member etcd-b" in next(
            notice.hint for notice in decision.remarks if notice.code == "several-members-lost"
        )
        apply_event(world, ScenarioEvent(0, "replace", "etcd-b"))
        await world.run_for(300)
        assert describe_problems(world) == ""

    world.loop.run(scenario())


def test_backups_and_member_replacements_continue_while_restore_waits_for_peers() -> None:
    world = make_running_cluster("abc")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "members", "5"))
        apply_event(world, ScenarioEvent(0, "discard"))
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-c"))
        before = world.backups_taken
        rounds = world.rounds
        await world.run_for(timedelta(minutes=20).total_seconds())
        decision = world.leaders[world.holder][0].news.decision
        assert decision is not None
        codes = [notice.code for notice in (decision.action, *decision.remarks) if isinstance(notice, Wait | Notice)]
        assert "restore-waits-for-peers" in codes
        assert world.machines["etcd-c"].disk.token == "token-1", "the wiped member must be replaced"
        assert world.backups_taken > before
        assert world.rounds - rounds < 2000, "every reconcile pass causes billable store requests"

    world.loop.run(scenario())


def test_blocked_upgrade_notice_mentions_upstream_manager_and_does_not_suggest_installing_binaries() -> None:
    world = make_running_cluster("abc", go="c")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "upgrade", "3.5.17"))
        await world.run_for(60)
        decision = world.leaders[world.holder][0].news.decision
        assert decision is not None
        found = next(notice for notice in decision.remarks if notice.code == "upgrade-needs-binaries")
        assert "etcd-c" in found.reason
        assert "/opt" not in found.hint, (
            "an upstream manager does not report its binaries, so installing them would not help"
        )

    world.loop.run(scenario())


def test_backup_to_full_store_is_attempted_on_only_one_member(caplog: pytest.LogCaptureFixture) -> None:
    world = make_running_cluster("abc")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "store-full"))
        apply_event(world, ScenarioEvent(0, "backup"))
        await world.run_for(6)

    world.loop.run(scenario())
    assert len({record.args[0] for record in caplog.records if "failed to take a backup from" in record.msg}) == 1


def test_dead_voter_is_removed_so_that_wiped_member_can_rejoin() -> None:
    """etcd accepts no new member while a voter is unreachable, so the dead voter has to be removed first."""
    world = make_running_cluster("abcde")

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-b"))
        apply_event(world, ScenarioEvent(0, "die", "etcd-a"))
        await world.run_for(15 * 60, hurry=3)
        rows = world.etcds["token-1"].rows.values()
        assert {row.name for row in rows if not row.is_learner} == {"etcd-b", "etcd-c", "etcd-d", "etcd-e"}

    world.loop.run(scenario())


@pytest.mark.parametrize("dies_after", range(0, 240, 40))
def test_leader_notices_a_death_while_the_store_is_slow(dies_after: int) -> None:
    world = build_world(FaultScenario(seed=1, machines="abc", is_busy=False, is_old=True, events=()))
    world.overload_store(10, world.names)

    async def scenario() -> None:
        await world.run_for(90 + dies_after)
        leader = world.leaders[world.holder][0]
        follower = next(name for name in world.machines if name != world.holder)
        apply_event(world, ScenarioEvent(0, "die", follower))
        await world.run_for(40)  # After its view, a pass writes a few objects before it decides.
        earlier = leader.news.view
        while leader.news.view is earlier:
            await world.run_for(1)
        assert follower not in {peer.id for peer in leader.news.view.peers}

    world.loop.run(scenario())


def test_wiped_member_rejoins_although_each_store_request_takes_14_seconds() -> None:
    """If the listing counted toward the age limit of rule S5, every new backup would be too old for the change."""
    world = build_world(FaultScenario(seed=1, machines="abc", is_busy=False, is_old=True, events=()))
    for _ in range(5):
        add_old_backups(world)
        world.loop.set_time(world.loop.time() + 400)
    world.overload_store(14, world.names)
    apply_event(world, ScenarioEvent(0, "wipe", "etcd-c"))

    world.loop.run(world.run_for(60 * 60, hurry=3))

    assert (describe_problems(world), world.broken) == ("", [])


@pytest.mark.parametrize(("mistaken", "inactive"), list(permutations(("etcd-a", "etcd-b"))))
def test_wiped_member_rejoins_although_one_etcd_has_marked_a_healthy_peer_as_inactive(mistaken, inactive) -> None:
    world = make_running_cluster("abc")
    world.machines[mistaken].inactive_peers = frozenset({inactive})

    async def scenario() -> None:
        await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-c"))
        await world.run_for(15 * 60, hurry=3)

    world.loop.run(scenario())
    assert (describe_problems(world), world.broken) == ("", [])
