"""Bring the coordinator's index of the Nodes up to date with its watch."""

from __future__ import annotations

from collections.abc import Callable

from agents.kube.api import Document, KubeApi
from nodeup.cluster.rollout.coordinator._caches.node_index import NodeIndex
from nodeup.cluster.rollout.coordinator.node_cache import NodeCache
from nodeup.cluster.rollout.objects.nodes import ClusterNode


class NodeFeed(NodeCache):
    """A NodeCache that also keeps the final state of each deleted Node, which shows whether it had started its task."""

    def __init__(self, api: KubeApi, *, on_change: Callable[[], None] = lambda: None) -> None:
        super().__init__(api, on_change=on_change)
        self._final_states: dict[str, ClusterNode] = {}

    def update(self, index: NodeIndex) -> None:
        """Apply the changes since the previous call."""
        for name, node in self.take_changes().items():
            index.update(name, node)
        # The index may have missed a Node's last reports. If the watch missed the deletion too, they are unknown.
        index.deleted = {uid: self._final_states[uid] for uid in index.deleted if uid in self._final_states}

    def _note_deletion(self, document: Document) -> None:
        node = self._summarize_event("DELETED", document)
        self._final_states[node.uid] = node
