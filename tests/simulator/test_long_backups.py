"""Test that the leader keeps working during a backup that takes many minutes."""

from __future__ import annotations

import pytest

from tests.simulator.cluster import SimulatedCluster, make_running_cluster
from tests.simulator.scenario import ScenarioEvent, apply_event

pytestmark = pytest.mark.extended


@pytest.fixture
def world() -> SimulatedCluster:
    """Return a cluster whose leader has just started a ten-minute backup."""
    found = make_running_cluster("abc", spare="x")

    async def begin() -> None:
        await found.run_for(5)
        found.backup_takes = 600.0
        apply_event(found, ScenarioEvent(0, "backup"))
        await found.run_for(10)

    found.loop.run(begin())
    return found


def test_restore_does_not_wait_for_long_backup(world: SimulatedCluster) -> None:
    async def scenario() -> None:
        apply_event(world, ScenarioEvent(0, "discard"))
        await world.run_for(30)
        assert world.control.observe().open_commands == ()
        assert len(world.control.list_receipts()) == 1

    world.loop.run(scenario())


def test_scheduled_backup_is_cancelled_for_restore() -> None:
    world = make_running_cluster("abc", seed=7)  # With this seed, the cancellation reaches the member.

    async def scenario() -> None:
        world.backup_takes = 600.0
        while not (running := [task for machine in world.machines.values() for task in machine.tasks]):
            await world.run_for(5)
        apply_event(world, ScenarioEvent(0, "discard"))
        await world.run_for(30)
        assert len(world.control.list_receipts()) == 1
        assert all(task.cancelled() for task in running)

    world.loop.run(scenario())


def test_lost_member_is_replaced_during_long_backup(world: SimulatedCluster) -> None:
    async def scenario() -> None:
        apply_event(world, ScenarioEvent(0, "wipe", "etcd-b"))
        await world.run_for(300)
        assert {row.name for row in world.etcds["token-1"].rows.values() if not row.is_learner} == {
            "etcd-a",
            "etcd-b",
            "etcd-c",
        }

    world.loop.run(scenario())


def test_backup_requested_during_long_backup_is_served_by_next_backup(world: SimulatedCluster) -> None:
    async def scenario() -> None:
        before = world.backups_taken
        apply_event(world, ScenarioEvent(0, "backup"))
        await world.run_for(500)
        assert world.backups_taken == before
        await world.run_for(200)
        assert (world.backups_taken, len(world.control.observe().requests)) == (before + 1, 1)
        await world.run_for(600)
        assert (world.backups_taken, world.control.observe().requests) == (before + 2, ())

    world.loop.run(scenario())


def test_cluster_is_resized_even_if_backup_takes_longer_than_maximum_backup_age(world: SimulatedCluster) -> None:
    async def scenario() -> None:
        await world.run_for(3000)
        apply_event(world, ScenarioEvent(0, "members", "1"))
        await world.run_for(3000)
        assert len(world.etcds["token-1"].rows) == 1

    world.loop.run(scenario())


def test_backup_that_makes_progress_for_two_hours_completes() -> None:
    world = make_running_cluster("a")

    async def scenario() -> None:
        await world.run_for(5)
        world.backup_takes = 7200.0
        apply_event(world, ScenarioEvent(0, "backup"))
        await world.run_for(60)
        (backup,) = (task for machine in world.machines.values() for task in machine.tasks)
        await world.run_for(7100)
        assert world.control.observe().requests
        await world.run_for(100)
        assert backup.result().name
        assert not world.control.observe().requests

    world.loop.run(scenario())
