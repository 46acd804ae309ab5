from __future__ import annotations

from pathlib import Path

import pytest

from agents.errors import DeadlineError, TransientError
from agents.paths import CONTAINERD_CONFIG
from agents.service.status import WaitingEntry
from nodeup.engine.diff import diff_resource
from nodeup.resources.readiness import (
    KUBELET_CONFIG,
    READY_DEADLINE,
    GrpcSocket,
    HealthEndpoint,
    ReadinessEndpoint,
    find_readiness_endpoint,
)
from nodeup.resources.unit import Unit
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.run_context import run_context, scratch
from tests.fakes.systemd import FakeSystemd, FakeUnit

KUBELET = Unit(
    name="kubelet.service", definition="[Service]\nExecStart=/usr/local/bin/kubelet\n", enabled=True, running=True
)


@pytest.mark.parametrize(
    ("files", "endpoint"),
    [
        ({}, HealthEndpoint(address="127.0.0.1", port=10248)),
        (
            {KUBELET_CONFIG: b"healthzPort: 10300\nhealthzBindAddress: 10.0.0.1\n"},
            HealthEndpoint(address="10.0.0.1", port=10300),
        ),
        ({KUBELET_CONFIG: b"healthzBindAddress: 0.0.0.0\n"}, HealthEndpoint(address="127.0.0.1", port=10248)),
        ({KUBELET_CONFIG: b"healthzBindAddress: '::'\n"}, HealthEndpoint(address="::1", port=10248)),
        ({KUBELET_CONFIG: b"healthzPort: 0\n"}, None),
        ({KUBELET_CONFIG: b"{"}, HealthEndpoint(address="127.0.0.1", port=10248)),
        (
            {"/etc/sysconfig/kubelet": b'DAEMON_ARGS="--healthz-port=1 --v=2"'},
            HealthEndpoint(address="127.0.0.1", port=1),
        ),
    ],
)
def test_kubelet_readiness_endpoint_comes_from_its_config(
    files: dict[str, bytes], endpoint: ReadinessEndpoint | None
) -> None:
    assert find_readiness_endpoint("kubelet.service", FakeHost(files)) == endpoint


@pytest.mark.parametrize(
    ("files", "path"),
    [
        ({}, "/run/containerd/containerd.sock"),
        ({CONTAINERD_CONFIG: b'version = 3\n[grpc]\naddress = "/run/k/c.sock"\n'}, "/run/k/c.sock"),
        ({CONTAINERD_CONFIG: b"= ="}, "/run/containerd/containerd.sock"),
        ({"/etc/sysconfig/containerd": b"CONTAINERD_OPTS=--log-level=info --address=/run/x.sock"}, "/run/x.sock"),
    ],
)
def test_containerd_readiness_socket_comes_from_its_config(files: dict[str, bytes], path: str) -> None:
    assert find_readiness_endpoint("containerd.service", FakeHost(files)) == GrpcSocket(path=path)


def test_other_units_have_no_readiness_endpoint() -> None:
    assert find_readiness_endpoint("logrotate.timer", FakeHost()) is None


class KubeletSimulation:
    """A kubelet that becomes healthy after `after` failed probes."""

    def __init__(self, tmp_path: Path, *, after: int) -> None:
        self.host = FakeHost({"/usr/local/bin/kubelet": b"elf"}, scratch=scratch(tmp_path))
        self.systemd = FakeSystemd(self.host)
        self.clock = FakeClock()
        self.after = after
        self.asked = 0
        self.waited: list[WaitingEntry | None] = []

    def ask(self, endpoint: ReadinessEndpoint) -> str:
        self.asked += 1
        return "" if self.asked > self.after else f"{endpoint}: Connection refused"

    def converge(self) -> str:
        context = run_context(
            self.host, clock=self.clock, ask=self.ask, on_wait=lambda _, waiting: self.waited.append(waiting)
        )
        actual = KUBELET.read(self.host, context)
        if diff_resource(KUBELET, actual) is not None:
            KUBELET.apply(self.host, context, actual)
        return str(diff_resource(KUBELET, KUBELET.read(self.host, context)) or "")


def test_unit_start_waits_until_probe_succeeds(tmp_path: Path) -> None:
    world = KubeletSimulation(tmp_path, after=3)

    assert world.converge() == ""

    assert world.asked == 4
    assert world.systemd.unit("kubelet.service").started == 1
    first = world.waited[0]
    assert first is not None
    assert first.reason == "kubelet.service to become ready"
    assert first.until == first.since + READY_DEADLINE
    assert first.hint == "journalctl -u kubelet.service -n 50"
    assert first.last_error == "http://127.0.0.1:10248/healthz: Connection refused"
    assert world.waited[-1] is None


def test_readiness_timeout_error_includes_journal_and_unit_is_not_restarted(
    tmp_path: Path,
) -> None:
    world = KubeletSimulation(tmp_path, after=10**6)
    world.host.answer(("journalctl",), stdout="one\ntwo\nE1120 no such runtime\n")

    with pytest.raises(
        DeadlineError,
        match=r"is running but not ready after 120 s: .*refused; last log lines: one \| two \| E1120 no such runtime",
    ):
        world.converge()
    assert sum(pause.total_seconds() for pause in world.clock.slept) == READY_DEADLINE.total_seconds()
    world.after = 0

    assert world.converge() == ""

    assert world.systemd.unit("kubelet.service").started == 1


def test_crash_loop_before_readiness_fails_early_with_last_log_line(tmp_path: Path) -> None:
    world = KubeletSimulation(tmp_path, after=10**6)
    unit = world.systemd.unit("kubelet.service")
    unit.restarts = 3  # Restarts from an earlier start.

    def end_again(endpoint: ReadinessEndpoint) -> str:
        # The unit runs for one second, and systemd waits one second before restarting it.
        now = int(world.clock.monotonic())
        unit.restarts = 3 + now // 2
        unit.sub = "auto-restart" if now % 2 else "running"
        return f"{endpoint}: Connection refused"

    world.ask = end_again
    ended = (
        "journalctl",
        "--boot",
        "--lines",
        "5",
        "--no-pager",
        "--output",
        "cat",
        "--quiet",
        "_SYSTEMD_INVOCATION_ID=start-1-8",
    )
    world.host.answer(("journalctl",), stdout="Started kubelet\n")
    world.host.answer(ended, stdout="failed to run Kubelet: no such runtime\n")

    with pytest.raises(TransientError) as caught:
        world.converge()

    expected = "does not stay up: systemd restarted it 5 times; last log lines: failed to run Kubelet: no such runtime"
    assert expected in str(caught.value)
    assert caught.value.code == "does-not-stay-up"
    assert sum(pause.total_seconds() for pause in world.clock.slept) < 15


def test_readiness_wait_stops_if_unit_fails(tmp_path: Path) -> None:
    world = KubeletSimulation(tmp_path, after=10**6)

    def die(endpoint: ReadinessEndpoint) -> str:
        world.systemd.unit("kubelet.service").active = "failed"
        return f"{endpoint}: Connection refused"

    world.ask = die

    with pytest.raises(TransientError, match="failed to start: its state is failed"):
        world.converge()

    assert world.clock.slept == []


def test_converged_unit_is_not_probed(tmp_path: Path) -> None:
    world = KubeletSimulation(tmp_path, after=0)
    world.converge()
    asked = world.asked

    assert world.converge() == ""

    assert world.asked == asked


def test_readiness_wait_continues_while_unit_is_activating(tmp_path: Path) -> None:
    world = KubeletSimulation(tmp_path, after=0)
    unit = world.systemd.units["kubelet.service"] = FakeUnit(becomes="activating")
    sleep = world.clock.sleep

    def come_up(duration: object) -> None:
        unit.active = "active"
        sleep(duration)

    world.clock.sleep = come_up

    assert world.converge() == ""
