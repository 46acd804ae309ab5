"""Run three etcd-managers, an API server and a controller manager with the files that nodeup renders."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import yaml

from examples.demo_kit.managers import TIMEOUT_SECONDS, DemoManagers, find_free_ports
from examples.demo_kit.report import DemoReport, check

CLUSTER = "demo.example.com"
_EXAMPLES = Path(__file__).resolve().parents[1]


@contextmanager
def running_cluster(directory: Path, report: DemoReport) -> Iterator[None]:
    """Start the cluster and create the shop. The environment must be the playground's.

    The workspace ends the processes.
    """
    with report.step("write a kops state store, and render a node") as step:
        _render_node(directory)
        step.facts.append(CLUSTER)
    cluster = _Cluster(directory)
    try:
        with report.step("start etcd and Kubernetes") as step:
            cluster.start()
            step.facts.append("three etcd-managers, an API server and a controller manager")
        with report.step("create the shop") as step:
            _run("kubectl", "apply", "--validate=false", "--filename", _EXAMPLES / "playground_kit/shop.yaml")
            # The controller manager creates the pods last, so their history also has the rest of the shop.
            _wait_for(cluster, "the shop's pods", "kubectl", "--namespace=shop", "get", "pods", "--output=name")
            _wait_for(cluster, "their history", "etcd-manager", "get", "/registry/pods/shop", "--prefix", "--keys-only")
            step.facts.append("namespace shop")
        yield
    finally:
        cluster.stop_restarting()


class _Cluster:
    """The processes. Like systemd and the kubelet, a thread restarts those that exit."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        for name in ("managers", "on", "off"):
            (directory / name).mkdir()
        self.managers = DemoManagers(
            cluster=CLUSTER,
            directory=directory / "managers",
            node=directory / "node",
            binaries=(directory / "bin/etcd").readlink().parent,
            store_url=f"file://{directory}/state/{CLUSTER}/backups/etcd/main",
        )
        self._commands: list[Sequence[str]] = []
        self._components: dict[str, subprocess.Popen[bytes]] = {}
        self._stopping = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)

    def start(self) -> None:
        self._supervisor.start()
        asyncio.run(self.managers.wait_until_all_serving())
        port = find_free_ports()[0]
        for name, source in (("admin", "kubectl"), ("controllers", "kube-controller-manager")):
            _write_kubeconfig(self._directory / f"node/var/lib/{source}/kubeconfig", self._directory, name, port)
        self._commands.append(self._build_api_server_command(port))
        _wait_for(self, "the API server", "kubectl", "get", "--raw=/readyz")
        self._commands.append(self._build_controller_manager_command())

    def stop_restarting(self) -> None:
        self._stopping.set()
        self._supervisor.join()

    def _supervise(self) -> None:
        while not self._stopping.is_set():
            for number, name in enumerate(self.managers.names, 1):
                self._converge_machine(name, number)
            for command in self._commands:
                if command[0] not in self._components or self._components[command[0]].poll() is not None:
                    self._start_component(command)
            self._stopping.wait(0.3)

    def _converge_machine(self, name: str, number: int) -> None:
        process = self.managers.processes.get(name)
        if (self._directory / f"off/{number}").exists():
            if process is not None:
                self.managers.kill(name)
            (self._directory / f"on/{number}").unlink(missing_ok=True)
        elif process is None or process.poll() is not None:
            self.managers.start(name)
            (self._directory / f"on/{number}").touch()

    def _start_component(self, command: Sequence[str]) -> None:
        with (self.managers.directory / f"{command[0]}.log").open("ab") as log:
            self._components[command[0]] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def _build_api_server_command(self, port: int) -> list[str]:
        keys = self._directory / "node/srv/kubernetes/kube-apiserver"
        return [
            "kube-apiserver",
            "--bind-address=127.0.0.1",
            f"--secure-port={port}",
            # An Endpoints object cannot have a loopback address.
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--anonymous-auth=false",
            "--authorization-mode=RBAC",
            f"--client-ca-file={keys.parent}/ca.crt",
            f"--tls-cert-file={keys}/server.crt",
            f"--tls-private-key-file={keys}/server.key",
            f"--etcd-servers={','.join(map(self.managers.client_url, self.managers.names))}",
            f"--etcd-cafile={keys}/etcd-ca.crt",
            f"--etcd-certfile={keys}/etcd-client.crt",
            f"--etcd-keyfile={keys}/etcd-client.key",
            f"--service-account-issuer=https://api.internal.{CLUSTER}",
            f"--service-account-key-file={keys}/service-account.pub",
            f"--service-account-signing-key-file={keys}/service-account.key",
            "--service-cluster-ip-range=100.64.0.0/13",
        ]

    def _build_controller_manager_command(self) -> list[str]:
        keys = self._directory / "node/srv/kubernetes/kube-controller-manager"
        return [
            "kube-controller-manager",
            "--secure-port=0",
            f"--kubeconfig={self._directory}/controllers.kubeconfig",
            "--use-service-account-credentials",
            f"--service-account-private-key-file={keys}/service-account.key",
            f"--root-ca-file={keys}/ca.crt",
            f"--flex-volume-plugin-dir={self._directory}/scratch",
        ]


def _render_node(directory: Path) -> None:
    addresses = (f"--address=127.0.0.{number}" for number in (1, 2, 3))
    store = (f"--cluster={CLUSTER}", f"--store=file://{directory}/state/{CLUSTER}", "--control-plane=3", *addresses)
    _run(sys.executable, _EXAMPLES / "make_state_store.py", *store, f"--boot-config-dir={directory}/boot")
    boot = directory / "boot/control-plane-main-1/kube_env.yaml"
    _run(sys.executable, "-m", "nodeup.cli", "render", f"--conf={boot}", f"--out={directory}/node")
    _remove_events_cluster(directory / "state" / CLUSTER)


def _remove_events_cluster(base: Path) -> None:
    """Leave only the etcd cluster that runs in the state store, so that `status` does not wait for the other."""
    for name in ("config", "cluster-completed.spec"):
        document = yaml.safe_load((base / name).read_text())
        del document["spec"]["etcdClusters"][1:]
        (base / name).write_text(yaml.safe_dump(document))
    shutil.rmtree(base / "backups/etcd/events")


def _write_kubeconfig(source: Path, directory: Path, name: str, port: int) -> None:
    config = yaml.safe_load(source.read_text())
    config["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{port}"
    # kops names the context after the cluster.
    config["current-context"] = CLUSTER
    config["clusters"][0]["name"] = CLUSTER
    config["contexts"] = [{"name": CLUSTER, "context": {"cluster": CLUSTER, "user": config["users"][0]["name"]}}]
    (directory / f"{name}.kubeconfig").write_text(yaml.safe_dump(config))


def _run(*command: object) -> None:
    done = _try(*command)
    check(done.returncode == 0, f"`{' '.join(map(str, command))}` failed: {done.stderr[-2000:]}")


def _try(*command: object) -> subprocess.CompletedProcess[str]:
    # The shell's commands may be waiting on standard input.
    return subprocess.run(
        list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )


def _wait_for(cluster: _Cluster, what: str, *command: str) -> None:
    deadline = time.monotonic() + 2 * TIMEOUT_SECONDS
    while (done := _try(*command)).returncode or not done.stdout:
        is_in_time = time.monotonic() < deadline
        check(is_in_time, f"timed out waiting for {what}: {done.stderr}\n{cluster.managers.read_log_tails()}")
        time.sleep(0.5)
