"""The "node" component, which runs the only watch on this machine's Node for all other components."""

from __future__ import annotations

from collections.abc import Callable

from agents.clock import Clock
from agents.host.protocol import Host
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus
from protokube.watch.node import KUBELET_KUBECONFIG, NODES_PATH, LocalNode, parse_local_node
from protokube.watch.watcher import ObjectWatcher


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
