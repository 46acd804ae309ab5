"""The controller that hands the work of a rollout to nodeup.

The Node's annotations only cause nodeup to be started. nodeup then reads its task from a Secret that a kubelet cannot
write.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AgentError, none_on_error
from agents.host.protocol import Host
from agents.kube.node_annotations import TASK_JOURNAL_FILE
from protokube.component import ComponentStatus
from protokube.renewal.nodeup_client import find_nodeup_binary
from protokube.rollout.annotation import ConfigurationReporter
from protokube.rollout.starter import UnitStarter
from protokube.rollout.units import COORDINATOR_UNIT, TASK_UNIT
from protokube.watch.node import LocalNode

#: Interval for checking that a unit with work is still running. No pass sends an API request unless something changed.
BUSY_INTERVAL = timedelta(seconds=1)
#: Interval for checking nodeup's files.
IDLE_INTERVAL = timedelta(seconds=5)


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
