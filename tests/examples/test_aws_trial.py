"""The names, report and clean-up of `examples/aws_trial.py`, on moto. tests/aws/test_trial.py runs whole trials."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import boto3
import pytest
from moto import mock_aws
from moto.server import ThreadedMotoServer

from agents.errors import SpecError
from examples.aws_trial_kit.buckets import Buckets
from examples.aws_trial_kit.clean_up import clean_up
from examples.aws_trial_kit.diagnostics import _save_node_archives
from examples.aws_trial_kit.programs import Programs
from examples.aws_trial_kit.report import Report
from examples.aws_trial_kit.trial import Trial
from tests.fakes.clock import FakeClock
from tests.machines.harness.shell import eventually
from tests.support.transcripts import check_transcript

pytestmark = pytest.mark.extended

SCRIPT = Path(__file__).resolve().parents[2] / "examples/aws_trial.py"
TRIAL = Trial(account="123456789012", region="eu-west-1", name="trial-0123456789ab")
OTHER = Trial(account="123456789012", region="eu-west-1", name="trial-0123456789ac")


@pytest.fixture
def session():
    with mock_aws():
        yield boto3.Session(region_name=TRIAL.region)


def run_clean_up(session, directory):
    """Clean up with a kops that always fails. Return whether nothing is left, and the failures by step."""
    write_program(directory / "kops", "echo throttled; exit 1")
    report = Report(directory)
    is_clean = clean_up(TRIAL, session, Programs({"PATH": str(directory)}, report), report, ImpatientClock())
    return is_clean, {step.title: step.failure for step in report.steps if step.failure}


class ImpatientClock(FakeClock):
    """Reaches every deadline after one retry."""

    def sleep(self, duration):
        self.advance(100 * duration)


def write_program(path, script):
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def create_volume(session, trial):
    tags = [{"ResourceType": "volume", "Tags": [{"Key": "KubernetesCluster", "Value": trial.cluster}]}]
    return session.client("ec2").create_volume(AvailabilityZone="eu-west-1a", Size=1, TagSpecifications=tags)[
        "VolumeId"
    ]


def test_id_identifies_the_trial():
    assert Trial.parse(TRIAL.id) == TRIAL


@pytest.mark.parametrize("name", ["prod.example.com", "trial-", "trial-0123456789ab.k8s.local", "trial-0123456789ab\n"])
def test_id_cannot_name_another_cluster(name):
    with pytest.raises(SpecError, match="invalid trial ID"):
        Trial.parse(f"123456789012/eu-west-1/{name}")


def test_environment_keeps_aws_credentials_but_no_setting_of_the_users_clusters():
    names = ("KOPS_STATE_STORE", "KOPS_CLUSTER_NAME", "KOPS_BASE_URL", "KUBECONFIG", "S3_ENDPOINT", "AWS_REGION")

    environment = TRIAL.build_environment(dict.fromkeys((*names, "AWS_PROFILE"), "own"), Path("/scratch"))

    assert [name for name, value in environment.items() if value == "own"] == ["AWS_PROFILE"]


def test_kubectl_cannot_fall_back_to_another_cluster(tmp_path):
    write_program(tmp_path / "kubectl", 'echo "$@"')
    programs = Programs(TRIAL.build_environment({"PATH": str(tmp_path)}, tmp_path), Report(tmp_path))

    assert programs.run("kubectl", "get", "nodes") == f"get nodes --context={TRIAL.cluster}\n"


def test_report_shows_a_failure_without_secrets(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wJalrXUtnFEMI0K7MDENG")
    report = Report(tmp_path)
    programs = Programs(os.environ, report)

    assert report.run_step("first", lambda: programs.run("true"))
    assert not report.run_step("second", lambda: programs.run("sh", "-c", "echo denied $AWS_SECRET_ACCESS_KEY; exit 3"))

    text = report.write().read_text()
    assert text.startswith("# AWS trial: FAILED")
    assert "| first | passed |" in text
    assert "exited with 3:\ndenied [redacted]" in text
    assert "denied [redacted]" in (tmp_path / "commands.log").read_text()


def test_clean_up_deletes_all_versions_and_nothing_of_another_trial(session, tmp_path):
    s3 = session.client("s3")
    for trial in (TRIAL, OTHER):
        Buckets(session, trial).create()
        for _ in range(2):
            s3.put_object(Bucket=trial.state_bucket, Key=f"{trial.cluster}/config", Body=b"spec")
        s3.delete_object(Bucket=trial.state_bucket, Key=f"{trial.cluster}/config")
    create_volume(session, OTHER)

    assert run_clean_up(session, tmp_path) == (True, {})

    assert {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]} == {OTHER.state_bucket, OTHER.release_bucket}
    assert len(s3.list_object_versions(Bucket=OTHER.state_bucket)["Versions"]) == 2


def test_clean_up_reports_leftovers_and_keeps_the_state_store_for_another_attempt(session, tmp_path):
    buckets = Buckets(session, TRIAL)
    buckets.create()
    session.client("s3").put_object(Bucket=TRIAL.state_bucket, Key=f"{TRIAL.cluster}/config", Body=b"spec")
    volume = create_volume(session, TRIAL)

    is_clean, failures = run_clean_up(session, tmp_path)

    assert not is_clean
    assert "throttled" in failures["delete the cluster"]
    assert f"volume {volume}, bucket {TRIAL.state_bucket}" in failures["check that nothing is left"]
    assert buckets.list_existing() == [TRIAL.state_bucket]


class Workstation:
    """Runs the script against a moto server, with a kops that hangs when it creates the cluster."""

    def __init__(self, directory, endpoint):
        self.directory = directory
        self._environment = {
            "PATH": f"{directory}:/usr/bin:/bin", "HOME": str(directory), "AWS_ENDPOINT_URL": endpoint,
            "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": TRIAL.region,
        }  # fmt: skip
        self.s3 = boto3.client(
            "s3", TRIAL.region, endpoint_url=endpoint, aws_access_key_id="test", aws_secret_access_key="test"
        )
        write_program(
            directory / "kops", 'test $1 = version && exec echo 1.37.0\necho $$ > "$HOME/pid"; exec sleep 300'
        )
        write_program(directory / "kubectl", "exit 1")
        (directory / "release/linux/amd64").mkdir(parents=True)
        (directory / "release/linux/amd64/nodeup.sha256").write_text("0" * 64)

    def start(self, *options):
        return subprocess.Popen(
            (sys.executable, SCRIPT, *options), cwd=self.directory, env=self._environment, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip

    def run(self, *options):
        with self.start(*options) as process:
            return process.communicate(timeout=120)[0], process.returncode


@pytest.fixture
def workstation(tmp_path):
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    workstation = Workstation(tmp_path, f"http://127.0.0.1:{server.get_host_and_port()[1]}")
    with closing(workstation.s3):
        yield workstation
    server.stop()


@pytest.mark.slow
@pytest.mark.transcript
def test_nothing_is_created_without_confirmation(workstation):
    # All of moto's servers in a process share their buckets.
    before = workstation.s3.list_buckets()["Buckets"]

    output, exit_code = workstation.run("--release=release")

    assert exit_code != 0
    assert "in the account 123456789012, zone eu-west-1a" in output
    assert "nothing was changed" in output
    assert workstation.s3.list_buckets()["Buckets"] == before
    check_transcript(
        "aws-trial",
        (f"{sys.executable} {SCRIPT} --release=release", output.partition("error:")[0]),
        replace={sys.executable: ".venv/bin/python", SCRIPT: "examples/aws_trial.py"},
        varies=[r"trial-\w+"],
    )


@pytest.mark.slow
def test_clean_up_refuses_credentials_of_another_account(workstation):
    output, exit_code = workstation.run("--yes", f"--clean-up=999999999999/eu-west-1/{TRIAL.name}")

    assert exit_code != 0
    assert "the credentials are for 123456789012" in output


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_stops_kops_and_cleans_up_despite_more_signals_and_closed_output(workstation, number):
    pid_file = workstation.directory / "pid"
    before = workstation.s3.list_buckets()["Buckets"]
    with workstation.start("--yes", "--release=release", "--private-release") as process:
        kops = eventually(lambda: pid_file.exists() and pid_file.read_text().strip(), within=120, what="kops to start")
        assert len(workstation.s3.list_buckets()["Buckets"]) == len(before) + 2
        process.stdout.close()
        process.send_signal(number)
        eventually(lambda: not Path("/proc", kops).exists(), within=60, what="kops to stop")
        process.send_signal(number)
        assert process.wait(120) != 0

    assert workstation.s3.list_buckets()["Buckets"] == before
    (report,) = workstation.directory.glob("build/*/report.md")
    assert "| create the cluster | FAILED |" in report.read_text()
    assert "| check that nothing is left | passed |" in report.read_text()


def test_support_archive_is_not_requested_from_the_node_of_a_terminated_machine(tmp_path: Path) -> None:
    status = {"images": [{"names": ["registry.k8s.io/pause:3.10.1"]}]}
    nodes = [{"metadata": {"name": name}, "status": status} for name in ("i-running", "i-terminated")]
    programs = SimpleNamespace(get=lambda *_: {"items": nodes}, run=lambda *_, **__: "")
    inventory = SimpleNamespace(list_ids=lambda _: ["i-running"])

    _save_node_archives(inventory, programs, SimpleNamespace(directory=tmp_path))

    assert [path.name for path in tmp_path.iterdir()] == ["nodeup-i-running.tar.gz"]
