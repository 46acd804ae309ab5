"""Read and write the objects of a rollout in the cluster: its record, its configurations, and each node's task.

There is only one record, and every write is conditional on the version that the writer read. Two rollouts therefore
never run at once, and two coordinators never start more nodes than one would.

While a node has a task, four objects exist in kube-system. Their names contain the UID of the Node.

    Secret node-agents-task-<uid>        the task and the sealed configuration; the node can only read it
    Secret node-agents-result-<uid>      the result; the node can write it
    Role and RoleBinding node-agents-task-<uid>   these two permissions, for the node's kubelet alone

An annotation on the Node then tells the node to read its task.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import BusyError, ConflictError, NotFoundError, SpecError, none_on_error
from agents.kube.api import Document, KubeApi
from agents.kube.node_annotations import ROLLOUT_ACTIVE_LABEL, ROLLOUT_NAMESPACE, ROLLOUT_SECRET, TASK_ANNOTATION
from agents.waiting import no_delays, retry
from nodeup.bootstrap.messages import NodeConfig
from nodeup.rollout.model.configuration import (
    SECRETS_PATH,
    build_configuration_data,
    build_secret,
    compute_revision,
    format_secret_type,
    get_secret_value,
    parse_configuration_data,
)
from nodeup.rollout.model.record import Rollout
from nodeup.rollout.model.task import Task, TaskResult

if TYPE_CHECKING:
    from agents.pki.sealing import SealingKey

#: A coordinator writes the record several times a second while it updates a large batch.
_CONFLICT_ATTEMPTS = 20


_RBAC = "rbac.authorization.k8s.io"
_ROLES_PATH = f"/apis/{_RBAC}/v1/namespaces/{ROLLOUT_NAMESPACE}/roles"
_BINDINGS_PATH = f"/apis/{_RBAC}/v1/namespaces/{ROLLOUT_NAMESPACE}/rolebindings"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRollout:
    """A record together with the resource version that it was read at."""

    rollout: Rollout
    version: str


def read_rollout(api: KubeApi) -> StoredRollout | None:
    """Return the current or most recent rollout, or None if the cluster never had one."""
    return none_on_error(NotFoundError, lambda: parse_rollout(api.get(f"{SECRETS_PATH}/{ROLLOUT_SECRET}")))


def parse_rollout(secret: Document) -> StoredRollout:
    """Return the record in a Secret, such as one from a watch event."""
    content = get_secret_value(secret, "rollout", "rollout")
    return StoredRollout(
        rollout=load_versioned_json("Rollout", Rollout, content, where=ROLLOUT_SECRET),
        version=secret["metadata"]["resourceVersion"],
    )


def write_rollout(api: KubeApi, rollout: Rollout, *, replaces: StoredRollout | None) -> StoredRollout:
    """Write the record. Raise ConflictError if it was created or changed after `replaces` was read."""
    secret = build_secret(ROLLOUT_SECRET, "rollout", {"rollout": dump_versioned_json("Rollout", rollout)})
    secret["metadata"]["labels"] = {ROLLOUT_ACTIVE_LABEL: str(rollout.needs_coordinator).lower()}
    if replaces is None:
        return parse_rollout(api.create(SECRETS_PATH, secret))
    secret["metadata"]["resourceVersion"] = replaces.version
    return parse_rollout(api.replace(f"{SECRETS_PATH}/{ROLLOUT_SECRET}", secret))


def retry_on_conflict[T](attempt: Callable[[], T]) -> T:
    """Repeat a read and its conditional write if another writer came first. Raise ConflictError if that persists."""
    return retry(attempt, on=ConflictError, delays=no_delays(attempts=_CONFLICT_ATTEMPTS))


def write_configuration(api: KubeApi, config: NodeConfig, *, rollout_id: str, recipient: str | None = None) -> None:
    """Store a configuration for the coordinator with this sealing key, or unencrypted for all coordinators."""
    name = _configuration_name(rollout_id, compute_revision(config), recipient)
    secret = build_secret(name, "configuration", build_configuration_data(config, recipient))
    with suppress(ConflictError):
        api.create(SECRETS_PATH, {**secret, "immutable": True})


def read_configuration(api: KubeApi, revision: str, *, rollout_id: str, key: SealingKey | None = None) -> NodeConfig:
    """Return the copy for `key`, or the unencrypted one. Raise VerificationError if it has another revision."""
    secret = api.get(f"{SECRETS_PATH}/{_configuration_name(rollout_id, revision, key.public if key else None)}")
    return parse_configuration_data(secret, "configuration", key, revision=revision)


def delete_configurations(api: KubeApi, *, rollout_id: str) -> None:
    """Delete the configurations of a rollout, and those that were left by a start that was interrupted earlier.

    Rollout IDs sort by their start time, so the configurations of a later rollout are kept.
    """
    last = _configuration_name(rollout_id, "~")
    for secret in tuple(api.iter_objects(SECRETS_PATH, fields=f"type={format_secret_type('configuration')}")):
        if (name := secret["metadata"]["name"]) < last:
            delete_if_exists(api, f"{SECRETS_PATH}/{name}")


def deliver_task(api: KubeApi, task: Task, config: NodeConfig, *, node_uid: str, recipient: str | None = None) -> None:
    """Give a node a task. Calling this again with the same task completes an interrupted delivery.

    A task that does not belong to a rollout, such as the preview of an interrupted plan, is replaced. So is any earlier
    task of the same rollout. `recipient` is the node's sealing key. With None, etcd gets the configuration unencrypted.

    Raises:
        BusyError: If the node has a task of a rollout and `task` is only a preview for a plan.
    """
    name = format_task_name(node_uid)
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
        delete_if_exists(api, f"{path}/{format_task_name(node_uid)}")
    delete_if_exists(api, f"{SECRETS_PATH}/{_result_name(node_uid)}")


def annotate_node(api: KubeApi, node: str, annotations: Mapping[str, str | None]) -> None:
    """Set annotations of a Node in one patch. A value of None removes the annotation."""
    api.patch(f"/api/v1/nodes/{node}", {"metadata": {"annotations": annotations}})


def read_task_id(api: KubeApi, *, node_uid: str) -> str:
    """Return the ID of a node's task. Raise NotFoundError if it has none."""
    return _parse_task(api.get(f"{SECRETS_PATH}/{format_task_name(node_uid)}")).id


def read_task(api: KubeApi, *, node_uid: str, key: SealingKey | None = None) -> tuple[Task, NodeConfig]:
    """Return a node's task and its verified configuration.

    Raises:
        AccessError: If the node has no task, or the API server has not seen the node's new permissions yet.
        NotFoundError: If the task was withdrawn.
        VerificationError: If the Secret is not a task, or the configuration does not match the task or `key`.
    """
    secret = api.get(f"{SECRETS_PATH}/{format_task_name(node_uid)}")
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
    except NotFoundError, SpecError:
        return None
    return result if result.task == task_id else None


def delete_if_exists(api: KubeApi, path: str, *, uid: str = "") -> None:
    """Delete an object unless it is already gone. Raise ConflictError if `uid` is given and does not match."""
    with suppress(NotFoundError):
        api.delete(path, uid=uid)


def _configuration_name(rollout_id: str, revision: str, recipient: str | None = None) -> str:
    return f"node-agents-configuration-{rollout_id}-{revision[:16]}" + (f"-{recipient}" if recipient else "")


def format_task_name(node_uid: str) -> str:
    """Return the name of the Secret, the Role and the RoleBinding of a node's task."""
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
