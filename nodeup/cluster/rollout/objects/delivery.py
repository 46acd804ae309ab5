"""Deliver a task and its configuration to one node, and collect the result.

While a node has a task, four objects exist in kube-system. Their names contain the UID of the Node.

    Secret node-agents-task-<uid>        the task and the sealed configuration; the node can only read it
    Secret node-agents-result-<uid>      the result; the node can write it
    Role and RoleBinding node-agents-task-<uid>   these two permissions, for the node's kubelet alone

An annotation on the Node then tells the node to read its task.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import BusyError, ConflictError, NotFoundError, SpecError
from agents.kube.api import Document, KubeApi
from agents.kube.node_annotations import ROLLOUT_NAMESPACE, TASK_ANNOTATION
from nodeup.bootstrap.messages import NodeConfig
from nodeup.cluster.rollout.objects.configuration import build_configuration_data, parse_configuration_data
from nodeup.cluster.rollout.objects.secrets import SECRETS_PATH, build_secret, delete_if_exists, get_secret_value
from nodeup.cluster.rollout.objects.task import Task, TaskResult

if TYPE_CHECKING:
    from agents.pki.sealing import SealingKey

_RBAC = "rbac.authorization.k8s.io"
_ROLES_PATH = f"/apis/{_RBAC}/v1/namespaces/{ROLLOUT_NAMESPACE}/roles"
_BINDINGS_PATH = f"/apis/{_RBAC}/v1/namespaces/{ROLLOUT_NAMESPACE}/rolebindings"


def deliver_task(api: KubeApi, task: Task, config: NodeConfig, *, node_uid: str, recipient: str | None = None) -> None:
    """Give a node a task. Calling this again with the same task completes an interrupted delivery.

    A task that does not belong to a rollout, such as the preview of an interrupted plan, is replaced. So is any earlier
    task of the same rollout. `recipient` is the node's sealing key. With None, etcd gets the configuration unencrypted.

    Raises:
        BusyError: If the node has a task of a rollout and `task` is only a preview for a plan.
    """
    name = _task_name(node_uid)
    result_name = _result_name(node_uid)
    data = {"task": dump_versioned_json("Task", task), **build_configuration_data(config, recipient)}
    secret = build_secret(name, "task", data)
    for path, document in (
        (SECRETS_PATH, build_secret(result_name, "result", {})),
        (_ROLES_PATH, _build_role(name, result_name)),
        (_BINDINGS_PATH, _build_binding(name, task.node)),
    ):
        with suppress(ConflictError):
            api.create(path, document)
    try:
        api.create(SECRETS_PATH, secret)
    except ConflictError:
        existing = api.get(f"{SECRETS_PATH}/{name}")
        if (previous := _parse_task(existing)).rollout and not task.rollout:
            raise BusyError(f"node {task.node} is working on rollout {previous.rollout}") from None
        secret["metadata"]["resourceVersion"] = existing["metadata"]["resourceVersion"]
        api.replace(f"{SECRETS_PATH}/{name}", secret)
    annotate_node(api, task.node, {TASK_ANNOTATION: task.id})


def withdraw_task(api: KubeApi, node: str, *, node_uid: str) -> None:
    """Delete a node's task, its result and the node's permissions for them. A task that has started still finishes."""
    with suppress(NotFoundError):
        annotate_node(api, node, {TASK_ANNOTATION: None})
    for path in (_BINDINGS_PATH, _ROLES_PATH, SECRETS_PATH):
        delete_if_exists(api, f"{path}/{_task_name(node_uid)}")
    delete_if_exists(api, f"{SECRETS_PATH}/{_result_name(node_uid)}")


def annotate_node(api: KubeApi, node: str, annotations: Mapping[str, str | None]) -> None:
    """Set annotations of a Node in one patch. A value of None removes the annotation."""
    api.patch(f"/api/v1/nodes/{node}", {"metadata": {"annotations": annotations}})


def read_task_id(api: KubeApi, *, node_uid: str) -> str:
    """Return the ID of a node's task. Raise NotFoundError if it has none."""
    return _parse_task(api.get(f"{SECRETS_PATH}/{_task_name(node_uid)}")).id


def read_task(api: KubeApi, *, node_uid: str, key: SealingKey | None = None) -> tuple[Task, NodeConfig]:
    """Return a node's task and its verified configuration.

    Raises:
        AccessError: If the node has no task, or the API server has not seen the node's new permissions yet.
        NotFoundError: If the task was withdrawn.
        VerificationError: If the Secret is not a task, or the configuration does not match the task or `key`.
    """
    secret = api.get(f"{SECRETS_PATH}/{_task_name(node_uid)}")
    task = _parse_task(secret)
    return task, parse_configuration_data(secret, "task", key, revision=task.revision)


def write_result(api: KubeApi, result: TaskResult, *, node_uid: str) -> None:
    """Store the result of a task. Call this before reporting the task's final status."""
    secret = build_secret(_result_name(node_uid), "result", {"result": dump_versioned_json("TaskResult", result)})
    api.patch(f"{SECRETS_PATH}/{_result_name(node_uid)}", {"data": secret["data"]})


def read_result(api: KubeApi, task_id: str, *, node_uid: str) -> TaskResult | None:
    """Return the result of a task, or None if the node has not stored a valid result for this task."""
    name = _result_name(node_uid)
    try:
        content = get_secret_value(api.get(f"{SECRETS_PATH}/{name}"), "result", "result")
        result = load_versioned_json("TaskResult", TaskResult, content, where=name)
    except (NotFoundError, SpecError):
        return None
    return result if result.task == task_id else None


def _task_name(node_uid: str) -> str:
    return f"node-agents-task-{node_uid}"


def _result_name(node_uid: str) -> str:
    return f"node-agents-result-{node_uid}"


def _parse_task(secret: Document) -> Task:
    return load_versioned_json("Task", Task, get_secret_value(secret, "task", "task"), where=secret["metadata"]["name"])


def _build_role(name: str, result_name: str) -> Document:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": "Role",
        "metadata": {"name": name},
        "rules": [
            {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [name], "verbs": ["get"]},
            {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [result_name], "verbs": ["patch"]},
        ],
    }


def _build_binding(name: str, node: str) -> Document:
    return {
        "apiVersion": f"{_RBAC}/v1",
        "kind": "RoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": _RBAC, "kind": "Role", "name": name},
        "subjects": [{"apiGroup": _RBAC, "kind": "User", "name": f"system:node:{node}"}],
    }
