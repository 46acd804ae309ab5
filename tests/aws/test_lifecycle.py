"""End-to-end lifecycle test of a default cluster on mock AWS. Run it with `make test-aws`.

The tests are steps that build on each other. A client writes to the API throughout. No step logs in to a machine:
everything goes through the AWS APIs and the state store. Assertions may read a machine's journal and status. The first
five steps run without kops. If the KOPS environment variable is set, all nine run with the real kops
(docs/design/testing.md).

After each step, the cluster must work, both etcd clusters must be healthy, and IAM must not have denied any request.
With kops, `kops validate cluster` must pass. No acknowledged write may be lost, except by a restore and in the last
seconds before all volumes are deleted.

In the mock region, encrypted volumes contain random bytes, and appear as NVMe devices two seconds after EC2 reports
them as attached. The volumes of a terminated instance stay in use for ten seconds after shutdown. The state bucket is
versioned and is not in us-east-1. The Network Load Balancer forwards TCP and checks the health of its targets.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from agents.kube.node_annotations import parse_applied_configuration
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER, CONTROL_PLANE_GROUP, EXTRA_MOUNT, WORKER_GROUP
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.kubernetes_api import is_ready
from tests.aws.restore_scenario import restore_and_undo
from tests.machines.harness.shell import eventually
from tests.support.etcd_binaries import VERSION, etcd_binaries

pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(3000)]
needs_kops = pytest.mark.skipif(not KOPS, reason="this step needs the real kops: set KOPS (docs/design/testing.md)")

CONTROL_PLANES = "control-plane-"
MAIN_VOLUME, EVENTS_VOLUME = "k8s.io/etcd/main", "k8s.io/etcd/events"
#: etcd changes are uploaded every ten seconds. The remaining time allows for a busy machine.
RECOVERY_POINT_SECONDS = 30


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(executable) as running:
        yield running


@pytest.fixture(autouse=True)
def _report(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[None]:
    """Print how long the step took and what the client saw, or the machines' logs if it failed."""
    start, failures = time.time(), request.session.testsfailed
    yield
    if request.session.testsfailed > failures:
        print(cluster.diagnostics())
    writes, gap = cluster.writer.count_since(start), cluster.writer.longest_gap(start)
    print(f"\n{request.node.name}: {time.time() - start:.0f} s, {writes} acknowledged writes, longest gap {gap:.0f} s")


def test_control_plane_and_worker_come_up(cluster: Cluster) -> None:
    assert_healthy(cluster)

    (control_plane,), (worker,) = cluster.instances(CONTROL_PLANES), cluster.instances(WORKER_GROUP)
    assert_first_attempt_succeeded(cluster, control_plane.id, worker.id)
    assert cluster.inspect(worker, f"findmnt -no SOURCE,FSTYPE {EXTRA_MOUNT['path']}").split() == [
        EXTRA_MOUNT["device"],
        "ext4",
    ]
    assert "1/1" in cluster.inspect(control_plane, "env PATH=/usr/sbin:/usr/bin etcd-manager status"), (
        "etcd-manager must be found in sudo's secure_path"
    )

    def etcd_pods_are_ready() -> bool:
        pods = cluster.api.items(
            "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app+in+(etcd-manager-main,etcd-manager-events)"
        )
        return len(pods) == 2 and all(map(is_ready, pods))

    eventually(etcd_pods_are_ready, within=120, what="the pods that carry etcd's labels", every=2)


def test_cluster_works_after_restore_and_undo(cluster: Cluster) -> None:
    late_worker = restore_and_undo(cluster)

    cluster.remove_worker(late_worker)
    cluster.api.request("DELETE", f"/api/v1/nodes/{late_worker}")


def test_certificates_are_renewed_after_config_change_and_reboot(cluster: Cluster) -> None:
    control_plane, worker = machines = cluster.instances()

    def short_lived_serial() -> int | None:
        certificate = cluster.kubelet_certificate(control_plane)
        return (
            certificate.serial_number
            if certificate and certificate.not_valid_after_utc < datetime.now(UTC) + timedelta(hours=1)
            else None
        )

    eventually(short_lived_serial, within=120, what="the hook's short-lived certificate", every=2)
    boot_ids = {node["status"]["nodeInfo"]["bootID"] for node in cluster.nodes().values()}

    cluster.installation.change_configuration()
    before = {
        item.id: eventually(partial(cluster.kubelet_certificate, item), within=60, what="the kubelet")
        for item in machines
    }
    cluster.region.client("ec2").reboot_instances(InstanceIds=[item.id for item in machines])

    def have_rebooted() -> bool:
        return len({node["status"]["nodeInfo"]["bootID"] for node in cluster.nodes().values()} - boot_ids) == len(
            machines
        )

    def are_renewed() -> bool:
        return all(cluster.kubelet_certificate(item) not in {None, before[item.id]} for item in machines)

    eventually(have_rebooted, within=400, what="both nodes to report a new boot ID", every=2)
    eventually(are_renewed, within=600, what="renewed kubelet certificates", every=2)
    assert_healthy(cluster)
    assert_first_attempt_succeeded(cluster, control_plane.id, worker.id)
    assert "keeps its saved configuration" in cluster.inspect(control_plane, "journalctl -b -u kops-configuration")


def test_replacement_control_plane_node_attaches_existing_etcd_volumes(cluster: Cluster) -> None:
    (terminated,) = cluster.instances(CONTROL_PLANES)
    volume_ids = set(list_attachments(cluster))

    cluster.region.client("ec2").terminate_instances(InstanceIds=[terminated.id])

    assert_healthy(cluster)
    (replacement,) = cluster.instances(CONTROL_PLANES)
    assert replacement.id != terminated.id
    assert list_attachments(cluster) == {volume_id: [replacement.id] for volume_id in volume_ids}
    assert_first_attempt_succeeded(cluster, replacement.id)


def test_rollout_updates_the_worker_that_kept_its_old_configuration(cluster: Cluster) -> None:
    """The control-plane node has been replaced since the configuration changed, so it is up to date."""
    (worker,) = cluster.instances(WORKER_GROUP)
    cluster.wait_for_reports()
    old = parse_applied_configuration(cluster.nodes()[worker.id])

    # Removing a hook needs a drain, and CoreDNS has no other worker to go to.
    options = ("--soak", "2s", "--ignore-budget", "kube-system/kube-dns")
    result = cluster.nodeup("rollout", "--yes", "--cluster", CLUSTER, *options)

    assert result.returncode == 0
    assert re.findall(r"(\S+): updated", result.stdout + result.stderr) == [worker.id]
    assert parse_applied_configuration(cluster.nodes()[worker.id]).revision != old.revision
    assert "All nodes are up to date" in cluster.nodeup("rollout").stdout
    assert_healthy(cluster)


@needs_kops
def test_cluster_grows_to_three_control_plane_nodes(cluster: Cluster) -> None:
    get_kops_installation(cluster).grow_control_plane()

    assert_healthy(cluster, members=3)


@needs_kops
def test_rolling_update_upgrades_kubernetes(cluster: Cluster) -> None:
    old, new = (f"v{version}" for version in get_kops_installation(cluster).kubernetes_versions)
    assert {node["status"]["nodeInfo"]["kubeletVersion"] for node in cluster.nodes().values()} == {old}

    get_kops_installation(cluster).upgrade_kubernetes()

    assert_healthy(cluster, members=3)
    assert {node["status"]["nodeInfo"]["kubeletVersion"] for node in cluster.nodes().values()} == {new}
    assert cluster.api.request("GET", "/version")["gitVersion"] == new


@needs_kops
def test_deleted_etcd_volume_is_replaced(cluster: Cluster) -> None:
    (instance,) = cluster.instances(CONTROL_PLANE_GROUP)
    (lost,) = [
        volume["VolumeId"]
        for volume in cluster.volumes(MAIN_VOLUME)
        if volume["AvailabilityZone"] == instance.availability_zone
    ]

    # EC2 deletes only detached volumes. kops then creates the missing volume and restores the group's size.
    scale_to_zero(cluster, f"{CONTROL_PLANE_GROUP}.masters.{CLUSTER}")
    delete_volumes(cluster, [lost])
    get_kops_installation(cluster).update()

    assert_healthy(cluster, members=3)
    assert lost not in list_attachments(cluster)
    assert [len(owners) for owners in list_attachments(cluster).values()] == [1] * 6


@needs_kops
def test_remote_restore_recovers_from_loss_of_all_instances_and_volumes(cluster: Cluster) -> None:
    disaster = time.time()
    for instance in cluster.instances():
        cluster.region.hypervisor.cut_power(instance.id)
    for group in cluster.region.client("autoscaling").describe_auto_scaling_groups()["AutoScalingGroups"]:
        scale_to_zero(cluster, group["AutoScalingGroupName"])
    delete_volumes(cluster, list(list_attachments(cluster)))

    get_kops_installation(cluster).update()

    for etcd in ("main", "events"):
        eventually(
            lambda etcd=etcd: "S1-" in cluster.etcd_manager("status", etcd),
            within=600,
            what="etcd-manager to refuse to form an empty cluster",
            every=5,
        )
    assert not cluster.nodes(), "an empty cluster must not be formed"
    options = ("--at", "latest", "--binaries", str(etcd_binaries(VERSION)), "--yes", "--cluster", CLUSTER)
    for etcd in ("main", "events"):
        print(cluster.etcd_manager("restore-backup", etcd, *options, check=True))

    cluster.wait_until_healthy()
    wait_for_members(cluster, 3)
    lost = cluster.writer.find_lost_writes()
    print(
        f"lost {len(lost)} writes, the oldest {disaster - min(lost.values(), default=disaster):.0f} s before the "
        "disaster"
    )
    assert all(disaster - RECOVERY_POINT_SECONDS < at < disaster + RECOVERY_POINT_SECONDS for at in lost.values())
    assert cluster.region.account.denied == []


def assert_healthy(cluster: Cluster, *, members: int = 1) -> None:
    """Wait until Kubernetes and etcd are healthy.

    No acknowledged write may be lost, and IAM may have denied no request.
    """
    cluster.wait_until_healthy()
    wait_for_members(cluster, members)
    assert cluster.writer.find_lost_writes() == {}
    assert cluster.region.account.denied == []


def assert_first_attempt_succeeded(cluster: Cluster, *instance_ids: str) -> None:
    """Check that nodeup needed one attempt in the current boot."""
    for instance in (item for item in cluster.instances() if item.id in instance_ids):
        read_journal = partial(cluster.inspect, instance, "journalctl -b -u kops-configuration")
        eventually(
            lambda read=read_journal: "Finished kops-configuration" in read(),
            within=180,
            what="nodeup to finish",
            every=2,
        )
        journal = read_journal()
        assert set(re.findall(r"attempt (\d+):", journal)) == {"1"}, journal


def wait_for_members(cluster: Cluster, count: int) -> None:
    """Wait until the status of both etcd clusters, read from the bucket, is healthy with this many members."""
    for etcd in ("main", "events"):

        def is_healthy(etcd: str = etcd) -> bool:
            return bool(re.search(rf"\bok\s+{count}/{count}\b", cluster.etcd_manager("status", etcd)))

        eventually(is_healthy, within=600, what=f"{count} healthy members of etcd {etcd}", every=5)


def list_attachments(cluster: Cluster) -> dict[str, list[str]]:
    """Return the instances that each etcd volume is attached to."""
    volumes = (*cluster.volumes(MAIN_VOLUME), *cluster.volumes(EVENTS_VOLUME))
    return {volume["VolumeId"]: [item["InstanceId"] for item in volume["Attachments"]] for volume in volumes}


def scale_to_zero(cluster: Cluster, group: str) -> None:
    cluster.region.client("autoscaling").update_auto_scaling_group(
        AutoScalingGroupName=group, MinSize=0, MaxSize=0, DesiredCapacity=0
    )


def delete_volumes(cluster: Cluster, volume_ids: list[str]) -> None:
    eventually(
        lambda: not any(list_attachments(cluster)[item] for item in volume_ids),
        within=180,
        what="the volumes to be detached",
        every=2,
    )
    for volume_id in volume_ids:
        cluster.region.client("ec2").delete_volume(VolumeId=volume_id)


def get_kops_installation(cluster: Cluster) -> KopsInstallation:
    assert isinstance(cluster.installation, KopsInstallation)
    return cluster.installation
