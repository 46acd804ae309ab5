"""Boot a control plane on Debian with the mount options of Container-Optimized OS, Flatcar and hardened images.

The machine also gets the system's os-release, so nodeup plans for that system. Its other programs remain Debian's.
"""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest

from examples.state_store.stand_ins import CONTAINERD_RESPONDER, DAEMON_TEMPLATE, TOOL_TEMPLATE
from tests.machines.control_plane_node import ControlPlaneNode, list_complete_backups
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import HARDWARE_SCRIPT, PLAIN_DIRECTORIES, Machine
from tests.machines.harness.shell import eventually
from tests.support.file_system_layouts import LAYOUTS, Layout

pytestmark = [pytest.mark.machine, pytest.mark.timeout(600)]

#: The unit of a distribution that ships containerd. It records the configuration that containerd starts with.
CONTAINERD_UNIT = """\
[Service]
Type=notify
ExecStartPre=-/bin/cp /etc/containerd/config.toml /run/containerd-started-with.toml
ExecStart=/usr/bin/containerd
Restart=always
[Install]
WantedBy=multi-user.target
"""


def build_mount_script(layout: Layout) -> str:
    """Return the shell commands that set up the layout's mounts before systemd starts."""
    # The machine already has its own /run and /tmp.
    lines = ["set -e", f"mkdir -p {' '.join(layout.mounts)}"]
    for path, mount in layout.mounts.items():
        if path in {"/", "/run", "/tmp"}:
            continue
        if mount.persistent:
            lines.append(f"mount --rbind {path} {path}")
        else:
            lines.append(f"mkdir -p /run/volatile{path}; cp -a {path}/. /run/volatile{path}")
            lines.append(f"mount --bind /run/volatile{path} {path}")
    # The harness mounts these separately, but on a real machine they are part of /var.
    inherited = dict.fromkeys(PLAIN_DIRECTORIES, layout.mounts["/var"]) if "/var" in layout.mounts else {}
    for path, mount in {**layout.mounts, **inherited}.items():
        options = f"{'rw' if mount.writable else 'ro'},{'exec' if mount.executable else 'noexec'}"
        lines.append(f"mount -o remount,bind,{options} {path}")
    return "\n".join([*lines, "set +e", ""])


def install_layout(machine: Machine, layout: Layout) -> None:
    machine.put(HARDWARE_SCRIPT, build_mount_script(layout))
    machine.put("/etc/os-release", layout.os_release)
    if layout.release[0] in {"cos", "flatcar"}:
        containerd = DAEMON_TEMPLATE.format(name="containerd", version="2.3.4", answer=CONTAINERD_RESPONDER)
        machine.put("/usr/bin/containerd", containerd, mode=0o755)
        machine.put("/usr/bin/ctr", TOOL_TEMPLATE.format(name="ctr", version="2.3.4"), mode=0o755)
        machine.put("/usr/lib/systemd/system/containerd.service", CONTAINERD_UNIT)
        machine.put(
            "/usr/lib/systemd/system/cloud-final.service.d/containerd.conf",
            "[Unit]\nWants=containerd.service\nAfter=containerd.service\n",
        )


def assert_layout_is_enforced(machine: Machine, layout: Layout) -> None:
    for path, mount in layout.mounts.items():
        probe = f"{path}/probe"
        is_written = machine.run(f"cp /bin/true {probe}", check=False).returncode == 0
        assert is_written == mount.writable, path
        if is_written:
            assert (machine.run(probe, check=False).returncode == 0) == mount.executable, path
            machine.run(f"rm {probe}")


def etcdctl(machine: Machine, command: str) -> str:
    """Run etcdctl until it succeeds, and return its output."""
    script = (
        "cd /etc/srv/kubernetes/kube-apiserver 2>/dev/null || cd /srv/kubernetes/kube-apiserver; "
        "/opt/etcd-v3.5.16/etcdctl --endpoints https://127.0.0.1:4001 "
        f"--cacert etcd-ca.crt --cert etcd-client.crt --key etcd-client.key {command}"
    )
    return eventually(lambda: machine.run(script, check=False).stdout, within=120, what=command, every=0.5).strip()


def wait_until_converged(node: ControlPlaneNode) -> None:
    """Wait for nodeup, and check that its first attempt succeeded and left nothing to change."""
    machine = node.machine
    assert machine.wait_for_boot()["errors"] == []
    try:
        node.wait_for_nodeup(120)
    finally:
        print(machine.run("journalctl -b -u kops-configuration.service -o cat --no-pager").stdout)
    plan = machine.run("bash -lc 'nodeup plan' 2>&1", check=False, timeout=120)
    assert plan.returncode == 0, plan.stdout


@pytest.mark.parametrize(
    "name", ["cos", *(pytest.param(name, marks=pytest.mark.slow) for name in ("flatcar", "hardened-debian"))]
)
def test_control_plane_with_restricted_mount_options_runs_etcd_and_keeps_data_across_reboot(
    executable: Path, name: str
) -> None:
    layout = LAYOUTS[name]
    with Bed("layout") as bed:
        node = ControlPlaneNode(bed, executable)
        machine = node.machine
        install_layout(machine, layout)

        node.boot()
        wait_until_converged(node)

        assert_layout_is_enforced(machine, layout)
        assert etcdctl(machine, "put key value") == "OK"
        eventually(partial(list_complete_backups, node, "main"), within=120, what="the first backup", every=1)
        machine.run("systemctl start etcd-manager-drill@main.service", timeout=120)
        doctor = json.loads(machine.run("/opt/kops/bin/nodeup doctor --json", check=False, timeout=120).stdout)
        assert "not writable" not in json.dumps(doctor)

        machine.reboot()
        wait_until_converged(node)

        assert etcdctl(machine, "get key --print-value-only") == "value"
        if name == "cos":
            machine.run("cmp /etc/containerd/config.toml /run/containerd-started-with.toml")
