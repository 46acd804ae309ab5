r"""Tests of a real Kubernetes cluster on two bare-metal machines. tests/aws/test_lifecycle.py has one on a cloud.

The machines start with only their user data. The kubelet, API server, controller manager, scheduler, kube-proxy,
containerd, runc, CNI plugins and etcd are real. The pause image, the API server's health check and kops-controller are
stubs.

Kubernetes is downloaded into .cache/kubernetes. containerd 2, runc, the CNI plugins and iptables come from Debian. The
tests check that:

- Both nodes are Ready, both can reach a DaemonSet through its Service, and pod logs are readable.
- Every addon is healthy, the diagnostic commands find no problems or drift, and `apply` changes nothing.
- These checks still pass after a reboot and after a power failure, and no certificate is reissued.
- A killed scheduler is restarted, and a deleted manifest is restored.
- No key, credential or Secret appears in a journal, status, plan or support archive. Only its owner can read each key.

You can run Kubernetes' conformance tests against the two machines while they are up. They need a DNS service, and the
`agnhost` and `busybox` images on each node:

    e2e.test --provider=skeleton --kubeconfig=FILE --ginkgo.focus='\[Conformance\]' \
      --ginkgo.skip='\[Serial\]|\[Disruptive\]'
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.kubernetes import secret_leaks
from tests.kubernetes.assets import kubernetes_version
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.control_plane import COMPONENTS, collect_diagnostics, find_pid, format_memory_usage
from tests.kubernetes.machine_checks import assert_diagnostics_are_clean, issued_certificates
from tests.kubernetes.rollout_checks import (
    APPROVE,
    assert_nothing_is_left_behind,
    find_restarted,
    list_processes,
    read_arguments,
    read_revisions,
    set_api_server,
    set_kubelet,
)
from tests.kubernetes.workstation import Workstation
from tests.machines.control_plane_node import nodeup
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import HarnessError, eventually
from tests.machines.harness.site import S3_ENVIRONMENT

pytestmark = [pytest.mark.machine, pytest.mark.cluster, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    """Boot the cluster and wait until its pods respond. Each test must leave the cluster running."""
    with Bed("kubernetes") as bed:
        cluster = Cluster(bed, executable)
        try:
            cluster.first_boot()
            yield cluster
        except HarnessError:
            print(*(collect_diagnostics(machine) for machine in cluster.machines), sep="\n")
            raise


def test_two_machines_form_cluster_from_user_data_alone(cluster: Cluster) -> None:
    control_plane = cluster.control_plane
    machine = cluster.control_plane.machine

    assert (
        json.loads(control_plane.kubectl("version -o json"))["serverVersion"]["gitVersion"]
        == f"v{kubernetes_version()}"
    )
    assert "listens" in control_plane.kubectl("logs daemonset/hello"), (
        "the API server and the kubelet must trust each other's certificates"
    )
    assert all(find_pid(machine, component) for component in COMPONENTS)
    assert "node-role.kubernetes.io/control-plane" in control_plane.kubectl(f"get node {machine.name} --show-labels")
    print(
        control_plane.kubectl("get nodes,pods --all-namespaces -o wide"),
        *map(format_memory_usage, cluster.machines),
        sep="\n",
    )

    for each in cluster.machines:
        nodeup(each, "verify")
        assert "0 changes" in nodeup(each, "apply")


def test_diagnostic_commands_report_no_problems_on_new_cluster(cluster: Cluster) -> None:
    assert_diagnostics_are_clean(cluster.control_plane.machine)


@pytest.mark.parametrize("end", [Cluster.reboot, Cluster.lose_power], ids=["a reboot", "a power cut"])
def test_cluster_recovers_after_both_machines_reboot_or_lose_power(
    cluster: Cluster, end: Callable[[Cluster], None]
) -> None:
    issued = [issued_certificates(machine) for machine in cluster.machines]

    end(cluster)

    assert [issued_certificates(machine) for machine in cluster.machines] == issued, (
        "certificates must not be reissued unnecessarily"
    )
    for machine in cluster.machines:
        nodeup(machine, "verify")


def test_killed_scheduler_is_restarted(cluster: Cluster) -> None:
    machine = cluster.control_plane.machine
    # After the power cut, the scheduler exits until the API server is up, so it may not be running yet.
    killed_pid = eventually(lambda: find_pid(machine, "kube-scheduler"), within=90, what="kube-scheduler", every=0.5)

    machine.run(f"kill -9 {killed_pid}")

    eventually(
        lambda: find_pid(machine, "kube-scheduler") not in {"", killed_pid},
        within=90,
        what="another kube-scheduler",
        every=0.5,
    )
    nodeup(machine, "verify")


def test_apply_restores_deleted_manifest_and_its_pod(cluster: Cluster) -> None:
    machine = cluster.control_plane.machine
    machine.run("rm /etc/kubernetes/manifests/kube-scheduler.manifest")
    eventually(lambda: not find_pid(machine, "kube-scheduler"), within=90, what="kube-scheduler to stop", every=0.5)

    nodeup(machine, "apply")

    eventually(lambda: find_pid(machine, "kube-scheduler"), within=90, what="kube-scheduler", every=0.5)
    nodeup(machine, "verify")
    cluster.check.assert_works()


def test_rollout_changes_settings_in_place(cluster: Cluster) -> None:
    """The other cases are in test_rollout.py. The next test also searches the logs of this rollout for secrets."""
    control_plane = cluster.control_plane
    workstation = Workstation(cluster.bed, cluster.control_plane.site)
    eventually(lambda: all(read_revisions(workstation).values()), within=120, what="both nodes to report", every=1)
    before = list_processes(cluster.machines)
    workstation.update_cluster(set_kubelet(logLevel=3))
    workstation.update_cluster(set_api_server(maxRequestsInflight=500))

    result = control_plane.machine.run(f"bash -lc 'nodeup {shlex.join(APPROVE)}' 2>&1", check=False, timeout=900)

    print(result.stdout)
    assert result.returncode == 0
    assert "accepts its flags" in result.stdout, "the new API server must be rehearsed"
    assert find_restarted(before, cluster.machines) == {
        (control_plane.machine.name, "kube-apiserver"),
        *((machine.name, "kubelet") for machine in cluster.machines),
    }
    assert "--max-requests-inflight=500" in read_arguments(control_plane.machine, "kube-apiserver")
    assert_nothing_is_left_behind(workstation)
    for machine in cluster.machines:
        assert "--v=3" in read_arguments(machine, "kubelet")
        nodeup(machine, "verify")
    cluster.check.assert_works()


def test_output_leaks_no_secrets_and_key_files_are_owner_only(cluster: Cluster) -> None:
    value = "valueCanary-of-a-Kubernetes-secret"
    cluster.control_plane.kubectl(f"create secret generic canary --from-literal=word={value}")
    printed = cluster.control_plane.kubectl("get secret canary -o json")

    secret_leaks.assert_machines_keep_secrets(
        cluster.machines, {value, S3_ENVIRONMENT["S3_SECRET_ACCESS_KEY"]}, printed
    )
