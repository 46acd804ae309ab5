"""The "rollout" component, which hands the work of a rollout to nodeup and reports the node's configuration.

The Node's annotations only cause nodeup to be started. nodeup then reads its task from a Secret that a kubelet cannot
write.
"""

from __future__ import annotations

import asyncio
import base64
import json
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from agents.clock import Clock
from agents.codec.versioned_json import load_versioned_json
from agents.errors import AgentError, TransientError, none_on_error
from agents.host.protocol import Host
from agents.kube.api import Document
from agents.kube.node_annotations import (
    APPLIED_CONFIGURATION_FILE,
    APPLIED_CONFIGURATION_KIND,
    CONFIGURATION_ANNOTATION,
    ROLLOUT_ACTIVE_LABEL,
    ROLLOUT_NAMESPACE,
    ROLLOUT_SECRET,
    TASK_JOURNAL_FILE,
    AppliedConfiguration,
    format_annotation,
)
from agents.kube.options import NODE_ADMIN_KUBECONFIG
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus
from protokube.metrics import format_gauge, write_metrics
from protokube.renewal.nodeup_client import find_nodeup_binary
from protokube.rollout.units import (
    COORDINATOR_UNIT,
    TASK_UNIT,
    StartHistory,
    TransientUnit,
    build_start_command,
    is_start_due,
    record_start,
)
from protokube.spec import ProtokubeConfig
from protokube.watch.component import NodeWatchComponent, NodeWriter, ObjectWatcher
from protokube.watch.node import NODES_PATH, LocalNode

#: Interval for checking that a unit with work is still running. No pass sends an API request unless something changed.
BUSY_INTERVAL = timedelta(seconds=1)
#: Interval for checking nodeup's files.
IDLE_INTERVAL = timedelta(seconds=5)
log = logging.getLogger(__name__)
#: systemd does not respond during a daemon-reload, which can take several seconds.
_COMMAND_TIMEOUT = timedelta(seconds=30)
#: A second or third start is normal, because the watch can lag behind the unit's final status.
_MAX_NORMAL_ATTEMPTS = 3


class RolloutComponent:
    """The component through which this node takes part in rollouts."""

    name = "rollout"

    def __init__(
        self,
        config: ProtokubeConfig,
        node_watch: NodeWatchComponent,
        host: Host,
        clock: Clock,
        environment: Mapping[str, str],
    ) -> None:
        self._host = host
        self._node_watch = node_watch
        self._is_control_plane = config.role == "ControlPlane"
        self._controller = RolloutController(host, clock, environment, node_name=config.node_name)
        self._record = ObjectWatcher(
            host,
            clock,
            kubeconfig=NODE_ADMIN_KUBECONFIG,
            path=f"/api/v1/namespaces/{ROLLOUT_NAMESPACE}/secrets",
            name=ROLLOUT_SECRET,
            parse=parse_record,
        )
        self._changed = asyncio.Event()
        node_watch.subscribe(self._changed.set)

    async def run(self, daemon: Daemon) -> None:
        """Reconcile until `daemon.stopping` is set. Only control-plane nodes watch the rollout's record."""
        async with asyncio.TaskGroup() as tasks:
            if self._is_control_plane:
                tasks.create_task(self._record.run(daemon, self._changed.set))
            tasks.create_task(self._run_controller(daemon))
            await daemon.stopping.wait()
            self._changed.set()

    def tell(self) -> ComponentStatus:
        """Return the reported revision, the current work, and any problem with the units."""
        return self._controller.component_status

    async def _run_controller(self, daemon: Daemon) -> None:
        while not daemon.stopping.is_set():
            self._changed.clear()
            record = self._record.latest or RecordSummary()
            delay = await asyncio.to_thread(
                self._controller.reconcile, self._node_watch.node, needs_coordinator=record.is_active
            )
            if self._is_control_plane:
                await asyncio.to_thread(write_rollout_metric, self._host, record)
            with suppress(TimeoutError):
                async with asyncio.timeout(delay.total_seconds()):
                    await self._changed.wait()


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordSummary:
    """Whether the cluster's rollout needs a coordinator, or was stopped by a failure and has no node in progress."""

    is_active: bool = False
    is_stopped: bool = False


def parse_record(secret: Document) -> RecordSummary:
    """Summarize the rollout's Secret. An active record is not decoded, because it changes several times a second."""
    if (secret["metadata"].get("labels") or {}).get(ROLLOUT_ACTIVE_LABEL) == "true":
        return RecordSummary(is_active=True)
    try:
        return RecordSummary(is_stopped=json.loads(base64.b64decode(secret["data"]["rollout"]))["phase"] == "Stopped")
    except KeyError, TypeError, ValueError:
        return RecordSummary()


def write_rollout_metric(host: Host, record: RecordSummary) -> None:
    """Publish whether the rollout is stopped. A failure to write must not hold up a rollout."""
    description = "Whether a failure has stopped the cluster's rollout."
    gauge = format_gauge("protokube_rollout_stopped", description, {"": int(record.is_stopped)})
    none_on_error(AgentError, lambda: write_metrics(host, "protokube-rollout.prom", gauge))


class RolloutController:
    """Starts the task unit and the coordinator unit, and reports the node's configuration."""

    def __init__(self, host: Host, clock: Clock, environment: Mapping[str, str], *, node_name: str) -> None:
        nodeup = find_nodeup_binary(environment)
        self._host = host
        self._task_starter = UnitStarter(host, clock, TASK_UNIT, nodeup)
        self._coordinator_starter = UnitStarter(host, clock, COORDINATOR_UNIT, nodeup, (f"--node-name={node_name}",))
        self._reporter = ConfigurationReporter(host, clock)
        self.component_status = ComponentStatus()

    def reconcile(self, node: LocalNode | None, *, needs_coordinator: bool = False) -> timedelta:
        """Act on the latest state of the Node, which is None if it is unknown. Return the delay until the next pass."""
        task = describe_unfinished_task(self._host, node)
        self._task_starter.reconcile(task)
        self._coordinator_starter.reconcile("the active rollout" if needs_coordinator else "")
        report_error = "" if node is None else self._reporter.reconcile(node)
        self.component_status = ComponentStatus(
            details={
                "revision": node.applied.revision if node is not None and node.applied is not None else "",
                "work": task,
                "coordinating": needs_coordinator,
                "reportError": report_error,
            },
            troubles=tuple(filter(None, (self._task_starter.problem, self._coordinator_starter.problem))),
        )
        return BUSY_INTERVAL if task or needs_coordinator else IDLE_INTERVAL


def describe_unfinished_task(host: Host, node: LocalNode | None) -> str:
    """Return a description of the task that nodeup must run or finish, or "" if there is none.

    The journal lets a node finish or roll back its task without an API server.
    """
    if node is not None and node.pending_task:
        return f"task {node.pending_task[:63]!r}"
    return "an unfinished task" if none_on_error(AgentError, lambda: host.stat(TASK_JOURNAL_FILE)) else ""


class ConfigurationReporter:
    """Writes the annotation when it differs from the file.

    nodeup also writes both at the end of a task. The reporter cannot replace that value with an older one, because it
    reads the file after it has received the Node, and its patch fails if the Node has changed since.
    """

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._writer = NodeWriter(host, clock, purpose="report the node's configuration")

    def reconcile(self, node: LocalNode) -> str:
        """Update the annotation of `node` if necessary. Return the error that prevents the update, or ""."""
        try:
            applied = self._read_applied_configuration()
        except AgentError as error:
            return str(error)
        if applied is None or applied == node.applied:
            return ""
        patch = {"metadata": {"annotations": {CONFIGURATION_ANNOTATION: format_annotation(applied)}}}
        if self._writer.patch(node, f"{NODES_PATH}/{node.name}", patch):
            log.info("reported configuration revision %s on Node %s", applied.revision[:12], node.name)
        return self._writer.error

    def _read_applied_configuration(self) -> AppliedConfiguration | None:
        """Return the configuration to report, or None if nodeup has not written one or is in the middle of a task."""
        if self._host.stat(TASK_JOURNAL_FILE) is not None or self._host.stat(APPLIED_CONFIGURATION_FILE) is None:
            return None
        path = APPLIED_CONFIGURATION_FILE
        return load_versioned_json(APPLIED_CONFIGURATION_KIND, AppliedConfiguration, self._host.read(path), where=path)


class UnitStarter:
    """Starts one transient unit, with a backoff if the unit exits before its work is done. It never stops the unit."""

    def __init__(self, host: Host, clock: Clock, unit: TransientUnit, nodeup: str, options: Sequence[str] = ()) -> None:
        self._host = host
        self._clock = clock
        self._unit = unit
        self._start_command = build_start_command(unit, nodeup, options)
        self._history = StartHistory()
        #: A message for the operator if the unit cannot be started or keeps exiting, otherwise "".
        self.problem = ""

    def reconcile(self, work: str) -> None:
        """Start the unit unless it is running. `work` describes the reason for running it, and "" means no work."""
        now = self._clock.monotonic()
        if not work:
            self._history = StartHistory()
            self.problem = ""
        elif is_start_due(self._history, work, now):
            try:
                self._start_unless_running(work, now)
            except AgentError as error:
                problem = f"cannot start {self._unit.name}: {error}"
                if problem != self.problem:
                    log.warning("%s", problem)
                self.problem = problem

    def _start_unless_running(self, work: str, now: float) -> None:
        # A unit that is still exiting counts as running, so a later pass starts it for the new work.
        state = self._run(("systemctl", "show", "--property=ActiveState", "--value", self._unit.name))
        if state not in {"inactive", "failed"}:
            self.problem = ""
            return
        self._history = record_start(self._history, work, now)
        self._run(self._start_command)
        log.info("started %s for %s", self._unit.name, work)
        is_failing = self._history.attempts > _MAX_NORMAL_ATTEMPTS
        self.problem = f"{self._unit.name} keeps exiting; see `journalctl -u {self._unit.name}`" if is_failing else ""

    def _run(self, argv: tuple[str, ...]) -> str:
        result = self._host.run(argv, timeout=_COMMAND_TIMEOUT)
        if not result.ok:
            raise TransientError(f"{argv[0]} exited with {result.exit_code}: {result.output_tail}")
        return result.stdout.strip()
