"""Delete the kubelet's checkpoint files before it goes back to an earlier minor version.

A kubelet converts older formats. For a newer one, it exits and asks the operator to drain the node and delete the file.
Source: github.com/kubernetes/kubernetes/pull/86689.
"""

from __future__ import annotations

from agents.host.protocol import Host
from nodeup.cluster.rollout.node._preview_change import read_kubelet_root
from nodeup.spec.node import NodeSpec

_CHECKPOINTS = (
    *("cpu_manager_state", "memory_manager_state", "dra_manager_state"),
    *("pod_status_manager_state", "allocated_pods_state", "actuated_pods_state"),
)


def remove_newer_checkpoints(host: Host, current: NodeSpec, candidate: NodeSpec) -> None:
    """Delete the files if the minor version falls. Such a change always drains the node first."""
    if candidate.kubernetes_version.minor < current.kubernetes_version.minor:
        for name in _CHECKPOINTS:
            host.remove(f"{read_kubelet_root(current)}/{name}")
