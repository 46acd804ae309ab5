"""The annotations on a Node through which its agents take part in a rollout. No I/O.

A kubelet can write its own Node, so these annotations never authorize anything. They report a node's state, and they
tell a node when to read its task (docs/design/decisions/0014-approve-rollouts-through-the-kubernetes-api.md).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from typing import Any

from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.codec.encode import encode
from agents.errors import SpecError

#: Holds the node's `AppliedConfiguration`.
CONFIGURATION_ANNOTATION = "node-agents.kops.k8s.io/configuration"
#: Holds the ID of the task that waits for the node.
TASK_ANNOTATION = "node-agents.kops.k8s.io/task"
#: Holds the `TaskStatus` of the node's most recent task.
TASK_STATUS_ANNOTATION = "node-agents.kops.k8s.io/task-status"
#: The Node condition that is True while installed updates wait for a reboot.
REBOOT_CONDITION = "RebootRequired"

#: The file in which nodeup publishes the `AppliedConfiguration` for protokube, and the file's kind.
APPLIED_CONFIGURATION_FILE = "/var/lib/node-agents/applied-configuration.json"
APPLIED_CONFIGURATION_KIND = "AppliedConfiguration"
#: This file exists while the node has an unfinished task. Only nodeup reads its content.
TASK_JOURNAL_FILE = "/var/lib/node-agents/nodeup/rollout/task.json"

#: The Secret that holds the state of the cluster's current or most recent rollout.
ROLLOUT_NAMESPACE = "kube-system"
ROLLOUT_SECRET = "node-agents-rollout"  # noqa: S105 - the object's name
#: A label on that Secret, set to "true" while the rollout needs a coordinator.
ROLLOUT_ACTIVE_LABEL = "node-agents.kops.k8s.io/active"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyUse:
    """The fingerprints of a node's keys for one purpose."""

    #: The keys that the node signs or encrypts with, or that have signed its certificates.
    uses: tuple[str, ...] = ()
    #: The keys that the node trusts or can decrypt with.
    accepts: tuple[str, ...] = ()

    def matches(self, target: KeyUse) -> bool:
        """Return True if the node accepts exactly the keys of `target`, and uses no other key than `target` does."""
        return set(self.accepts) == set(target.accepts) and set(self.uses) <= set(target.uses)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeKeys:
    """The keys that a node shares with other nodes."""

    #: By the name of the keyset.
    keysets: Mapping[str, KeyUse] = field(default_factory=dict)
    #: By resource, such as "secrets" or "*.*". Empty if the node has no API server.
    encryption: Mapping[str, KeyUse] = field(default_factory=dict)
    #: When the node switched to its present service account key, or None if it has never signed with another one.
    token_signer_since: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AppliedConfiguration:
    """The configuration that a node runs. A configuration that is still on trial is not reported."""

    cluster: str
    instance_group: str
    #: The digest of the configuration together with its secrets, manifests and CA certificates.
    revision: str
    #: The hash of nodeupconfig.yaml alone, in the format of NodeupConfigHash in user data.
    config_hash: str
    agents_version: str
    #: The hexadecimal SHA-256 of the agents' executable, or "" if they are not installed as a single file.
    agents_digest: str = ""
    #: The ID of the last rollout that this node completed, or "" if there was none.
    rollout: str = ""
    #: None if the node's agents do not report keys.
    keys: NodeKeys | None = None
    #: The public key to which rollouts encrypt this node's configuration. Releases up to 0.4.0 have none.
    sealing_key: str = field(default="", metadata={"omitempty": True})
    #: True on a control-plane node. Without it, the commands of 0.8.0 keep nodes in their load balancers.
    drains_balancers: bool = field(default=False, metadata={"omitempty": True})


class TaskPhase(Enum):
    """The progress of a task on its node."""

    #: The node has not changed yet and waits for a precondition, such as spare etcd members.
    WAITING = "Waiting"
    RUNNING = "Running"
    SUCCEEDED = "Succeeded"
    #: The task changed the node, failed, and restored the previous configuration.
    ROLLED_BACK = "RolledBack"
    #: The task failed. The message states whether the node was changed.
    FAILED = "Failed"
    #: The task was not approved for this node, so nothing was changed.
    REFUSED = "Refused"

    @property
    def is_final(self) -> bool:
        """True if the node does no more work on the task."""
        return self not in {TaskPhase.WAITING, TaskPhase.RUNNING}


@dataclass(frozen=True, slots=True, kw_only=True)
class DeployRequest:
    """A node's request for a new Pod on itself, and for a new Service that selects the Pod."""

    id: str
    image: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStatus:
    """A node's report on a task."""

    task: str
    phase: TaskPhase
    #: The current step or the cause of the failure. Every reader of Nodes sees it, so it must not contain secrets.
    message: str = ""
    #: None unless the node's deploy check needs its Pod and Service now.
    deploy_request: DeployRequest | None = field(default=None, metadata={"omitempty": True})


def format_annotation(value: AppliedConfiguration | TaskStatus) -> str:
    """Return the text of the annotation that holds `value`."""
    return json.dumps(encode(value), separators=(",", ":"))


def get_annotation(node: Mapping[str, Any], name: str) -> str:
    """Return an annotation of a Node, or "" if it is not set."""
    return str(((node.get("metadata") or {}).get("annotations") or {}).get(name) or "")


def parse_applied_configuration(node: Mapping[str, Any]) -> AppliedConfiguration | None:
    """Return the configuration that a Node reports, or None if the annotation is missing or invalid."""
    return _parse_annotation(node, CONFIGURATION_ANNOTATION, AppliedConfiguration)


def parse_task_status(node: Mapping[str, Any]) -> TaskStatus | None:
    """Return the task status that a Node reports, or None if the annotation is missing or invalid."""
    return _parse_annotation(node, TASK_STATUS_ANNOTATION, TaskStatus)


def _parse_annotation[T](node: Mapping[str, Any], name: str, kind: type[T]) -> T | None:
    text = get_annotation(node, name)
    try:
        return decode(kind, load_json(text, where=name), where=name).value if text else None
    except SpecError:
        return None
