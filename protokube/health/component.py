"""The "health" component, which checks this node periodically and updates its Node's conditions.

nodeup's checks run at low priority in a child process, so protokube does not keep their memory. One that is due during
a rollout task or an apply runs about 30 s after it. A condition is not written if only its numbers and times have
changed. A new problem creates a Warning Event, and its end a Normal Event.
"""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from agents.clock import Clock
from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.codec.encode import encode
from agents.errors import AgentError, BusyError
from agents.host.protocol import Host
from agents.kube.api import PatchType
from agents.kube.node_annotations import REBOOT_CONDITION
from agents.service.daemon import Daemon
from agents.service.pending_steps import read_pending_steps
from protokube.component import ComponentStatus, run_in_background
from protokube.health.conditions import (
    CHECK_FAILED,
    DRIFT_CONDITION,
    PROBLEM_CONDITION,
    CheckTrigger,
    Finding,
    build_drift_condition,
    build_events,
    build_pending_conditions,
    build_problem_condition,
    build_status_patch,
    choose_check_delay,
    make_publishable,
    select_changes,
)
from protokube.health.reboot import REBOOT_MARKER, check_reboot, write_reboot_metric
from protokube.renewal.nodeup_client import find_nodeup_binary, raise_on_nodeup_failure
from protokube.rollout.component import describe_unfinished_task
from protokube.watch.component import NodeWriter
from protokube.watch.node import NODES_PATH, LocalNode, NodeCondition

log = logging.getLogger(__name__)
#: Interval for comparing the last result with the Node, which needs no request.
_POLL_INTERVAL = timedelta(seconds=10)
#: Interval while the Node is unknown or lacks a result. After a reboot, it has the conditions of the last boot, and a
#: rollout reads them within seconds. An accepted patch ends this pace, so two writers cannot flood the API server.
_CATCH_UP_INTERVAL = timedelta(seconds=0.5)
#: Interval for asking the package database about a pending reboot. The marker file is noticed in every pass.
_REBOOT_INTERVAL = timedelta(minutes=1)
#: The API server requires this namespace for Events about objects that have no namespace.
_EVENTS_PATH = "/api/v1/namespaces/default/events"
_NODEUP_TIMEOUT = timedelta(minutes=3)
_LOW_PRIORITY = ("nice", "-n", "10")
#: Every node runs these checks, so they avoid requests to the state store and to registries. The network findings are
#: about the cluster's servers: one outage of kops-controller would mark every node.
_SKIPPED = ("--skip=store", "--skip=registry", "--skip=network")


class HealthController:
    """Publishes the results of nodeup's checks. It compares them with the Node, so a restart causes no write."""

    name = "health"

    def __init__(
        self,
        host: Host,
        clock: Clock,
        environment: Mapping[str, str],
        *,
        interval: timedelta,
        get_node: Callable[[], LocalNode | None],
    ) -> None:
        self._host = host
        self._clock = clock
        self._interval = interval
        self._get_node = get_node
        self._nodeup = find_nodeup_binary(environment)
        self._environment = environment
        self._writer = NodeWriter(host, clock, purpose="update the Node's conditions")
        self._conditions: dict[str, NodeCondition] = {}
        self._check_error = ""
        self._reboot_errors: list[str] = []
        self._next_check = self._next_reboot_check = 0.0
        self._schedule_check(CheckTrigger.STARTUP)
        self._status = ComponentStatus()

    async def run(self, daemon: Daemon) -> None:
        """Reconcile until `daemon.stopping` is set. A running check only reads, so systemd may kill it on exit."""
        await run_in_background(daemon, self.name, self._reconcile_until)

    def tell(self) -> ComponentStatus:
        """Return the results of the last check. The node's problems do not make protokube itself unhealthy."""
        return self._status

    def _reconcile_until(self, stopping: threading.Event) -> None:
        while not stopping.is_set():
            stopping.wait(self.reconcile().total_seconds())

    def reconcile(self) -> timedelta:
        """Check the node if a check is due, publish any change, and return the delay until the next pass."""
        if self._has_task():
            self._schedule_check(CheckTrigger.CHANGE)
        elif self._clock.monotonic() >= self._next_check:
            self._schedule_check(self._check_node())
        self._check_reboot()
        is_published = False
        if (node := self._get_node()) is not None:
            self._conditions |= build_pending_conditions(node, [step.id for step in read_pending_steps(self._host)])
            is_published = self._publish_changes(node)
        conditions = [{"type": kind, **encode(condition)} for kind, condition in self._conditions.items()]
        self._status = ComponentStatus(
            details={
                "conditions": conditions,
                "checkError": self._check_error or "".join(self._reboot_errors),
                "reportError": self._writer.error,
            }
        )
        return min(_POLL_INTERVAL if is_published else _CATCH_UP_INTERVAL, self._interval / 2)

    def _check_node(self) -> CheckTrigger:
        """Run the checks, and keep their results unless nodeup was changing the machine at the same time."""
        errors: list[str] = []
        try:
            drift = _run_check(self._check_drift, errors)
            problem = _run_check(lambda: build_problem_condition(list_findings(self._host, self._nodeup)), errors)
            if problem.status == "True":
                # Only the drift check detects an apply, and one may have started while doctor was running.
                drift = _run_check(self._check_drift, errors)
        except BusyError:
            return CheckTrigger.CHANGE
        if self._has_task():
            return CheckTrigger.CHANGE
        if errors and not self._check_error:
            log.warning("failed to check the node's health: %s", errors[0])
        self._check_error = errors[0] if errors else ""
        self._conditions |= {
            PROBLEM_CONDITION: make_publishable(problem, self._environment),
            DRIFT_CONDITION: make_publishable(drift, self._environment),
        }
        return CheckTrigger.HEALTHY if problem.status == drift.status == "False" else CheckTrigger.PROBLEM

    def _check_reboot(self) -> None:
        """Check at startup and during tasks too, so that a rebooted node does not ask for another reboot."""
        if self._clock.monotonic() < self._next_reboot_check and not self._host.stat(REBOOT_MARKER):
            return
        self._next_reboot_check = self._clock.monotonic() + min(self._interval, _REBOOT_INTERVAL).total_seconds()
        self._reboot_errors = []
        condition = _run_check(lambda: check_reboot(self._host, self._clock.now()), self._reboot_errors)
        self._conditions[REBOOT_CONDITION] = condition
        try:
            write_reboot_metric(self._host, condition)
        except AgentError as error:
            self._reboot_errors = [str(error)]

    def _check_drift(self) -> NodeCondition:
        """List the files that were changed after nodeup wrote them. Raise BusyError during an apply."""
        return build_drift_condition(_run_nodeup(self._host, self._nodeup, ("verify", "--quick"), _ChangedFiles).paths)

    def _publish_changes(self, node: LocalNode) -> bool:
        """Patch the conditions that differ, and return True if the Node has all results."""
        if not (changes := select_changes(node, self._conditions)):
            return True
        now = self._clock.now()
        path = f"{NODES_PATH}/{node.name}/status"
        if not self._writer.patch(node, path, build_status_patch(node, changes, now), PatchType.STRATEGIC):
            return False
        for kind, condition in changes.items():
            log.info("set Node condition %s to %s: %s", kind, condition.status, condition.message)
        try:
            with self._writer.connect() as api:
                for event in build_events(node, changes, now):
                    api.create(_EVENTS_PATH, event)
        except AgentError as error:
            log.warning("failed to create an Event for the Node's new conditions: %s", error)
        return True

    def _has_task(self) -> bool:
        return bool(describe_unfinished_task(self._host, self._get_node()))

    def _schedule_check(self, trigger: CheckTrigger) -> None:
        delay = choose_check_delay(trigger, self._interval, random.random())  # noqa: S311 - jitter
        self._next_check = self._clock.monotonic() + delay.total_seconds()


def _run_check(check: Callable[[], NodeCondition], errors: list[str]) -> NodeCondition:
    """Return the result of a check. If the check fails with anything but BusyError, add the reason to `errors`."""
    try:
        return check()
    except BusyError:
        raise
    except AgentError as error:
        errors.append(str(error))
        return CHECK_FAILED


@dataclass(frozen=True, slots=True, kw_only=True)
class _Diagnosis:
    items: tuple[Finding, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class _ChangedFiles:
    paths: tuple[str, ...]


def list_findings(host: Host, nodeup: str) -> tuple[Finding, ...]:
    """Return the findings of `nodeup doctor` that concern this node itself."""
    return _run_nodeup(host, nodeup, ("doctor", *_SKIPPED), _Diagnosis).items


def _run_nodeup[T](host: Host, nodeup: str, arguments: Sequence[str], shape: type[T]) -> T:
    result = host.run([*_LOW_PRIORITY, nodeup, *arguments, "--json"], timeout=_NODEUP_TIMEOUT)
    raise_on_nodeup_failure(result, f"run {arguments[0]}", hint=f"nodeup {arguments[0]}")
    where = f"output of nodeup {arguments[0]}"
    return decode(shape, load_json(result.stdout, where=where), where=where).value
