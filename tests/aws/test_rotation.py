"""Interrupted and aborted runs of `nodeup rotate`, on a cluster that the real kops manages on mock AWS.

The tests are steps that build on each other. A client writes to the API throughout, and no machine is replaced.
test_shared_cluster.py has the ordinary rotation.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from nodeup.bootstrap.approved import TRIAL_FILE
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.encrypted_cluster import EncryptedInstallation, assert_pods_reach_api, list_boots, list_keys, prepare
from tests.aws.installation import CLUSTER, WORKER_GROUP
from tests.aws.kops_installation import KOPS
from tests.aws.rollout_checks import assert_healthy
from tests.aws.secret_leaks import assert_no_secret_leaks
from tests.aws.workstation import Workstation
from tests.machines.harness.shell import eventually

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(5400),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

YES = ("--yes", "--cluster", CLUSTER)
#: moto does not return every attribute that kops sets, so kops lists changes after every update.
APPROVE = (*YES, "--accept-kops-changes")
QUICKLY = (*APPROVE, "--soak", "0", "--skip-rehearsal")
SECRETS = "/api/v1/namespaces/default/secrets"
PASSWORD = {"password": base64.b64encode(b"hunter2").decode()}


@pytest.fixture(scope="module")
def workstation(executable: Path) -> Iterator[Workstation]:
    with running_cluster(executable, EncryptedInstallation) as cluster:
        yield prepare(cluster)


def launch_worker(cluster: Cluster) -> None:
    cluster.region.client("autoscaling").set_desired_capacity(
        AutoScalingGroupName=f"{WORKER_GROUP}.{CLUSTER}", DesiredCapacity=len(cluster.instances(WORKER_GROUP)) + 1
    )


def cut_power(cluster: Cluster, name: str, *, after: str) -> None:
    """Cut and restore the power of a machine as soon as the shell condition `after` holds on it."""
    hypervisor = cluster.region.hypervisor
    # A worker's turn comes after three control-plane nodes, each of which leaves its load balancers first.
    hypervisor.machines[name].run(f"until {after}; do sleep 0.2; done", timeout=2400)
    hypervisor.cut_power(name)
    hypervisor.restore_power(name)


def test_rotation_that_was_started_by_hand_is_promoted_and_aborted(workstation: Workstation) -> None:
    rotate = partial(workstation.run, "nodeup", "rotate", "kubernetes-ca")
    keys = list_keys(workstation)
    workstation.kops.kops("create", "keypair", "kubernetes-ca")
    assert "kops update cluster --yes" in rotate("promote", *QUICKLY, "--manual-update", expected=ExitCode.REFUSED)
    workstation.kops.update()
    # As after a Terraform run that wrote only the state store.
    ec2 = workstation.cluster.region.client("ec2")
    template = {"LaunchTemplateName": f"{WORKER_GROUP}.{CLUSTER}"}
    (first,) = ec2.describe_launch_template_versions(**template, Versions=["1"])["LaunchTemplateVersions"]
    ec2.create_launch_template_version(**template, LaunchTemplateData=first["LaunchTemplateData"])
    refusal = rotate("promote", *QUICKLY, "--manual-update", expected=ExitCode.REFUSED)
    assert f"yet to LaunchTemplate/{WORKER_GROUP}.{CLUSTER}\n" in refusal
    workstation.kops.update()
    workstation.export_kubeconfig()
    rotate("promote", *QUICKLY, "--restart-pods")

    assert "undone" in rotate("abort", *QUICKLY)

    assert list_keys(workstation) == keys
    assert_pods_reach_api(workstation)
    assert_healthy(workstation.cluster)


def test_rotation_survives_power_cuts_and_joining_workers(workstation: Workstation) -> None:
    cluster = workstation.cluster
    run = workstation.run
    rotate = partial(run, "nodeup", "rotate", "all")
    join = partial(launch_worker, cluster)
    for name in ("kept", "deleted"):
        cluster.api.request("POST", SECRETS, {"metadata": {"name": name}, "data": PASSWORD})
    # The rotation takes more than an hour, after which retention may delete a backup that is not pinned.
    run("etcd-manager", "backup-now", "--keep=1d")
    workstation.old_backup = run("etcd-manager", "verify-backup", "--encrypted-with").splitlines()[-1].split()[0]
    cluster.api.request("DELETE", f"{SECRETS}/deleted")
    old_admin = workstation.kubeconfig.with_name("old")
    token = workstation.run("kubectl", "create", "token", "default", "--duration=3h").strip()
    server = cluster.instances("control-plane")[1].id
    worker = cluster.instances(WORKER_GROUP)[0].id

    # The first two workers get their user data from before the update, and their configuration from after it.
    rotate("start", *QUICKLY, on={"running kops update": join}, kill_at="applying the configuration")
    assert "in progress" in run("nodeup", "rotate", expected=ExitCode.FINDING)
    rotate("start", *QUICKLY)
    workstation.export_kubeconfig()
    old_admin.write_bytes(workstation.kubeconfig.read_bytes())
    endpoint = (
        f"--server=https://{cluster.api.address}",
        f"--certificate-authority={cluster.kubeconfig.parent}/ca.crt",
    )
    old_logins = [(f"--kubeconfig={old_admin}",), ("--kubeconfig=/dev/null", *endpoint, f"--token={token}")]
    for login in old_logins:
        run("kubectl", *login, "get", "--raw=/api")

    with ThreadPoolExecutor() as pool:
        is_half_updated = f"test -e {TRIAL_FILE} -a /var/lib/kubelet/kubeconfig -nt {TRIAL_FILE}"
        cuts = [pool.submit(cut_power, cluster, name, after=is_half_updated) for name in (server, worker)]
        rotate("promote", *QUICKLY, "--restart-pods", on={"running kops update": join})
        for cut in cuts:
            cut.result()
    workstation.export_kubeconfig()
    rotate("complete", *QUICKLY, "--restart-pods", "--ignore-tokens", on={"applying the configuration": join})

    for login in old_logins:
        assert "You must be logged in" in run("kubectl", *login, "get", "--raw=/api", expected=1)
    # This worker's user data has only a distrusted CA.
    boot = list_boots(cluster)[worker]
    cut_power(cluster, worker, after="true")
    eventually(lambda: list_boots(cluster).get(worker, boot) != boot, within=300, what="the worker to return", every=2)
    cluster.wait_until_healthy()
    assert len(cluster.nodes()) == 8
    run("etcd-manager", "undelete", "secret/deleted", "-n", "default", *YES)
    assert [cluster.api.request("GET", f"{SECRETS}/{name}")["data"] for name in ("kept", "deleted")] == [PASSWORD] * 2
    assert_pods_reach_api(workstation)
    assert_healthy(cluster)


def test_backup_from_before_the_rotation_gives_a_working_cluster(workstation: Workstation) -> None:
    run = workstation.run
    restore = ("etcd-manager", "restore-backup", workstation.old_backup, "--discard-newer", "--revive-access", *YES)
    assert "reinstate" in run(*restore, expected=ExitCode.REFUSED)
    run("nodeup", "rotate", "encryption-key", "reinstate", *QUICKLY)

    assert "nodeup rotate all repair" in run(*restore)

    workstation.cluster.wait_until_healthy()
    run("nodeup", "rotate", "all", "repair", *QUICKLY, "--restart-pods", "--ignore-tokens")
    assert workstation.cluster.api.request("GET", f"{SECRETS}/deleted")["data"] == PASSWORD
    assert_pods_reach_api(workstation)
    workstation.kops.validate()
    workstation.cluster.check.assert_works()


def test_encryption_key_alone_is_aborted_and_then_replaced(workstation: Workstation) -> None:
    rotate = partial(workstation.run, "nodeup", "rotate", "encryption-key")
    assert "kops update cluster --yes" in rotate("--manual-update", *QUICKLY, expected=ExitCode.REFUSED)
    assert "undone" in rotate("abort", *QUICKLY)

    rotate(*QUICKLY)

    for instance in workstation.cluster.instances("control-plane"):
        command = "cat /proc/$(pgrep -xo kube-apiserver)/root/srv/kubernetes/*/encryptionconfig.yaml"
        assert len(set(re.findall(r"name: (\S+)", workstation.cluster.inspect(instance, command)))) == 1
    workstation.run("nodeup", "rotate")
    workstation.cluster.check.assert_works()


def test_no_backup_log_or_support_bundle_reveals_a_secret_of_the_state_store(workstation: Workstation) -> None:
    assert_no_secret_leaks(workstation.cluster)
