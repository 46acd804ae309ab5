"""Test the leader in the simulator while a member's disk hangs or is slow."""

from __future__ import annotations

import logging

import pytest

from etcdmanager.daemon.leader.state import view
from tests.simulator.cluster import SimulatedCluster, make_running_cluster
from tests.simulator.operators import run_operator_command
from tests.simulator.scenario import FaultScenario, ScenarioEvent, describe_problems, run_scenario


@pytest.fixture(autouse=True)
def _disable_logging(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR)


def run_for(world: SimulatedCluster, seconds: float) -> None:
    world.loop.run(world.run_for(seconds))
    assert not world.broken


def list_serving(world: SimulatedCluster) -> list[str]:
    return [peer.id for peer in world.leaders[world.holder][0].news.view.serving_peers]


@pytest.mark.parametrize("fault", ["hung", "stuck"])
@pytest.mark.parametrize("upstream", ["", "c"])
def test_no_other_member_is_disrupted_while_one_makes_no_progress(fault: str, upstream: str) -> None:
    world = make_running_cluster(go=upstream)
    run_for(world, 20)
    world.machines["etcd-c"].break_disk(fault)
    run_for(world, 30)
    assert list_serving(world) == ["etcd-a", "etcd-b"]

    run_operator_command(world, "upgrade", "3.5.17")
    run_operator_command(world, "defragment", "etcd-b")
    run_for(world, 120)
    assert [world.machines[name].disk.version for name in ("etcd-a", "etcd-b")] == ["3.5.16", "3.5.16"]
    assert world.restarted == 0

    world.machines["etcd-c"].break_disk("")
    run_for(world, 120)
    assert list_serving(world) == ["etcd-a", "etcd-b", "etcd-c"]


def test_stalled_member_is_not_replaced_by_a_spare_machine() -> None:
    world = make_running_cluster(spare="x")
    members = set(world.etcds["token-1"].rows)
    run_for(world, 20)
    world.machines["etcd-b"].break_disk("hung")
    run_for(world, 600)
    assert set(world.etcds["token-1"].rows) == members


def test_raft_leadership_moves_away_from_member_that_cannot_apply_its_log() -> None:
    world = make_running_cluster()
    run_for(world, 20)
    etcd = world.etcds["token-1"]
    stalled = etcd.raft_leader
    world.machines[stalled].break_disk("stuck")
    run_for(world, 5)
    assert etcd.raft_leader == stalled
    run_for(world, 20)
    assert etcd.raft_leader != stalled


def test_member_with_slow_disk_keeps_serving_and_is_upgraded() -> None:
    world = make_running_cluster()
    run_for(world, 20)
    world.machines["etcd-c"].break_disk("slow")
    run_operator_command(world, "upgrade", "3.5.17")
    run_for(world, 120)
    assert describe_problems(world) == ""


def test_simulator_detects_a_leader_that_trusts_the_status_of_a_hung_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(view, "is_healthy", lambda status: status.leader_id != 0)
    events = (ScenarioEvent(13.0, "disk-hung", "etcd-b"), ScenarioEvent(40.0, "upgrade", "3.5.17"))
    outcome = run_scenario(FaultScenario(seed=1, machines="abc", events=events))
    assert outcome.broken == "a member without progress counts as serving: etcd-b"
