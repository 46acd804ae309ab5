"""The controller that acts on VolumeAttachments: a mock, or the real program if CSI_ATTACHER names its binary.

The mock trusts `status.attached`, as the real attacher does with a driver that cannot list its volumes. It polls, and
has no leader election and no backoff. It never removes its finalizer from a PersistentVolume.

Source: pkg/controller/csi_handler.go of kubernetes-csi/external-attacher.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from agents.kube.api import Document
from tests.aws.cluster import Cluster
from tests.aws.csi import CsiError
from tests.aws.ebs_driver import DRIVER, ControllerPlugin
from tests.aws.kubernetes_api import ApiError, KubernetesApi
from tests.support.periodic import run_periodically

CSI_ATTACHER = os.environ.get("CSI_ATTACHER", "")
ATTACHMENTS = "/apis/storage.k8s.io/v1/volumeattachments"

_VOLUMES = "/api/v1/persistentvolumes"
_FINALIZER = "external-attacher/ebs-csi-aws-com"
_NODE_ID = "csi.alpha.kubernetes.io/node-id"


@contextmanager
def running_attacher(cluster: Cluster) -> Iterator[None]:
    """Attach and detach the cluster's EBS volumes until the block ends."""
    plugin = ControllerPlugin(cluster.region)
    if not CSI_ATTACHER:
        with run_periodically(_MockAttacher(cluster.api, plugin).reconcile, seconds=1):
            yield
        return
    socket = cluster.bed.directory / "csi.sock"
    with (
        plugin.serve(socket),
        closing(_RealAttacher(cluster, socket)) as attacher,
        run_periodically(attacher.keep_running, seconds=1),
    ):
        yield


class _MockAttacher:
    def __init__(self, api: KubernetesApi, plugin: ControllerPlugin) -> None:
        self._api = api
        self._plugin = plugin

    def reconcile(self) -> None:
        with suppress(ApiError):  # The next pass retries.
            for attachment in self._api.items(ATTACHMENTS):
                if attachment["spec"]["attacher"] == DRIVER:
                    with suppress(ApiError):
                        self._sync(attachment)

    def _sync(self, attachment: Document) -> None:
        path = f"{ATTACHMENTS}/{attachment['metadata']['name']}"
        is_deleted = "deletionTimestamp" in attachment["metadata"]
        try:
            if is_deleted and _FINALIZER in attachment["metadata"].get("finalizers", ()):
                self._detach(path, attachment)
            elif not is_deleted and not attachment["status"]["attached"]:
                self._attach(path, attachment)
        except CsiError as error:
            field = "detachError" if is_deleted else "attachError"
            self._api.request("PATCH", f"{path}/status", {"status": {field: {"message": str(error)}}})

    def _attach(self, path: str, attachment: Document) -> None:
        volume = self._get_volume(attachment)
        name = volume["metadata"]["name"]
        if "deletionTimestamp" in volume["metadata"]:
            raise CsiError(f"PersistentVolume {name} is marked for deletion")
        self._api.request("PATCH", f"{_VOLUMES}/{name}", {"metadata": {"finalizers": _add_finalizer(volume)}})
        node = self._find_node_id(attachment)
        metadata = {"finalizers": _add_finalizer(attachment), "annotations": {_NODE_ID: node}}
        self._api.request("PATCH", path, {"metadata": metadata})
        context = self._plugin.publish(volume["spec"]["csi"]["volumeHandle"], node)
        status = {"attached": True, "attachmentMetadata": context, "attachError": None}
        self._api.request("PATCH", f"{path}/status", {"status": status})

    def _detach(self, path: str, attachment: Document) -> None:
        node = self._find_node_id(attachment, fallback=attachment["metadata"].get("annotations", {}).get(_NODE_ID, ""))
        self._plugin.unpublish(self._get_volume(attachment)["spec"]["csi"]["volumeHandle"], node)
        finalizers = [name for name in attachment["metadata"]["finalizers"] if name != _FINALIZER]
        self._api.request("PATCH", path, {"metadata": {"finalizers": finalizers}})

    def _get_volume(self, attachment: Document) -> Document:
        return self._api.get(f"{_VOLUMES}/{attachment['spec']['source']['persistentVolumeName']}")

    def _find_node_id(self, attachment: Document, fallback: str = "") -> str:
        name = attachment["spec"]["nodeName"]
        for node in self._api.items(f"/apis/storage.k8s.io/v1/csinodes?fieldSelector=metadata.name%3D{name}"):
            for driver in node["spec"].get("drivers") or ():
                if driver["name"] == DRIVER:
                    return driver["nodeID"]
        if not fallback:
            raise CsiError(f"CSINode {name} does not contain driver {DRIVER}")
        return fallback


class _RealAttacher:
    """The real program, with the timeout and the leader election of the EBS driver's Deployment."""

    def __init__(self, cluster: Cluster, socket: Path) -> None:
        self._cluster = cluster
        self._socket = socket
        self._process: subprocess.Popen[bytes] | None = None

    def keep_running(self) -> None:
        """Start the program, and restart it after it has lost its Lease."""
        if self._process and self._process.poll() is None:
            return
        print(f"starting {CSI_ATTACHER}", flush=True)
        # The relative path keeps the socket's name short enough.
        self._process = self._cluster.bed.network.serve(
            "env", f"--chdir={self._socket.parent}", Path(CSI_ATTACHER).absolute(),
            f"--csi-address=/proc/self/cwd/{self._socket.name}", f"--kubeconfig={self._cluster.kubeconfig}",
            "--timeout=6m", "--leader-election", "--leader-election-namespace=kube-system", "--v=2",
            log="attacher.log", environment={"NO_PROXY": "*"},
        )  # fmt: skip

    def close(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()


def _add_finalizer(document: Document) -> list[str]:
    return list(dict.fromkeys([*document["metadata"].get("finalizers", ()), _FINALIZER]))
