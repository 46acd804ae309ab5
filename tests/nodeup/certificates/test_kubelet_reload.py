"""Tests for renewing kubelet's certificates without a restart."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path

import pytest
import yaml

from agents.pki.issue import CertificateRequest, issue_certificate
from agents.pki.keypair import generate_ec_key
from nodeup.certificates.kubelet_reload import find_reloading_kubelet, record_reloaded_certificates
from nodeup.engine.installed_certificates import build_certificate_finder
from nodeup.planners.context import Profile
from nodeup.planners.kubelet import plan_kubelet
from nodeup.planners.kubelet_reload import CLIENT_CERTIFICATE, RELOADING_KUBECONFIG
from nodeup.resources.content import FromResource
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.resources.unit import Unit
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.plan_context import file_text, plan_context
from tests.fakes.run_context import keypair, run_context, scratch
from tests.fakes.systemd import FakeSystemd

FLAGS = "/etc/sysconfig/kubelet"
SERVING = "/srv/kubernetes/kubelet-server.crt"
CA = "/srv/kubernetes/ca.crt"
NOW = FakeClock().now()
DAY = timedelta(days=1)


def plan_for(
    version: str = "1.36.0", kubelet: Mapping[str, object] | None = None, profile: Profile = Profile.NATIVE
) -> list[AnyResource]:
    return list(plan_kubelet(plan_context(config={"KubernetesVersion": version}, kubelet=kubelet, profile=profile)))


def issue(*, start: timedelta = -DAY, end: timedelta = DAY) -> bytes:
    request = CertificateRequest(common_name="kubelet")
    return issue_certificate(
        request, signer=keypair("1"), key=generate_ec_key(), not_before=NOW + start, not_after=NOW + end
    )


def start_kubelet(tmp_path: Path, files: Mapping[str, bytes]) -> tuple[FakeHost, Unit]:
    """Return a host on which nodeup has started the planned kubelet with these files."""
    plan = plan_for()
    (unit,) = (step for step in plan if isinstance(step, Unit) and step.name == "kubelet.service")
    defaults = {FLAGS: file_text(plan, FLAGS).encode(), CLIENT_CERTIFICATE: issue(), SERVING: issue(), CA: b"ca"}
    host = FakeHost({**defaults, **files}, scratch=scratch(tmp_path))
    FakeSystemd(host)
    unit.apply(host, run_context(host), None)
    return host, unit


def read_restart_reason(unit: Unit, host: FakeHost) -> str:
    actual = unit.read(host, run_context(host))
    assert actual is not None
    return actual.stale


def test_kubelet_1_36_reads_client_certificate_from_files() -> None:
    plan = plan_for()
    files = {step.path: step for step in plan if isinstance(step, File)}

    assert f"--kubeconfig={RELOADING_KUBECONFIG} " in file_text(plan, FLAGS)
    user = yaml.safe_load(file_text(plan, RELOADING_KUBECONFIG))["users"][0]["user"]
    assert {key: (files[path].content, files[path].mode) for key, path in user.items()} == {
        "client-certificate": (FromResource("bootstrap:client", "kubelet.cert"), 0o400),
        "client-key": (FromResource("bootstrap:client", "kubelet.key"), 0o400),
    }
    assert "/var/lib/kubelet/kubeconfig" in files


@pytest.mark.parametrize(
    "plan",
    [
        plan_for("1.35.9"),
        plan_for(profile=Profile.KOPS),
        plan_for(kubelet={"featureGates": {"ReloadKubeletServerCertificateFile": "false"}}),
        plan_for(kubelet={"featureGates": {"AllBeta": "false"}}),
        plan_for(kubelet={"rotateCertificates": True}),
        plan_for(kubelet={"kubeconfigPath": "/etc/own"}),
    ],
    ids=["1.35", "kops profile", "gate off", "beta gates off", "own rotation", "own kubeconfig"],
)
def test_kubelet_that_cannot_reload_certificates_is_not_switched_to_another_kubeconfig(plan: list[AnyResource]) -> None:
    assert RELOADING_KUBECONFIG not in repr(plan)


def test_kubelet_needs_restart_after_ca_change_but_not_after_certificate_renewal(tmp_path: Path) -> None:
    host, unit = start_kubelet(tmp_path, {})
    assert find_reloading_kubelet([unit], host, run_context(host)) == unit
    for path in (CLIENT_CERTIFICATE, SERVING, CA):
        host.write(path, issue())
    assert CLIENT_CERTIFICATE in read_restart_reason(unit, host)

    record_reloaded_certificates(unit, host, run_context(host))

    assert read_restart_reason(unit, host) == f"changed since it was started: {CA}"
    assert find_reloading_kubelet([unit], host, run_context(host)) is None


@pytest.mark.parametrize(
    "files",
    [
        {CLIENT_CERTIFICATE: issue(end=timedelta(minutes=5))},
        {CLIENT_CERTIFICATE: issue(start=timedelta(hours=1))},
        {CLIENT_CERTIFICATE: b"corrupt"},
        {FLAGS: b"DAEMON_ARGS=--kubeconfig=/var/lib/kubelet/kubeconfig"},
    ],
    ids=["expires before the reload", "not yet valid", "corrupt", "started with older flags"],
)
def test_kubelet_is_restarted_if_it_would_not_reload_certificates_in_time(
    tmp_path: Path, files: dict[str, bytes]
) -> None:
    host, unit = start_kubelet(tmp_path, files)

    assert find_reloading_kubelet([unit], host, run_context(host)) is None


def test_existing_client_certificate_is_reused_from_kubeconfig_written_by_upstream() -> None:
    user = {f"client-{part}-data": base64.b64encode(part.encode()).decode() for part in ("certificate", "key")}
    host = FakeHost({"/var/lib/kubelet/kubeconfig": yaml.safe_dump({"users": [{"user": user}]}).encode()})

    found = build_certificate_finder(host, plan_for())("bootstrap:client", "kubelet.cert", "kubelet.key")

    assert found is not None
    assert (found[0], found[1].reveal()) == (b"certificate", b"key")
