"""Tests for the changes that a step records for a later rollback."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodeup.engine.diff import ResourceDiff
from nodeup.engine.recorder import iter_revertible_changes
from nodeup.resources.revert import UnitRevert
from tests.fakes.run_context import run_context
from tests.support.simulated_machine import Machine, make_unit_resource


@pytest.mark.parametrize("is_running", [True, False])
def test_state_of_removed_unit_is_recorded_regardless_of_its_description(is_running: bool) -> None:
    machine = Machine()
    machine.apply(make_unit_resource("x.service"))
    machine.systemd.unit("x.service").active = "active" if is_running else "inactive"
    step = UnitRevert(name="x.service")
    context = run_context(machine.host)
    actual = step.read(machine.host, context)
    assert actual is not None

    difference = ResourceDiff(desired=step, actual=replace(actual, found="reworded"))
    (change,) = iter_revertible_changes(step, difference, machine.host, context)

    assert (change.was_running, change.was_enabled) == (is_running, True)
