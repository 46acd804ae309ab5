"""Index the pods by what the health gate needs to know, so that no decision has to read every pod. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from agents.kube.pods import get_controller, has_finished, is_bound_to_node, is_pod_ready, name_workload

#: The pods that `kops validate cluster` checks (pkg/validation/validate_cluster.go).
_CRITICAL_CLASSES = frozenset({"system-cluster-critical", "system-node-critical"})


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterPod:
    """The fields of a pod that the health gate uses."""

    #: Such as "Deployment kube-system/coredns".
    workload: str
    #: The name of the pod's node, or "" if it is not scheduled.
    node: str
    is_ready: bool
    is_critical: bool
    is_bound_to_node: bool
    #: True if the pod is being deleted or has finished. A DaemonSet's failed pod is still meant to run.
    is_ending: bool
    #: True if a controller keeps the pod running, and recreates it on another node after an eviction.
    is_replica: bool
    #: When the pod was created, in RFC 3339 format.
    created: str


def parse_pod(pod: Mapping[str, Any]) -> ClusterPod:
    """Parse a pod."""
    return ClusterPod(
        workload=name_workload(pod),
        node=pod["spec"].get("nodeName") or "",
        is_ready=is_pod_ready(pod),
        is_critical=pod["spec"].get("priorityClassName") in _CRITICAL_CLASSES,
        is_bound_to_node=is_bound_to_node(pod),
        is_ending=(has_finished(pod) and not is_bound_to_node(pod)) or "deletionTimestamp" in pod["metadata"],
        is_replica=bool(get_controller(pod))
        and not is_bound_to_node(pod)
        and pod["spec"].get("restartPolicy", "Always") == "Always",
        created=pod["metadata"].get("creationTimestamp") or "",
    )


class PodIndex:
    """The pods of a cluster that are meant to run."""

    def __init__(self) -> None:
        self._pods: dict[str, ClusterPod] = {}
        self._by_node: defaultdict[str, dict[str, ClusterPod]] = defaultdict(dict)
        self._placements: Counter[tuple[str, str]] = Counter()
        #: The number of pods of each workload, and how many of them are ready.
        self.total: Counter[str] = Counter()
        self.ready: Counter[str] = Counter()
        self.unready: dict[str, ClusterPod] = {}

    def list_on_node(self, name: str) -> Iterable[ClusterPod]:
        """Return the pods on a node."""
        return self._by_node[name].values()

    def has_pod(self, node: str, workload: str) -> bool:
        """Return True if a workload has a pod on a node."""
        return self._placements[node, workload] > 0

    def update(self, key: str, pod: ClusterPod | None) -> None:
        """Record the new state of a pod. None means that it was deleted."""
        if (old := self._pods.pop(key, None)) is not None:
            del self._by_node[old.node][key]
            self.unready.pop(key, None)
            self._placements[old.node, old.workload] -= 1
            self.total[old.workload] -= 1
            self.ready[old.workload] -= old.is_ready
        if pod is not None and not pod.is_ending:
            self._pods[key] = self._by_node[pod.node][key] = pod
            self._placements[pod.node, pod.workload] += 1
            self.total[pod.workload] += 1
            self.ready[pod.workload] += pod.is_ready
            if not pod.is_ready:
                self.unready[key] = pod
