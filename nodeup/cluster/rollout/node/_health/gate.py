"""The health gate, which observes this node until it is healthy, crash-loops or runs out of time."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from agents.clock import Clock
from agents.errors import AgentError, TransientError, none_on_error
from agents.host.protocol import Host
from agents.kube.api import KubeApi
from agents.service.status import get_status_path, read_status
from nodeup.cluster.rollout.node._health import checks as rules
from nodeup.cluster.rollout.node._health.api_server_shutdown import API_SERVER, ApiServerShutdown
from nodeup.cluster.rollout.node._health.checks import ETCD_MANAGER_PREFIX, KUBELET, PodManifest
from nodeup.cluster.rollout.node._health.runtime import probe_runtime
from nodeup.cluster.rollout.node._health.static_pods import read_container_log, read_pod_manifests, run_probe
from nodeup.cluster.rollout.node._health.verdict import (
    Check,
    GateState,
    Verdict,
    add_observation,
    decide_verdict,
    describe_failure,
    find_urgent_problem,
)
from nodeup.cluster.rollout.node._internal.messages import append_log_cause
from nodeup.cluster.rollout.node._internal.own_node import OwnNode
from nodeup.cluster.rollout.node._internal.worker_certificates import read_bootstrap_files
from nodeup.cluster.rollout.node._journal.steps import Baseline
from nodeup.cri.container import StaticPod
from nodeup.engine.probe import probe_endpoint
from nodeup.engine.undo_records import read_last_run_id
from nodeup.facts.machine_identity import read_boot_id
from nodeup.resources.container_restart import connect_to_runtime
from nodeup.resources.readiness import find_readiness_endpoint
from nodeup.resources.systemctl import (
    INVOCATION,
    QUERY_DEADLINE,
    STARTED,
    query_systemctl,
    read_last_log_lines,
    show_many_units,
)
from nodeup.run.rollback import read_started_units

log = logging.getLogger(__name__)

_POLL_INTERVAL = timedelta(milliseconds=500)
#: A check counts as broken before the change only if it fails this many polls in a row.
_BASELINE_POLLS = 6
_LOG_LINES = 15
_CONTAINERD = "containerd.service"
_RUNTIME_CHECK = "the container runtime"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthFailure:
    """The cause of a failed health check, and the log lines of the component that is to blame."""

    cause: str
    details: tuple[str, ...] = ()


def measure_baseline(host: Host, clock: Clock, node: OwnNode) -> Baseline:
    """Return the state of the node before a change."""
    observer = _Observer(host, clock, node)
    pods = {
        manifest.name: rules.identify_pod(manifest, pod)
        for manifest, sandboxes in observer.list_static_pods()
        for pod in sandboxes
    }
    failing = {check.name: check.problem for check in observer.observe(pods) if check.problem}
    for _ in range(_BASELINE_POLLS - 1):
        if failing:
            clock.sleep(_POLL_INTERVAL)
            failing = {c.name: c.problem for c in observer.observe(pods) if c.problem and c.name in failing}
    for name, problem in failing.items():
        log.warning("the health gate will ignore a problem that exists before the change: %s %s", name, problem)
    units = tuple(read_started_units(host)[0])
    return Baseline(
        last_run=read_last_run_id(host),
        failing=tuple(failing),
        units=units,
        pods=pods,
        bootstrap_files=read_bootstrap_files(host),
    )


def await_health(
    host: Host, clock: Clock, node: OwnNode, baseline: Baseline, *, deadline: float, fail_fast: bool = False
) -> HealthFailure | None:
    """Return None once the node is healthy, or else the failure. `deadline` is a monotonic time.

    With `fail_fast`, a new problem that harms the whole cluster ends the wait at once.
    """
    observer = _Observer(host, clock, node, ignored=baseline.failing)
    state = GateState()
    waiting_for = ""
    shutdown = ApiServerShutdown(host, clock, node)
    while True:
        shutdown.reconcile(observer.list_static_pods(), baseline.pods)
        checks = observer.observe(baseline.pods)
        if fail_fast and (urgent := find_urgent_problem(checks, ignored=baseline.failing)):
            return HealthFailure(cause=urgent)
        state = add_observation(state, checks, ignored=baseline.failing, now=clock.monotonic())
        verdict = decide_verdict(state, now=clock.monotonic(), deadline=deadline)
        if verdict is Verdict.HEALTHY:
            return None
        if verdict is not Verdict.WAIT:
            return _explain_failure(host, state, verdict)
        if state.failing is not None and state.failing.name != waiting_for:
            waiting_for = state.failing.name
            log.info("waiting for the node to become healthy: %s %s", waiting_for, state.failing.problem)
        clock.sleep(_POLL_INTERVAL)


def _explain_failure(host: Host, state: GateState, verdict: Verdict) -> HealthFailure:
    source = "" if state.last_failing is None else state.last_failing.log_source
    lines: tuple[str, ...] = ()
    if source:
        read = read_container_log if source.startswith("/") else read_last_log_lines
        lines = none_on_error(AgentError, lambda: read(host, source, _LOG_LINES)) or ()
    details = (f"last log lines of {source}:", *lines) if lines else ()
    return HealthFailure(cause=append_log_cause(describe_failure(state, verdict), lines), details=details)


class _Observer:
    """Collects the checks of one node. An observation that fails becomes a failing check, never an exception."""

    def __init__(self, host: Host, clock: Clock, node: OwnNode, *, ignored: Collection[str] = ()) -> None:
        self._host = host
        self._clock = clock
        self._node = node
        self._ignored = ignored
        #: The invocation of containerd that has started a test pod, or None if none has.
        self._proven_runtime: str | None = None
        self._started = clock.monotonic()
        self._kubelet_version = none_on_error(AgentError, lambda: _read_kubelet_version(host)) or ""

    def observe(self, pods_before: Mapping[str, str]) -> tuple[Check, ...]:
        """Return all checks, each after those of the components that it needs."""
        started, hooks = read_started_units(self._host)
        # containerd comes first in alphabetical order, and kubelet needs it.
        names = sorted({KUBELET, *(name for name in started if name.endswith(".service") and name not in hooks)})
        shown = none_on_error(AgentError, lambda: show_many_units(self._host, names)) or {}
        units = {name: shown.get(name, {}) for name in names}
        pods = {
            manifest.name: self._check_pod(manifest, found, pods_before) for manifest, found in self.list_static_pods()
        }
        api_server = pods.pop(API_SERVER, None)
        return (
            *(rules.check_unit(name, properties) for name, properties in units.items()),
            *self._check_runtime(units.get(_CONTAINERD, {}).get(INVOCATION, "")),
            *self._check_kubelet_endpoint(),
            *self._check_etcd_members(units),
            *(() if api_server is None else (api_server, self._check_readyz(api_server))),
            *pods.values(),
            *self._check_registration(units[KUBELET]),
        )

    def list_static_pods(self) -> Iterator[tuple[PodManifest, list[StaticPod]]]:
        """Yield each manifest with the sandboxes that have its pod's name."""
        pods: tuple[StaticPod, ...] = ()
        if (runtime := connect_to_runtime(self._host)) is not None:
            with runtime:
                pods = none_on_error(TransientError, runtime.list_static_pods) or ()
        for manifest in read_pod_manifests(self._host):
            yield manifest, [pod for pod in pods if pod.name == f"{manifest.name}-{self._node.name}"]

    def _check_pod(self, manifest: PodManifest, pods: list[StaticPod], before: Mapping[str, str]) -> Check:
        waited = timedelta(seconds=self._clock.monotonic() - self._started)
        check = rules.check_static_pod(manifest, pods, before=before.get(manifest.name, ""), waited=waited)
        return (
            check if check.problem else replace(check, problem=next(filter(None, map(run_probe, manifest.probes)), ""))
        )

    def _check_runtime(self, invocation: str) -> Iterator[Check]:
        """Start a test pod after any change, because a hook or a file asset can break the runtime too."""
        if _RUNTIME_CHECK in self._ignored or invocation == self._proven_runtime:
            return
        if problem := probe_runtime(self._host):
            yield Check(name=_RUNTIME_CHECK, problem=f"cannot start a container: {problem}", log_source=_CONTAINERD)
        elif problem is not None:
            self._proven_runtime = invocation

    def _check_kubelet_endpoint(self) -> Iterator[Check]:
        if (endpoint := find_readiness_endpoint(KUBELET, self._host)) is not None:
            problem = probe_endpoint(endpoint)
            yield Check(name="kubelet", problem=problem and f"is not healthy: {problem}", log_source=KUBELET)

    def _check_etcd_members(self, units: Mapping[str, Mapping[str, str]]) -> Iterator[Check]:
        for unit, properties in units.items():
            if unit.startswith(ETCD_MANAGER_PREFIX):
                path = get_status_path(unit.removesuffix(".service"))
                status = none_on_error(AgentError, partial(read_status, self._host, path))
                yield rules.check_etcd_member(
                    unit, status, started=self._find_start_time(properties), now=self._clock.now()
                )
                yield from rules.check_etcd_alarms(unit, status)

    def _check_readyz(self, pod: Check) -> Check:
        def describe(api: KubeApi) -> str:
            api.get_text("/readyz")
            return ""

        return replace(self._check_with_api("the local API server", describe), log_source=pod.log_source)

    def _check_registration(self, kubelet: Mapping[str, str]) -> Iterator[Check]:
        name = self._node.name
        started = self._find_start_time(kubelet)
        yield self._check_with_api(
            "the Node's Lease",
            lambda api: rules.describe_lease_problem(
                api.get(f"/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}"),
                kubelet_started=started,
                now=self._clock.now(),
            ),
        )
        yield self._check_with_api(
            "the Node",
            lambda api: rules.describe_node_problem(
                api.get(self._node.path), kubelet_version=self._kubelet_version, boot_id=read_boot_id(self._host)
            ),
        )

    def _check_with_api(self, name: str, describe: Callable[[KubeApi], str]) -> Check:
        try:
            problem = self._node.call(describe)
        except AgentError as error:
            problem = f"is not available: {error}"
        return Check(name=name, problem=problem, log_source=KUBELET)

    def _find_start_time(self, properties: Mapping[str, str]) -> datetime:
        age = self._clock.monotonic() - int(properties.get(STARTED) or 0) / 1e6
        return self._clock.now() - timedelta(seconds=age)


def _read_kubelet_version(host: Host) -> str:
    """Return the version of the installed kubelet as it appears in a Node, or "" if it is unknown."""
    program = re.search(r"path=(/\S+/kubelet) ", query_systemctl(host, "show", "--property=ExecStart", KUBELET) or "")
    output = host.run([program[1], "--version"], timeout=QUERY_DEADLINE).stdout if program else ""
    version = re.match(r"Kubernetes (v\S+)", output)
    return version[1] if version else ""
