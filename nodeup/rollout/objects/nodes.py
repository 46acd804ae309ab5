"""The state of a Node as a rollout sees it, and the instance group that the Node belongs to. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from agents.kube.node_annotations import (
    TASK_ANNOTATION,
    AppliedConfiguration,
    TaskStatus,
    get_annotation,
    parse_applied_configuration,
    parse_task_status,
)
from nodeup.rollout.objects.record import GroupTarget, Rollout

#: kops-controller sets this label from the instance's cloud tags. NodeRestriction stops a kubelet from setting it.
GROUP_LABEL = "kops.k8s.io/instancegroup"
#: The kubelet cannot set this label either.
CONTROL_PLANE_LABEL = "node-role.kubernetes.io/control-plane"
_API_SERVER_LABEL = "node-role.kubernetes.io/api-server"
#: `kops rolling-update` replaces the machines that have this annotation.
NEEDS_UPDATE_ANNOTATION = "kops.k8s.io/needs-update"
#: The Host objects that `kops toolbox enroll` creates for bare-metal workers. They are named after their nodes.
HOSTS_PATH = "/apis/kops.k8s.io/v1alpha2/namespaces/kops-system/hosts"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterNode:
    """The fields of a Node that a rollout uses."""

    name: str
    uid: str
    #: The instance group according to a source that the node cannot change, or "" if there is no such source.
    group: str
    is_control_plane: bool = False
    #: True for a node of a group with the role APIServer.
    is_api_server: bool = False
    is_ready: bool = True
    #: When the node stopped being Ready, or None if it is Ready or the time is unknown.
    not_ready_since: datetime | None = None
    is_cordoned: bool = False
    kubelet_version: str = ""
    architecture: str = "amd64"
    instance_type: str = ""
    #: The size of the kubelet's file system as a Kubernetes quantity, or "" if the node does not report it.
    storage_capacity: str = ""
    #: When the Node was created, in RFC 3339 format.
    created: str = ""
    #: None if the node's agents do not support rollouts.
    applied: AppliedConfiguration | None = None
    #: The ID of the task that was announced to the node, or "".
    task: str = ""
    task_status: TaskStatus | None = None
    #: True if kops has marked the Node, because it changed an addon whose pods are not replaced automatically.
    needs_addon_update: bool = False


def parse_host_groups(hosts: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return the instance group of each Host object, by name."""
    return {host["metadata"]["name"]: str((host.get("spec") or {}).get("instanceGroup") or "") for host in hosts}


def parse_node(node: Mapping[str, Any], host_groups: Mapping[str, str]) -> ClusterNode:
    """Parse a Node. `host_groups` is the result of `parse_host_groups`.

    A worker's own claim to belong to a group is ignored, because the group decides which configuration the worker may
    read. The claim of a control-plane node is accepted, because that node can read the whole state store.
    """
    metadata, status = node["metadata"], node.get("status") or {}
    labels, info = metadata.get("labels") or {}, status.get("nodeInfo") or {}
    applied, is_control_plane = parse_applied_configuration(node), CONTROL_PLANE_LABEL in labels
    claimed = applied.instance_group if applied is not None and is_control_plane else ""
    ready: Mapping[str, Any] = next((item for item in status.get("conditions") or () if item["type"] == "Ready"), {})
    is_ready, changed = (
        ready.get("status") == "True",
        ready.get("lastTransitionTime") or metadata.get("creationTimestamp"),
    )
    return ClusterNode(
        name=metadata["name"],
        uid=metadata["uid"],
        group=labels.get(GROUP_LABEL) or host_groups.get(metadata["name"]) or claimed,
        is_control_plane=is_control_plane,
        is_api_server=_API_SERVER_LABEL in labels and not is_control_plane,
        is_ready=is_ready,
        not_ready_since=datetime.fromisoformat(changed) if changed and not is_ready else None,
        is_cordoned=bool((node.get("spec") or {}).get("unschedulable")),
        kubelet_version=str(info.get("kubeletVersion") or "").removeprefix("v"),
        architecture=info.get("architecture") or "amd64",
        instance_type=labels.get("node.kubernetes.io/instance-type", ""),
        storage_capacity=str((status.get("capacity") or {}).get("ephemeral-storage") or ""),
        created=metadata.get("creationTimestamp") or "",
        applied=applied,
        task=get_annotation(node, TASK_ANNOTATION),
        task_status=parse_task_status(node),
        needs_addon_update=NEEDS_UPDATE_ANNOTATION in (metadata.get("annotations") or {}),
    )


def is_up_to_date(node: ClusterNode, group: GroupTarget, rollout: Rollout) -> bool:
    """Return True if a node of `group` needs nothing more from the rollout."""
    applied = node.applied
    return (
        applied is not None
        and applied.revision == group.revision
        and (rollout.agents is None or applied.agents_digest == rollout.agents.digests.get(node.architecture))
        and (not rollout.reboot or applied.rollout == rollout.id or _is_newer(node, rollout))
    )


def _is_newer(node: ClusterNode, rollout: Rollout) -> bool:
    """Return True if the node joined after the rollout started. Rebooting it could keep a rollout from ever ending."""
    return bool(node.created) and datetime.fromisoformat(node.created) > rollout.started
