"""List the cluster's Nodes and pods, and keep a summary of each current with one watch per collection."""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import timedelta
from functools import partial

from agents.clock import SystemClock
from agents.errors import AgentError, NotFoundError, none_on_error
from agents.kube.api import Document, KubeApi
from agents.kube.watch_loop import Watch, WatchClosedError
from nodeup.rollout.coordinator.indexes import ClusterPod, NodeIndex, parse_pod
from nodeup.rollout.model.nodes import HOSTS_PATH, ClusterNode, parse_host_groups, parse_node

log = logging.getLogger(__name__)

#: The shortest timeout that client-go uses for a watch.
WATCH_TIMEOUT = timedelta(minutes=5)
#: A restarting API server refuses connections, so frequent retries cost it nothing.
RETRY_INTERVAL = timedelta(milliseconds=500)


_NODES_PATH = "/api/v1/nodes"


def list_nodes(api: KubeApi) -> tuple[ClusterNode, ...]:
    """Return all Nodes, sorted by name."""
    nodes, _ = _list_summaries(api, _NODES_PATH, partial(parse_node, host_groups=_list_host_groups(api)))
    return tuple(nodes[name] for name in sorted(nodes))


def get_key(document: Document) -> str:
    """Return an object's name, preceded by its namespace if it has one."""
    metadata = document["metadata"]
    return "/".join(filter(None, (metadata.get("namespace"), metadata["name"])))


class WatchCache[T](ABC):
    """A copy of a collection that a background thread keeps current. It lists again only if its watch fails.

    The copy never goes back in time. `on_change` is called from the background thread.
    """

    _path: str

    def __init__(self, api: KubeApi, *, on_change: Callable[[], None] = lambda: None) -> None:
        self._api = api.clone()
        self._watch_api = api.clone()
        self._on_change = on_change
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._summaries: dict[str, T] = {}
        self._changed: set[str] = set()
        self._is_current = False
        # A server closes the watch of a client that falls behind in a burst of changes. A list would add to the load.
        self._watch = Watch(
            self._path,
            SystemClock(),
            resume_after=(WatchClosedError,),
            retry_interval=RETRY_INTERVAL,
            stopping=self._closed,
        )
        #: The resource version of the most recent list, or "" before the first one.
        self.listed_version = ""

    @property
    def is_current(self) -> bool:
        """False until the first list is complete, and from a failure of the watch until the next list is complete."""
        return self._is_current

    def start(self) -> None:
        """Start the background thread."""
        threading.Thread(target=self._run, name=f"watch {self._path}", daemon=True).start()

    def close(self) -> None:
        """Make the background thread end at its next event."""
        self._closed.set()

    def snapshot(self) -> tuple[T, ...]:
        """Return all summaries, sorted by key."""
        with self._lock:
            return tuple(self._summaries[key] for key in sorted(self._summaries))

    def take_changes(self) -> dict[str, T | None]:
        """Return the summaries that changed since the previous call, by key. A deleted object is None."""
        with self._lock:
            changed = self._changed
            self._changed = set()
            return {key: self._summaries.get(key) for key in changed}

    def _list(self) -> tuple[dict[str, T], str]:
        return _list_summaries(self._api, self._path, partial(self._summarize, ""))

    @abstractmethod
    def _summarize(self, kind: str, document: Document) -> T:
        """Return the summary of an object. `kind` is the type of its event, or "" if the object was listed."""

    def _run(self) -> None:
        with self._api:
            self._watch.run(self._receive_events, on_error=self._handle_error)

    def _receive_events(self) -> None:
        if not self._watch.version:
            self._replace_all()
        for kind, document in self._watch.iter_events(self._watch_api, timeout=WATCH_TIMEOUT):
            if kind != "BOOKMARK":
                summary = self._summarize(kind, document)
                self._store(get_key(document), None if kind == "DELETED" else summary)

    def _replace_all(self) -> None:
        summaries, version = self._list()
        self._watch.start_after_list(version)
        with self._lock:
            self._changed |= self._summaries.keys() | summaries.keys()
            self._summaries = summaries
            self.listed_version = version
            self._is_current = True
        self._on_change()

    def _handle_error(self, error: AgentError) -> None:
        if self._is_current and not self._watch.version:
            log.info("lost the watch of %s: %s", self._path, error)
            self._is_current = False

    def _store(self, key: str, summary: T | None) -> None:
        if self._summaries.get(key) == summary:
            return
        with self._lock:
            if summary is None:
                del self._summaries[key]
            else:
                self._summaries[key] = summary
            self._changed.add(key)
        self._on_change()


class PodCache(WatchCache[ClusterPod]):
    """A current copy of all pods, by namespace and name. No field selector can narrow it to the critical ones."""

    _path = "/api/v1/pods"

    def _summarize(self, kind: str, document: Document) -> ClusterPod:  # noqa: ARG002
        return parse_pod(document)


class NodeCache(WatchCache[ClusterNode]):
    """A current copy of all Nodes, by name."""

    _path = _NODES_PATH

    def __init__(self, api: KubeApi, *, on_change: Callable[[], None] = lambda: None) -> None:
        super().__init__(api, on_change=on_change)
        self._host_groups: dict[str, str] = {}
        #: The final state of each deleted Node by UID, which shows whether it had started its task.
        self._final_states: dict[str, ClusterNode] = {}

    def update(self, index: NodeIndex) -> None:
        """Apply the changes since the previous call."""
        for name, node in self.take_changes().items():
            index.update(name, node)
        # The index may have missed a Node's last reports. If the watch missed the deletion too, they are unknown.
        index.deleted = {uid: self._final_states[uid] for uid in index.deleted if uid in self._final_states}

    def _list(self) -> tuple[dict[str, ClusterNode], str]:
        self._host_groups = _list_host_groups(self._api)
        return super()._list()

    def _summarize(self, kind: str, document: Document) -> ClusterNode:
        if kind == "ADDED" and not parse_node(document, {}).group:
            # A bare-metal machine is enrolled before its Node is created.
            name = document["metadata"]["name"]
            try:
                self._host_groups |= parse_host_groups([self._api.get(f"{HOSTS_PATH}/{name}")])
            except NotFoundError:
                log.debug("node %s has neither a group label nor a Host", name)
        node = parse_node(document, self._host_groups)
        if kind == "DELETED":
            self._final_states[node.uid] = node
        return node


def _list_summaries[T](api: KubeApi, path: str, summarize: Callable[[Document], T]) -> tuple[dict[str, T], str]:
    """Return the summaries of a collection by key, and the resource version of the list, which is a consistent read."""
    summaries: dict[str, T] = {}
    for page in api.iter_pages(path):
        summaries |= {get_key(item): summarize(item) for item in page.get("items") or ()}
    return summaries, page["metadata"].get("resourceVersion", "")


def _list_host_groups(api: KubeApi) -> dict[str, str]:
    # Only clusters with bare-metal machines have this resource type.
    return parse_host_groups(none_on_error(NotFoundError, lambda: tuple(api.iter_objects(HOSTS_PATH))) or ())
