"""Reboot and replace the machines and volumes of a cluster that the real kops manages on mock AWS.

The tests are steps that build on each other. They need a cluster that has had no rollout and no upgrade, so they cannot
share that of test_lifecycle.py. A client writes to the API throughout. No step logs in to a machine: everything goes
through the AWS APIs and the state store. Assertions may read a machine's journal and status.

After each step, the cluster must work, both etcd clusters must be healthy, and IAM must not have denied any request.
`kops validate cluster` must pass. No acknowledged write may be lost, except by a restore and in the last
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
from tests.aws.checks import (
    assert_first_attempt_succeeded,
    assert_first_boot_succeeded,
    assert_healthy,
    wait_for_members,
)
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER, CONTROL_PLANE_GROUP, WORKER_GROUP
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.machines.harness.shell import eventually
from tests.support.etcd_binaries import VERSION, etcd_binaries

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3000),
    pytest.mark.usefixtures("step_report"),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

CONTROL_PLANES = "control-plane-"
MAIN_VOLUME = "k8s.io/etcd/main"
EVENTS_VOLUME = "k8s.io/etcd/events"
#: etcd changes are uploaded every ten seconds. The remaining time allows for a busy machine.
RECOVERY_POINT_SECONDS = 30


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(executable) as running:
        yield running


def test_control_plane_and_worker_come_up(cluster: Cluster) -> None:
    assert_first_boot_succeeded(cluster)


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

    get_kops_installation(cluster).change_configuration()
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


def test_cluster_grows_to_three_control_plane_nodes(cluster: Cluster) -> None:
    get_kops_installation(cluster).grow_control_plane()

    assert_healthy(cluster, members=3)


def test_rolling_update_upgrades_kubernetes(cluster: Cluster) -> None:
    old, new = (f"v{version}" for version in get_kops_installation(cluster).kubernetes_versions)
    assert {node["status"]["nodeInfo"]["kubeletVersion"] for node in cluster.nodes().values()} == {old}

    get_kops_installation(cluster).upgrade_kubernetes()

    assert_healthy(cluster, members=3)
    assert {node["status"]["nodeInfo"]["kubeletVersion"] for node in cluster.nodes().values()} == {new}
    assert cluster.api.request("GET", "/version")["gitVersion"] == new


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
