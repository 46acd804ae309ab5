"""Test that a trial waits for etcd to restart with changed settings. The status comes from etcd-manager's own code."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from agents.service.status import write_status
from etcdmanager.status.report import build_status
from nodeup.resources.unit import STAMP_DIRECTORY
from nodeup.rollout.node.etcd_gate import await_etcd_restarts
from tests.etcdmanager.status.views import following
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost


@pytest.mark.parametrize(
    ("deadline", "expected"),
    [(60, ""), (10, "etcd main: restart-pending: etcd has yet to restart for a change of ETCD_A: etcd-b is down")],
)
def test_trial_waits_for_pending_restart_until_its_deadline(deadline: int, expected: str) -> None:
    class ManagerClock(FakeClock):
        def sleep(self, duration: timedelta) -> None:
            super().sleep(duration)
            if self.monotonic() >= 30:
                write_status(host, build_status(following(self.now())))

    host = FakeHost({f"{STAMP_DIRECTORY}/a.json": b'{"unit": "etcd-manager@main.service", "inputs": {}}'})
    clock = ManagerClock()
    outdated = replace(following(clock.now()), outdated_settings=("ETCD_A",), restart_obstacle="etcd-b is down")
    write_status(host, build_status(outdated))

    assert await_etcd_restarts(host, clock, deadline=deadline) == expected
    assert clock.monotonic() == min(deadline, 30)
