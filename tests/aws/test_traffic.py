"""What clients see through the load balancers during `nodeup rollout` (docs/design/testing.md).

The tests are steps that build on each other. If TEST_RELEASE names a commit, they use its agents and its CLI.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.aws.application import Application
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.traffic import WRITE_PAUSE_SECONDS, assert_clients_undisturbed, start_traffic
from tests.aws.workstation import Workstation
from tests.machines.conftest import build_executable, build_release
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
        cluster.wait_until_healthy(within=900)
        cluster.wait_for_reports()
        start_traffic(cluster, site.application)
        yield site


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


def test_setting_drops_no_request(site: Site) -> None:
    with site.kops.editing("cluster") as spec:
        spec["kubelet"] = spec.get("kubelet", {}) | {"logLevel": 3}
        spec["kubeAPIServer"] = spec.get("kubeAPIServer", {}) | {"maxRequestsInflight": 500}
    site.kops.update()

    roll_out(site)

    for instance in site.cluster.instances("control-plane"):
        assert "--max-requests-inflight=500" in site.cluster.inspect(instance, "pgrep -ax kube-apiserver")
    for instance in site.cluster.instances():
        assert "--v=3" in site.cluster.inspect(instance, "pgrep -ax kubelet")


def roll_out(site: Site, *options: str) -> None:
    with assert_clients_undisturbed(site.cluster, site.application):
        Workstation(site.cluster).run("env", f"PYTHONPATH={site.source}", "nodeup", "rollout", *QUICKLY, *options)


def list_node_info(cluster: Cluster, field: str) -> set[str]:
    return {node["status"]["nodeInfo"][field] for node in cluster.api.items("/api/v1/nodes")}
