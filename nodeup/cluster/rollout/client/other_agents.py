"""Notice the nodes that do not run these agents, because their instance group does not install them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from agents.values.names import format_names
from nodeup.cluster.rollout.objects.nodes import ClusterNode

#: A new node can become Ready before protokube has annotated it.
_REPORT_WITHIN = timedelta(minutes=2)


def find_nodes_without_agents(nodes: Iterable[ClusterNode], now: datetime) -> tuple[ClusterNode, ...]:
    """Return the Ready nodes whose agents have never reported a configuration, newest first."""
    silent = (node for node in nodes if node.applied is None and node.is_ready)
    found = (node for node in silent if not node.was_created_after(now - _REPORT_WITHIN))
    return tuple(sorted(found, key=lambda node: (node.created, node.name), reverse=True))


def describe_nodes_without_agents(nodes: Sequence[ClusterNode]) -> str:
    """Return the warning for a non-empty result of `find_nodes_without_agents`."""
    names = format_names([f"{node.name} (created {node.created})" for node in nodes])
    return (
        f"upstream's agents, or a release without rollouts, run on {names}. To switch them, edit their groups as "
        "`nodeup preflight --agents URL` shows, or set KOPS_BASE_URL again if you use it, and replace the machines. "
        "If a group is already edited, the machine's console output shows why the download failed"
    )
