"""Switch the profile and roll back on real systemd. Units are removed and restored, and etcd keeps its data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.control_plane_node import UNITS, WITH_CREDENTIALS, ControlPlaneNode, etcdctl, nodeup
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine

pytestmark = pytest.mark.machine

POD = "/etc/kubernetes/manifests/etcd-main-control-plane-main.manifest"


@pytest.fixture
def light(executable: Path) -> Iterator[ControlPlaneNode]:
    with Bed("back") as bed:
        yield ControlPlaneNode(bed, executable)


def run_nodeup_unchecked(machine: Machine, command: str) -> tuple[int, str]:
    result = machine.run(f"{WITH_CREDENTIALS}/opt/kops/bin/nodeup {command} 2>&1", check=False, timeout=120)
    return result.returncode, result.stdout


def list_unit_states(machine: Machine) -> list[str]:
    return machine.run(f"systemctl is-active {' '.join(UNITS)}", check=False).stdout.split()


def test_profile_change_removes_agents_and_rollback_restores_them(light: ControlPlaneNode) -> None:
    machine = light.machine
    light.boot()
    light.wait_until_running()
    etcdctl(machine, "main", "put /kept yes")
    assert "kubelet.service" in machine.run("ls /var/lib/node-agents/nodeup/units").stdout

    nodeup(machine, "apply --profile kops")

    assert list_unit_states(machine) == ["inactive"] * 3
    assert machine.run("systemctl is-enabled protokube.service", check=False).stdout.strip() in {"not-found", ""}
    assert machine.run("systemctl list-units --failed --no-legend").stdout.strip() == ""
    assert machine.run(f"test -s {POD} && ! test -e /etc/node-agents/protokube.yaml", check=False).returncode == 0
    assert nodeup(machine, "plan --profile kops").splitlines()[-1].startswith("0 changes, 0 restarts")

    code, preview = run_nodeup_unchecked(machine, "rollback")
    assert code == 2, preview
    assert "+ unit protokube.service" in preview
    assert run_nodeup_unchecked(machine, "rollback --yes --hold")[0] == 0

    for unit in UNITS:
        machine.wait_active(unit, 90)
    light.wait_for_etcd("main")
    assert etcdctl(machine, "main", "get /kept --print-value-only")[1].strip() == "yes"
    assert machine.run(f"test -e {POD}", check=False).returncode == 1
    code, output = run_nodeup_unchecked(machine, "apply --conf /opt/kops/conf/kube_env.yaml")
    assert code == 4, output
    assert "/etc/node-agents/nodeup-hold" in output

    nodeup(machine, "apply --lift-hold")
    nodeup(machine, "verify")
