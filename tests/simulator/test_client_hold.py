"""Test that a restore's outage outlasts the controllers' Leases, whatever happens to the leader meanwhile."""

from __future__ import annotations

import pytest

from tests.simulator.cluster import make_running_cluster
from tests.simulator.scenario import ScenarioEvent, apply_event


def _inject(world, fault, machine):
    if fault == "restart":
        world.kill_manager(machine)
        world.machines[machine].restart_etcd()
        world.start_manager(machine)
    else:
        apply_event(world, ScenarioEvent(0, fault, machine))


def _measure_outage(*, has_controllers=True, before="", during="", seed=0, machines="abc"):
    """Restore, and return the seconds without a write. `before` and `during` the hold, the leader has faults."""
    world = make_running_cluster(machines, seed=seed)
    world.has_controllers = has_controllers

    async def write_until(holds):
        for _ in range(1000):
            if holds():
                return
            await world.run_for(0.2)
            world.write()
        pytest.fail("the restore did not advance")

    async def scenario():
        await world.run_for(25)
        old = world.etcds["token-1"]
        leader = world.holder
        world.write()
        apply_event(world, ScenarioEvent(0, "discard"))
        if before:
            await write_until(lambda: world.machines[leader].disk.prepared)
            _inject(world, before, leader)
        if during:
            await write_until(lambda: world.loop.time() - old.written_at > 10)
            _inject(world, during, leader)
        await write_until(lambda: any(etcd.written_at > old.written_at for etcd in world.etcds.values()))
        assert not world.broken
        return world.loop.time() - old.written_at

    return world.loop.run(scenario())


@pytest.mark.parametrize("machines", ["a", "abc"])
def test_restart_of_the_leader_and_its_etcd_does_not_restart_the_hold(machines):
    assert 18 < _measure_outage(during="restart", machines=machines) < 27


def test_restore_without_kubernetes_data_does_not_wait():
    assert _measure_outage(has_controllers=False) < 6


@pytest.mark.parametrize("step", ["", "ahead", "behind"])
def test_outage_outlasts_the_leases_even_if_the_leaders_clock_is_stepped(step):
    assert 18 < _measure_outage(during=step) < 24


@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.parametrize(("clock", "limit"), [("", 30), ("behind", 30), ("ahead", 45)])
def test_new_leader_finishes_the_hold_whatever_the_dead_leaders_clock_showed(clock, limit, seed):
    assert 18 < _measure_outage(before=clock, during="die", seed=seed) < limit
