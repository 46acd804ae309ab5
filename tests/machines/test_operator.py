"""Tests of nodeup's operator commands on a control plane machine: healthy, with one fault, and after a reboot.

All tests share one machine, so each test must restore its state.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.pki.issue import CertificateRequest, CertificateUsage, issue_certificate
from agents.pki.keypair import Keypair
from agents.secret import Secret
from tests.machines.control_plane_node import ControlPlaneNode
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.site import CLUSTER, S3_ENVIRONMENT

pytestmark = [pytest.mark.machine, pytest.mark.slow]

NODEUP = "/opt/kops/bin/nodeup"
#: Doctor findings that are expected on the test bed: no API server, time server or registry, and a shared kernel.
EXPECTED_FINDINGS = {"ND033", "ND011", "ND045", "ND056"}
SRV = "/srv/kubernetes"


@pytest.fixture(scope="module")
def light(executable: Path) -> Iterator[ControlPlaneNode]:
    with Bed("operator") as bed:
        light = ControlPlaneNode(bed, executable)
        light.boot()
        light.wait_until_running()
        yield light


@pytest.fixture
def machine(light: ControlPlaneNode) -> Machine:
    return light.machine


def nodeup(machine: Machine, words: str, code: int = 0) -> str:
    """Run nodeup as root with an empty environment, and return stdout followed by stderr."""
    result = machine.run(f"cd /root; {NODEUP} {words}", check=False, timeout=120)
    assert result.returncode == code, f"{words}: exit {result.returncode}\n{result.stdout}\n{result.stderr}"
    # The containerd stub cannot list containers, which nodeup logs.
    return result.stdout + re.sub(r"(?m)^.* INFO .* request ListContainers .*\n", "", result.stderr)


def run_doctor(machine: Machine) -> dict[str, tuple[str, str]]:
    """Return the (message, evidence) of each doctor finding, by rule."""
    document = json.loads(nodeup(machine, "doctor --json", code=2))
    # The test bed's kubectl is a stub, and without a boot configuration the cloud provider is unknown.
    assert {item["what"] for item in document["unseen"]} <= {"services.conditions", "cloud.cloud"}
    return {item["rule"]: (item["message"], item["evidence"]) for item in document["items"]}


def test_boot_console_shows_one_line_per_phase_and_timings(machine: Machine) -> None:
    output = [line for line in machine.console().splitlines() if "nodeup: " in line]

    print("\n".join(["", *output]))
    assert len(output) == 3
    assert "attempt 1: load" in output[0]
    assert re.search(r"attempt 1: apply \d+ steps for control-plane-main of first\.example\.com", output[1])
    assert re.search(
        r"done: \d+ changes, \d+ unchanged in [\d.]+ s; load [\d.]+ s, apply [\d.]+ s; slowest: ", output[2]
    )
    assert max(map(len, output)) < 240
    assert not re.search(r"(INFO|WARNING|ERROR) +(nodeup|agents)|Traceback", machine.console()), (
        "log records must go to the journal, not the console"
    )


def test_status_command_shows_finished_run_with_time_per_phase_and_unit(machine: Machine) -> None:
    text = nodeup(machine, "status")
    document = json.loads(nodeup(machine, "status --json"))

    assert re.match(r"cp-a  done  attempt 1  took \d+", text)
    assert re.search(r"^  apply +■+ +[\d.]+ s$", text, re.MULTILINE)
    assert re.search(r"^  unit:kubelet.service +■+ +[\d.]+ s  1 step, 1 changed$", text, re.MULTILINE)
    assert (document["state"], document["isOfEarlierBoot"], document["waiting"]) == ("done", False, [])


def test_doctor_reports_only_expected_findings_on_healthy_machine(machine: Machine) -> None:
    assert set(run_doctor(machine)) == EXPECTED_FINDINGS


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFault:
    """A way to break and repair a machine, and the finding that doctor must report."""

    rule: str
    says: str
    evidence: str
    do: str
    undo: str


FAULTS = {
    "containerd is stopped": MachineFault(
        rule="ND072",
        says="containerd.service is not running",
        evidence="inactive/dead",
        do="systemctl stop containerd",
        undo="systemctl start containerd",
    ),
    "a file system is full": MachineFault(
        rule="ND002",
        says="/var/cache/nodeup is full: writes to it will fail",
        evidence="0B of 1.0M left",
        do=(
            "mount -t tmpfs -o size=1m tmpfs /var/cache/nodeup; dd if=/dev/zero of=/var/cache/nodeup/f bs=64k "
            "2>/dev/null; true"
        ),
        undo="umount /var/cache/nodeup",
    ),
    "a file system is read-only": MachineFault(
        rule="ND001",
        says="/var/cache/nodeup is not writable",
        evidence="/var/cache/nodeup is ro",
        do="mount -t tmpfs -o ro tmpfs /var/cache/nodeup",
        undo="umount /var/cache/nodeup",
    ),
    "a placeholder is in /etc/hosts": MachineFault(
        rule="ND031",
        says="/etc/hosts has the placeholder address for api.example.net",
        evidence="203.0.113.123 api.example.net",
        do="cp -a /etc/hosts /root/hosts; echo 203.0.113.123 api.example.net >> /etc/hosts",
        undo="cat /root/hosts > /etc/hosts",
    ),
    "a package is half configured": MachineFault(
        rule="ND051",
        says="packages",
        evidence="hostname",
        do="cd /var/lib/dpkg; cp -a status /root/dpkg; "
        "sed -i '/^Package: hostname$/,/^$/s/^Status: .*/Status: install ok half-configured/' status",
        undo="cat /root/dpkg > /var/lib/dpkg/status",
    ),
    "a hold file exists": MachineFault(
        rule="ND023",
        says="nodeup is on hold",
        evidence="INC-7",
        do="echo INC-7 > /etc/node-agents/nodeup-hold",
        undo="rm /etc/node-agents/nodeup-hold",
    ),
    "an action was interrupted": MachineFault(
        rule="ND024",
        says="1 operation was started by nodeup but not recorded as finished",
        evidence="file:/etc/x: command",
        do="""echo '{"resource": "file:/etc/x", "what": "command"}' > /var/lib/node-agents/nodeup/journal/x.json""",
        undo="rm /var/lib/node-agents/nodeup/journal/x.json",
    ),
    "the boot configuration is gone": MachineFault(
        rule="ND020",
        says="boot configuration",
        evidence="/opt/kops/conf/kube_env.yaml",
        do="mv /opt/kops/conf/kube_env.yaml /root/",
        undo="mv /root/kube_env.yaml /opt/kops/conf/",
    ),
}


@pytest.mark.parametrize("how", FAULTS)
def test_doctor_reports_each_fault_with_evidence(machine: Machine, how: str) -> None:
    broken = FAULTS[how]
    machine.run(broken.do)
    try:
        found = run_doctor(machine)
    finally:
        machine.run(broken.undo)

    assert broken.rule in found, found
    message, evidence = found[broken.rule]
    assert broken.says in message
    assert broken.evidence in evidence
    print(f"\n{how}: {sorted(set(found) - EXPECTED_FINDINGS)}: {message} ({evidence})")


def test_expired_certificate_is_detected_and_renewed_with_one_restart(machine: Machine) -> None:
    path = f"{SRV}/kubelet-server.crt"
    machine.run(f"cp -a {path} /root/kubelet-server.crt")
    ca = f"{SRV}/kube-controller-manager/ca"
    signer = Keypair(
        certificate_pem=machine.run(f"cat {ca}.crt").stdout.encode(),
        key=Secret(machine.run(f"cat {ca}.key").stdout.encode()),
    )
    key = Secret(machine.run(f"cat {SRV}/kubelet-server.key").stdout.encode())
    now = datetime.now(UTC)
    request = CertificateRequest(common_name="cp-a", alternate_names=("cp-a",), usage=CertificateUsage.SERVER)
    expired = issue_certificate(
        request, signer=signer, key=key, not_before=now - timedelta(days=9), not_after=now - timedelta(days=1)
    )
    machine.run(f"cat > {path} <<'END'\n{expired.decode()}END")

    found = run_doctor(machine)
    listed = nodeup(machine, "certs", code=2)
    plan = nodeup(machine, "certs renew", code=2)
    before = count_unit_starts(machine)
    renewed = nodeup(machine, "certs renew --yes")

    assert set(found) - EXPECTED_FINDINGS == {"ND061"}
    assert path in found["ND061"][0] + found["ND061"][1]
    assert re.search(rf"^expired +kubelet-server +{path} +", listed, re.MULTILINE)
    assert plan.splitlines() == [
        "~ certificate kubelet-server: reissue with a new key",
        f"~ file {path}",
        "↻ kubelet.service restart",
        "nothing was changed; add --yes to renew",
    ]
    assert re.search(rf"^ok +kubelet-server +{path} +", renewed, re.MULTILINE)
    after = count_unit_starts(machine)
    assert {unit: after[unit] - before[unit] for unit in after} == {
        "kubelet": 1,
        "containerd": 0,
        "protokube": 0,
        "etcd-manager@main": 0,
    }
    assert "0 changes" in nodeup(machine, "apply")
    assert set(run_doctor(machine)) == EXPECTED_FINDINGS


def count_unit_starts(machine: Machine) -> dict[str, int]:
    """Return the number of times that each managed unit was started."""
    units = ("kubelet", "containerd", "protokube", "etcd-manager@main")
    return {
        unit: int(machine.run(f"journalctl -u {unit} -o cat --no-pager | grep -c ^Started || true").stdout)
        for unit in units
    }


def test_certs_command_lists_all_certificates_as_ok_with_their_consumers(machine: Machine) -> None:
    text = nodeup(machine, "certs")

    states = [line.split()[0] for line in text.splitlines()[1:]]
    assert len(states) > 12
    assert set(states) == {"ok"}
    assert re.search(r"kubelet +/var/lib/kubelet/kubeconfig .* kubelet\.service$", text, re.MULTILINE)
    assert re.search(r"master +/srv/kubernetes/kube-apiserver/server\.crt .* pod kube-apiserver$", text, re.MULTILINE)
    assert "all certificates are ok" in nodeup(machine, "certs renew")


def test_explain_command_shows_origin_of_a_file_a_flag_and_a_kubelet_setting(machine: Machine) -> None:
    file = nodeup(machine, "explain /etc/containerd/config.toml")
    flag = nodeup(machine, "explain kube-apiserver --service-cluster-ip-range")
    field = nodeup(machine, "explain kubelet.config.clusterDNS")

    assert file.startswith("file:/etc/containerd/config.toml  planned by ContainerdBuilder\n")
    assert "kubelet.service waits for it" in file
    assert "pause:3.10.1" in file
    assert "None" not in file
    assert "← APIServerConfig.KubeAPIServer.serviceClusterIPRange" in flag
    assert "kubelet recreates the pod" in flag
    assert "← KubeletConfig.clusterDNS = 100.64.0.10" in field
    assert "kubelet.service is restarted" in field


def test_support_bundle_is_complete_and_redacts_secrets_in_logs(machine: Machine) -> None:
    ca_key = machine.run(f"cat {SRV}/kube-controller-manager/ca.key").stdout
    token = machine.run(f"cut -d, -f1 {SRV}/kube-apiserver/known_tokens.csv | head -1").stdout.strip()
    secrets = (S3_ENVIRONMENT["S3_SECRET_ACCESS_KEY"], token, ca_key.splitlines()[3])
    assert all(len(secret) > 8 for secret in secrets)
    log_path = "/var/log/cloud-init-output.log"
    machine.run(f"cp -a {log_path} /root/log; cat >> {log_path} <<'END'\n" + "\n".join([*secrets, ca_key]) + "\nEND")
    machine.run(f"base64 -w0 {SRV}/kube-controller-manager/ca.key >> {log_path}")
    try:
        output = nodeup(machine, "support --out /root/support.tar.gz")
    finally:
        machine.run(f"cat /root/log > {log_path}")

    names = machine.run(
        "rm -rf /root/s; mkdir /root/s; tar xvzf /root/support.tar.gz -C /root/s --strip-components 1"
    ).stdout.split()
    print(f"\n{output}")
    assert machine.run("stat -c %a /root/support.tar.gz").stdout.strip() == "600"
    assert len(names) > 50
    assert machine.run("cat /root/s/plan.txt").stdout == "0 changes, 0 restarts, 0 downloads.\n"
    assert "nodeup: " not in machine.run("cat /root/s/status.txt").stdout
    assert (
        machine.run("grep -c . /root/s/journals/kubelet.log /root/s/journals/etcd-manager@main.log").stdout.count(":0")
        == 0
    )
    assert "fetching nodeup" in machine.run(f"cat /root/s/files{log_path}").stdout
    for secret in secrets:
        assert machine.run(f"grep -rlF -- '{secret}' /root/s", check=False).stdout == ""
    encoded = machine.run(f"base64 -w0 {SRV}/kube-controller-manager/ca.key | cut -c80-140").stdout.strip()
    assert machine.run(f"grep -rlF -- '{encoded}' /root/s", check=False).stdout == ""
    assert "PRIVATE KEY" not in machine.run(f"cat /root/s/files{log_path}").stdout


def test_reset_is_refused_on_etcd_member_and_reset_plan_excludes_volumes(machine: Machine) -> None:
    plan = nodeup(machine, "reset", code=2)
    steps = [line for line in plan.splitlines() if re.match(r" *\d+ ", line)]

    assert steps[0].endswith("stop     kops-configuration.service"), "otherwise the next boot would undo the reset"
    assert any(line.endswith("remove   /var/lib/kubelet") for line in steps)
    assert not [line for line in steps if "/mnt" in line or "vdb" in line]
    assert "! etcd events, main: the member on this machine will be stopped" in plan
    assert f"--yes requires --cluster {CLUSTER}" in nodeup(machine, "reset --yes", code=4)
    assert "hosts a member of the etcd cluster events, main; nothing was changed" in nodeup(
        machine, f"reset --yes --cluster {CLUSTER}", code=4
    )
    assert "0 changes" in nodeup(machine, "plan")


def test_status_and_doctor_report_that_nodeup_has_not_run_since_reboot(light: ControlPlaneNode) -> None:
    machine = light.machine
    machine.run("systemctl disable kops-configuration.service")
    machine.reboot()
    machine.wait_for_boot()
    try:
        text = nodeup(machine, "status", code=2)
        found = run_doctor(machine)
    finally:
        machine.run("systemctl enable --now kops-configuration.service", check=False)
    light.wait_until_running()

    assert "this status is from an earlier boot: nodeup has not run since the machine booted" in text
    assert found["ND071"][0] == "nodeup has not run since the machine booted"
    assert nodeup(machine, "status").startswith("cp-a  done")
    assert set(run_doctor(machine)) == EXPECTED_FINDINGS
