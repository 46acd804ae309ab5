"""Assertions about the health of the cluster in the mock region."""

from __future__ import annotations

import re
from functools import partial

from tests.aws.cluster import Cluster
from tests.aws.installation import EXTRA_MOUNT
from tests.aws.kubernetes_api import is_ready
from tests.machines.harness.shell import eventually


def assert_first_boot_succeeded(cluster: Cluster) -> None:
    """Wait for a new cluster of two machines, and check its disks, commands and etcd pods."""
    assert_healthy(cluster)

    control_plane, worker = cluster.instances()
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


def assert_healthy(cluster: Cluster, *, members: int = 1) -> None:
    """Wait until Kubernetes and etcd are healthy.

    No acknowledged write may be lost, and IAM may have denied no request.
    """
    cluster.wait_until_healthy()
    wait_for_members(cluster, members)
    assert_nothing_lost_or_denied(cluster)


def assert_nothing_lost_or_denied(cluster: Cluster) -> None:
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

        eventually(is_healthy, within=600, what=f"{count} healthy members of etcd {etcd}", every=2)
