"""The controller that creates and erases the disks of claims: a mock, or the real program if CSI_PROVISIONER names it.

The mock polls, and has no leader election and no backoff. Neither gets a topology from the mock driver.

Sources: controller/controller.go of kubernetes-sigs/sig-storage-lib-external-provisioner 13.0.0, and
pkg/controller/controller.go of kubernetes-csi/external-provisioner 6.3.0.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Protocol

from agents.errors import AgentError
from agents.kube.api import Document, KubeApi, PatchType
from tests.aws.csi import CsiError, read_string, serve_grpc
from tests.support.periodic import run_periodically

CSI_PROVISIONER = os.environ.get("CSI_PROVISIONER", "")
DRIVER = "ebs.csi.aws.com"
IN_TREE_PLUGIN = "kubernetes.io/aws-ebs"
VOLUMES = "/api/v1/persistentvolumes"
CLASSES = "/apis/storage.k8s.io/v1/storageclasses"

_FINALIZER = "external-provisioner.volume.kubernetes.io/finalizer"
_PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
_MIGRATED_TO = "pv.kubernetes.io/migrated-to"
_CONTROLLER_SERVICE = 1
_CREATE_DELETE_VOLUME = 1
_PUBLISH_UNPUBLISH_VOLUME = 2


class Disks(Protocol):
    """The driver's calls to the cloud. Both can be repeated, and raise CsiError if they fail."""

    def create(self, name: str) -> str:
        """Create the disk of a volume and return its ID."""

    def delete(self, disk: str) -> None:
        """Erase a disk."""


@contextmanager
def running_provisioner(
    disks: Disks,
    open_api: Callable[[], AbstractContextManager[KubeApi]],
    kubeconfig: Path,
    start: Callable[..., subprocess.Popen[bytes]],
) -> Iterator[None]:
    """Provision until the block ends. `start` runs a command line in the API server's network."""
    if not CSI_PROVISIONER:
        with run_periodically(lambda: _reconcile(disks, open_api), seconds=0.5):
            yield
        return
    socket = kubeconfig.with_name("provisioner.sock")
    identity = {
        "Probe": lambda _: None,
        "GetPluginInfo": lambda _: {1: DRIVER, 2: "mock"},
        "GetPluginCapabilities": lambda _: {1: {1: {1: _CONTROLLER_SERVICE}}},
    }
    capabilities = [{1: {1: each}} for each in (_CREATE_DELETE_VOLUME, _PUBLISH_UNPUBLISH_VOLUME)]
    controller = {
        "ControllerGetCapabilities": lambda _: {1: capabilities},
        "CreateVolume": lambda call: {1: {2: disks.create(read_string(call, 1))}},
        "DeleteVolume": lambda call: disks.delete(read_string(call, 1)),
    }
    print(f"starting {CSI_PROVISIONER}", flush=True)
    # The relative path keeps the socket's name short enough.
    argv = (
        *("env", f"--chdir={socket.parent}", Path(CSI_PROVISIONER).absolute()),
        *(f"--csi-address=/proc/self/cwd/{socket.name}", f"--kubeconfig={kubeconfig}"),
        *("--default-fstype=ext4", "--retry-interval-max=5s", "--v=2"),
    )
    with serve_grpc(socket, {"csi.v1.Identity": identity, "csi.v1.Controller": controller}), start(*argv) as process:
        try:
            yield
        finally:
            process.kill()


def should_delete(volume: Document) -> bool:
    """Return True if the provisioner erases the disk of a volume, once that is detached."""
    metadata = volume["metadata"]
    is_finalized = "deletionTimestamp" in metadata and _FINALIZER not in metadata.get("finalizers", ())
    is_due = volume["status"]["phase"] == "Released" and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
    return _is_own(volume) and is_due and not is_finalized


def _is_own(volume: Document) -> bool:
    annotations = volume["metadata"].get("annotations", {})
    if _PROVISIONED_BY not in annotations and "csi" in volume["spec"]:
        return volume["spec"]["csi"]["driver"] == DRIVER
    return DRIVER in {annotations.get(_PROVISIONED_BY), annotations.get(_MIGRATED_TO)}


def _reconcile(disks: Disks, open_api: Callable[[], AbstractContextManager[KubeApi]]) -> None:
    with suppress(AgentError), open_api() as api:  # The next pass retries.
        volumes = {each["metadata"]["name"]: each for each in api.iter_objects(VOLUMES)}
        for claim in api.iter_objects("/api/v1/persistentvolumeclaims"):
            if not claim["spec"].get("volumeName") and f"pvc-{claim['metadata']['uid']}" not in volumes:
                with suppress(AgentError, CsiError):
                    _provision(api, disks, claim)
        for volume in filter(_is_own, volumes.values()):
            with suppress(AgentError, CsiError):
                _sync_volume(api, disks, volume)


def _provision(api: KubeApi, disks: Disks, claim: Document) -> None:
    metadata = claim["metadata"]
    annotations = metadata.get("annotations", {})
    if annotations.get("volume.kubernetes.io/storage-provisioner") != DRIVER:
        return
    storage_class = api.get(f"{CLASSES}/{claim['spec']['storageClassName']}")
    name = f"pvc-{metadata['uid']}"
    disk = disks.create(name)
    marks = {_PROVISIONED_BY: storage_class["provisioner"]}
    source = {"csi": {"driver": DRIVER, "volumeHandle": disk, "fsType": "ext4"}}
    if storage_class["provisioner"] == IN_TREE_PLUGIN:
        marks[_MIGRATED_TO] = DRIVER
        source = {"awsElasticBlockStore": {"volumeID": disk, "fsType": "ext4"}}
    reference = {field: metadata[field] for field in ("namespace", "name", "uid", "resourceVersion")}
    spec = {
        "accessModes": claim["spec"]["accessModes"],
        "capacity": claim["spec"]["resources"]["requests"],
        "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **reference},
        "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
        "storageClassName": storage_class["metadata"]["name"],
        **source,
    }
    api.create(VOLUMES, {"metadata": {"name": name, "annotations": marks, "finalizers": [_FINALIZER]}, "spec": spec})


def _sync_volume(api: KubeApi, disks: Disks, volume: Document) -> None:
    metadata = volume["metadata"]
    spec = volume["spec"]
    path = f"{VOLUMES}/{metadata['name']}"
    removal = {"metadata": {"$deleteFromPrimitiveList/finalizers": [_FINALIZER]}}
    has_finalizer = _FINALIZER in metadata.get("finalizers", ())
    if spec["persistentVolumeReclaimPolicy"] != "Delete":
        if has_finalizer:
            api.patch(path, removal, PatchType.STRATEGIC)
    elif volume["status"]["phase"] == "Bound" and not has_finalizer and "deletionTimestamp" not in metadata:
        api.patch(path, {"metadata": {"finalizers": [_FINALIZER]}}, PatchType.STRATEGIC)
    elif should_delete(volume):
        attachments = api.iter_objects("/apis/storage.k8s.io/v1/volumeattachments")
        if all(each["spec"]["source"].get("persistentVolumeName") != metadata["name"] for each in attachments):
            disks.delete(spec["csi"]["volumeHandle"] if "csi" in spec else spec["awsElasticBlockStore"]["volumeID"])
            api.delete(path)
            api.patch(path, removal, PatchType.STRATEGIC)
