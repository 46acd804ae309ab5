"""Set the labels on the local node that kubelet is not allowed to set itself.

kops-controller labels all other nodes, but it runs only on nodes that already have these labels.

The labels come from the configuration: `node-role.kubernetes.io/control-plane`, `kops.k8s.io/kops-controller-pki` and
`node.kubernetes.io/exclude-from-external-load-balancers`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from urllib.parse import quote

from agents.kube.api import KubeApi

log = logging.getLogger(__name__)


def label_node(api: KubeApi, name: str, labels: Mapping[str, str]) -> None:
    """Add the missing labels to a node.

    Raises:
        NotFoundError: If kubelet has not registered the node yet.
    """
    path = f"/api/v1/nodes/{quote(name, safe='')}"
    present = api.get(path)["metadata"].get("labels") or {}
    missing = {label: value for label, value in labels.items() if present.get(label) != value}
    if missing:
        api.patch(path, {"metadata": {"labels": missing}})
        log.info("labeled node %s: %s", name, ", ".join(f"{label}={value}" for label, value in missing.items()))
