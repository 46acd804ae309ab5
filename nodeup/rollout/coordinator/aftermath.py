"""Find the damage that an unfinished rollout has left in the cluster, without a coordinator."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from agents.kube.api import KubeApi
from nodeup.rollout.coordinator._gate import Cluster, find_new_problems, list_doubtful_workloads, list_suspect_nodes
from nodeup.rollout.coordinator._gate_monitor import read_replicas
from nodeup.rollout.coordinator._pod_index import parse_pod
from nodeup.rollout.coordinator._watch_cache import get_key
from nodeup.rollout.coordinator.node_index import NodeIndex
from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.objects.record import Rollout


def find_damaged_nodes(api: KubeApi, rollout: Rollout, nodes: Iterable[ClusterNode]) -> dict[str, tuple[str, ...]]:
    """Return the problems that nodes have had since the rollout changed them, by node name."""
    cluster = Cluster(nodes=NodeIndex(rollout, nodes))
    for pod in api.iter_objects("/api/v1/pods"):
        cluster.pods.update(get_key(pod), parse_pod(pod))
    doubtful = list_doubtful_workloads(rollout, cluster.pods)
    cluster = replace(cluster, replicas={name: read_replicas(api, name, cluster.pods) for name in doubtful})
    suspects = list_suspect_nodes(rollout, cluster)
    return {node.name: found for node in suspects if (found := find_new_problems(rollout, node, cluster))}
