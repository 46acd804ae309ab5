"""A stand-in for the AWS cloud controller manager, whose image is not available to tests.

It initializes nodes, routes their pod ranges, and deletes the nodes of terminated instances once they are not Ready.

Sources: "Cloud Controller Manager" in the Kubernetes documentation, and controllers/nodelifecycle of
kubernetes/cloud-provider.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any

from tests.aws.election import Election
from tests.aws.kubernetes_api import ApiError, KubernetesApi, is_ready
from tests.aws.region.account import REGION, Account
from tests.machines.harness.network import Network

_UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
#: The default of --node-monitor-period.
_MONITOR_SECONDS = 5


class CloudController:
    """A fake cloud controller manager. The test calls `reconcile` in a loop."""

    def __init__(self, api: KubernetesApi, account: Account, network: Network) -> None:
        self._api = api
        self._account = account
        self._network = network
        self._routes: dict[str, str] = {}
        self._next_monitoring = 0.0
        self._election = Election()

    def reconcile(self) -> None:
        with suppress(ApiError):  # The next reconcile pass retries.
            nodes = self._api.items("/api/v1/nodes")
            if not self._election.renew():
                return
            instances = {instance.id: instance for instance in self._account.instances()}
            self._delete_gone_nodes([node for node in nodes if node["metadata"]["name"] not in instances])
            for node in nodes:
                path, instance = f"/api/v1/nodes/{node['metadata']['name']}", instances.get(node["metadata"]["name"])
                if instance is None:
                    continue
                if any(taint["key"] == _UNINITIALIZED for taint in node["spec"].get("taints", ())):
                    self._initialize(path, node, instance)
                if (cidr := node["spec"].get("podCIDR")) and self._routes.get(cidr) != instance.private_ip:
                    self._network.route(cidr, instance.private_ip)
                    self._routes[cidr] = instance.private_ip

    def _delete_gone_nodes(self, nodes: list[dict[str, Any]]) -> None:
        """Delete the Nodes of terminated instances. Only the condition Ready protects a Node, and no taint matters."""
        if time.monotonic() < self._next_monitoring:
            return
        self._next_monitoring = time.monotonic() + _MONITOR_SECONDS
        for node in nodes:
            if not is_ready(node):
                self._api.request("DELETE", f"/api/v1/nodes/{node['metadata']['name']}")

    def _initialize(self, path: str, node: dict[str, Any], instance: Any) -> None:
        addresses = [
            {"type": "InternalIP", "address": instance.private_ip},
            {"type": "Hostname", "address": instance.private_dns_name},
        ]
        node = self._api.request("PATCH", f"{path}/status", {"status": {"addresses": addresses}})
        labels = {"topology.kubernetes.io/region": REGION, "topology.kubernetes.io/zone": instance.availability_zone}
        spec = {
            "providerID": f"aws:///{instance.availability_zone}/{instance.id}",
            "taints": [taint for taint in node["spec"].get("taints", ()) if taint["key"] != _UNINITIALIZED],
        }
        self._api.request(
            "PATCH",
            path,
            {"metadata": {"labels": labels, "resourceVersion": node["metadata"]["resourceVersion"]}, "spec": spec},
        )
