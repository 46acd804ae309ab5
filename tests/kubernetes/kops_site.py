"""The environment for running the real kops on bare metal: a base URL, a registry, a bucket and SSH.

All services listen on the test bed's isolated network, which has no other hosts.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from agents.codec.documents import dump_yaml
from agents.stores.url import open_store
from tests.kubernetes import kops_files
from tests.kubernetes.assets import HELLO, containerd_version, kubernetes_version, unpack_debian_packages
from tests.kubernetes.images import save
from tests.kubernetes.node_config import CONTAINERD_ADDITIONS, KUBELET_DROP_IN, WRAPPER
from tests.kubernetes.programs import CACHE, containerd_programs
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually, host
from tests.machines.harness.site import S3_ENVIRONMENT, S3_PORT, WEB_PORT
from tests.support.conda_forge import conda_forge
from tests.support.etcd_binaries import VERSION

ROOT = Path(__file__).resolve().parents[2]
CLUSTER = "metal.k8s.local"
WEB = f"http://{GATEWAY}:{WEB_PORT}"
REGISTRY = f"{GATEWAY}:5000"
#: The channel file with the recommended Kubernetes version, which kops would otherwise download.
CHANNEL = "apiVersion: kops.k8s.io/v1alpha2\nkind: Channel\nspec:\n  cluster: {kubernetesVersion: 1.36.0}\n"

#: Packages for an SSH server, which the machines' root file system lacks.
SSH = (
    "bookworm", "openssh-server", "libwrap0", "libgssapi-krb5-2", "libkrb5-3", "libk5crypto3", "libkrb5support0",
    "libkeyutils1", "libcom-err2",
)  # fmt: skip
SSH_UNIT = """\
[Service]
ExecStartPre=/bin/sh -c 'id sshd || useradd --system --home /run/sshd --shell /usr/sbin/nologin sshd'
ExecStart=/usr/sbin/sshd -D -e -f /etc/ssh/operator
RuntimeDirectory=sshd
KillMode=process
[Install]
WantedBy=multi-user.target
"""
SSH_CONFIG = """\
HostKey /etc/ssh/host_key
AuthorizedKeysFile /etc/ssh/authorized_keys
Subsystem sftp internal-sftp
"""


class KopsSite:
    """The services that kops needs. They stop when the test bed is closed."""

    def __init__(self, bed: Bed, kops: Path, executable: Path) -> None:
        self._bed = bed
        self._kops = kops
        version = host(kops, "version", "--short").stdout.split()[-1]
        self._settings = {
            **S3_ENVIRONMENT,
            "AWS_ACCESS_KEY_ID": S3_ENVIRONMENT["S3_ACCESS_KEY_ID"],
            "AWS_SECRET_ACCESS_KEY": S3_ENVIRONMENT["S3_SECRET_ACCESS_KEY"],
            "AWS_REGION": S3_ENVIRONMENT["S3_REGION"],
            "AWS_ENDPOINT_URL": S3_ENVIRONMENT["S3_ENDPOINT"],
            "KOPS_FEATURE_FLAGS": "Metal",
            "KOPS_STATE_STORE": "s3://kops-state-store",
            "KOPS_BASE_URL": f"{WEB}/{version}",
            "KOPS_RUN_TOO_NEW_VERSION": "1",
            "HOME": str(bed.directory),
            "PATH": os.environ["PATH"],
            "SSH_AUTH_SOCK": str(bed.directory / "agent"),
        }
        self._web = bed.directory / "web"
        self._web.mkdir()
        (self._web / "channel").write_text(CHANNEL)
        kops_files.write_base(self._web / version, version, executable)
        kops_files.write_kubernetes(self._web / f"v{kubernetes_version()}")
        kops_files.write_runtime(self._web)
        #: The variables that locate the CNI plugins, for which the cluster spec has no field. kops-controller needs
        #: them too.
        self.plugins = plugin_variables(self._web)
        self._settings |= self.plugins
        self._start_services()

    def _start_services(self) -> None:
        serve = self._bed.network.serve
        run = self._bed.network.run
        serve(
            sys.executable, "-m", "tests.machines.harness.services", GATEWAY, S3_PORT, WEB_PORT, self._web,
            log="services.log", environment={"PYTHONPATH": str(ROOT)},
        )  # fmt: skip
        self._crane = conda_forge(CACHE / "crane", ("crane",)) / "bin/crane"
        serve(self._crane, "registry", "serve", "--address", REGISTRY, log="registry.log")
        key = self._bed.directory / "key"
        agent = self._settings["SSH_AUTH_SOCK"]
        host("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        serve("ssh-agent", "-D", "-a", agent, log="agent.log")
        eventually(
            lambda: host("env", f"SSH_AUTH_SOCK={agent}", "ssh-add", key, check=False).returncode == 0,
            within=20,
            what="ssh-agent",
        )
        bucket = (
            "curl",
            "--silent",
            "--fail",
            "--noproxy",
            "*",
            "-X",
            "PUT",
            f"{S3_ENVIRONMENT['S3_ENDPOINT']}/kops-state-store",
        )
        eventually(lambda: run(*bucket, check=False).returncode == 0, within=60, what="the S3 API")

    # Operator actions

    def kops(self, *words: object) -> str:
        """Run kops with the environment that kops' and this project's docs describe."""
        inside = ["nsenter", f"--net=/run/netns/{self._bed.network.namespace}", "--", str(self._kops), *map(str, words)]
        done = subprocess.run(inside, env=self._settings, text=True, capture_output=True, check=False, timeout=900)
        assert done.returncode == 0, f"kops {' '.join(map(str, words))}: {done.stdout[-2000:]}\n{done.stderr[-6000:]}"
        return done.stdout

    def write_cluster(self, api: str) -> None:
        """Create a cluster with kops whose API server is at `api`, and push its images to the registry."""
        version = f"{WEB}/v{kubernetes_version()}"
        create = (
            "--cloud=metal",
            "--zones=main",
            "--networking=cni",
            f"--channel={WEB}/channel",
            f"--kubernetes-version={version}",
        )
        self.kops("create", "cluster", *create, f"--name={CLUSTER}")

        def fit(spec: dict[str, Any]) -> None:
            spec["masterPublicName"] = api
            fit_spec(spec, self._web)

        self.update_cluster(fit)
        for listed in json.loads(self.kops("get", "assets", CLUSTER, "--output=json"))["images"]:
            self._push(listed["canonical"])
        self._push(HELLO)

    def update_cluster(self, edit: Callable[[dict[str, Any]], object]) -> None:
        """Change the cluster's spec, and run `kops update cluster`."""
        cluster = json.loads(self.kops("get", "cluster", CLUSTER, "--output=json"))
        edit(cluster["spec"])
        document = self._bed.directory / "cluster.yaml"
        document.write_text(dump_yaml(cluster))
        self.kops("replace", f"--filename={document}")
        self.kops("update", "cluster", CLUSTER, "--yes", "--admin")

    def set_variable(self, name: str, value: str) -> None:
        """Set an environment variable for all later commands."""
        self._settings[name] = value

    def rollout(self, *words: str) -> tuple[int, str]:
        """Run `nodeup rollout` where kops runs, but without an SSH agent. Return its exit code and output."""
        environment = {name: value for name, value in self._settings.items() if name != "SSH_AUTH_SOCK"}
        environment |= {"PYTHONPATH": str(ROOT), "PATH": f"{self._kops.parent}:{environment['PATH']}"}
        with self._bed.network.entered():
            done = subprocess.run(
                [sys.executable, "-m", "nodeup.cli", "rollout", *words],
                env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                check=False, timeout=900,
            )  # fmt: skip
        print(f"\n$ nodeup rollout {' '.join(words)}\n{done.stdout}", flush=True)
        return done.returncode, done.stdout

    def read_state_store(self) -> dict[str, str]:
        """Return the objects in the cluster's directory, by key."""
        with self._bed.network.entered():
            store = open_store(f"{self._settings['KOPS_STATE_STORE']}/{CLUSTER}", environment=self._settings)
            return {entry.key: store.read(entry.key).decode() for entry in store.list()}

    def enroll(self, machine: Machine, group: str) -> None:
        """Enroll a running machine as a node with `kops toolbox enroll`, over SSH."""
        self.kops("toolbox", "enroll", f"--cluster={CLUSTER}", f"--instance-group={group}", f"--host={machine.address}")

    def _push(self, reference: str) -> None:
        image = kops_files.image(reference) or kops_files.idle_image(reference)
        archive = self._bed.directory / "image.tar"
        save(archive, image)
        self._bed.network.run(
            self._crane, "push", archive, reference.replace("registry.k8s.io", REGISTRY), "--insecure"
        )

    # Machine setup.

    def boot(self, machine: Machine, hosts: Mapping[str, str]) -> None:
        """Boot a plain Debian machine with SSH access and a pod network, which kops leaves to the operator."""
        tree = unpack_debian_packages(*SSH)
        for path in (each for each in sorted(tree.rglob("*")) if each.is_file() and "/usr/share/" not in str(each)):
            machine.put(f"/{path.relative_to(tree)}", path.read_bytes(), mode=path.stat().st_mode & 0o777)
        machine.put("/etc/cni/net.d/10-bridge.conflist", json.dumps(_pod_network(machine.number)))
        # No DNS server listens there, but CoreDNS does not start without an upstream server.
        machine.put("/etc/resolv.conf", f"nameserver {GATEWAY}\n")
        machine.put("/etc/systemd/system/sshd.service", SSH_UNIT)
        machine.put("/etc/ssh/operator", SSH_CONFIG)
        machine.put("/etc/ssh/host_key", (self._bed.directory / "key").read_bytes(), mode=0o600)
        machine.put("/etc/ssh/authorized_keys", (self._bed.directory / "key.pub").read_bytes())
        machine.boot(user_data="#!/bin/sh\nsystemctl enable --now sshd\n", hosts=dict(hosts))
        self._bed.network.route(_subnet(machine.number), machine.address)
        machine.wait_for_boot(240)
        machine.wait_active("sshd")


def plugin_variables(web: Path) -> dict[str, str]:
    """Return the variables that tell kops where the CNI plugins are."""
    return {
        "CNI_VERSION_URL": f"{WEB}/{kops_files.PLUGINS}",
        "CNI_ASSET_HASH_STRING": f"sha256:{kops_files.sha256(web / kops_files.PLUGINS)}",
    }


def fit_spec(spec: dict[str, Any], web: Path) -> None:
    """Adapt a cluster spec to the test machines and to the files in `web`, using only kops' own fields."""
    packages = {
        name: {f"{what}{architecture}": value for architecture in ("Amd64", "Arm64") for what, value in source.items()}
        for name in (kops_files.CONTAINERD, kops_files.RUNC)
        for source in ({"url": f"{WEB}/{name}", "hash": kops_files.sha256(web / name)},)
    }
    spec["containerd"] = {
        "version": containerd_version(containerd_programs() or unpack_debian_packages("sid", "containerd") / "usr/bin"),
        "packages": packages[kops_files.CONTAINERD],
        "runc": {"version": "1.1.5", "packages": packages[kops_files.RUNC]},
        "configAdditions": dict(CONTAINERD_ADDITIONS),
        "registryMirrors": {"registry.k8s.io": [f"http://{REGISTRY}"]},
    }
    for etcd in spec["etcdClusters"]:
        etcd |= {"version": VERSION, "image": f"registry.k8s.io/etcd:v{VERSION}"}
    wrapper = (ROOT / "tests/kubernetes/runc_without_limits.py").read_text()
    spec["fileAssets"] = [
        {
            "name": "kubelet",
            "path": "/etc/systemd/system/kubelet.service.d/10-no-cgroups.conf",
            "content": KUBELET_DROP_IN,
        },
        {"name": "runc", "path": WRAPPER, "content": wrapper, "mode": "0755"},
    ]
    spec["kubeProxy"] = spec.get("kubeProxy", {}) | {"conntrackMaxPerCore": 0}
    spec["kubelet"] |= {"evictionHard": "memory.available<50Mi", "imageGCHighThresholdPercent": 100}


def _subnet(number: int) -> str:
    return f"100.96.{number}.0/24"


def _pod_network(number: int) -> dict[str, object]:
    """Return the CNI configuration of a bridge for a machine's pods. Other machines reach it through a route."""
    ranges = [[{"subnet": _subnet(number)}]]
    bridge = {
        "type": "bridge",
        "bridge": "cni0",
        "isGateway": True,
        "ipam": {"type": "host-local", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]},
    }
    return {
        "cniVersion": "0.3.1",
        "name": "pods",
        "plugins": [bridge, {"type": "portmap", "capabilities": {"portMappings": True}}],
    }
