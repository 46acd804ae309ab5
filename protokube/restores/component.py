"""The "restores" component, which repairs this node whenever its Node or etcd's revision shows a restore.

kubelet creates its Node and CSINode only at startup, so `KubeletRestarter` restarts it if a restore has replaced its
Node or broken its watches. Its containers keep running. Otherwise kubelet follows the restored pods by itself and is
left alone, because a restart takes its pods out of their Services until their next readiness probe. A machine whose
Node was deleted is also left alone, because a restart would register it again.

A Node that is registered again or restored can have another pod range, and the old range may then belong to another
node. containerd fills in its CNI template only if no configuration exists (UpdateRuntimeConfig in its source), so
`PodRangeController` makes kubenet's configuration and the running pods follow the range.

On each control-plane node, `SuccessorWatcher` passes a discarded Node's labels and renewal right to its successor. The
nodes do this independently, and every write can be repeated.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from ipaddress import ip_address, ip_network

from agents.clock import Clock
from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import AgentError, NotFoundError
from agents.host.containerd import read_containerd_socket
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists, read_text_if_exists
from agents.kube.api import Document, KubeApi
from agents.kube.options import NODE_ADMIN_KUBECONFIG
from agents.kube.watch_loop import Watch
from agents.service.daemon import Daemon
from protokube.addons.component import label_node
from protokube.component import ComponentStatus
from protokube.renewal.requests import parse_registration
from protokube.renewal.signer import list_predecessors, record_predecessors
from protokube.restores.inventory import MAX_UNSAVED_REVISIONS, KnownNode, NodeInventory, is_restore
from protokube.spec import ProtokubeConfig
from protokube.watch.component import NodeWatchComponent, ReconnectingWatcher
from protokube.watch.node import NODES_PATH

log = logging.getLogger(__name__)

_RETRY_INTERVAL = timedelta(seconds=2)

#: try-restart does not start a kubelet that an operator or nodeup has stopped.
_RESTART = ("systemctl", "try-restart", "--no-block", "kubelet.service")
_TIMEOUT = timedelta(seconds=30)
_TEMPLATE = "/etc/containerd/config-cni.template"
_CONFIGURATION = "/etc/cni/net.d/10-containerd-net.conflist"
_PLACEHOLDER = "{{.PodCIDR}}"
#: The host-local plugin keeps one file per address here. Its first line is the ID of the pod's sandbox.
_ADDRESSES = "/var/lib/cni/networks/k8s-pod-network"
#: A pod that was starting while the configuration changed can still get an old address.
_SETTLING_TIME = timedelta(minutes=1)
#: A parsed Node takes about 100 kB of memory.
_PAGE_SIZE = 100
#: The file grows with the cluster, so a burst of changes is saved together, at the latest with the next bookmark.
_SAVE_INTERVAL = timedelta(seconds=5)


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


class KubeletRestarter:
    """Follows this machine's Node, and restarts kubelet if a restore requires it."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._file = StateFile(host, "node.json", kind="ObservedNode", shape=_ObservedNode)
        self._saved = self._state = self._file.load()

    def reconcile(self, uid: str, revision: int) -> None:
        """Process the state at a revision. `uid` is "" if the Node does not exist. A failed call can be repeated."""
        state, needs_restart = _observe(self._state, uid, revision)
        if needs_restart:
            log.info(
                "etcd was restored (revision %d, was %d): restarting kubelet%s",
                revision,
                self._state.revision,
                "" if uid else " to register the Node again",
            )
            self._host.run(_RESTART, timeout=_TIMEOUT).require_success()
        self._state = state
        if uid != self._saved.uid or not 0 <= revision - self._saved.revision < MAX_UNSAVED_REVISIONS:
            self._file.save(state)
            self._saved = state


@dataclass(frozen=True, slots=True, kw_only=True)
class _ObservedNode:
    revision: int = 0
    #: The Node's UID at that revision, or "" if the Node did not exist.
    uid: str = ""
    #: The last Node that was deleted. If a restore brings it back, the undo must remove it permanently.
    deleted_uid: str = ""


def _observe(before: _ObservedNode, uid: str, revision: int) -> tuple[_ObservedNode, bool]:
    """Return the next state, and whether kubelet must restart."""
    is_restored = is_restore(before.revision, revision)
    is_deleted = not is_restored and before.uid not in {"", uid}
    is_member = bool(uid) or before.uid not in {"", before.deleted_uid}
    after = _ObservedNode(revision=revision, uid=uid, deleted_uid=before.uid if is_deleted else before.deleted_uid)
    # If the revision went back, a watch stays silent until etcd reaches its revision again.
    return after, is_restored and is_member and (uid != before.uid or revision < before.revision)


class PodRangeController:
    """Moves this machine's pods to a range. It does nothing if a network plugin manages the CNI configuration."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self._range = ""
        self._settled_at = 0.0

    def reconcile(self, pod_range: str) -> bool:
        """Update the configuration, and restart the pods outside the range. Return True if another pass is needed."""
        if pod_range != self._range:
            self._range = pod_range
            self._settled_at = self._clock.monotonic() + _SETTLING_TIME.total_seconds()
        if not self._settled_at or _PLACEHOLDER not in read_text_if_exists(self._host, _TEMPLATE):
            return False
        configuration = read_text_if_exists(self._host, _CONFIGURATION)
        subnets = re.findall(r'"subnet":\s*"([^"]+)"', configuration)
        if len(subnets) == 1:
            if subnets != [pod_range]:
                log.info("the pod range changed from %s to %s: updating %s", subnets[0], pod_range, _CONFIGURATION)
                self._host.write(_CONFIGURATION, configuration.replace(subnets[0], pod_range).encode())
            self._stop_sandboxes_outside(pod_range)
        if self._clock.monotonic() >= self._settled_at:
            self._settled_at = 0.0
        return bool(self._settled_at)

    def _stop_sandboxes_outside(self, pod_range: str) -> None:
        """End the pause process of each such pod. kubelet then stops its containers and creates a new sandbox."""
        addresses = {
            read_text_if_exists(self._host, f"{_ADDRESSES}/{name}").partition("\n")[0].strip(): name
            for name in list_names_if_exists(self._host, _ADDRESSES)
            if _is_address_outside(name, pod_range)
        }
        if not addresses:
            return
        for sandbox in sorted(addresses.keys() & self._run_ctr("list", "--quiet").split()):
            log.info("restarting the pod with the address %s, which is outside %s", addresses[sandbox], pod_range)
            self._run_ctr("kill", sandbox)

    def _run_ctr(self, *arguments: str) -> str:
        ctr = ("ctr", "--address", read_containerd_socket(self._host), "--namespace", "k8s.io", "tasks")
        return self._host.run((*ctr, *arguments), timeout=_TIMEOUT).require_success().stdout


def _is_address_outside(name: str, pod_range: str) -> bool:
    try:
        return ip_address(name) not in ip_network(pod_range, strict=False)
    except ValueError:
        return False


class SuccessorWatcher(ReconnectingWatcher):
    """The watch that maintains this machine's `NodeInventory`."""

    _path = NODES_PATH

    def __init__(self, host: Host, clock: Clock) -> None:
        super().__init__(host, clock, kubeconfig=NODE_ADMIN_KUBECONFIG, subject=NODES_PATH)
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


class StateFile[T]:
    """A file that holds one dataclass. Errors are only logged, because the state in memory is usually enough."""

    def __init__(self, host: Host, name: str, *, kind: str, shape: type[T]) -> None:
        self._host = host
        self._path = f"/var/lib/node-agents/protokube/{name}"
        self._kind = kind
        self._shape = shape

    def load(self) -> T:
        """Return the saved state, or the defaults if there is none."""
        try:
            return load_versioned_json(self._kind, self._shape, self._host.read(self._path), where=self._path)
        except AgentError as error:
            if not isinstance(error, NotFoundError):
                log.warning("ignoring %s: %s", self._path, error)
            return self._shape()

    def save(self, state: T) -> None:
        """Replace the saved state."""
        try:
            self._host.write(self._path, dump_versioned_json(self._kind, state), mode=0o600)
        except AgentError as error:
            log.warning("failed to save %s: %s", self._path, error)
