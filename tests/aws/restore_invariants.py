"""What must hold for machines and disks throughout a restore, and not only at its end.

- No machine is terminated.
- Every running machine keeps its Node, with its labels, taints, cordon and pod range.
- No Service has a ready endpoint on a machine that is gone.
- Two copies of the database never run at once.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from agents.kube.api import Document
from tests.aws.cluster import Cluster
from tests.aws.database import Database
from tests.aws.kubernetes_api import ApiError
from tests.support.periodic import run_periodically

_SLICES = "/apis/discovery.k8s.io/v1/endpointslices"


@contextmanager
def enforce_invariants(cluster: Cluster, database: Database) -> Iterator[None]:
    """Watch the cluster and write to the database during the block. One violation fails every later check."""
    watcher = _Watcher(cluster, database)
    cluster.check.conditions.append(watcher.find_problems)
    with (
        run_periodically(watcher.observe_machines, seconds=0.5),
        run_periodically(watcher.observe_api, seconds=1),
        run_periodically(watcher.write, seconds=1),
    ):
        yield
    cluster.check.conditions.remove(watcher.find_problems)
    print(f"the database acknowledged {sum(watcher.writes)} of {len(watcher.writes)} writes")
    assert not watcher.violations


class _Watcher:
    def __init__(self, cluster: Cluster, database: Database) -> None:
        self._cluster = cluster
        self._database = database
        nodes = cluster.nodes()
        #: The Nodes of the running machines at the start.
        self._nodes = {instance.id: nodes[instance.id] for instance in cluster.instances()}
        self.violations: set[str] = set()
        #: Whether each write was acknowledged.
        self.writes: list[bool] = []

    def observe_machines(self) -> None:
        running = {instance.id for instance in self._cluster.instances()}
        self.violations.update(f"machine {name} was terminated" for name in self._nodes.keys() - running)
        if self._database.count_processes() > 1:
            self.violations.add("two copies of the database ran at once")

    def observe_api(self) -> None:
        with suppress(ApiError):  # The restore interrupts the API.
            nodes = {node["metadata"]["name"]: node for node in self._cluster.api.items("/api/v1/nodes")}
            for name, before in self._nodes.items():
                self.violations.update(f"machine {name} lost {what}" for what in _list_losses(before, nodes.get(name)))
            for item in self._cluster.api.items(_SLICES):
                service = item["metadata"]["labels"]["kubernetes.io/service-name"]
                gone = _list_serving_nodes(item) - self._nodes.keys()
                self.violations.update(f"Service {service} led to the terminated machine {name}" for name in gone)

    def write(self) -> None:
        self.writes.append(self._database.write())

    def find_problems(self) -> list[str]:
        """Return the violations so far, and the Nodes that the cloud controller has yet to delete."""
        stale = self._cluster.nodes().keys() - self._nodes.keys()
        return [*sorted(self.violations), *(f"the terminated machine {name} still has a Node" for name in stale)]


def _list_losses(before: Document, after: Document | None) -> Iterator[str]:
    if not after or after["metadata"]["uid"] != before["metadata"]["uid"] or "deletionTimestamp" in after["metadata"]:
        yield "its Node"
        return
    for key, _ in before["metadata"]["labels"].items() - after["metadata"]["labels"].items():
        yield f"the label {key}"
    for taint in before["spec"].get("taints", ()):
        if taint not in after["spec"].get("taints", ()):
            yield f"the taint {taint['key']}"
    for field in ("unschedulable", "podCIDR"):
        if before["spec"].get(field) != after["spec"].get(field):
            yield f"its value of spec.{field}"


def _list_serving_nodes(endpoint_slice: Document) -> set[str]:
    endpoints = endpoint_slice.get("endpoints") or ()
    return {item["nodeName"] for item in endpoints if "nodeName" in item and item["conditions"].get("ready")}
