"""Test failover with two real API servers, each with a local etcd, and a worker that runs kubectl.

KUBE_APISERVER=… KUBECTL=… .venv/bin/pytest tests/protokube/balancer/test_real_api_servers.py
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fakes.api_server import ApiServers
from tests.machines.harness.network import PREFIX, Network
from tests.machines.harness.shell import HarnessError, eventually, host
from tests.support.etcd_binaries import etcd_binaries
from tests.support.kube_api_server import require_program

pytestmark = [pytest.mark.slow, pytest.mark.root]

ROOT = Path(__file__).resolve().parents[3]
SERVERS = (31, 32)
NODE = 21
#: The third etcd machine has no API server.
ETCDS = (*SERVERS, 33)
_PREPARE = """
set -e
for path in /run/node-agents /var/lib/node-agents /var/lib/kubelet; do mkdir -p $path; mount -t tmpfs none $path; done
cp "$1/kubeconfig" /var/lib/kubelet/kubeconfig
exec "$2" -m protokube.cli run --config "$1/protokube.yaml"
"""


class ControlPlane:
    """Control-plane machines with etcd and an API server, as kops sets them up, and one worker.

    Each machine is identified by its host number in the test network.
    """

    def __init__(self, directory: Path, network: Network) -> None:
        self._directory = directory
        self._network = network
        self._program = require_program("KUBE_APISERVER", "Kubernetes' API server")
        self._kubectl = require_program("KUBECTL", "Kubernetes' command line")
        cluster = ApiServers(directory)
        (directory / "kubeconfig").write_bytes(cluster.kubeconfig)
        self._pair = cluster.serving_pair()
        for number in (*ETCDS, NODE):
            network.plug(self.namespace(number), number)
        self.etcds = {number: self._start_etcd(number) for number in ETCDS}
        self.processes = {number: self.start_api_server(number) for number in SERVERS}

    def namespace(self, number: int) -> str:
        return f"{self._network.namespace}-{number}"

    def _start_etcd(self, number: int) -> subprocess.Popen[bytes]:
        clients = "http://127.0.0.1:2379"
        peers = {each: f"http://{PREFIX}.{each}:2380" for each in ETCDS}
        members = ",".join(f"etcd-{each}={url}" for each, url in peers.items())
        return self._network.serve(
            etcd_binaries() / "etcd",
            f"--name=etcd-{number}",
            f"--data-dir={self._directory}/etcd-{number}",
            "--unsafe-no-fsync",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers[number]}",
            f"--initial-advertise-peer-urls={peers[number]}",
            f"--initial-cluster={members}",
            log=f"etcd-{number}.log",
            namespace=self.namespace(number),
        )

    def start_api_server(self, number: int) -> subprocess.Popen[bytes]:
        """Start an API server."""
        pair = self._pair
        argv = [
            self._program,
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={PREFIX}.{number}",
            "--secure-port=443",
            f"--client-ca-file={self._directory}/ca.crt",
            f"--tls-cert-file={pair}",
            f"--tls-private-key-file={pair}",
            f"--service-account-key-file={pair}",
            f"--service-account-signing-key-file={pair}",
            "--service-account-issuer=https://kubernetes.example.com",
            "--service-cluster-ip-range=100.64.0.0/16",
            "--authorization-mode=Node,RBAC",
            "--anonymous-auth=false",
            f"--cert-dir={self._directory}/{number}",
        ]
        return self._network.serve(*argv, log=f"api-{number}.log", namespace=self.namespace(number))

    def run_protokube(self) -> None:
        """Start protokube on the worker, configured with only the first API server."""
        balancer = {"listen": "127.0.0.1:7445", "servers": [f"{PREFIX}.{SERVERS[0]}:443"]}
        config = {
            "apiVersion": "node-agents/v1",
            "kind": "ProtokubeConfig",
            "clusterName": "c",
            "nodeName": "node-1",
            "balancer": balancer,
        }
        (self._directory / "protokube.yaml").write_text(json.dumps(config))
        argv = ("unshare", "--mount", "sh", "-c", _PREPARE, "sh", self._directory, sys.executable)
        self._network.serve(
            *argv, log="protokube.log", environment={"PYTHONPATH": str(ROOT)}, namespace=self.namespace(NODE)
        )

    def read_protokube_log(self) -> str:
        return (self._directory / "protokube.log").read_text()

    def kubectl(self, *arguments: str) -> str:
        """Run kubectl on the worker with the kubelet's kubeconfig."""
        inside = ("nsenter", f"--net=/run/netns/{self.namespace(NODE)}", "--")
        return host(
            *inside, self._kubectl, f"--kubeconfig={self._directory}/kubeconfig", "--request-timeout=20s", *arguments
        ).stdout

    def watch(self) -> subprocess.Popen[bytes]:
        """Watch the worker's own node, as its kubelet does. Wait for the response: until then, kubectl would retry."""
        path = "/api/v1/nodes?watch=1&fieldSelector=metadata.name%3Dnode-1"
        argv = (self._kubectl, f"--kubeconfig={self._directory}/kubeconfig", "-v=6", "get", "--raw", path)
        watch = self._network.serve(*argv, log="watch.log", namespace=self.namespace(NODE))
        eventually(lambda: "200 OK" in (self._directory / "watch.log").read_text(), within=60, what="a watch")
        return watch

    def count_connections(self) -> dict[int, int]:
        """Return how many connections the worker has to each API server."""
        output = host(
            "nsenter", f"--net=/run/netns/{self.namespace(NODE)}", "--", "ss", "-Htn", "state", "established"
        ).stdout
        return {number: output.count(f"{PREFIX}.{number}:443") for number in SERVERS}


@pytest.fixture
def control_plane(tmp_path: Path) -> Iterator[ControlPlane]:
    network = Network(f"{os.getpid()}-real", tmp_path)
    try:
        yield ControlPlane(tmp_path, network)
    finally:
        network.close()


@pytest.mark.parametrize(("lost", "within"), [("API server", 10), ("etcd", 15)])
def test_kubectl_fails_over_when_active_api_server_or_its_etcd_is_killed(
    control_plane: ControlPlane, lost: str, within: float
) -> None:
    control_plane.run_protokube()
    ready = [f"API server {PREFIX}.{number}:443 is ready" for number in SERVERS]
    eventually(
        lambda: all(line in control_plane.read_protokube_log() for line in ready) or None,
        within=170,
        what="both API servers",
    )
    assert "Server Version" in control_plane.kubectl("version")

    # A watch stays open until its server exits. The worker already has other connections to both servers.
    before = control_plane.count_connections()
    watch = control_plane.watch()
    (used,) = (number for number, count in control_plane.count_connections().items() if count > before[number])
    (control_plane.etcds if lost == "etcd" else control_plane.processes)[used].kill()
    started = time.monotonic()

    def try_list_nodes() -> str | None:
        try:
            # This request needs etcd, so it blocks on an API server that has lost its etcd.
            return control_plane.kubectl("get", "--raw", "/api/v1/nodes?fieldSelector=metadata.name%3Dnode-1")
        except HarnessError:
            return None

    assert "NodeList" in eventually(try_list_nodes, within=within, what="a response from the other API server")
    print(f"kubectl got a response {time.monotonic() - started:.2f} s after the {lost} was killed")
    assert watch.wait(10) is not None, "the watch must be closed so that its client reconnects"
