from __future__ import annotations

import os
import socket
import tempfile
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import DeadlineError, TransientError
from agents.host.rooted import RootedHost
from nodeup.engine.graph import build_graph
from nodeup.resources.container_restart import ContainerRestarts, ReadOnceContainer
from nodeup.resources.revert import FileRevert, SavedVersion
from tests.fakes.clock import FakeClock
from tests.fakes.cri_runtime import FakeRuntime
from tests.fakes.run_context import run_context
from tests.support.ports import free_port
from tests.support.simulated_machine import make_file_resource

pytestmark = pytest.mark.extended

CERTIFICATE = "/etc/kubernetes/kops-controller/kops-controller.crt"
STEP = ContainerRestarts(
    readers=(ReadOnceContainer(pod="kops-controller", container="kops-controller", files=(CERTIFICATE,)),)
)
NOW = datetime(2026, 1, 1, tzinfo=UTC)
POD = "kops-controller-x7k2p"


@pytest.fixture
def host() -> Iterator[RootedHost]:
    """A host with a short root path, because a Unix socket path is limited to 108 bytes."""
    with tempfile.TemporaryDirectory(prefix="cri") as directory:
        (Path(directory) / "run/containerd").mkdir(parents=True)
        yield RootedHost(Path(directory))


@pytest.fixture
def runtime(host: RootedHost) -> Iterator[FakeRuntime]:
    runtime = FakeRuntime(restarts_at=NOW)
    with runtime.serve(Path(host.local_path("/run/containerd/containerd.sock"))):
        yield runtime


def clock_with_uptime(duration: timedelta) -> FakeClock:
    """Return a clock that reads NOW on a machine that booted `duration` ago."""
    clock = FakeClock(NOW - duration)
    clock.advance(duration)
    return clock


def write_certificate(host: RootedHost, written: datetime) -> None:
    host.write(CERTIFICATE, b"PEM")
    os.utime(host.local_path(CERTIFICATE), (written.timestamp(), written.timestamp()))


def test_container_older_than_its_certificate_is_restarted(host: RootedHost, runtime: FakeRuntime) -> None:
    write_certificate(host, NOW - timedelta(minutes=1))
    runtime.add("old", pod=POD, container="kops-controller", began=NOW - timedelta(days=300))
    context = run_context(host, clock=clock_with_uptime(timedelta(days=400)))

    found = STEP.read(host, context)
    STEP.apply(host, context, found)

    assert (
        found.stale
        == f"containers started before the files that they read at startup were last written: {POD}/kops-controller"
    )
    # kubelet delays restarting exited containers, so the old container is also removed.
    assert runtime.told == ["stop old within 30 s", "remove old"]
    assert STEP.read(host, context) == STEP


@pytest.mark.parametrize(
    ("written", "namespace", "container"),
    [
        (NOW - timedelta(days=2), "kube-system", "kops-controller"),
        (NOW - timedelta(minutes=1), "somebody-elses", "kops-controller"),
        (NOW - timedelta(minutes=1), "kube-system", "sidecar"),
        (NOW + timedelta(days=1), "kube-system", "kops-controller"),
    ],
    ids=["it began later", "another namespace", "another container", "written by a clock that was wrong"],
)
def test_up_to_date_or_unrelated_containers_are_not_restarted(
    host: RootedHost, runtime: FakeRuntime, written: datetime, namespace: str, container: str
) -> None:
    write_certificate(host, written)
    runtime.add("old", pod=POD, container=container, began=NOW - timedelta(days=1), namespace=namespace)

    assert STEP.read(host, run_context(host, clock=clock_with_uptime(timedelta(days=400)))) == STEP


def test_container_started_before_clock_was_set_is_not_restarted(host: RootedHost, runtime: FakeRuntime) -> None:
    """Without an RTC battery, a machine's clock starts in the past at every boot."""
    write_certificate(host, NOW - timedelta(hours=1))
    runtime.add("old", pod=POD, container="kops-controller", began=NOW - timedelta(days=300))

    assert STEP.read(host, run_context(host, clock=clock_with_uptime(timedelta(minutes=1)))) == STEP


def test_no_restart_is_needed_without_container_runtime(host: RootedHost) -> None:
    write_certificate(host, NOW)

    assert STEP.read(host, run_context(host)) == STEP


def test_restart_check_is_skipped_if_runtime_does_not_respond(host: RootedHost) -> None:
    write_certificate(host, NOW)
    host.write("/run/containerd/containerd.sock", b"")

    assert STEP.read(host, run_context(host)) == STEP


def test_restart_timeout_error_suggests_checking_kubelet_journal(host: RootedHost, runtime: FakeRuntime) -> None:
    write_certificate(host, NOW - timedelta(minutes=1))
    runtime.restarts_at = None
    runtime.add("old", pod=POD, container="kops-controller", began=NOW - timedelta(days=300))

    with pytest.raises(DeadlineError, match="did not restart it within") as raised:
        STEP.apply(host, run_context(host, clock=clock_with_uptime(timedelta(days=400))), None)

    assert "journalctl -u kubelet" in raised.value.hint


def test_stop_is_retried_if_the_container_exits_at_the_same_time(host: RootedHost, runtime: FakeRuntime) -> None:
    write_certificate(host, NOW - timedelta(minutes=1))
    runtime.add("old", pod=POD, container="kops-controller", began=NOW - timedelta(days=300))
    # containerd 2.1.9 responded in this way for a controller manager whose API server had just restarted.
    runtime.stop_errors = ['failed to stop container "old": ttrpc: closed']

    STEP.apply(host, run_context(host, clock=clock_with_uptime(timedelta(days=400))), None)

    assert runtime.told == ["stop old within 30 s", "remove old"]


def test_container_that_cannot_be_stopped_fails_the_step(host: RootedHost, runtime: FakeRuntime) -> None:
    write_certificate(host, NOW - timedelta(minutes=1))
    runtime.add("old", pod=POD, container="kops-controller", began=NOW - timedelta(days=300))
    runtime.stop_errors = ["failed to kill container"] * 100

    with pytest.raises(TransientError, match="failed to kill container"):
        STEP.apply(host, run_context(host, clock=clock_with_uptime(timedelta(days=400))), None)


API_SERVER = ReadOnceContainer(pod="kube-apiserver", container="kube-apiserver", files=(CERTIFICATE,))


@pytest.mark.parametrize(
    ("is_replaced", "commands"),
    [(True, []), (False, ["stop old within 30 s", "remove old"])],
    ids=["kubelet replaces the pod", "the new manifest means the same"],
)
def test_container_whose_manifest_changed_too_is_stopped_only_if_kubelet_keeps_it(
    host: RootedHost, runtime: FakeRuntime, is_replaced: bool, commands: list[str]
) -> None:
    class KubeletClock(FakeClock):
        def sleep(self, duration: timedelta) -> None:
            super().sleep(duration)
            if is_replaced and self.now() >= NOW + timedelta(seconds=30):
                runtime.containers.pop("old", None)

    write_certificate(host, NOW)
    host.write(API_SERVER.manifest, b"kind: Pod")
    os.utime(host.local_path(API_SERVER.manifest), (NOW.timestamp(), NOW.timestamp()))
    runtime.add("old", pod="kube-apiserver-node", container="kube-apiserver", began=NOW - timedelta(hours=1))
    clock = KubeletClock(NOW - timedelta(days=1))
    clock.advance(timedelta(days=1))
    step = ContainerRestarts(readers=(API_SERVER,))
    context = run_context(host, clock=clock)

    step.apply(host, context, None)

    assert runtime.told == commands
    assert step.read(host, context) == step


def test_file_then_manifest_then_restart_is_the_order_in_applies_and_rollbacks() -> None:
    step = ContainerRestarts(readers=(API_SERVER,))
    paths = (API_SERVER.manifest, CERTIFICATE)
    applied = build_graph([make_file_resource(path) for path in paths], (), (step,))
    undone = build_graph((), (), (step, *(FileRevert(path=path, version=SavedVersion()) for path in paths)))

    for graph, kind in ((applied, "file"), (undone, "former")):
        assert [item.id for item in graph.steps] == [f"{kind}:{CERTIFICATE}", f"{kind}:{API_SERVER.manifest}", step.id]


def test_api_server_restarts_first_and_pods_that_need_it_last(host: RootedHost, runtime: FakeRuntime) -> None:
    write_certificate(host, NOW - timedelta(minutes=1))
    pods = {"api": "kube-apiserver", "check": "kube-apiserver", "static": "kube-proxy", "daemon": "kops-controller"}
    readers = [
        ReadOnceContainer(pod=pod, container=name, files=(CERTIFICATE,), api_port=free_port() * (name == "api"))
        for name, pod in pods.items()
    ]
    for reader in reversed(readers):
        runtime.add(reader.container, pod=f"{reader.pod}-a", container=reader.container, began=NOW - timedelta(days=1))
    for reader in readers[:3]:
        host.write(reader.manifest, b"")
        os.utime(host.local_path(reader.manifest), (0, 0))

    ContainerRestarts(readers=tuple(readers)).apply(
        host, run_context(host, clock=clock_with_uptime(timedelta(days=2))), None
    )

    assert runtime.told[1::2] == [f"remove {name}" for name in pods]


def test_api_server_that_has_closed_its_port_is_killed(host: RootedHost) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    killed = threading.Event()

    class RuntimeWithWatches(FakeRuntime):
        def stop(self, request, context):
            listener.close()
            if request.timeout:
                killed.wait(request.timeout)
            else:
                killed.set()
            return super().stop(request, context)

    runtime = RuntimeWithWatches(restarts_at=NOW)
    reader = replace(STEP.readers[0], api_port=listener.getsockname()[1])
    write_certificate(host, NOW - timedelta(minutes=1))
    runtime.add("old", pod=POD, container=reader.container, began=NOW - timedelta(days=1))

    with runtime.serve(Path(host.local_path("/run/containerd/containerd.sock"))):
        ContainerRestarts(readers=(reader,)).apply(
            host, run_context(host, clock=clock_with_uptime(timedelta(days=2))), None
        )

    assert (killed.is_set(), runtime.told[-1]) == (True, "remove old")
