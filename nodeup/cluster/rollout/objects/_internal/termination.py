"""Recognize the marks that aws-node-termination-handler leaves on a Node. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

EXCLUDED_LABEL = "node.kubernetes.io/exclude-from-external-load-balancers"
#: The handler's value of `EXCLUDED_LABEL`, and the prefix of its taints (its pkg/node/node.go). With kops' defaults,
#: it sets the label and a cordon, but no taint.
_TERMINATION_HANDLER = "aws-node-termination-handler"


def has_termination_notice(node: Mapping[str, Any]) -> bool:
    """Return True if aws-node-termination-handler has taken a Node out of service."""
    taints = (node.get("spec") or {}).get("taints") or ()
    return has_handler_label(node) or any(taint["key"].startswith(f"{_TERMINATION_HANDLER}/") for taint in taints)


def has_handler_label(node: Mapping[str, Any]) -> bool:
    """Return True if the handler's label is in effect. `kubectl uncordon` leaves it behind."""
    return is_unschedulable(node) and (node["metadata"].get("labels") or {}).get(EXCLUDED_LABEL) == _TERMINATION_HANDLER


def is_unschedulable(node: Mapping[str, Any]) -> bool:
    return bool((node.get("spec") or {}).get("unschedulable"))
