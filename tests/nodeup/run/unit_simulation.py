"""A simulated systemd unit."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

from nodeup.engine.converge import ConvergeResult, converge
from nodeup.engine.graph import build_graph
from nodeup.resources.readiness import ReadinessEndpoint, find_startup_complete_endpoint
from nodeup.resources.unit import Unit
from nodeup.run.stability_check import check_stability
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.run_context import run_context, scratch
from tests.fakes.systemd import FakeSystemd

KUBELET = Unit(
    name="kubelet.service",
    definition="[Service]\nExecStart=/usr/local/bin/kubelet\nRestart=always\n",
    enabled=True,
    running=True,
)


class UnitSimulation:
    """A machine with units and a fake clock. `happens` is called after every sleep."""

    def __init__(self, tmp_path: Path, *units: Unit) -> None:
        self.host = FakeHost(scratch=scratch(tmp_path))
        self.systemd = FakeSystemd(self.host)
        self.graph = build_graph(units, ())
        self.happens: Callable[[], None] = lambda: None
        self.clock = FakeClock()
        sleep = self.clock.sleep

        def pass_time(duration: timedelta) -> None:
            sleep(duration)
            self.happens()

        self.clock.sleep = pass_time
        #: Every probe succeeds, except for the socket that kubelet opens at the end of startup.
        self.ask: Callable[[ReadinessEndpoint], str] = lambda endpoint: (
            "No such file" if endpoint == find_startup_complete_endpoint("kubelet.service") else ""
        )

    def apply(self) -> ConvergeResult:
        context = run_context(self.host, clock=self.clock, ask=self.ask)
        return check_stability(converge(self.graph, self.host, context), self.graph, self.host, context)

    @property
    def waited(self) -> timedelta:
        return sum(self.clock.slept, timedelta())

    def simulate_crash_loop(
        self, name: str = "kubelet.service", *, every: timedelta = timedelta(seconds=2)
    ) -> Callable[[], None]:
        """Return a callback that makes a unit crash repeatedly while its probe still succeeds."""

        def happens() -> None:
            self.systemd.unit(name).restarts = int(self.clock.monotonic() / every.total_seconds())

        return happens
