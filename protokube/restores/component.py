"""The "restores" component, which runs its controllers whenever this machine's Node or etcd's revision changes."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AgentError
from agents.host.protocol import Host
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus
from protokube.restores._internal.kubelet import KubeletRestarter
from protokube.restores._internal.pod_range import PodRangeController
from protokube.restores._internal.successors import SuccessorWatcher
from protokube.spec import ProtokubeConfig
from protokube.watch.component import NodeWatchComponent

log = logging.getLogger(__name__)

_RETRY_INTERVAL = timedelta(seconds=2)


class RestoresComponent:
    """The component through which this node recovers from a restore of etcd."""

    name = "restores"

    def __init__(self, config: ProtokubeConfig, node_watch: NodeWatchComponent, host: Host, clock: Clock) -> None:
        self._node_watch = node_watch
        self._kubelet = KubeletRestarter(host)
        self._pods = PodRangeController(host, clock)
        self._successors = SuccessorWatcher(host, clock) if config.role == "ControlPlane" else None
        self._error = ""
        self._changed = asyncio.Event()
        node_watch.subscribe(self._changed.set)

    async def run(self, daemon: Daemon) -> None:
        """Reconcile until `daemon.stopping` is set."""
        async with asyncio.TaskGroup() as tasks:
            if self._successors is not None:
                tasks.create_task(self._successors.run(daemon, self._changed.set))
            tasks.create_task(self._run_controllers(daemon))
            await daemon.stopping.wait()
            self._changed.set()

    def tell(self) -> ComponentStatus:
        """Return the last revision, and the error of the last pass."""
        return ComponentStatus(
            details={"revision": str(self._node_watch.snapshot[1])}, troubles=(self._error,) if self._error else ()
        )

    async def _run_controllers(self, daemon: Daemon) -> None:
        while not daemon.stopping.is_set():
            self._changed.clear()
            try:
                is_pending = await asyncio.to_thread(self._reconcile)
                self._error = ""
            except AgentError as error:
                message = f"failed to bring this machine in line with its Node, retrying: {error}"
                if not self._error:
                    log.warning("%s", message)
                is_pending = True
                self._error = message
            with suppress(TimeoutError):
                async with asyncio.timeout(_RETRY_INTERVAL.total_seconds() if is_pending else None):
                    await self._changed.wait()

    def _reconcile(self) -> bool:
        """Run both controllers, and return True if another pass is needed."""
        node, revision = self._node_watch.snapshot
        if revision:
            self._kubelet.reconcile(node.uid if node else "", revision)
        return node is not None and bool(node.pod_range) and self._pods.reconcile(node.pod_range)
