"""Check that upstream's etcd pods are removed only when the services that replace them can start."""

from __future__ import annotations

import pytest

from nodeup.engine.converge import ConvergeResult, StepStatus, converge
from nodeup.engine.graph import build_graph
from nodeup.engine.superseded import find_superseded_pods, guard_etcd_takeover
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import File, Symlink
from nodeup.resources.unit import Unit
from tests.fakes.host import FakeHost
from tests.fakes.run_context import run_context
from tests.fakes.systemd import FakeSystemd

PODS = tuple(f"/etc/kubernetes/manifests/etcd-{name}-control-plane-a.manifest" for name in ("events", "main"))
CHECK = ("/opt/kops/bin/protokube", "check-takeover")
CONFIG = "/etc/node-agents/protokube.yaml"
CONTENT = LiteralContent(b"x")
PLANNED = (
    Symlink(path=CHECK[0], target="nodeup"),
    File(path=CONFIG, content=CONTENT, before_services=("protokube.service",)),
    File(path="/etc/kubernetes/manifests/kube-apiserver.manifest", content=CONTENT),
    *(
        Unit(name=name, definition="[Service]\nExecStart=/bin/true\n")
        for name in ("protokube.service", "etcd-manager@main.service", "etcd-manager@events.service")
    ),
)


def make_host(*pods: str) -> FakeHost:
    host = FakeHost(dict.fromkeys(pods, b"pod"))
    FakeSystemd(host)
    return host


def take_over(host: FakeHost) -> ConvergeResult:
    pods = find_superseded_pods(host, PLANNED, lambda: [File(path=path, content=CONTENT) for path in PODS])
    graph = build_graph(PLANNED, (), guard_etcd_takeover(pods, PLANNED, can_run_commands=True))
    return converge(graph, host, run_context(host))


def list_pods(host: FakeHost) -> tuple[str, ...]:
    return tuple(path for path in PODS if host.stat(path) is not None)


def test_upstream_etcd_pods_are_removed_after_one_preflight_check_of_new_configuration() -> None:
    host = make_host(*PODS)
    seen = []
    host.answer(CHECK, effect=lambda _: seen.append((list_pods(host), CONFIG in host.files())))

    assert take_over(host).is_complete

    assert seen == [(PODS, True)]
    assert list_pods(host) == ()


@pytest.mark.parametrize(("exit_code", "stream"), [(2, "stdout"), (1, "stderr")], ids=["finding", "crash"])
def test_upstream_etcd_pods_are_kept_until_preflight_check_of_their_replacement_passes(
    exit_code: int, stream: str
) -> None:
    host = make_host(*PODS)
    host.answer(CHECK, exit_code=exit_code, **{stream: "permission denied\n"})  # type: ignore[arg-type]

    (failed,) = take_over(host).with_status(StepStatus.FAILED)

    assert list_pods(host) == PODS
    assert failed.error is not None
    assert failed.error.code == "takeover-not-ready"
    assert "permission denied" in str(failed.error)

    host.answer(CHECK)
    assert take_over(host).is_complete
    assert list_pods(host) == ()


@pytest.mark.parametrize("remaining", PODS)
def test_preflight_check_is_skipped_if_one_upstream_etcd_pod_is_already_removed(remaining: str) -> None:
    host = make_host(remaining)
    host.answer(CHECK, exit_code=2)

    assert take_over(host).is_complete
    assert list_pods(host) == ()
