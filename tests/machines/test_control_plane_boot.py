"""Boot one control plane machine on real systemd, from user data to a verified backup.

The machine starts with only its user data and two blank disks. The state store is an S3 API on its network. etcd is
real, and the kubelet and containerd are stubs that are served as assets.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.machines.control_plane_node import (
    WITH_CREDENTIALS,
    ControlPlaneNode,
    certificates,
    etcdctl,
    list_complete_backups,
    nodeup,
)
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually
from tests.machines.harness.site import CLUSTER

#: In a fresh clone, the first test also builds the machines' root file system and the executable.
pytestmark = [pytest.mark.machine, pytest.mark.timeout(600)]


def assert_weekly_drill_runs_once(machine: Machine) -> None:
    """Check that the drill timers are on, that a drill restores a backup, and that a second drill is skipped."""
    for cluster in ("main", "events"):
        timer = f"etcd-manager-drill@{cluster}.timer"
        output = machine.run(f"systemctl is-active {timer}; systemctl is-enabled {timer}", check=False).stdout
        assert output.split() == ["active", "enabled"]
    for expected in ("restored and served by etcd 3.5.16", "skipping the drill: root@"):
        started = machine.run("date +@%s.%N").stdout.strip()
        exit_code = machine.run("systemctl start etcd-manager-drill@main.service", check=False, timeout=120).returncode
        journal = machine.run(
            f"journalctl -u etcd-manager-drill@main.service --since {started} -o cat --no-pager"
        ).stdout
        assert exit_code == 0, journal
        assert expected in journal


def assert_timer_is_installed_with_service(machine: Machine) -> None:
    """Check that nodeup installs a missing timer together with its service, on the first attempt.

    systemd does not start a timer whose service is missing. This affects hooks, and logrotate packages without units.
    """
    machine.run(
        "systemctl stop logrotate.timer && rm /lib/systemd/system/logrotate.{service,timer} && systemctl daemon-reload"
    )
    assert "attempt 2" not in nodeup(machine, "apply")
    machine.run("systemctl is-active logrotate.timer && systemctl start logrotate.service")


def assert_manager_restart_leaves_etcd_running(machine: Machine) -> None:
    listener = "ss -Hltnp 'sport = 4001' | grep -o 'pid=[0-9]*'"
    before = machine.run(listener).stdout
    machine.run("systemctl restart etcd-manager@main")
    assert machine.run(listener).stdout == before


def assert_etcd_stopped_before_volume_and_network(machine: Machine) -> None:
    """Check the order of events in the shutdown that ended the previous boot."""
    journal = machine.run("journalctl --boot=-1 -o cat --no-pager").stdout
    shutdown = journal.partition("stopping etcd because the machine is shutting down")[2]
    assert shutdown.count(") exited after ") == 2, journal[-6000:]
    after_etcd = shutdown.rpartition(") exited after ")[2]
    for event in (
        "Stopped target network-online.target",
        "Unmounted mnt-master\\x2dmain",
        "Unmounted mnt-master\\x2devents",
    ):
        assert event in after_etcd, shutdown


@pytest.fixture
def light(executable: Path) -> Iterator[ControlPlaneNode]:
    with Bed("light") as bed:
        yield ControlPlaneNode(bed, executable)


def test_control_plane_boots_from_user_data_and_survives_reboot(light: ControlPlaneNode) -> None:
    machine = light.machine
    started = time.monotonic()
    light.boot()
    light.wait_until_running()
    print(f"\nfrom power-on to both etcds healthy: {time.monotonic() - started:.1f} s")

    for device in ("/dev/vdb", "/dev/vdc"):
        filesystem, target = machine.run(f"findmnt -rn -o FSTYPE,TARGET {device}").stdout.split()[:2]
        assert filesystem == "ext4"
        assert json.loads(machine.run(f"cat {target}/.etcd-volume.json").stdout)["clusterName"] == CLUSTER

    machine.run(
        "test -s /var/lib/kubelet/kubelet.conf && test -s /etc/containerd/config.toml && test -x /usr/local/bin/kubelet"
    )
    assert machine.run("systemctl is-active containerd kubelet", check=False).stdout.split() == ["active", "active"]

    etcdctl(machine, "main", "put /first light")
    for cluster in ("main", "events"):
        eventually(partial(list_complete_backups, light, cluster), within=180, what=f"a backup of {cluster}", every=1)
    verified = machine.run(
        WITH_CREDENTIALS
        + (
            "/opt/kops/bin/etcd-manager verify-backup latest --backup-store "
            f"s3://kops-state/{CLUSTER}/backups/etcd/main 2>&1"
        ),
        check=False,
    )
    assert verified.returncode == 0, verified.stdout

    nodeup(machine, "verify")
    assert "0 changes" in nodeup(machine, "apply")
    assert_weekly_drill_runs_once(machine)
    assert_timer_is_installed_with_service(machine)

    before = certificates(machine)
    assert len(before) > 20
    assert_manager_restart_leaves_etcd_running(machine)
    machine.run("mkdir -p /var/log/journal && journalctl --flush")
    machine.reboot()
    light.wait_until_running()
    assert_etcd_stopped_before_volume_and_network(machine)
    assert certificates(machine) == before, "certificates must not be reissued unnecessarily"
    assert etcdctl(machine, "main", "get /first --print-value-only")[1].strip() == "light"


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
def test_control_plane_recovers_from_power_cut_during_first_apply(light: ControlPlaneNode, seed: int) -> None:
    light.boot()
    machine = light.machine
    eventually(lambda: machine.read("/etc/sysconfig/kops-configuration"), within=180, what="nodeup's own unit")
    # An apply takes a few seconds here, so the five seeds cut the power early, midway and late.
    time.sleep(random.Random(seed).uniform(0.0, 8.0))
    machine.power_cut()

    machine.start()
    light.wait_until_running()

    nodeup(machine, "verify")
