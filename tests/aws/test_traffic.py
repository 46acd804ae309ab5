"""What clients see through the load balancers during `nodeup rollout` (docs/design/testing.md).

The tests are steps that build on each other. If TEST_RELEASE names a commit, they use its agents and its CLI.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.aws.application import Application
from tests.aws.checks import assert_nothing_lost_or_denied
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.workstation import Workstation
from tests.machines.conftest import build_executable, build_release
from tests.machines.harness.shell import eventually
from tests.support.etcd_binaries import ROOT
from tests.support.released import unpack_released

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3000),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

RELEASE = os.environ.get("TEST_RELEASE", "")
QUICKLY = ("--yes", "--cluster", CLUSTER, "--soak", "0", "--skip-rehearsal")
#: The longest allowed time between two acknowledged writes. It includes the client's own pause.
MAX_GAP_SECONDS = 2
WRITE_PAUSE_SECONDS = 0.2
#: The first part of the names of the instance groups behind each port.
GROUPS_BY_PORT = {443: "control-plane-", 3988: "control-plane-", 30080: "nodes-"}


class ThreeControlPlanes(KopsInstallation):
    """Three control-plane nodes and two workers."""

    def create(self) -> None:
        self.use_release(self.version)
        self.create_spec(workers=2, control_planes=3)
        self.update()


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    cluster: Cluster
    kops: KopsInstallation
    application: Application
    #: The source tree of the CLI.
    source: Path


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    source = unpack_released(tmp_path_factory.mktemp("release") / "source", RELEASE) if RELEASE else ROOT
    executable = build_release(RELEASE) if RELEASE else build_executable()
    with running_cluster(executable, ThreeControlPlanes, write_pause=WRITE_PAUSE_SECONDS) as cluster:
        kops = cluster.installation
        site = Site(cluster=cluster, kops=kops, application=Application(cluster, kops), source=source)
        start_traffic(site)
        yield site


def start_traffic(site: Site) -> None:
    site.cluster.wait_until_healthy(within=900)
    site.cluster.wait_for_reports()
    site.application.install()
    site.cluster.check.assert_works()
    eventually(lambda: not list_unhealthy_targets(site.cluster), within=120, what="healthy targets", every=2)
    site.application.start_client()


def test_reboot_drops_no_request(site: Site) -> None:
    before = list_node_info(site.cluster, "bootID")

    roll_out(site, "--reboot")

    assert list_node_info(site.cluster, "bootID").isdisjoint(before)


def test_upgrade_drops_no_request(site: Site) -> None:
    version = site.kops.kubernetes_versions[1]
    with site.kops.editing("cluster") as spec:
        spec["kubernetesVersion"] = version
    site.kops.update("--ignore-kubelet-version-skew")

    roll_out(site)

    assert list_node_info(site.cluster, "kubeletVersion") == {f"v{version}"}


def roll_out(site: Site, *options: str) -> None:
    """Run a rollout. It must disturb neither client, and end with every instance healthy in its target groups."""
    cluster = site.cluster
    started = time.time()
    Workstation(cluster).run("env", f"PYTHONPATH={site.source}", "nodeup", "rollout", *QUICKLY, *options)
    print(f"{time.time() - started:.0f} s, load average {os.getloadavg()[1]:.1f}")
    unhealthy = list_unhealthy_targets(cluster)
    cluster.check.assert_works()

    requests = [(at, error) for at, error in list(site.application.requests) if at >= started]
    dropped = [f"{at - started:.1f} s: {error}" for at, error in requests if error]
    failed = [f"{at - started:.1f} s: {error}" for at, error in list(cluster.writer.failures) if at >= started]
    gaps = [
        f"{at - started:.1f} s: no write for {seconds:.1f} s"
        for at, seconds in cluster.writer.list_gaps(started)
        if seconds > MAX_GAP_SECONDS
    ]
    print(f"application: {len(dropped)} of {len(requests)} requests failed", *dropped[:20], sep="\n")
    print(f"API: {cluster.writer.count_since(started)} writes, {len(failed)} failed", *failed[:20], *gaps, sep="\n")
    assert requests
    assert (dropped, failed, gaps, unhealthy) == ([], [], [], [])
    assert_nothing_lost_or_denied(cluster)


def list_unhealthy_targets(cluster: Cluster) -> list[str]:
    """Return the instances that are not healthy in a target group that they belong in."""
    elb = cluster.region.client("elbv2")
    return [
        f"{item['Target']} is {item['TargetHealth']['State']}"
        for group in elb.describe_target_groups()["TargetGroups"]
        for item in elb.describe_target_health(
            TargetGroupArn=group["TargetGroupArn"],
            Targets=[{"Id": instance.id} for instance in cluster.instances(GROUPS_BY_PORT[group["Port"]])],
        )["TargetHealthDescriptions"]
        if item["TargetHealth"]["State"] != "healthy"
    ]


def list_node_info(cluster: Cluster, field: str) -> set[str]:
    return {node["status"]["nodeInfo"][field] for node in cluster.api.items("/api/v1/nodes")}
