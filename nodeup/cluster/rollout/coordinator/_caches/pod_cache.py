"""Keep a summary of every pod of the cluster current with one watch."""

from __future__ import annotations

from agents.kube.api import Document
from nodeup.cluster.rollout.coordinator._caches.pod_index import ClusterPod, parse_pod
from nodeup.cluster.rollout.coordinator._caches.watch_cache import WatchCache, list_summaries


class PodCache(WatchCache[ClusterPod]):
    """A current copy of all pods, by namespace and name. No field selector can narrow it to the critical ones."""

    _path = "/api/v1/pods"

    def _list(self) -> tuple[dict[str, ClusterPod], str]:
        return list_summaries(self._api, self._path, parse_pod)

    def _summarize_event(self, kind: str, document: Document) -> ClusterPod:  # noqa: ARG002
        return parse_pod(document)
