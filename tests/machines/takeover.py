"""Hand etcd over to a stand-in for upstream's pod, and check that its data survives."""

from __future__ import annotations

import json
import shlex

from tests.machines.control_plane_node import etcdctl, nodeup
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually
from tests.support.upstream_manager_stub import PROGRAM, UPSTREAM_FILES

POD = "/etc/kubernetes/manifests/etcd-main-control-plane-main.manifest"
NATIVE_MOUNT_POINT = "/mnt/master-main"
UPSTREAM_MOUNT_POINT = "/mnt/master-vol-0123456789abcdef0"
POD_UNIT = """\
[Service]
RootDirectory=/srv/pod
MountAPIVFS=yes
BindReadOnlyPaths=/usr /bin /lib /lib64 /opt
BindPaths=/:/rootfs
EnvironmentFile=/etc/stand-in-pod.env
ExecStart=/ko-app/etcd-manager --backup-store=s3://kops-state/first.example.com/backups/etcd/main --cluster-name=etcd \
  --containerized=true --volume-provider=aws
TimeoutStopSec=5
"""
KUBELET_UNIT = f"""\
[Service]
ExecStart=/bin/sh -c 'while :; do if test -e {POD}; then systemctl start stand-in-pod; \
elif systemctl -q is-active stand-in-pod; then sleep 20; systemctl stop stand-in-pod; fi; sleep 1; done'
"""


def write(machine: Machine, path: str, text: str, *, mode: str = "644") -> None:
    machine.run(f"mkdir -p {path.rpartition('/')[0]} && printf %s {shlex.quote(text)} > {path} && chmod {mode} {path}")


def read_etcd_ids(machine: Machine) -> tuple[int, int]:
    """Return etcd's cluster ID and the ID of the responding member."""
    (status,) = json.loads(etcdctl(machine, "main", "endpoint status -w json")[1])
    return status["Status"]["header"]["cluster_id"], status["Status"]["header"]["member_id"]


def list_test_keys(machine: Machine) -> list[str]:
    return etcdctl(machine, "main", "get --prefix /kept --keys-only")[1].split()


def list_main_etcd_processes(machine: Machine) -> list[str]:
    """Return the processes that have the main etcd cluster's database open."""
    return machine.run(
        r"find /proc/[0-9]*/fd -lname '*/member/snap/db' -printf '%h %l\n' 2>/dev/null | grep -v events | sort -u"
    ).stdout.split("\n")[:-1]


def hand_over_to_upstream_pod(machine: Machine) -> None:
    """Return to the upstream agents as docs/getting-started/migration.md describes, and start the stubs.

    Only the files that upstream would have written are left on the volume.
    """
    environment = machine.run(
        "tr '\\0' '\\n' < /proc/$(sed -n 's/.*\"pid\": *\\([0-9]*\\).*/\\1/p' "
        f"{NATIVE_MOUNT_POINT}/etcd.run.json)/environ | grep ^ETCD_"
    ).stdout
    nodeup(machine, "apply --profile kops")
    assert machine.run("systemctl is-active etcd-manager@main", check=False).stdout.strip() == "inactive"
    machine.run("systemctl kill etcd-manager@main")
    eventually(lambda: list_main_etcd_processes(machine) == [], within=20, what="the managed etcd to exit")
    machine.run(f"umount {NATIVE_MOUNT_POINT}")
    machine.run(f"mkdir -p {UPSTREAM_MOUNT_POINT} && mount -t ext4 /dev/vdb {UPSTREAM_MOUNT_POINT}")
    kept = " ".join(f"! -name {name}" for name in (*sorted(UPSTREAM_FILES), "lost+found"))
    machine.run(f"find {UPSTREAM_MOUNT_POINT} -mindepth 1 -maxdepth 1 {kept} -exec rm -r {{}} +")
    write(
        machine,
        "/etc/stand-in-pod.env",
        environment.replace(NATIVE_MOUNT_POINT, f"/rootfs{UPSTREAM_MOUNT_POINT}")
        + "ETCD_PROGRAM=/opt/etcd-v3.5.16/etcd\n",
    )
    write(machine, "/srv/pod/ko-app/etcd-manager", PROGRAM, mode="755")
    machine.run("mkdir -p /srv/pod/rootfs")
    write(machine, "/etc/systemd/system/stand-in-pod.service", POD_UNIT)
    write(machine, "/etc/systemd/system/stand-in-kubelet.service", KUBELET_UNIT)
    machine.run("systemctl daemon-reload && systemctl start stand-in-kubelet")
    machine.wait_active("stand-in-pod.service", 30)
