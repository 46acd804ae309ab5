"""The "rollout" component, which runs the rollout controller whenever a watched object changes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from agents.clock import Clock
from agents.host.protocol import Host
from agents.kube.api import Document
from agents.kube.node_annotations import ROLLOUT_ACTIVE_LABEL, ROLLOUT_NAMESPACE, ROLLOUT_SECRET
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus
from protokube.renewal.controller import KUBECONFIG
from protokube.rollout.controller import RolloutController
from protokube.spec import ProtokubeConfig
from protokube.watch.component import NodeWatchComponent
from protokube.watch.watcher import ObjectWatcher


class RolloutComponent:
    """The component through which this node takes part in rollouts."""

    name = "rollout"

    def __init__(
        self,
        config: ProtokubeConfig,
        node_watch: NodeWatchComponent,
        host: Host,
        clock: Clock,
        environment: Mapping[str, str],
    ) -> None:
        self._node_watch = node_watch
        self._is_control_plane = config.role == "ControlPlane"
        self._controller = RolloutController(host, clock, environment, node_name=config.node_name)
        self._record = ObjectWatcher(
            host,
            clock,
            kubeconfig=KUBECONFIG,
            path=f"/api/v1/namespaces/{ROLLOUT_NAMESPACE}/secrets",
            name=ROLLOUT_SECRET,
            parse=_is_active,
        )
        self._changed = asyncio.Event()
        node_watch.subscribe(self._changed.set)

    async def run(self, daemon: Daemon) -> None:
        """Reconcile until `daemon.stopping` is set. Only control-plane nodes watch the rollout's record."""
        async with asyncio.TaskGroup() as tasks:
            if self._is_control_plane:
                tasks.create_task(self._record.run(daemon, self._changed.set))
            tasks.create_task(self._run_controller(daemon))
            await daemon.stopping.wait()
            self._changed.set()

    def tell(self) -> ComponentStatus:
        """Return the reported revision, the current work, and any problem with the units."""
        return self._controller.component_status

    async def _run_controller(self, daemon: Daemon) -> None:
        while not daemon.stopping.is_set():
            self._changed.clear()
            delay = await asyncio.to_thread(
                self._controller.reconcile, self._node_watch.node, needs_coordinator=bool(self._record.latest)
            )
            with suppress(TimeoutError):
                async with asyncio.timeout(delay.total_seconds()):
                    await self._changed.wait()


def _is_active(secret: Document) -> bool:
    return (secret["metadata"].get("labels") or {}).get(ROLLOUT_ACTIVE_LABEL) == "true"
