"""Tests that `nodeup reset` stops pod containers in a real containerd, on a node without crictl as kops builds it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.containerd_packages import download_containerd_packages
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually

pytestmark = [pytest.mark.machine, pytest.mark.slow]

CLUSTER = "demo.example.com"
CONF = "/opt/kops/conf/kube_env.yaml"
#: Stopping containerd must leave containers running, as with the unit that nodeup installs.
UNIT = "[Service]\nKillMode=process\n"
BOOT = f"""\
CloudProvider: metal
ClusterName: {CLUSTER}
ConfigBase: file:///nowhere
InstanceGroupName: nodes
InstanceGroupRole: Node
"""
RUNC = "/usr/local/sbin/runc-of-tests"
#: Starts two containers in kubelet-style cgroups, and one unrelated container. All use the machine's own binaries.
START = f"""\
mkdir /root/image && mount --bind / /root/image
run="run --detach --runc-binary {RUNC} --rootfs --cgroup"
for name in pause app; do
  ctr --namespace k8s.io $run /kubepods/burstable/pod1/$name /root/image $name /usr/bin/sleep infinity || exit 1
done
ctr --namespace other $run /other /root/image theirs /usr/bin/sleep infinity
"""
RUNNING = "pgrep -cx sleep"


@pytest.fixture
def machine(executable: Path) -> Iterator[Machine]:
    packages = download_containerd_packages()
    with Bed("containers") as bed:
        machine = bed.machine("node-a")
        machine.put("/opt/kops/bin/nodeup", (executable / "nodeup").read_bytes(), mode=0o755)
        machine.put(RUNC, (Path(__file__).parents[1] / "kubernetes/runc_without_limits.py").read_bytes(), mode=0o755)
        machine.put(CONF, BOOT)
        machine.put("/etc/systemd/system/containerd.service.d/process.conf", UNIT)
        for file in packages:
            machine.put(f"/root/debs/{file.name}", file.read_bytes())
        machine.boot(user_data="#!/bin/sh\ntrue\n")
        machine.wait_for_boot()
        machine.run("dpkg --install /root/debs/*.deb && systemctl start containerd", timeout=120)
        eventually(
            lambda: machine.run("ctr version", check=False).returncode == 0, within=30, what="containerd", every=0.2
        )
        machine.run(START)
        yield machine


def reset(machine: Machine, *, code: int = 0) -> list[dict[str, str]]:
    argv = f"/opt/kops/bin/nodeup reset --yes --cluster {CLUSTER} --conf {CONF} --json --keep-images"
    result = machine.run(argv, check=False, timeout=180)
    print(result.stdout, result.stderr)
    assert result.returncode == code, result.stderr
    steps: list[dict[str, str]] = json.loads(result.stdout)["items"]
    return steps


def test_reset_stops_pod_containers_and_keeps_other_containers(machine: Machine) -> None:
    assert machine.run(RUNNING).stdout.strip() == "3"

    steps = [step["step"] for step in reset(machine)]

    assert "remove   2 containers of pods" in steps
    assert machine.run(RUNNING).stdout.strip() == "1"
    assert machine.run("mount | grep -c k8s.io", check=False).stdout.strip() == "0"
    machine.run("systemctl start containerd")
    assert machine.run("ctr --namespace k8s.io containers ls --quiet").stdout == ""


def test_reset_kills_pod_processes_if_containerd_is_stopped(machine: Machine) -> None:
    machine.run("systemctl disable --now containerd")
    assert machine.run(RUNNING).stdout.strip() == "3"

    steps = [step["step"] for step in reset(machine)]

    assert any(step.startswith("kill ") for step in steps)
    assert machine.run(RUNNING).stdout.strip() == "1"
