"""Restores of a cluster whose machines have changed since the backup. Run them with `make test-restores`.

If the KOPS environment variable is set, the real kops creates three control-plane nodes (docs/design/testing.md). The
tests are steps that build on each other. Each restore prints the time until the application serves again.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.aws.attacher import ATTACHMENTS
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CONTROL_PLANE_GROUP, WORKER_GROUP
from tests.aws.kops_installation import KopsInstallation
from tests.aws.restore_invariants import enforce_invariants
from tests.aws.restore_scenario import RestoreScenario, restore, roll_deployment, take_backup
from tests.aws.workstation import Workstation
from tests.kubernetes.addons import CONTAINER
from tests.machines.harness.shell import eventually

pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(3000)]

DEFAULT = "/api/v1/namespaces/default"
NODES = "/api/v1/nodes"
#: Each restore makes the scheduler exit, and the kubelet doubles its back-off each time: 80 s after the fourth restore.
REPEATED_LIMIT_SECONDS = 240


class ThreeControlPlanes(KopsInstallation):
    def create(self) -> None:
        self.use_release(self.version)
        self.create_spec(workers=1)
        self.grow_control_plane()


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(executable, ThreeControlPlanes) as running:
        running.wait_until_healthy(within=900)
        yield running


@pytest.fixture(scope="module")
def scenario(cluster: Cluster) -> RestoreScenario:
    scenario = RestoreScenario(cluster)
    scenario.install()
    scenario.scale_down(Workstation(cluster))
    cluster.wait_until_healthy()
    return scenario


@pytest.mark.usefixtures("scenario")
def test_newer_worker_registers_again_after_exact_restore(cluster: Cluster) -> None:
    backup = take_backup(cluster)
    roll_deployment(cluster, "3")
    skip_pod_range(cluster)
    worker = cluster.add_worker()
    original = cluster.api.request("PATCH", f"{NODES}/{worker}", {"metadata": {"labels": {"team": "a"}}})
    cluster.check.assert_works()

    undo = restore(Workstation(cluster), backup, "--exact", limit_seconds=REPEATED_LIMIT_SECONDS)

    registered = cluster.nodes()[worker]
    assert registered["spec"]["podCIDR"] != original["spec"]["podCIDR"], "the scenario must change the pod range"
    assert registered["metadata"]["labels"].items() >= original["metadata"]["labels"].items()

    restore(Workstation(cluster), undo, "--again", "--exact", limit_seconds=REPEATED_LIMIT_SECONDS)

    assert cluster.nodes()[worker]["metadata"]["uid"] == original["metadata"]["uid"]
    cluster.wait_until_healthy()


def test_replaced_machines_and_pods_stay_replaced(cluster: Cluster, scenario: RestoreScenario) -> None:
    first = cluster.instances(WORKER_GROUP)[0].id
    scenario.database.move(first)
    cluster.check.assert_works()
    backup = take_backup(cluster)
    # On one machine, the disk does not keep the old pod and its replacement apart.
    scenario.database.move(first)
    gone = [cluster.instances(group)[-1].id for group in (WORKER_GROUP, CONTROL_PLANE_GROUP)]
    cluster.region.client("ec2").terminate_instances(InstanceIds=gone)
    cluster.wait_until_healthy()

    with enforce_invariants(cluster, scenario.database):
        restore(Workstation(cluster), backup, "--again")


def test_replacements_register_and_old_objects_disappear_after_exact_restore(cluster: Cluster) -> None:
    gone = [cluster.instances(group)[-1].id for group in (WORKER_GROUP, CONTROL_PLANE_GROUP)]
    attach_volume(cluster, gone[0])
    backup = take_backup(cluster)
    cluster.region.client("ec2").terminate_instances(InstanceIds=gone)
    cluster.wait_until_healthy()
    labels = list_labels(cluster)
    worker = cluster.instances(WORKER_GROUP)[-1].id
    # A renewed certificate names the UID of the Node that the restore discards.
    renew_certificate(cluster, worker)

    # Kubernetes takes 50 s to find that a Node is dead, and up to 60 s more to delete its pods.
    restore(Workstation(cluster), backup, "--again", "--exact", limit_seconds=240)

    def is_cleaned_up() -> bool:
        objects = (*cluster.api.items("/api/v1/pods"), *cluster.api.items(ATTACHMENTS))
        return {*cluster.nodes(), *(item["spec"].get("nodeName") for item in objects)}.isdisjoint(gone)

    # The controller manager waits six minutes before it detaches a volume that a dead Node reports as in use.
    eventually(is_cleaned_up, within=600, what="the objects of the terminated machines to disappear", every=2)
    # A new control-plane node may get the mock EBS driver's zone label only when its kubelet registers again.
    assert labels - list_labels(cluster) == set()
    renew_certificate(cluster, worker)
    boot = cluster.nodes()[worker]["status"]["nodeInfo"]["bootID"]
    cluster.region.client("ec2").reboot_instances(InstanceIds=[worker])
    eventually(
        lambda: cluster.nodes()[worker]["status"]["nodeInfo"]["bootID"] != boot, within=300, what="the reboot", every=2
    )
    cluster.wait_until_healthy()


def skip_pod_range(cluster: Cluster) -> None:
    """Use up a pod range, as a short-lived worker does. After a restore, that range is the first to be assigned."""
    path = f"{NODES}/short-lived"
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    cluster.api.request("POST", NODES, {"metadata": {"name": "short-lived"}, "status": status})
    eventually(lambda: cluster.api.request("GET", path)["spec"].get("podCIDR"), within=60, what="a pod range")
    cluster.api.request("DELETE", path)


def attach_volume(cluster: Cluster, node: str) -> None:
    """Make the controller manager create a VolumeAttachment, and confirm it as a CSI driver would."""
    request = cluster.api.request
    metadata = {"name": "disk"}
    size = {"storage": "1Gi"}
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": "disk"}
    volumes = [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}]
    container = {**CONTAINER, "volumeMounts": [{"name": "disk", "mountPath": "/disk"}]}
    specs = {
        "/api/v1/persistentvolumes": {**common, "capacity": size, "csi": {"driver": "example", "volumeHandle": "1"}},
        f"{DEFAULT}/persistentvolumeclaims": {**common, "resources": {"requests": size}},
        f"{DEFAULT}/pods": {"nodeName": node, "containers": [container], "volumes": volumes},
    }
    for path, spec in specs.items():
        request("POST", path, {"metadata": metadata, "spec": spec})

    def list_attachments() -> list[dict]:
        return [item for item in cluster.api.items(ATTACHMENTS) if item["spec"]["attacher"] == "example"]

    (attachment,) = eventually(list_attachments, within=120, what="the attachment", every=1)
    request("PATCH", f"{ATTACHMENTS}/{attachment['metadata']['name']}/status", {"status": {"attached": True}})


def list_labels(cluster: Cluster) -> set[tuple[str, str, str]]:
    """Return the Node name, key and value of every label."""
    return {(name, *label) for name, node in cluster.nodes().items() for label in node["metadata"]["labels"].items()}


def renew_certificate(cluster: Cluster, worker: str) -> None:
    """Run the command that protokube would run in ten months."""
    command = "/opt/kops/bin/nodeup certs renew kubelet --keep-keys --yes"
    cluster.region.hypervisor.machines[worker].run(command, timeout=300)
