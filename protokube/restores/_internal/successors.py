"""Watch all Nodes from a control-plane node, and pass a discarded Node's labels and renewal right to its successor.

All control-plane nodes do this independently, and every write can be repeated.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta

from agents.clock import Clock
from agents.host.protocol import Host
from agents.kube._watch.loop import Watch
from agents.kube.api import Document, KubeApi
from protokube.addons.node_labels import label_node
from protokube.renewal.controller import KUBECONFIG
from protokube.renewal.predecessors import list_predecessors, record_predecessors
from protokube.renewal.registration import parse_registration
from protokube.restores._internal.inventory import KnownNode, NodeInventory
from protokube.restores._internal.revisions import MAX_UNSAVED_REVISIONS
from protokube.restores._internal.state_file import StateFile
from protokube.watch.node import NODES_PATH
from protokube.watch.watcher import ReconnectingWatcher

log = logging.getLogger(__name__)

#: A parsed Node takes about 100 kB of memory.
_PAGE_SIZE = 100
#: The file grows with the cluster, so a burst of changes is saved together, at the latest with the next bookmark.
_SAVE_INTERVAL = timedelta(seconds=5)


class SuccessorWatcher(ReconnectingWatcher):
    """The watch that maintains this machine's `NodeInventory`."""

    _path = NODES_PATH

    def __init__(self, host: Host, clock: Clock) -> None:
        super().__init__(host, clock, kubeconfig=KUBECONFIG, subject=NODES_PATH)
        self._file = StateFile(host, "nodes.json", kind="NodeInventory", shape=NodeInventory)
        self._saved = self._inventory = self._file.load()
        self._next_save = 0.0

    def _receive_events(self, api: KubeApi, watch: Watch, on_change: Callable[[], object]) -> None:
        del on_change
        try:
            if not watch.version:
                watch.start_after_list(self._list_nodes(api))
            for kind, document in watch.iter_events(api):
                metadata = document["metadata"]
                if kind == "DELETED":
                    self._inventory = self._inventory.without_node(metadata["name"])
                elif kind != "BOOKMARK":
                    self._observe(api, metadata["name"], _parse_node(document))
                self._inventory = replace(self._inventory, revision=int(metadata["resourceVersion"]))
                if self._clock.monotonic() >= self._next_save:
                    self._save()
        finally:
            self._save()

    def _list_nodes(self, api: KubeApi) -> str:
        """Bring the inventory up to date with a list, and return the list's resource version."""
        nodes = {}
        for page in api.iter_pages(NODES_PATH, page_size=_PAGE_SIZE):
            nodes.update({item["metadata"]["name"]: _parse_node(item) for item in page["items"]})
        version: str = page["metadata"]["resourceVersion"]
        predecessors = list_predecessors(api)
        uids = {node.registration.uid for node in nodes.values()}
        self._inventory = self._inventory.with_listing(uids, int(version), self._clock.now())
        for name, node in nodes.items():
            self._observe(api, name, replace(node, predecessors=predecessors.get(node.registration.uid, ())))
        self.error = ""
        self._save()
        return version

    def _observe(self, api: KubeApi, name: str, node: KnownNode) -> None:
        known = self._inventory.nodes.get(name)
        wanted = self._inventory.inherit(name, node, self._clock.now())
        if known is not None and known.discarded and wanted != node:
            missing = {key: value for key, value in wanted.labels.items() if key not in node.labels}
            with api.clone() as writer:
                record_predecessors(writer, name, node.registration.uid, wanted.predecessors)
                label_node(writer, name, missing)
            log.info("node %s replaces a Node that a restore discarded, and may renew its certificates", name)
        self._inventory = self._inventory.with_node(name, wanted)

    def _save(self) -> None:
        lag = self._inventory.revision - self._saved.revision
        if self._inventory.nodes is not self._saved.nodes or not 0 <= lag < MAX_UNSAVED_REVISIONS:
            self._file.save(self._inventory)
            self._saved = self._inventory
            self._next_save = self._clock.monotonic() + _SAVE_INTERVAL.total_seconds()


def _parse_node(document: Document) -> KnownNode:
    return KnownNode(registration=parse_registration(document), labels=document["metadata"].get("labels") or {})
