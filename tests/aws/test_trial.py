"""`examples/aws_trial.py` on the mock region, with the real kops and booted machines: `make test-aws-trial`.

The account's owner already has a state store with a cluster spec, a kubeconfig and kops' variables. No trial may change
them. What is left is read from the mock's own state, not with the script's inventory.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from agents.pki.keyset import Keyset
from examples.aws_trial_kit.inventory import KINDS
from examples.aws_trial_kit.trial import Trial
from tests.aws.cloud_controller import CloudController
from tests.aws.installation import BUCKET, INSTANCE_TYPE
from tests.aws.kops_installation import KOPS
from tests.aws.kubernetes_api import KubernetesApi
from tests.aws.region.account import ACCOUNT, REGION
from tests.aws.region.region import IMAGE_NAME, VPC_CIDR, Region
from tests.aws.upstream_installation import UpstreamInstallation
from tests.kubernetes.kops_site import WEB
from tests.kubernetes.programs import older_kubernetes_programs
from tests.kubernetes.write_state_store import write_administrator
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import eventually
from tests.support.etcd_binaries import ROOT, etcd_binaries
from tests.support.periodic import run_periodically

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

#: The fields that `KopsInstallation` adapts to the test machines.
FITTED_FIELDS = ("containerd", "etcdClusters", "fileAssets", "kubeProxy", "kubelet")
OWN_KUBECONFIG = "apiVersion: v1\nkind: Config\ncurrent-context: production\n"


class Owner:
    """The owner of the account, at a workstation."""

    def __init__(self, bed: Bed, region: Region, kops: UpstreamInstallation) -> None:
        self._bed = bed
        self.region = region
        self._kops = kops
        self._reports = bed.directory / "reports"
        self._kubeconfig = bed.directory / "kubeconfig"
        self._kubeconfig.write_text(OWN_KUBECONFIG)
        region.client("s3").create_bucket(Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION})
        kops.create_spec(workers=1)
        kops.publish_images()
        spec = json.loads(kops.kops("get", "cluster", "--output=json"))["spec"]
        (bed.directory / "spec.json").write_text(json.dumps({field: spec[field] for field in FITTED_FIELDS}))
        self._before = self._list_account()

    @contextmanager
    def running_script(self, *options: str) -> Iterator[subprocess.Popen[str]]:
        path = (self._bed.directory, older_kubernetes_programs(), etcd_binaries(), os.environ["PATH"])
        environment = self._kops.environment | {"KUBECONFIG": str(self._kubeconfig), "PATH": ":".join(map(str, path))}
        script = (sys.executable, ROOT / "examples/aws_trial.py", "--yes", f"--out={self._reports}")
        with self.region.start(*script, *options, environment=environment) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def running_trial(self, *options: str) -> Iterator[tuple[subprocess.Popen[str], Trial]]:
        """Start a trial with the options that the mock needs, and run a cloud controller for its cluster."""
        for_mock = (
            f"--release={self._bed.directory}/web/release", f"--spec={self._bed.directory}/spec.json",
            f"--image={ACCOUNT}/{IMAGE_NAME}", "--networking=kubenet", f"--network-cidr={VPC_CIDR}",
            f"--control-plane-size={INSTANCE_TYPE}", f"--node-size={INSTANCE_TYPE}", f"--channel={WEB}/channel",
            f"--kubernetes-version={self._kops.kubernetes_versions[0]}",
        )  # fmt: skip
        earlier = set(self._reports.glob("*"))
        with self.running_script(*for_mock, *options) as process:
            (directory,) = eventually(lambda: set(self._reports.glob("*")) - earlier, within=180, what="the trial")
            trial = Trial(account=ACCOUNT, region=REGION, name=directory.name)
            with run_periodically(self._create_cloud_controller(trial), seconds=2):
                yield process, trial

    def report_file(self, trial: Trial, name: str = "report.md") -> Path:
        return self._reports / trial.name / name

    def assert_account_is_unchanged(self) -> None:
        assert self._list_account() == self._before
        assert self._kubeconfig.read_text() == OWN_KUBECONFIG
        assert self.region.account.denied == []

    def _create_cloud_controller(self, trial: Trial) -> Callable[[], None]:
        controllers: list[CloudController] = []

        def reconcile() -> None:
            if not controllers and self.region.account.instances():
                with suppress(ClientError):  # kops has not written the CA yet, or has already deleted it.
                    key = f"{trial.cluster}/pki/private/kubernetes-ca/keyset.yaml"
                    keyset = self.region.client("s3").get_object(Bucket=trial.state_bucket, Key=key)["Body"].read()
                    credentials = self._bed.directory / trial.name
                    write_administrator(credentials, Keyset.parse(keyset, where=key), datetime.now(UTC))
                    api = KubernetesApi(self.region.load_balancer_address(), credentials)
                    controllers.append(CloudController(api, self.region.account, self._bed.network))
            for controller in controllers:
                controller.reconcile()

        return reconcile

    def _list_account(self) -> dict[str, list[str]]:
        account = self.region.account
        client = self.region.client
        ec2 = account.ec2
        elb = account.elb
        found = {
            "objects": [item["Key"] + item["ETag"] for item in client("s3").list_objects(Bucket=BUCKET)["Contents"]],
            "buckets": [item["Name"] for item in client("s3").list_buckets()["Buckets"]],
            "roles": [item["RoleName"] for item in client("iam").list_roles()["Roles"]],
            "profiles": [item["Arn"] for item in client("iam").list_instance_profiles()["InstanceProfiles"]],
            "queues": client("sqs").list_queues().get("QueueUrls", ()),
            "rules": [item["Name"] for item in client("events").list_rules()["Rules"]],
            "instances": [instance.id for instance in account.instances()],
            "groups": account.autoscaling.autoscaling_groups,
            "load balancing": [*elb.load_balancers, *elb.target_groups],
            "EC2": [*ec2.volumes, *ec2.vpcs, *ec2.internet_gateways, *ec2.dhcp_options_sets, *ec2.launch_templates],
        }
        return {kind: sorted(names) for kind, names in found.items()}


@pytest.fixture
def owner(executable: Path) -> Iterator[Owner]:
    with Bed("aws") as bed:
        region = Region(bed)
        kops = UpstreamInstallation(bed, region, executable)
        kops.publish_agents("release", (executable / "nodeup").read_bytes())
        with region.running():
            yield Owner(bed, region, kops)


def test_trial_passes_every_step_and_leaves_nothing(owner: Owner) -> None:
    with owner.running_trial() as (process, trial):
        exit_code = process.wait()

    report = owner.report_file(trial).read_text()
    print(report)
    assert exit_code == 0, owner.report_file(trial, "commands.log").read_text()[-20000:]
    assert "| replace the control-plane machine | passed |" in report
    assert IMAGE_NAME in report
    (resources,) = re.findall(r"- resources: .*", report)
    assert [kind for kind in KINDS if f" {kind} " not in resources] == [], "the inventory must find every kind"
    owner.assert_account_is_unchanged()
    directory = owner.report_file(trial).parent
    assert len(list(directory.glob("nodeup-*.tar.gz"))) == len(list(directory.glob("etcd-manager-*.tar.gz"))) == 2
    for secret in ("PRIVATE KEY-----", *(key.secret for key in owner.region.account.keys.values())):
        assert [name for name, content in read_files(directory) if secret.encode() in content] == []


def test_private_release_boots_in_account_that_blocks_public_access_and_sigterm_cleans_up(owner: Owner) -> None:
    owner.region.endpoint.public_access.account_blocks = True
    with owner.running_trial() as (process, trial):
        assert process.wait() == 1
    assert "use --private-release" in owner.report_file(trial).read_text()
    owner.assert_account_is_unchanged()

    with owner.running_trial("--private-release") as (process, trial):
        log = owner.report_file(trial, "commands.log")
        eventually(
            lambda: process.poll() is not None or (log.exists() and "backup-now" in log.read_text()),
            within=1800,
            what="a validated cluster",
            every=1,
        )
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 130

    assert "| validate the cluster | passed |" in owner.report_file(trial).read_text()
    owner.assert_account_is_unchanged()


def test_clean_up_deletes_the_cluster_of_a_killed_trial(owner: Owner) -> None:
    with owner.running_trial() as (process, trial):
        eventually(lambda: len(owner.region.hypervisor.machines) == 2, within=900, what="two machines", every=1)
        log = owner.report_file(trial, "commands.log")
        eventually(lambda: "kops validate cluster --wait" in log.read_text(), within=300, what="the validation")
        process.kill()

    with owner.running_script(f"--clean-up={trial.id}") as process:
        assert process.wait() == 0

    owner.assert_account_is_unchanged()


def read_files(directory: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each file in a report, including those in its archives."""
    for path in directory.iterdir():
        if path.name.endswith(".tar.gz"):
            with tarfile.open(path) as archive:
                yield from ((entry.name, archive.extractfile(entry).read()) for entry in archive if entry.isfile())
        else:
            yield path.name, path.read_bytes()
