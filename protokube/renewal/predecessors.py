"""Store which discarded Nodes a Node has replaced after restores, so that their certificates are still renewed.

The record is a ConfigMap, because a kubelet can write its Node but no ConfigMap. The record names the Node's UID, so it
never applies to a later Node, and the garbage collector deletes it with its Node.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from agents.errors import ConflictError, SpecError
from agents.kube.api import KubeApi
from agents.values.timestamps import format_timestamp, parse_timestamp
from protokube.renewal.registration import NodeRegistration

_PATH = "/api/v1/namespaces/kube-system/configmaps"
_PREFIX = "node-agents-predecessors-"
_LABEL = "node-agents.kops.k8s.io/predecessors"


def record_predecessors(api: KubeApi, name: str, uid: str, predecessors: Iterable[NodeRegistration]) -> None:
    """Add predecessors to the record of a Node."""
    data = {item.uid: format_timestamp(item.created) for item in predecessors}
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}
    metadata = {"name": f"{_PREFIX}{uid}", "labels": {_LABEL: "true"}, "ownerReferences": [owner]}
    try:
        api.create(_PATH, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    except ConflictError:
        api.patch(f"{_PATH}/{_PREFIX}{uid}", {"data": data})


def list_predecessors(api: KubeApi) -> dict[str, tuple[NodeRegistration, ...]]:
    """Return the predecessors of all Nodes that have any, by the Node's UID. Invalid records are skipped."""
    records = {}
    for document in api.iter_objects(_PATH, labels=f"{_LABEL}=true"):
        name = document["metadata"]["name"]
        with suppress(SpecError):
            records[name.removeprefix(_PREFIX)] = tuple(
                NodeRegistration(uid=uid, created=parse_timestamp(created, where=name))
                for uid, created in (document.get("data") or {}).items()
            )
    return records
