"""`nodeup rollout` on a cluster that the real kops manages on mock AWS (docs/design/testing.md).

The tests are steps that build on each other. A client writes to the API throughout, and no machine is replaced.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agents.exit_codes import ExitCode
from agents.kube.node_annotations import parse_applied_configuration
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER, CONTROL_PLANE_GROUP, ZONES
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.pending_reboot import assert_only_pending_node_reboots_within_window
from tests.aws.rollout_checks import assert_healthy, assert_up_to_date, list_nodes
from tests.aws.workstation import Workstation
from tests.machines.harness.shell import eventually

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3000),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

APPROVE = ("rollout", "--yes", "--cluster", CLUSTER, "--soak", "5s")
WORKERS = "nodes-"
WORKER_GROUPS = tuple(f"nodes-{zone}" for zone in ZONES)
GROUP_LABEL = "kops.k8s.io/instancegroup"
NEEDS_UPDATE = "kops.k8s.io/needs-update"


class InstallationWithoutGroupLabels(KopsInstallation):
    """Two workers, in instance groups without `nodeLabels`, as kops 1.25 to 1.35 created them."""

    def create(self) -> None:
        self.use_release(self.version)
        self.create_spec(workers=2)
        for group in (CONTROL_PLANE_GROUP, *WORKER_GROUPS):
            with self.editing("instancegroup", group) as spec:
                spec.pop("nodeLabels", None)
        self.update()


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(executable, InstallationWithoutGroupLabels) as running:
        yield running


@pytest.fixture
def kops(cluster: Cluster) -> KopsInstallation:
    assert isinstance(cluster.installation, KopsInstallation)
    return cluster.installation


def test_new_cluster_is_up_to_date(cluster: Cluster) -> None:
    cluster.wait_until_healthy(within=900)
    cluster.wait_for_reports()

    assert_up_to_date(cluster)


def test_setting_label_and_taint_reach_workers_without_group_label(cluster: Cluster, kops: KopsInstallation) -> None:
    # This must be the first rollout, because a rollout adds the group label to the Nodes that it updates.
    assert [GROUP_LABEL in node["metadata"]["labels"] for node in list_nodes(cluster, WORKERS)] == [False, False]
    for group in WORKER_GROUPS:
        with kops.editing("instancegroup", group) as spec:
            spec |= {"kubelet": {"logLevel": 3}, "nodeLabels": {"team": "a"}, "taints": ["team=a:PreferNoSchedule"]}
    kops.update()

    roll_out(cluster)

    for worker in cluster.instances(WORKERS):
        assert "--v=3" in cluster.inspect(worker, "cat /proc/$(pgrep -xo kubelet)/cmdline").split("\0")
    for node in list_nodes(cluster, WORKERS):
        assert node["metadata"]["labels"].get("team") == "a"
        assert node["spec"].get("taints") == [{"key": "team", "value": "a", "effect": "PreferNoSchedule"}]
    assert_up_to_date(cluster)


def test_only_the_node_with_a_pending_reboot_restarts_in_its_window(cluster: Cluster, kops: KopsInstallation) -> None:
    assert_only_pending_node_reboots_within_window(Workstation(cluster, kops))


def test_needs_update_mark_restarts_kops_controller_and_is_cleared(cluster: Cluster, kops: KopsInstallation) -> None:
    # When kops-controller's manifest changes, kops marks only the nodes on which an operator keeps this obsolete label.
    (control_plane,) = cluster.instances(CONTROL_PLANE_GROUP)
    path = f"/api/v1/nodes/{control_plane.id}"
    cluster.api.request("PATCH", path, {"metadata": {"labels": {"node-role.kubernetes.io/master": ""}}})
    before = get_kops_controller(cluster)

    def is_marked() -> bool:
        return NEEDS_UPDATE in cluster.api.request("GET", path)["metadata"]["annotations"]

    # This flag changes only kops-controller's ConfigMap, so the mark is the only sign that the pod is outdated.
    kops.environment["KOPS_FEATURE_FLAGS"] = "CacheNodeidentityInfo"
    kops.update()
    eventually(is_marked, within=300, what="kops to mark the control-plane node", every=2)

    roll_out(cluster)

    assert get_kops_controller(cluster)["metadata"]["uid"] != before["metadata"]["uid"]
    assert not is_marked()
    assert_up_to_date(cluster)


def test_ca_promotion_is_refused_while_workers_trust_only_the_old_ca(cluster: Cluster, kops: KopsInstallation) -> None:
    kops.kops("create", "keypair", "kubernetes-ca")
    kops.update()
    roll_out(cluster, "--instance-group", CONTROL_PLANE_GROUP)
    (control_plane,) = cluster.instances(CONTROL_PLANE_GROUP)
    trusted = cluster.inspect(control_plane, "cat /proc/$(pgrep -xo kube-apiserver)/root/srv/kubernetes/ca.crt")
    assert trusted.count("BEGIN CERTIFICATE") == 2, "the running API server must trust both CAs"
    revisions = list_revisions(cluster)
    kops.kops("promote", "keypair", "kubernetes-ca")
    kops.update()

    result = cluster.nodeup(*APPROVE, timeout=1800)

    workers = ", ".join(sorted(worker.id for worker in cluster.instances(WORKERS)))
    assert result.returncode == ExitCode.REFUSED
    assert f"would be promoted, but it is not trusted on {workers}" in result.stdout + result.stderr
    assert list_revisions(cluster) == revisions
    assert_kubelets_reach_the_api(cluster)
    # kops now validates with a certificate from the new CA.
    assert_healthy(cluster)


def roll_out(cluster: Cluster, *options: str, expected: ExitCode = ExitCode.OK) -> str:
    """Run a rollout that must leave the cluster healthy, and return its output."""
    started = time.time()
    result = cluster.nodeup(*APPROVE, *options, timeout=1800)
    print(f"{time.time() - started:.0f} s, longest time without a write {cluster.writer.longest_gap(started):.0f} s")
    assert result.returncode == expected, cluster.diagnostics()
    assert_healthy(cluster)
    return result.stdout + result.stderr


def assert_kubelets_reach_the_api(cluster: Cluster) -> None:
    """Wait until every kubelet has renewed its Lease. A Node stays Ready for a while after its kubelet is cut off."""

    def list_renewals() -> set[tuple[str, str]]:
        leases = cluster.api.items("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
        return {(lease["metadata"]["name"], lease["spec"]["renewTime"]) for lease in leases}

    before = list_renewals()
    eventually(lambda: list_renewals().isdisjoint(before), within=60, what="all kubelets to renew their Lease", every=2)


def list_revisions(cluster: Cluster) -> list[str]:
    return [parse_applied_configuration(node).revision for node in list_nodes(cluster)]


def get_kops_controller(cluster: Cluster) -> dict[str, Any]:
    (pod,) = cluster.api.items("/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app%3Dkops-controller")
    return pod
