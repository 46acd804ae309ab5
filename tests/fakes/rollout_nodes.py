"""Simulated nodes that take part in a rollout through the same objects as real ones, on a real or in-memory API."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from agents.errors import AccessError, NotFoundError
from agents.kube.api import Document, KubeApi
from agents.kube.node_annotations import (
    CONFIGURATION_ANNOTATION,
    TASK_STATUS_ANNOTATION,
    AppliedConfiguration,
    TaskPhase,
    TaskStatus,
    format_annotation,
)
from nodeup.bootstrap.messages import NodeConfig
from nodeup.rollout.model.configuration import compute_revision
from nodeup.rollout.model.nodes import CONTROL_PLANE_LABEL, GROUP_LABEL, parse_node
from nodeup.rollout.model.record import GroupTarget, Rollout
from nodeup.rollout.model.store import read_rollout, read_task, write_configuration, write_result, write_rollout
from nodeup.rollout.model.task import Preview, Task, TaskKind, TaskResult
from nodeup.spec.boot import Role

START = datetime(2026, 1, 1, tzinfo=UTC)
ROLLOUT_ID = "20260101-000000-4f2a"
_OLD = AppliedConfiguration(
    cluster="demo.example.com", instance_group="", revision="old", config_hash="", agents_version="0.8.0"
)


def build_config(group: str) -> NodeConfig:
    return NodeConfig(content=f"group: {group}".encode())


def build_rollout(groups: dict[str, str], **fields: Any) -> Rollout:
    """Return a rollout of groups with the given maxUnavailable. Names that start with "cp" or "api" set the role.

    "" stands for a group without maxUnavailable, whose plan showed no drain.
    """
    roles = {"cp": Role.CONTROL_PLANE, "ap": Role.API_SERVER}
    targets = tuple(
        GroupTarget(
            name=name,
            role=roles.get(name[:2], Role.NODE),
            revision=compute_revision(build_config(name)),
            max_unavailable=limit or "1",
            may_grow_waves=not limit,
            may_drain=bool(limit),
        )
        for name, limit in groups.items()
    )
    return Rollout(**{"id": ROLLOUT_ID, "cluster": _OLD.cluster, "started": START, "groups": targets, **fields})


def start_rollout(api: KubeApi, rollout: Rollout) -> None:
    for group in rollout.groups:
        write_configuration(api, build_config(group.name), rollout_id=rollout.id)
    write_rollout(api, rollout, replaces=read_rollout(api))


def build_node(name: str, group: str, *, has_agent: bool = True) -> Document:
    """Return a Ready Node with an outdated configuration."""
    labels = {GROUP_LABEL: group} | ({CONTROL_PLANE_LABEL: ""} if group.startswith("cp") else {})
    applied = {CONFIGURATION_ANNOTATION: format_annotation(replace(_OLD, instance_group=group))}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels, "annotations": applied if has_agent else {}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }


def set_ready(api: KubeApi, name: str, now: datetime, *, is_ready: bool) -> None:
    condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": f"{now:%Y-%m-%dT%H:%M:%SZ}"}
    api.patch(f"/api/v1/nodes/{name}/status", {"status": {"conditions": [condition]}})


@dataclass
class SimulatedAgents:
    """The agents of all nodes."""

    api: KubeApi
    preview: Preview = field(default_factory=Preview)
    #: The final phase of a task by node name and kind, if it is not SUCCEEDED.
    failures: dict[tuple[str, TaskKind], TaskPhase] = field(default_factory=dict)
    #: Every task that a node has started, in order.
    started: list[Task] = field(default_factory=list)
    #: The result of a deploy check. None imitates agents that have no such check.
    unproven: tuple[str, ...] | None = ()

    def list_started(self, kind: TaskKind) -> list[str]:
        return [task.node for task in self.started if task.kind is kind]

    def work(self, document: Document) -> None:
        """Make a node start its task, or finish the task that it has started."""
        node = parse_node(document, {})
        status = node.task_status if node.task_status and node.task_status.task == node.task else None
        if not node.task or (status is not None and status.phase.is_final):
            return
        try:
            task, config = read_task(self.api, node_uid=node.uid)
        except NotFoundError, AccessError:
            return
        if task.id != node.task:
            return
        assert (task.node, config) == (node.name, build_config(node.group))
        if status is None or status.phase is TaskPhase.WAITING:
            self.started.append(task)
            self.report(node.name, TaskStatus(task=task.id, phase=TaskPhase.RUNNING, message="working"))
            return
        phase = self.failures.get((node.name, task.kind), TaskPhase.SUCCEEDED)
        result = TaskResult(task=task.id, preview=self.preview, details=(f"log of {node.name}",))
        result = replace(result, unproven=self.unproven if task.checks_deploy else None)
        write_result(self.api, result, node_uid=node.uid)
        is_applied = (task.kind, phase) == (TaskKind.APPLY, TaskPhase.SUCCEEDED)
        applied = replace(_OLD, instance_group=node.group, revision=task.revision, rollout=task.rollout)
        message = "" if phase is TaskPhase.SUCCEEDED else "kubelet is not healthy"
        self.report(node.name, TaskStatus(task=task.id, phase=phase, message=message), applied if is_applied else None)

    def report(self, name: str, status: TaskStatus, applied: AppliedConfiguration | None = None) -> None:
        annotations = {TASK_STATUS_ANNOTATION: format_annotation(status)}
        if applied is not None:
            annotations[CONFIGURATION_ANNOTATION] = format_annotation(applied)
        self.api.patch(f"/api/v1/nodes/{name}", {"metadata": {"annotations": annotations}})
