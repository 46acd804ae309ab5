"""Assertions about a cluster after a rollout."""

from __future__ import annotations

from typing import Any

from tests.aws.cluster import Cluster
from tests.aws.kubernetes_api import is_ready


def assert_healthy(cluster: Cluster) -> None:
    nodes = list_nodes(cluster)
    assert [node["metadata"]["name"] for node in nodes if node["spec"].get("unschedulable") or not is_ready(node)] == []
    cluster.installation.validate()
    cluster.check.assert_works()
    assert cluster.writer.find_lost_writes() == {}
    assert cluster.region.account.denied == []


def assert_up_to_date(cluster: Cluster) -> None:
    result = cluster.nodeup("rollout")
    assert (result.returncode, "All nodes are up to date" in result.stdout) == (0, True)


def list_nodes(cluster: Cluster, group_prefix: str = "") -> list[dict[str, Any]]:
    """Return the Nodes of the instance groups whose name starts with the prefix, control plane first."""
    return [cluster.api.request("GET", f"/api/v1/nodes/{instance.id}") for instance in cluster.instances(group_prefix)]


def list_kubelet_versions(cluster: Cluster) -> list[str]:
    return [node["status"]["nodeInfo"]["kubeletVersion"] for node in list_nodes(cluster)]
