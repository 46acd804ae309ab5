"""The "health" component, which runs the health controller in a thread."""

from __future__ import annotations

import threading
from collections.abc import Mapping

from agents.clock import Clock
from agents.host.protocol import Host
from agents.service.daemon import Daemon
from protokube.background import run_in_background
from protokube.component import ComponentStatus
from protokube.health.controller import HealthController
from protokube.spec import HealthSettings
from protokube.watch.component import NodeWatchComponent


class HealthComponent:
    """The component that shows this node's problems in `kubectl describe node`."""

    name = "health"

    def __init__(
        self,
        settings: HealthSettings,
        node_watch: NodeWatchComponent,
        host: Host,
        clock: Clock,
        environment: Mapping[str, str],
    ) -> None:
        self._controller = HealthController(
            host, clock, environment, interval=settings.interval, get_node=lambda: node_watch.node
        )

    async def run(self, daemon: Daemon) -> None:
        """Reconcile until `daemon.stopping` is set. A running check only reads, so systemd may kill it on exit."""
        await run_in_background(daemon, self.name, self._reconcile_until)

    def tell(self) -> ComponentStatus:
        """Return the results of the last check. The node's problems do not make protokube itself unhealthy."""
        return self._controller.component_status

    def _reconcile_until(self, stopping: threading.Event) -> None:
        while not stopping.is_set():
            stopping.wait(self._controller.reconcile().total_seconds())
