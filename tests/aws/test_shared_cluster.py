"""One cluster of the real kops lives through everything that a release must be able to do (docs/design/testing.md).

It has three control-plane nodes and two workers, and starts with the previous release of the agents. The tests are
steps that build on each other. One client sends requests to an application, and another writes to the API. No request
of either may fail, except for writes during a restore. No machine is replaced.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from tests.aws.application import Application
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.encrypted_cluster import EncryptedInstallation, assert_pods_reach_api, list_boots, list_keys, prepare
from tests.aws.installation import CLUSTER
from tests.aws.kops_installation import KOPS
from tests.aws.restore_scenario import list_web_versions, restore, roll_deployment, take_backup
from tests.aws.rollout_checks import assert_healthy, assert_up_to_date, list_kubelet_versions
from tests.aws.traffic import WRITE_PAUSE_SECONDS, assert_clients_undisturbed, start_traffic
from tests.aws.transcripts import check_rotation_transcript
from tests.aws.workstation import Workstation
from tests.kubernetes.kops_files import sha256
from tests.kubernetes.rollout_checks import assert_nothing_is_left_behind, find_restarted, list_processes
from tests.machines.conftest import build_release
from tests.machines.control_plane_node import nodeup
from tests.support.released import RELEASES

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(5400),
    pytest.mark.usefixtures("step_report"),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

YES = ("--yes", "--cluster", CLUSTER)
ROLLOUT = ("nodeup", "rollout", *YES, "--soak", "0", "--skip-rehearsal")
#: moto does not return every attribute that kops sets, so kops lists changes after every update.
APPROVE = (*YES, "--accept-kops-changes", "--soak", "0")
#: The clients' own load delays the cluster on two cores. test_restores.py enforces the time target.
RESTORE_LIMIT_SECONDS = 180


class OlderInstallation(EncryptedInstallation):
    first_version = "1.33.0"


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(build_release(RELEASES[-1]), OlderInstallation, write_pause=WRITE_PAUSE_SECONDS) as running:
        yield running


@pytest.fixture(scope="module")
def workstation(cluster: Cluster) -> Workstation:
    return prepare(cluster)


@pytest.fixture(scope="module")
def application(workstation: Workstation) -> Application:
    application = Application(workstation.cluster, workstation.kops)
    start_traffic(workstation.cluster, application)
    return application


def test_agents_of_previous_release_are_upgraded_in_place(
    cluster: Cluster, workstation: Workstation, application: Application, executable: Path
) -> None:
    kops = workstation.kops
    boots = list_boots(cluster)
    kops.use_release(kops.version, executable)

    with assert_clients_undisturbed(cluster, application):
        workstation.run(*ROLLOUT, "--agents", kops.environment["KOPS_BASE_URL"])

    assert list_boots(cluster) == boots
    for machine in cluster.machines():
        assert machine.run("sha256sum /opt/kops/bin/nodeup").stdout.split()[0] == sha256(executable / "nodeup")
        nodeup(machine, "verify")
    assert_nothing_is_left_behind(cluster.api)


def test_kops_and_kubernetes_are_upgraded_in_two_passes_with_a_reboot(
    cluster: Cluster, workstation: Workstation, application: Application
) -> None:
    kops = workstation.kops
    boots = list_boots(cluster)
    old, new = (f"v{version}" for version in kops.kubernetes_versions)
    with kops.editing("cluster") as spec:
        spec["kubernetesVersion"] = kops.kubernetes_versions[1]
    kops.update()

    with assert_clients_undisturbed(cluster, application):
        assert "needs a second pass" in workstation.run(*ROLLOUT, "--reboot", expected=ExitCode.FINDING)

    assert set(list_boots(cluster).values()).isdisjoint(boots.values())
    assert cluster.api.request("GET", "/version")["gitVersion"] == new
    assert list_kubelet_versions(cluster) == [new, new, new, old, old]
    controllers = cluster.api.items("/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app%3Dkops-controller")
    assert [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in controllers] == [kops.version] * 3
    kops.update()

    with assert_clients_undisturbed(cluster, application):
        workstation.run(*ROLLOUT)

    assert list_kubelet_versions(cluster) == [new] * 5
    assert_up_to_date(cluster)


def test_settings_restart_only_their_components(
    cluster: Cluster, workstation: Workstation, application: Application
) -> None:
    before = list_processes(cluster.machines())
    with workstation.kops.editing("cluster") as spec:
        spec["kubelet"] = spec.get("kubelet", {}) | {"logLevel": 3}
        spec["kubeAPIServer"] = spec.get("kubeAPIServer", {}) | {"maxRequestsInflight": 500}
    workstation.kops.update()
    assert "logLevel" in cluster.nodeup("rollout").stdout
    assert find_restarted(before, cluster.machines()) == set(), "a plan must not change any machine"

    with assert_clients_undisturbed(cluster, application):
        workstation.run(*ROLLOUT)

    assert find_restarted(before, cluster.machines()) == {
        *((instance.id, "kube-apiserver") for instance in cluster.instances("control-plane")),
        *((instance.id, "kubelet") for instance in cluster.instances()),
    }
    for instance in cluster.instances("control-plane"):
        assert "--max-requests-inflight=500" in cluster.inspect(instance, "pgrep -ax kube-apiserver")
    for instance in cluster.instances():
        assert "--v=3" in cluster.inspect(instance, "pgrep -ax kubelet")


def test_restore_undoes_a_deploy_while_the_application_serves(
    cluster: Cluster, workstation: Workstation, application: Application
) -> None:
    written = set(cluster.writer.acknowledged)
    backup = take_backup(cluster)
    roll_deployment(cluster, "2")
    cluster.check.assert_works()
    started = time.time()

    restore(workstation, backup, limit_seconds=RESTORE_LIMIT_SECONDS)

    assert list_web_versions(cluster) == {None}
    assert {error for at, error in list(application.requests) if at >= started} == {""}
    assert written <= {item["metadata"]["name"] for item in cluster.api.items("/api/v1/namespaces/default/configmaps")}
    assert_healthy(cluster)
    assert_up_to_date(cluster)


@pytest.mark.transcript
def test_all_keys_are_replaced_without_a_reboot(workstation: Workstation, application: Application) -> None:
    cluster = workstation.cluster
    run = workstation.run
    rotate = partial(run, "nodeup", "rotate", "all")
    metadata = {"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}}
    cluster.api.request(
        "POST",
        "/api/v1/namespaces/default/secrets",
        {"metadata": metadata, "type": "kubernetes.io/service-account-token"},
    )
    boots = list_boots(cluster)
    keys = list_keys(workstation)
    assert "would also change" in rotate("start", *YES, expected=ExitCode.REFUSED)
    assert "was started" in rotate("complete", *APPROVE, expected=ExitCode.REFUSED)

    with assert_clients_undisturbed(cluster, application):
        assert "default/client-" in rotate("start", *APPROVE)
        assert "does not trust the new CA" in rotate("complete", *APPROVE, expected=ExitCode.REFUSED)
        workstation.export_kubeconfig()
        refusal = rotate("complete", *APPROVE, "--restart-pods", expected=ExitCode.REFUSED)
        assert ("your client certificate" in refusal, "default/token" in refusal) == (True, True)
        workstation.export_kubeconfig()
        run("kubectl", "patch", "secret", "token", "-p", '{"data":{"token":null}}')
        rotate("complete", *APPROVE, "--restart-pods")

    assert (list_boots(cluster), list_keys(workstation) & keys) == (boots, set())
    assert_pods_reach_api(workstation)
    assert_healthy(cluster)
    *_, start, _, promote, complete = (step for step in workstation.history if step[0].startswith("nodeup rotate all"))
    check_rotation_transcript(start, promote, complete)
