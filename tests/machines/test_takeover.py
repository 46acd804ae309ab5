"""Take over a control plane node from the upstream agents and hand it back, on real systemd.

etcd must keep its members, its volume and its keys.

A systemd service imitates upstream's pod. It has its own root directory, with the machine at /rootfs. In it, a program
with upstream etcd-manager's name and arguments runs a real etcd from the volume, and restarts it if it exits. The
volume is mounted at upstream's mount point. A stub kubelet runs the pod while its manifest exists, and stops it 20 s
after the manifest is removed.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.control_plane_node import ControlPlaneNode, etcdctl, nodeup
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import eventually
from tests.machines.takeover import (
    NATIVE_MOUNT_POINT,
    POD,
    UPSTREAM_MOUNT_POINT,
    hand_over_to_upstream_pod,
    list_main_etcd_processes,
    list_test_keys,
    read_etcd_ids,
)

pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture
def light(executable: Path) -> Iterator[ControlPlaneNode]:
    with Bed("takeover") as bed:
        yield ControlPlaneNode(bed, executable)


def test_migration_from_upstream_and_back_keeps_etcd_member_and_data(light: ControlPlaneNode) -> None:
    machine = light.machine
    light.boot()
    light.wait_until_running()
    etcdctl(machine, "main", "put /kept/native yes")
    before = read_etcd_ids(machine)
    hand_over_to_upstream_pod(machine)
    light.wait_for_etcd("main")
    etcdctl(machine, "main", "put /kept/kops yes")
    assert read_etcd_ids(machine) == before

    nodeup(machine, "apply")

    assert machine.run(f"test -e {POD}", check=False).returncode == 1
    eventually(
        lambda: "the previous manager is gone" in machine.run("journalctl -u etcd-manager@main --no-pager").stdout,
        within=60,
        what="upstream etcd-manager to exit",
    )
    journal = machine.run("journalctl -u etcd-manager@main --no-pager").stdout
    print(
        "\n" + "\n".join(line for line in journal.splitlines() if "waiting for" in line or "previous manager" in line)
    )
    assert "waiting for waits-for-former-owner: " in journal
    assert "/ko-app/etcd-manager" in journal
    light.wait_for_etcd("main")
    assert machine.run("systemctl is-active stand-in-pod", check=False).stdout.strip() == "inactive"
    assert read_etcd_ids(machine) == before
    assert list_test_keys(machine) == ["/kept/kops", "/kept/native"]
    assert len(list_main_etcd_processes(machine)) == 1
    assert machine.run("findmnt -rno TARGET /dev/vdb").stdout.split() == [UPSTREAM_MOUNT_POINT]
    assert (
        json.loads(machine.run("cat /run/node-agents/volumes/main.json").stdout)["mountPoint"] == UPSTREAM_MOUNT_POINT
    )
    nodeup(machine, "verify")
    assert "0 changes" in nodeup(machine, "apply")

    # After a reboot, the volume is at protokube's mount point and etcd is still the same member.
    machine.run("systemctl disable --now stand-in-kubelet", check=False)
    machine.reboot()
    light.wait_until_running()
    assert machine.run("findmnt -rno TARGET /dev/vdb").stdout.split() == [NATIVE_MOUNT_POINT]
    assert (read_etcd_ids(machine), list_test_keys(machine)) == (before, ["/kept/kops", "/kept/native"])

    # Hand the node back to upstream again, following docs/getting-started/migration.md.
    hand_over_to_upstream_pod(machine)
    light.wait_for_etcd("main")
    assert (read_etcd_ids(machine), list_test_keys(machine)) == (before, ["/kept/kops", "/kept/native"])


def test_migration_from_upstream_resumes_after_power_cut(light: ControlPlaneNode) -> None:
    machine = light.machine
    light.boot()
    light.wait_until_running()
    before = read_etcd_ids(machine)
    hand_over_to_upstream_pod(machine)
    light.wait_for_etcd("main")
    etcdctl(machine, "main", "put /kept/kops yes")

    machine.run("systemctl restart --no-block kops-configuration")
    eventually(
        lambda: "waits-for-former-owner" in machine.run("journalctl -u etcd-manager@main -b --no-pager").stdout,
        within=180,
        what="the new etcd-manager to wait for upstream to release the data",
    )
    machine.power_cut()
    machine.start()

    light.wait_until_running()
    assert (read_etcd_ids(machine), list_test_keys(machine)) == (before, ["/kept/kops"])
    assert machine.run(f"test -e {POD}", check=False).returncode == 1
    nodeup(machine, "verify")
