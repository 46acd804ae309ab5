"""A real Kubernetes control plane on one test machine, its supporting services, and helpers to query it."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from pathlib import Path

from tests.kubernetes import private_registry
from tests.kubernetes.assets import kubernetes_version, make_assets
from tests.kubernetes.write_state_store import ADMINISTRATOR
from tests.machines.control_plane_node import ControlPlaneNode
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually, host
from tests.machines.harness.site import BUCKET, CLUSTER, WEB_PORT, Site
from tests.support.etcd_binaries import VERSION, etcd_binaries

ADDRESS = "10.222.0.11"
ASSETS_URL = f"http://{GATEWAY}:{WEB_PORT}/assets"
DISKS = {"vdb": "etcd-main", "vdc": "etcd-events"}
#: The control plane components, in startup order.


class KubernetesSite(Site):
    """A state store and assets for a real Kubernetes, with one control plane machine at each of the addresses."""

    #: The storage for etcd's data: "disks", or "directories" as with kops on bare metal.
    volumes = "disks"

    def __init__(
        self, bed: Bed, executable: Path, addresses: Sequence[str] = (ADDRESS,), *, programs: Path | None = None
    ) -> None:
        self._addresses = addresses
        self._programs = programs
        super().__init__(bed, executable, etcd_binaries(VERSION))

    @property
    def administrator(self) -> Path:
        """The directory with the cluster administrator's ca.crt, client.crt and client.key."""
        return self._bed.directory / "boot" / ADMINISTRATOR

    def _write_state_store(self, etcd: Path) -> None:
        assets = self._web / "assets"
        assets.mkdir()
        archives = (*make_assets(assets, etcd, self._programs), *self.more_images(assets, etcd))
        self._python(
            "-m", "tests.kubernetes.write_state_store", f"s3://{BUCKET}/{CLUSTER}", ",".join(self._addresses),
            kubernetes_version(self._programs), etcd.name, assets, ASSETS_URL, self._bed.directory / "boot",
            self.volumes, *archives,
        )  # fmt: skip

    def more_images(self, assets: Path, etcd: Path) -> Sequence[str]:
        """Write archives of additional images that the machines need, and return their names."""
        return ()


class PrivateRegistrySite(KubernetesSite):
    """A site whose etcd comes from an image, as with kops, in a registry that only containerd can use."""

    def more_images(self, assets: Path, etcd: Path) -> Sequence[str]:
        """Serve etcd's image instead of its release archive."""
        next(assets.glob("etcd-v*.tar.gz")).unlink()
        private_registry.start(self._bed, etcd)
        return ()


class ControlPlane(ControlPlaneNode):
    """A control plane machine, its disks and its supporting services."""

    site: KubernetesSite

    def __init__(
        self, bed: Bed, site: KubernetesSite, name: str = "cp-a", number: int = 11, group: str = "control-plane-main"
    ) -> None:
        self.site = site
        self._group = group
        self.machine = bed.machine(name, number)
        self._volumes = {device: bed.volume(f"{name}-{etcd}", serial=etcd) for device, etcd in DISKS.items()}
        self._began = time.monotonic()

    def boot(self) -> None:
        self.start_clock()
        self.machine.boot(user_data=self.site.user_data(group=self._group), volumes=self._volumes)

    def start_clock(self) -> None:
        self._began = time.monotonic()

    def say(self, what: str) -> None:
        """Print a milestone, with the time since power-on."""
        print(f"[{time.monotonic() - self._began:6.1f} s] {what}", flush=True)

    def kubectl(self, command: str, *, check: bool = True) -> str:
        """Run kubectl as root on the machine, with the administrator's kubeconfig that nodeup put into root's home."""
        return self.machine.run(f"kubectl {command}", check=check).stdout

    def get(self, what: str) -> dict[str, object]:
        """Return a Kubernetes object, or {} if it does not exist or the API is unavailable."""
        text = self.kubectl(f"get {what} -o json", check=False)
        return json.loads(text) if text else {}

    def wait_for_api(self, within: float = 180) -> None:
        """Wait until the API server is ready. This uses curl, which takes less CPU from the boot than kubectl."""
        credentials = self.site.administrator
        identity = (
            "--cacert",
            credentials / "ca.crt",
            "--cert",
            credentials / "client.crt",
            "--key",
            credentials / "client.key",
        )
        curl_command = ("curl", "--silent", "--noproxy", "*", "--max-time", 5, *identity, "https://127.0.0.1/readyz")
        inside = ("nsenter", f"--net=/run/netns/{self.machine.namespace}")
        eventually(
            lambda: host(*inside, *curl_command, check=False).stdout == "ok",
            within=within,
            what="the API server",
            every=0.25,
        )
        self.say("the API server is ready")

    def wait_for_node(self, machine: Machine | None = None, within: float = 120) -> None:
        """Wait until a machine's node is Ready in its current boot. The default is the control plane's own node."""
        machine = machine or self.machine
        boot = machine.run("cat /proc/sys/kernel/random/boot_id").stdout.strip()

        def ready() -> bool:
            node = self.get(f"node {machine.name}")
            return _readiness(node) == "True" and get_nested(node, "status", "nodeInfo", "bootID") == boot

        eventually(ready, within=within, what=f"node {machine.name} to be Ready", every=0.5)
        self.say(f"node {machine.name} is Ready")

    def wait_for_node_unknown(self, machine: Machine, within: float = 180) -> None:
        """Wait until the Ready condition of a machine's node is Unknown."""
        eventually(
            lambda: _readiness(self.get(f"node {machine.name}")) == "Unknown",
            within=within,
            what=f"loss of node {machine.name}",
            every=0.5,
        )

    def wait_for_addons(self, wanted: Sequence[str], within: float = 120) -> None:
        """Wait until the annotations of the kube-system namespace list the addons as installed."""

        def recorded() -> bool:
            annotations = get_nested(self.get("namespace kube-system"), "metadata", "annotations")
            return isinstance(annotations, dict) and all(f"addons.k8s.io/{name}" in annotations for name in wanted)

        eventually(recorded, within=within, what="the addons", every=0.5)
        self.say("the addons are installed")

    def wait_for_pods(self, daemon_set: str, nodes: int, within: float = 120) -> None:
        """Wait until a DaemonSet has an available pod on the given number of nodes."""
        eventually(
            lambda: get_nested(self.get(f"daemonset {daemon_set}"), "status", "numberAvailable") == nodes,
            within=within, what=f"{nodes} pods of {daemon_set}", every=0.5,
        )  # fmt: skip
        self.say(f"{nodes} pods of {daemon_set} are available")


def get_nested(document: object, *keys: str) -> object:
    """Return the value at a path of keys in a document, or None if the path does not exist."""
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document


def _readiness(node: dict[str, object]) -> str:
    """Return the status of a node's Ready condition ("True", "False" or "Unknown"), or "" if it has none."""
    conditions = get_nested(node, "status", "conditions")
    return (
        next((each["status"] for each in conditions if each["type"] == "Ready"), "")
        if isinstance(conditions, list)
        else ""
    )


def find_pid(machine: Machine, program: str) -> str:
    """Return the PID of the oldest process of a container's program, or "" if none is running."""
    return machine.run(f"pgrep -xo -f '/usr/local/bin/{program}( .*)?'", check=False).stdout.strip()


def collect_diagnostics(machine: Machine) -> str:
    """Return the logs and states that help most if the cluster fails to start."""
    commands = (
        "systemctl --failed --no-legend",
        "journalctl --unit kops-configuration --no-pager -n 40",
        "journalctl --unit kubelet --no-pager -n 40 | cut -c -300",
        "ctr --namespace k8s.io containers list",
        "tail -n 20 /var/log/kube-*.log /var/log/containers/kops-*.log | cut -c -300",
        (
            "kubectl get pods --all-namespaces -o wide; kubectl get events --all-namespaces | tail -n 20; "
            "kubectl describe node | tail -n 40"
        ),
    )
    return "\n".join(f"--- {command}\n{machine.run(command + ' 2>&1', check=False).stdout}" for command in commands)
