"""Undo a minor upgrade of a cluster that the real kops manages on mock AWS (docs/design/testing.md).

The tests are steps that build on each other. A client writes to the API throughout.
"""

from __future__ import annotations

import json
import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from tests.aws.cluster import running_cluster
from tests.aws.installation import CLUSTER, WORKER_GROUP
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.rollout_checks import assert_healthy, assert_up_to_date, list_kubelet_versions
from tests.aws.workstation import Workstation
from tests.machines.harness.shell import eventually
from tests.support.etcd_binaries import etcd_binaries

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

ROLLOUT = ("nodeup", "rollout", "--soak", "5s")
YES = ("--yes", "--cluster", CLUSTER)
OLD = 0
NEW = 1
#: kops selects these minor versions of etcd by default. The spec names patch releases that the tests can serve.
ETCD_VERSIONS = ("3.5.30", "3.6.11")
DEVICE_CLASSES = "/apis/resource.k8s.io/v1/deviceclasses"


class InstallationWithBundledEtcd(KopsInstallation):
    """One control-plane node with all of kops' etcd images, and two workers."""

    def create(self) -> None:
        self.use_release(self.version)
        self.create_spec(workers=2)
        set_versions(self, OLD)


@pytest.fixture(scope="module")
def workstation(executable: Path) -> Iterator[Workstation]:
    etcd_binaries("3.6.14")  # Skips the tests if the image of etcd 3.6 would contain an older release.
    with running_cluster(executable, InstallationWithBundledEtcd) as cluster:
        cluster.wait_until_healthy(within=1500)
        cluster.wait_for_reports()
        yield Workstation(cluster, cluster.installation)


def test_upgrade_changes_kubernetes_and_etcd(workstation: Workstation) -> None:
    upgrade(workstation)


def test_downgrade_in_place_loses_no_write(workstation: Workstation) -> None:
    cluster = workstation.cluster
    # The running kubelet does not read this file again. The next one would exit, as for a newer format.
    worker = cluster.region.hypervisor.machines[cluster.instances(WORKER_GROUP)[0].id]
    worker.run("""sed -i 's/"checksum":[0-9]*/"checksum":1/' /var/lib/kubelet/cpu_manager_state""")
    set_versions(workstation.kops, OLD)
    assert "Kubernetes does not promise" in workstation.run(*ROLLOUT, *YES, expected=ExitCode.REFUSED)

    def write_new_type() -> None:
        create_device_class(workstation)

    stopped = workstation.run(
        *ROLLOUT, "--allow-downgrade", *YES, on={": draining": write_new_type}, expected=ExitCode.ERROR
    )

    old, new = (f"v{version}" for version in workstation.kops.kubernetes_versions)
    assert "does not serve deviceclasses" in stopped
    assert list_kubelet_versions(cluster) == [new, old, old]

    cluster.api.request("DELETE", f"{DEVICE_CLASSES}/gpu")
    workstation.run("nodeup", "rollout", "resume")

    assert_runs(workstation, OLD)


def test_printed_commands_go_back_through_the_backup(workstation: Workstation) -> None:
    writer = workstation.cluster.writer
    started = time.time()
    upgrade(workstation)
    create_device_class(workstation)
    set_versions(workstation.kops, OLD)

    plan = workstation.run(*ROLLOUT, expected=ExitCode.REFUSED)

    assert "deviceclasses.resource.k8s.io: gpu" in plan
    diff, preview, restore, *others = map(shlex.split, re.findall(r"(?m)^    ((?:etcd-manager|nodeup) .*)", plan))
    assert "deviceclasses/gpu" in workstation.run(*diff, expected=ExitCode.FINDING)
    workstation.run(*preview)
    workstation.run(*restore)
    restored = time.time()
    for command in others:
        workstation.run(*command)

    assert all(started < at < restored for at in writer.find_lost_writes().values())
    writer.forget_lost_writes()
    assert_runs(workstation, OLD)


def set_versions(kops: KopsInstallation, index: int, *options: str) -> None:
    with kops.editing("cluster") as spec:
        spec["kubernetesVersion"] = kops.kubernetes_versions[index]
        for etcd in spec["etcdClusters"]:
            etcd.pop("image", None)
            etcd["version"] = ETCD_VERSIONS[index]
    kops.update(*options)


def upgrade(workstation: Workstation) -> None:
    set_versions(workstation.kops, NEW, "--ignore-kubelet-version-skew")
    workstation.run(*ROLLOUT, *YES)
    assert_runs(workstation, NEW)


def create_device_class(workstation: Workstation) -> None:
    workstation.cluster.api.request("POST", DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})


def assert_runs(workstation: Workstation, index: int) -> None:
    cluster = workstation.cluster
    version = f"v{workstation.kops.kubernetes_versions[index]}"

    def has_etcd_version() -> bool:
        members = (json.loads(cluster.etcd_manager("members", name, "--json"))["items"] for name in ("main", "events"))
        return all(member["version"].startswith(ETCD_VERSIONS[index][:4]) for (member,) in members)

    assert cluster.api.request("GET", "/version")["gitVersion"] == version
    assert list_kubelet_versions(cluster) == [version] * 3
    eventually(has_etcd_version, within=300, what="the version of etcd", every=5)
    assert_healthy(cluster)
    assert_up_to_date(cluster)
    # Discovery fails if an APIService of the other version remains, and namespaces then cannot be deleted.
    workstation.run("kubectl", "api-resources", "--api-group=resource.k8s.io")
