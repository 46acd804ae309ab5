"""List the Nodes of a cluster, and keep a copy of them current with one watch."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Self

from agents.errors import AgentError, NotFoundError
from agents.kube.api import PAGE_SIZE, KubeApi
from nodeup.rollout.objects.nodes import HOSTS_PATH, ClusterNode, parse_host_groups, parse_node

log = logging.getLogger(__name__)

_NODES_PATH = "/api/v1/nodes"
#: The shortest timeout that client-go uses for a watch.
WATCH_TIMEOUT = timedelta(minutes=5)
#: A restarting API server refuses connections, so frequent retries cost it nothing.
RETRY_INTERVAL = timedelta(milliseconds=500)
#: The longest delay between lists while the API server accepts lists but fails watches.
_MAX_RELIST_INTERVAL = timedelta(seconds=30)


def list_nodes(api: KubeApi) -> tuple[ClusterNode, ...]:
    """Return all Nodes, sorted by name."""
    nodes, _ = _list_nodes(api, _list_host_groups(api))
    return tuple(nodes[name] for name in sorted(nodes))


class NodeCache:
    """A copy of all Nodes that a background thread keeps current. It lists them again only if its watch fails.

        with NodeCache(api, on_change=wake.set) as cache:
            nodes = cache.snapshot()

    The copy never goes back in time. `on_change` is called from the background thread.
    """

    def __init__(self, api: KubeApi, *, on_change: Callable[[], None] = lambda: None) -> None:
        self._api, self._watch_api, self._on_change = api.clone(), api.clone(), on_change
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._nodes: dict[str, ClusterNode] = {}
        self._changed: set[str] = set()
        self._is_current = False
        self._relist_interval = RETRY_INTERVAL
        #: The resource version of the most recent list, or "" before the first one.
        self.listed_version = ""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def is_current(self) -> bool:
        """False until the first list is complete, and from a failure of the watch until the next list is complete."""
        return self._is_current

    def start(self) -> None:
        """Start the background thread."""
        threading.Thread(target=self._run, name="node-cache", daemon=True).start()

    def close(self) -> None:
        """Make the background thread end at its next event."""
        self._closed.set()

    def snapshot(self) -> tuple[ClusterNode, ...]:
        """Return all Nodes, sorted by name."""
        with self._lock:
            return tuple(self._nodes[name] for name in sorted(self._nodes))

    def take_changes(self) -> dict[str, ClusterNode | None]:
        """Return the Nodes that changed since the previous call, by name. A deleted Node is None."""
        with self._lock:
            changed, self._changed = self._changed, set()
            return {name: self._nodes.get(name) for name in changed}

    def _run(self) -> None:
        with self._api:
            while not self._closed.is_set():
                try:
                    self._list_and_watch()
                except AgentError as error:
                    delay = RETRY_INTERVAL
                    if self._is_current:
                        log.info("lost the watch of the Nodes: %s", error)
                        delay = self._relist_interval
                        self._relist_interval = min(2 * delay, _MAX_RELIST_INTERVAL)
                    self._is_current = False
                    self._closed.wait(delay.total_seconds())

    def _list_and_watch(self) -> None:
        host_groups = _list_host_groups(self._api)
        nodes, version = _list_nodes(self._api, host_groups)
        with self._lock:
            self._changed |= self._nodes.keys() | nodes.keys()
            self._nodes, self.listed_version, self._is_current = nodes, version, True
        self._on_change()
        while not self._closed.is_set():
            for kind, document in self._watch_api.watch(_NODES_PATH, timeout=WATCH_TIMEOUT, resource_version=version):
                if self._closed.is_set():
                    return
                version, self._relist_interval = document["metadata"]["resourceVersion"], RETRY_INTERVAL
                if kind == "BOOKMARK":
                    continue
                name = document["metadata"]["name"]
                if kind == "ADDED" and not parse_node(document, {}).group:
                    # A bare-metal machine is enrolled before its Node is created.
                    with suppress(NotFoundError):
                        host_groups |= parse_host_groups([self._api.get(f"{HOSTS_PATH}/{name}")])
                self._store(name, None if kind == "DELETED" else parse_node(document, host_groups))
            # An API server that is shutting down ends every watch at once.
            self._closed.wait(RETRY_INTERVAL.total_seconds())

    def _store(self, name: str, node: ClusterNode | None) -> None:
        if self._nodes.get(name) == node:
            return
        with self._lock:
            if node is None:
                del self._nodes[name]
            else:
                self._nodes[name] = node
            self._changed.add(name)
        self._on_change()


def _list_host_groups(api: KubeApi) -> dict[str, str]:
    try:
        return parse_host_groups(tuple(api.iter_objects(HOSTS_PATH)))
    except NotFoundError:
        # Only clusters with bare-metal machines have this resource type.
        return {}


def _list_nodes(api: KubeApi, host_groups: dict[str, str]) -> tuple[dict[str, ClusterNode], str]:
    """Return the Nodes by name, and the resource version of the list. The list is a consistent read."""
    nodes: dict[str, ClusterNode] = {}
    query = {"limit": str(PAGE_SIZE)}
    while True:
        page = api.get(_NODES_PATH, query)
        nodes |= {item["metadata"]["name"]: parse_node(item, host_groups) for item in page.get("items") or ()}
        if not (token := page["metadata"].get("continue")):
            return nodes, page["metadata"].get("resourceVersion", "")
        query["continue"] = token
