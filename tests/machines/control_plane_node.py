"""A control plane machine on real systemd, and the commands that inspect it."""

from __future__ import annotations

from pathlib import Path

from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually
from tests.machines.harness.site import Site
from tests.support.etcd_binaries import etcd_binaries

#: The disk of each etcd cluster. On bare metal, the cluster spec does not contain this mapping.
DISKS = """\
mkdir -p /etc/node-agents/protokube.d
cat > /etc/node-agents/protokube.d/disks.yaml <<'EOF'
apiVersion: node-agents/v1
kind: ProtokubeConfig
volumes:
- {etcdCluster: main, find: {path: /dev/disk/by-id/virtio-etcd-main}, allowFormat: true}
- {etcdCluster: events, find: {path: /dev/disk/by-id/virtio-etcd-events}, allowFormat: true}
EOF
"""
UNITS = ("protokube.service", "etcd-manager@main.service", "etcd-manager@events.service")


class ControlPlaneNode:
    """A control plane machine, its disks and its supporting services."""

    def __init__(self, bed: Bed, executable: Path) -> None:
        self.site = Site(bed, executable, etcd_binaries("3.5.16"))
        self.machine = bed.machine("cp-a")
        self._volumes = {"vdb": bed.volume("etcd-main"), "vdc": bed.volume("etcd-events")}

    def boot(self) -> None:
        self.machine.boot(user_data=self.site.user_data(before=DISKS), volumes=self._volumes)

    def wait_until_running(self, within: float = 180) -> None:
        self.machine.wait_for_boot(within)
        self.wait_for_nodeup(within)
        for unit in UNITS:
            self.machine.wait_active(unit, within)
        for cluster in ("main", "events"):
            self.wait_for_etcd(cluster)

    def wait_for_nodeup(self, within: float) -> None:
        """Wait until nodeup has finished in this boot. If it failed, fail the test with its journal."""
        show = (
            "systemctl show -p Result,ExecMainStartTimestampMonotonic,ExecMainExitTimestampMonotonic "
            "kops-configuration.service"
        )

        def finished_state() -> dict[str, str] | None:
            state = dict(line.split("=", 1) for line in self.machine.run(show).stdout.split())
            started, ended = (int(state[f"ExecMain{edge}TimestampMonotonic"]) for edge in ("Start", "Exit"))
            return state if started and ended >= started else None

        state = eventually(finished_state, within=within, what="nodeup's run", every=0.25)
        assert state["Result"] == "success", self.machine.run(
            "journalctl -u kops-configuration.service -n 60 --no-pager", check=False
        ).stdout

    def wait_for_etcd(self, cluster: str) -> None:
        eventually(
            lambda: etcdctl(self.machine, cluster, "endpoint health", check=False)[0] == 0,
            within=180,
            what=f"etcd {cluster}",
            every=0.5,
        )


def etcdctl(machine: Machine, cluster: str, command: str, *, check: bool = True) -> tuple[int, str]:
    """Run etcdctl on the machine with the API server's own client certificate."""
    port = {"main": 4001, "events": 4002}[cluster]
    result = machine.run(
        (
            f"ETCDCTL_API=3 /opt/etcd-v3.5.16/etcdctl --endpoints https://127.0.0.1:{port} --cacert "
            "/srv/kubernetes/kube-apiserver/etcd-ca.crt --cert /srv/kubernetes/kube-apiserver/etcd-client.crt --key "
            f"/srv/kubernetes/kube-apiserver/etcd-client.key {command}"
        ),
        check=check,
    )
    return result.returncode, result.stdout


def certificates(machine: Machine) -> dict[str, str]:
    """Return the digest of every certificate that nodeup issued, by path."""
    listing = machine.run(
        "find /srv/kubernetes /var/lib/kubelet /var/lib/kube-* /var/lib/kubectl /etc/kubernetes -type f "
        r"\( -name '*.crt' -o -name '*.key' -o -name kubeconfig \) | sort | xargs sha256sum"
    ).stdout
    return {path: digest for digest, path in (line.split() for line in listing.splitlines())}


def list_complete_backups(light: ControlPlaneNode, cluster: str) -> list[str]:
    """Return the backups in the bucket that have both their data and their metadata, which is written last."""
    keys = set(light.site.list_objects(f"backups/etcd/{cluster}"))
    names = {key.split("/")[3] for key in keys if key.endswith("/_etcd_backup.meta")}
    return sorted(n for n in names if f"backups/etcd/{cluster}/{n}/etcd.backup.gz" in keys)


#: A shell prefix that gives an operator's command the credentials of nodeup's unit.
WITH_CREDENTIALS = "set -a; . /etc/sysconfig/kops-configuration; set +a; "


def nodeup(machine: Machine, verb: str) -> str:
    """Run a nodeup subcommand on the machine, assert that it succeeds, and return its output."""
    command = f"/opt/kops/bin/nodeup {verb} --conf /opt/kops/conf/kube_env.yaml 2>&1"
    result = machine.run(WITH_CREDENTIALS + command, check=False, timeout=120)
    assert result.returncode == 0, result.stdout
    return result.stdout
