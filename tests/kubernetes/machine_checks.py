"""Checks that run the agents' diagnostic commands on a machine of a working cluster."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor

from tests.kubernetes import addons
from tests.machines.control_plane_node import certificates
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import HarnessError, eventually

#: Doctor findings that are expected on the test bed: no time server, a shared kernel, and slow, nearly full disks.
EXPECTED_FINDINGS = {"EM013", "EM073", "ND002", "ND003", "ND011", "ND056"}


def assert_diagnostics_are_clean(control_plane: Machine) -> None:
    """Wait until all addons are healthy and no doctor reports an unexpected finding."""

    def states() -> dict[str, str]:
        output = json.loads(control_plane.run("/opt/kops/bin/protokube addons --json").stdout)
        return {addon["name"]: addon["state"] for addon in output["items"]}

    # Pods may still be starting.
    eventually(lambda: states() == dict.fromkeys(addons.names(), "healthy"), within=240, what="healthy addons", every=2)
    commands = ("etcd-manager status", "etcd-manager doctor", "nodeup doctor", "protokube doctor")
    # A doctor waits before it confirms a finding, so the commands run together.
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda command: _wait_for_clean_report(control_plane, command), commands))


def issued_certificates(machine: Machine) -> dict[str, str]:
    """Return the digests of nodeup's certificates. Those in pod volumes belong to Kubernetes and are excluded."""
    return {
        path: digest for path, digest in certificates(machine).items() if not path.startswith("/var/lib/kubelet/pods/")
    }


def _wait_for_clean_report(machine: Machine, command: str) -> None:
    output = ""

    def has_only_expected_findings() -> bool:
        nonlocal output
        result = machine.run(f"bash -lc '{command}' 2>&1", check=False, timeout=240)
        output, findings = result.stdout, set(re.findall(r"\b[A-Z]{2}\d{3}\b", result.stdout))
        return findings <= EXPECTED_FINDINGS and result.returncode == (2 if findings else 0)

    try:
        # Findings caused by the cluster's startup clear quickly. Real problems persist.
        eventually(has_only_expected_findings, within=120, what="a clean report", every=5)
    except HarnessError:
        raise AssertionError(f"{command} reports:\n{output}") from None
