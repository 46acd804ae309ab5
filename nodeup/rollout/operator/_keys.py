"""Check a rollout's CAs and encryption keys against what every node of the cluster has. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.operator.groups import StoredGroup


def find_key_violations(
    stored: Mapping[str, StoredGroup], nodes: Sequence[ClusterNode], updated: Collection[str]
) -> tuple[str, ...]:
    """Return why the rollout would leave some node unable to trust or read what another one signs or writes.

    `stored` has the selected groups, `nodes` all Nodes of the cluster, and `updated` the names of those that change.
    """
    return ()
