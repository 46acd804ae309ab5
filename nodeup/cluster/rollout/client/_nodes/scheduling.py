"""The labels and taints of a Node, and the pods that they let it run. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from agents.kube.selectors import matches_selector
from nodeup.spec.kubelet_parsing import split_taint

#: The field manager that the API server derives from the user agent of `KubeApi`.
_FIELD_MANAGER = "node-agents"
#: Kubernetes sets these taints while a node has a problem or is cordoned.
_CONDITION_TAINT_PREFIX = "node.kubernetes.io/"
_CORDON_TAINT = "node.kubernetes.io/unschedulable:NoSchedule"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeMarks:
    """The labels and taints that a Node has."""

    labels: Mapping[str, str] = field(default_factory=dict)
    #: In the form of `format_taint`.
    taints: tuple[str, ...] = ()
    #: The keys of the labels whose current value a rollout has set.
    own_labels: frozenset[str] = frozenset()


def parse_node_marks(node: Mapping[str, Any]) -> NodeMarks:
    """Return the labels and taints of a Node."""
    metadata = node["metadata"]
    own = (item["fieldsV1"] for item in metadata.get("managedFields") or () if item.get("manager") == _FIELD_MANAGER)
    keys = (key for fields in own for key in fields.get("f:metadata", {}).get("f:labels", ()))
    return NodeMarks(
        labels=metadata.get("labels") or {},
        taints=tuple(map(format_taint, (node.get("spec") or {}).get("taints") or ())),
        own_labels=frozenset(key.removeprefix("f:") for key in keys),
    )


def format_taint(taint: Mapping[str, str]) -> str:
    """Return a taint as "key=value:Effect", or as "key:Effect" if its value is empty."""
    value = f"={taint['value']}" if taint.get("value") else ""
    return f"{taint['key']}{value}:{taint['effect']}"


def can_run(pod_spec: Mapping[str, Any], name: str, marks: NodeMarks, *, is_cordoned: bool) -> bool:
    """Return True if a Ready node's labels and taints admit a pod. Resources, volumes and other pods are ignored."""
    taints = [text for text in marks.taints if not text.startswith(_CONDITION_TAINT_PREFIX)]
    taints += [_CORDON_TAINT] * is_cordoned
    is_tolerated = all(_is_tolerated(split_taint(text), pod_spec) for text in taints)
    return is_tolerated and matches_node(pod_spec, name, marks.labels)


def matches_node(pod_spec: Mapping[str, Any], name: str, labels: Mapping[str, str]) -> bool:
    """Return True if a node meets a pod's nodeSelector and required node affinity."""
    affinity = (pod_spec.get("affinity") or {}).get("nodeAffinity") or {}
    terms = (affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}).get("nodeSelectorTerms") or [{}]
    is_selected = matches_selector({"matchLabels": pod_spec.get("nodeSelector")}, labels)
    return is_selected and any(_matches_term(term, name, labels) for term in terms)


def _matches_term(term: Mapping[str, Any], name: str, labels: Mapping[str, str]) -> bool:
    # Label selectors have no numeric comparisons. Counting them as satisfied can only miss a problem.
    expressions = [item for item in term.get("matchExpressions") or () if item["operator"] not in {"Gt", "Lt"}]
    has_name = matches_selector({"matchExpressions": term.get("matchFields")}, {"metadata.name": name})
    return has_name and matches_selector({"matchExpressions": expressions}, labels)


def _is_tolerated(taint: Mapping[str, str], pod_spec: Mapping[str, Any]) -> bool:
    return taint["effect"] == "PreferNoSchedule" or any(
        item.get("effect", "") in {"", taint["effect"]}
        and item.get("key", "") in {"", taint["key"]}
        and (item.get("operator", "Equal") != "Equal" or item.get("value", "") == taint.get("value", ""))
        for item in pod_spec.get("tolerations") or ()
    )
