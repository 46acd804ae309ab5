"""The "node" component, which runs the only watch on this machine's Node, and the patches that depend on that watch."""

from __future__ import annotations

import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from functools import partial
from threading import Event
from typing import Any

from agents.clock import Clock
from agents.errors import AgentError, ConflictError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import Document, KubeApi, PatchType
from agents.kube.watch_loop import Watch
from agents.retry import backoff
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus, run_in_background, wrap_for_threads
from protokube.watch.node import KUBELET_KUBECONFIG, NODES_PATH, LocalNode, parse_local_node

log = logging.getLogger(__name__)
_REQUEST_TIMEOUT = timedelta(seconds=5)


#: A shorter outage is not logged, because every restart of an API server causes one.
_QUIET_OUTAGE = timedelta(minutes=1)
#: Interval for checking whether nodeup has written the kubeconfig.
_KUBECONFIG_POLL_INTERVAL = timedelta(seconds=2)


class NodeWatchComponent:
    """The component that knows the latest state of this machine's Node."""

    name = "node"

    def __init__(self, node_name: str, host: Host, clock: Clock) -> None:
        self._node_name = node_name
        self._watcher = ObjectWatcher(
            host, clock, kubeconfig=KUBELET_KUBECONFIG, path=NODES_PATH, name=node_name, parse=parse_local_node
        )
        self._subscribers: list[Callable[[], object]] = []

    @property
    def node(self) -> LocalNode | None:
        """The Node's last known state, or None if the Node does not exist or has not been received yet."""
        return self._watcher.latest

    @property
    def snapshot(self) -> tuple[LocalNode | None, int]:
        """`node` together with the etcd revision at which it was current, which is 0 until the API server responds."""
        return self._watcher.snapshot

    def subscribe(self, on_change: Callable[[], object]) -> None:
        """Make the event loop call `on_change` after each change of `snapshot`."""
        self._subscribers.append(on_change)

    async def run(self, daemon: Daemon) -> None:
        """Watch the Node until `daemon.stopping` is set."""
        await self._watcher.run(daemon, self._notify_subscribers)

    def tell(self) -> ComponentStatus:
        """Return the state of the watch. A missing API server does not make protokube unhealthy."""
        return ComponentStatus(
            details={"name": self._node_name, "registered": self.node is not None, "watchError": self._watcher.error}
        )

    def _notify_subscribers(self) -> None:
        for on_change in self._subscribers:
            on_change()


class NodeWriter:
    """Sends at most one accepted or conflicting patch for each version of the Node, and backs off after errors."""

    def __init__(self, host: Host, clock: Clock, *, purpose: str) -> None:
        self._host = host
        self._clock = clock
        self._purpose = purpose
        #: The resource version of the last Node that a patch has made or found outdated.
        self._outdated_version = ""
        self._delays = _new_backoff()
        self._next_attempt = 0.0
        #: The reason why the last patch failed, or "".
        self.error = ""

    def connect(self) -> KubeApi:
        """Return a client with the kubelet's current credentials."""
        return KubeApi(read_kubeconfig_access(self._host, KUBELET_KUBECONFIG), timeout=_REQUEST_TIMEOUT)

    def patch(self, node: LocalNode, path: str, patch: Mapping[str, Any], kind: PatchType = PatchType.MERGE) -> bool:
        """Apply a patch if the Node is still `node`. After False, the caller decides again in a later pass."""
        if node.resource_version == self._outdated_version or self._clock.monotonic() < self._next_attempt:
            return False
        metadata = {**patch.get("metadata", {}), "resourceVersion": node.resource_version}
        try:
            with self.connect() as api:
                api.patch(path, {**patch, "metadata": metadata}, kind)
        except ConflictError:
            self._outdated_version = node.resource_version
            return False
        except AgentError as error:
            if not self.error:
                log.warning("failed to %s, retrying: %s", self._purpose, error)
            self.error = str(error)
            self._next_attempt = self._clock.monotonic() + next(self._delays).total_seconds()
            return False
        self._outdated_version = node.resource_version
        self._delays = _new_backoff()
        self.error = ""
        return True


class ReconnectingWatcher(ABC):
    """A watch with the credentials of a kubeconfig, in a background thread. `subject` names the objects in logs."""

    _path: str
    _selector = ""

    def __init__(self, host: Host, clock: Clock, *, kubeconfig: str, subject: str) -> None:
        self._host = host
        self._clock = clock
        self._kubeconfig = kubeconfig
        self._subject = subject
        #: The reason why the watch is not connected, or "".
        self.error = ""
        self._is_outage_logged = False

    async def run(self, daemon: Daemon, on_change: Callable[[], object]) -> None:
        """Watch until `daemon.stopping` is set. The event loop calls `on_change` after each event."""
        notify = wrap_for_threads(on_change)
        await run_in_background(daemon, f"watch-{self._subject}", lambda stopping: self._watch_until(stopping, notify))

    def _watch_until(self, stopping: Event, on_change: Callable[[], object]) -> None:
        watch = Watch(self._path, self._clock, fields=self._selector, stopping=stopping)

        def attempt() -> None:
            if self._host.stat(self._kubeconfig) is None:
                self.error = f"{self._kubeconfig} does not exist yet"
                stopping.wait(_KUBECONFIG_POLL_INTERVAL.total_seconds())
                return
            # The kubeconfig is read for every watch, because its certificate may have been renewed.
            with KubeApi(read_kubeconfig_access(self._host, self._kubeconfig)) as api:
                self._receive_events(api, watch, on_change)

        watch.run(attempt, on_error=partial(self._report_error, watch))

    @abstractmethod
    def _receive_events(self, api: KubeApi, watch: Watch, on_change: Callable[[], object]) -> None:
        """Handle the events of one watch. If `watch` has no version, list the objects first."""

    def _report_error(self, watch: Watch, error: AgentError) -> None:
        self.error = str(error)
        is_long = watch.outage > _QUIET_OUTAGE
        if is_long and not self._is_outage_logged:
            log.warning("cannot watch %s, retrying: %s", self._subject, self.error)
        self._is_outage_logged = is_long


class ObjectWatcher[T](ReconnectingWatcher):
    """A watch on the object `name` in the collection at `path`. Only the result of `parse` is kept in memory."""

    def __init__(
        self, host: Host, clock: Clock, *, kubeconfig: str, path: str, name: str, parse: Callable[[Document], T]
    ) -> None:
        super().__init__(host, clock, kubeconfig=kubeconfig, subject=f"{path}/{name}")
        self._path = path
        self._selector = f"metadata.name={name}"
        self._parse = parse
        #: The object's last known state, or None if the object does not exist or has not been received yet.
        self.latest: T | None = None
        #: `latest` together with the etcd revision at which it was current. The revision is 0 before the first list.
        self.snapshot: tuple[T | None, int] = (None, 0)

    def _receive_events(self, api: KubeApi, watch: Watch, on_change: Callable[[], object]) -> None:
        def publish(document: Document) -> None:
            self.error = ""
            self.snapshot = self.latest, int(document["metadata"]["resourceVersion"])
            on_change()

        if not watch.version:
            # A new watch would report neither the current revision nor that the object is gone.
            listing = api.get(self._path, {"fieldSelector": self._selector})
            self.latest = next(map(self._parse, listing["items"]), None)
            watch.start_after_list(listing["metadata"]["resourceVersion"])
            publish(listing)
        for kind, document in watch.iter_events(api):
            if kind != "BOOKMARK":
                self.latest = None if kind == "DELETED" else self._parse(document)
            publish(document)


def _new_backoff() -> Iterator[timedelta]:
    return backoff(first=timedelta(seconds=2), cap=timedelta(minutes=1), random=random.random)
