"""Run kops' bare-metal end-to-end test with the node agents at its base URL, then roll out changes.

The rest of kops is real, and so is Kubernetes. KOPS names the kops binary, and KOPS_PROGRAMS the binaries of its images
(docs/design/testing.md). The machines are plain Debian until `kops toolbox enroll` runs.

`coredns` and `cluster-proportional-autoscaler` are stubs, unless KOPS_PROGRAMS contains them.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from agents.exit_codes import ExitCode
from nodeup.bootstrap.state import CONFIG_COPY
from tests.kubernetes.cluster_check import ClusterCheck
from tests.kubernetes.control_plane import collect_diagnostics
from tests.kubernetes.kops_site import CLUSTER, KopsSite
from tests.kubernetes.programs import kops_programs
from tests.kubernetes.rollout_checks import read_arguments
from tests.machines.control_plane_node import nodeup
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import HarnessError, eventually
from tests.nodeup.rollout.client.recorded_metal import write_recording

KOPS = os.environ.get("KOPS", "")
pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(
        not (KOPS and kops_programs()),
        reason="set KOPS to the kops binary and KOPS_PROGRAMS to the binaries of its images",
    ),
]
#: The objects that a bare-metal operator adds before enrolling workers: the Host resource type, and kops-controller's
#: permission to read it.
HOSTS = Path(__file__).with_name("kops_hosts.yaml")
APPROVE = ("--yes", "--cluster", CLUSTER, "--soak", "2s")


def test_real_kops_enrolls_bare_metal_machines_and_rollouts_update_them(executable: Path) -> None:
    with Bed("kops") as bed:
        site = KopsSite(bed, Path(KOPS), executable)
        first, *workers = machines = [
            bed.machine(name, number) for name, number in (("cp-a", 11), ("worker-a", 12), ("worker-b", 13))
        ]
        site.write_cluster(first.address)
        try:
            make_control_plane(site, first)
            for worker in workers:
                site.boot(worker, {f"{name}.internal.{CLUSTER}": first.address for name in ("api", "kops-controller")})
                site.enroll(worker, "nodes-main")
            for machine in machines:
                wait_for_node(first, machine.name)
            output = site.kops("validate", "cluster", CLUSTER, "--wait=10m")
            print(output, first.run("kubectl get nodes,pods --all-namespaces -o wide").stdout)
            assert f"Your cluster {CLUSTER} is ready" in output
            assert_up_to_date(site, machines)
            if os.environ.get("GOLDEN") == "write":
                record(site, machines)
            check = ClusterCheck(bed, bed.directory / ".kube/config", lambda: machines, is_kubenet=False)
            check.install()
            roll_out_kubelet_setting(site, machines)
            roll_out_addon_and_etcd_setting(site, machines)
            roll_out_kops_controller_before_workers(site, machines)
            check.assert_works()
        except AssertionError, HarnessError:
            print(*(collect_diagnostics(machine) for machine in machines), sep="\n")
            raise


def roll_out_kubelet_setting(site: KopsSite, machines: Sequence[Machine]) -> None:
    site.update_cluster(lambda spec: spec["kubelet"].update(logLevel=3))

    code, output = site.rollout(*APPROVE)

    assert code == 0, output
    for machine in machines:
        assert "--v=3" in read_arguments(machine, "kubelet")
    assert_up_to_date(site, machines)


def roll_out_addon_and_etcd_setting(site: KopsSite, machines: Sequence[Machine]) -> None:
    """Change what `kops toolbox enroll` copied to the control plane besides the configuration."""

    def edit(spec: dict[str, Any]) -> None:
        spec["kubeDNS"] = {"provider": "CoreDNS", "memoryLimit": "180Mi"}
        spec["etcdClusters"][0]["manager"]["env"] = [{"name": "ETCD_SNAPSHOT_COUNT", "value": "12345"}]

    site.update_cluster(edit)

    code, output = site.rollout(*APPROVE)

    assert code == 0, output
    assert "memory: 180Mi" in machines[0].run("kubectl --namespace kube-system get deployment coredns -o yaml").stdout
    assert "12345" in machines[0].run("for pid in $(pgrep -x etcd); do cat /proc/$pid/environ; done").stdout
    assert_up_to_date(site, machines)


def roll_out_kops_controller_before_workers(site: KopsSite, machines: Sequence[Machine]) -> None:
    # kops copies this variable into kops-controller's DaemonSet.
    site.set_variable("KOPS_RUN_TOO_NEW_VERSION", "2")
    site.update_cluster(lambda spec: spec["kubelet"].update(logLevel=4))

    code, output = site.rollout(*APPROVE)

    assert (code, "the workers cannot be checked or updated yet" in output) == (ExitCode.FINDING, True), output
    assert ["--v=4" in read_arguments(machine, "kubelet") for machine in machines] == [True, False, False]

    eventually(lambda: site.rollout(*APPROVE)[0] == 0, within=400, what="a rollout of the workers", every=10)

    assert all("--v=4" in read_arguments(machine, "kubelet") for machine in machines)
    assert_up_to_date(site, machines)


def assert_up_to_date(site: KopsSite, machines: Sequence[Machine]) -> None:
    """Check that a rollout has nothing to do and leaves no Host behind, and that the machines have not drifted."""
    code, output = site.rollout(*APPROVE)
    assert (code, "All nodes are up to date." in output) == (0, True), output
    hosts = machines[0].run("kubectl --namespace kops-system get hosts --output name").stdout.split()
    assert hosts == [f"host.kops.k8s.io/{worker.name}" for worker in machines[1:]]
    for machine in machines:
        nodeup(machine, "verify")


def record(site: KopsSite, machines: Sequence[Machine]) -> None:
    """Save what kops has produced, for the tests that run without it."""
    first = machines[0]
    uploads = first.run("find /etc/kubernetes/kops/config -type f").stdout.split()
    objects = (
        "/api/v1/namespaces/kube-system",
        "/apis/apps/v1/namespaces/kube-system/daemonsets/kops-controller",
        *(f"/api/v1/nodes/{machine.name}" for machine in machines),
    )
    write_recording(
        store=site.read_state_store(),
        uploads={path: first.read(path) for path in uploads},
        worker=json.loads(machines[1].read(CONFIG_COPY))["copy"]["nodeupConfig"],
        objects={path: json.loads(first.run(f"kubectl get --raw {path}").stdout) for path in objects},
    )


def make_control_plane(site: KopsSite, machine: Machine) -> None:
    """Enroll the first machine, and create the directories that etcd uses instead of disks on bare metal."""
    site.boot(machine, {f"node0.{etcd}.{CLUSTER}": machine.address for etcd in ("main", "events")})
    for etcd in ("main", "events"):
        directory = f"/mnt/disks/{CLUSTER}--{etcd}--0/mnt"
        machine.run(f"mkdir -p {directory} && touch {directory}/please-create-new-cluster")
    site.enroll(machine, "control-plane-main")
    eventually(
        lambda: machine.run("kubectl get --raw /readyz", check=False).stdout == "ok",
        within=400,
        what="the API server",
        every=0.5,
    )
    machine.run(f"kubectl apply --server-side --filename - <<'EOF'\n{HOSTS.read_text()}\nEOF")
    pods = "kubectl --namespace kube-system"
    label = "k8s-app=kops-controller"
    eventually(
        lambda: machine.run(f"{pods} get daemonset kops-controller", check=False).returncode == 0,
        within=400,
        what="the addons",
        every=0.5,
    )
    settings = " ".join(f"{name}={value}" for name, value in site.plugins.items())
    machine.run(f"{pods} set env daemonset/kops-controller {settings} && {pods} delete pod --selector {label}")
    health_check = f"curl --silent --insecure https://{machine.address}:3988/healthz"
    eventually(
        lambda: machine.run(health_check, check=False).stdout == "ok", within=400, what="kops-controller", every=0.5
    )


def wait_for_node(control_plane: Machine, name: str) -> None:
    """Wait until a node is Ready. `kops validate` alone would pass with only one worker."""
    command = f"""kubectl get node {name} --output jsonpath='{{.status.conditions[?(@.type=="Ready")].status}}'"""
    eventually(
        lambda: control_plane.run(command, check=False).stdout == "True",
        within=400,
        what=f"node {name} to be Ready",
        every=0.5,
    )
