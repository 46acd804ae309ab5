"""A control-plane machine with its own network, processes, /etc and volume, configured as under kops."""

from __future__ import annotations

import base64
import http.client
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from etcdmanager import cli
from tests.incidents.namespaces import enter, fork, fork_init, redirect_output, restoring, run, unshare
from tests.support.etcd_binaries import CACHE

CLUSTER = "demo.example.com"
PEER_PORT = 2380
CLIENT_PORT = 4001
_METRICS_PORT = 4011
_DNS_SUFFIX = f".internal.{CLUSTER}"
_CONFIG = "node-agents/etcd-manager-main.yaml"
#: A mount below /mnt could hide the checkout.
_MOUNT_POINT = "/run/master-main"


class Machine:
    """A machine that is off at first. `directory` belongs to its cluster."""

    def __init__(self, name: str, number: int, directory: Path, store: Path, tls: ssl.SSLContext) -> None:
        self.name = name
        self.address = f"10.9.0.{number}"
        self.host_name = name + _DNS_SUFFIX
        self.peer_url = f"https://{self.host_name}:{PEER_PORT}"
        self.home = directory / f"{name}.{number}"
        self.disk = self.home / "disk"
        self.etc = self.home / "etc"
        self.link = f"veth{number}"
        #: The CPU time of processes that `power_off` ended, which the kernel adds to no parent.
        self.unreported_cpu_seconds = 0.0
        self._init = 0
        self._tls = tls
        self.disk.mkdir(parents=True, mode=0o700)
        shutil.copytree(directory / "pki", self.etc / "pki")
        self.configure(f"file://{store}")
        (self.etc / "hosts").write_text("127.0.0.1\tlocalhost\n")
        (self.etc / "nsswitch.conf").write_text("hosts: files\n")
        (self.etc / "passwd").write_text("root:x:0:0::/run:/bin/sh\n")
        self._connect()

    @property
    def is_on(self) -> bool:
        return bool(self._init)

    @property
    def data(self) -> Path:
        """The data directory of etcd."""
        (directory,) = self.disk.glob("data/[!.]*")
        return directory

    def list_trash(self) -> list[Path]:
        return list(self.disk.glob("data-trashcan/*/member"))

    def power_on(self) -> None:
        reader, writer = os.pipe()
        self._init = fork_init(lambda: self._boot(writer))
        os.close(writer)
        assert os.read(reader, 1), f"{self.name} did not boot"
        os.close(reader)

    def power_off(self) -> None:
        if not self.is_on:
            return
        for process in psutil.Process(self._init).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                self.unreported_cpu_seconds += sum(process.cpu_times()[:4])
        os.kill(self._init, signal.SIGKILL)
        os.waitpid(self._init, 0)
        self._init = 0

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stop the machine's processes during the block, so that a copy of its disk is crash-consistent."""
        processes = psutil.Process(self._init).children(recursive=True) if self.is_on else []
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        yield
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.resume()

    def suspend_manager(self) -> None:
        """Stop the manager but not etcd, so that no later write reaches the store."""
        for process in psutil.Process(self._init).children():
            process.suspend()

    @contextmanager
    def network(self) -> Iterator[None]:
        """Run the block in the machine's network namespace."""
        with restoring("net"):
            enter(f"/proc/self/fd/{self._network}")
            yield

    def command(self, *words: str, timeout_seconds: float = 60) -> tuple[int, str]:
        """Run `etcd-manager` on the machine, and return its exit status and output. A timeout kills it."""
        return self._run_inside(lambda: _run_etcd_manager(*words), timeout_seconds)

    def shell(self, line: str) -> tuple[int, str]:
        """Run a shell command on the machine."""
        return self._run_inside(lambda: subprocess.call(["sh", "-c", line]), 60)

    def find_process(self, name: str) -> psutil.Process:
        return next(p for p in psutil.Process(self._init).children(recursive=True) if p.name() == name)

    def restart_manager(self) -> None:
        """Restart the manager as systemd does, which leaves etcd running."""
        self.find_process("etcd").parent().terminate()

    def read_metrics(self) -> dict[str, float]:
        """Return the manager's metrics, or nothing if it does not respond."""
        connection = http.client.HTTPConnection(self.address, _METRICS_PORT, timeout=5)
        with closing(connection), suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/metrics")
            samples = (line.rpartition(" ") for line in connection.getresponse().read().decode().splitlines())
            return {name: float(value) for name, _, value in samples if name.startswith("etcd_manager_")}
        return {}

    def _run_inside(self, function: Callable[[], int], timeout_seconds: float) -> tuple[int, str]:
        output = self.home / "command.out"
        output.write_text("")

        def main() -> int:
            redirect_output(output)
            enter(f"/proc/{self._init}/ns/mnt")
            return function()

        with self.network(), restoring("pid"):
            enter(f"/proc/{self._init}/ns/pid")
            pid = fork(main)
        # conda's Python lacks os.pidfd_open.
        deadline = time.monotonic() + timeout_seconds
        while not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG):
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
            time.sleep(0.05)
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), output.read_text()

    def request(self, path: str, **fields: str) -> dict[str, Any] | None:
        """Call etcd's JSON gateway on the API server's port, or return None if that fails. gRPC would start threads."""
        return self.post(path, {name: base64.b64encode(value.encode()).decode() for name, value in fields.items()})

    def accepts_writes(self) -> bool:
        """Send a write whose condition fails. etcd checks it like any other, but it adds no revision."""
        key = base64.b64encode(b"/probe").decode()
        never = {"key": key, "target": "VERSION", "version": "1"}
        return self.post("kv/txn", {"compare": [never], "success": [{"request_put": {"key": key}}]}) is not None

    def post(self, path: str, document: Mapping[str, object]) -> dict[str, Any] | None:
        body = json.dumps(document)
        connection = http.client.HTTPSConnection(self.address, CLIENT_PORT, timeout=2, context=self._tls)
        with closing(connection), suppress(OSError, http.client.HTTPException):
            connection.request("POST", f"/v3/{path}", body)
            response = connection.getresponse()
            if response.status == http.HTTPStatus.OK:
                return json.load(response)
        return None

    def configure(self, store_url: str, **variables: str) -> None:
        """Write the configuration for the next boot."""
        flags = {
            "cluster-name": "etcd",
            "id": self.name,
            "address": self.address,
            "backup-store": store_url,
            "binaries": [str(CACHE.resolve())],
            "data-dir": _MOUNT_POINT,
            "dns-suffix": _DNS_SUFFIX,
            "peer-urls": f"https://__name__:{PEER_PORT}",
            "client-urls": f"https://__name__:{CLIENT_PORT}",
            "quarantine-client-urls": "https://__name__:3994",
            "grpc-port": "3996",
            "peers-file": "/etc/peers.json",
            "pki-dir": "/etc/pki",
            "key-kind": "ec",
            "etcd-log-file": str(self.home / "etcd.log"),
        }
        # Like any cluster that has run for a while, etcd has a raft snapshot, so it cannot rebuild a lost database.
        environment = {"ETCD_SNAPSHOT_COUNT": "50", "ETCD_MANAGER_METRICS_PORT": str(_METRICS_PORT), **variables}
        header = {"apiVersion": "node-agents/v1", "kind": "EtcdManagerConfig", "etcdCluster": "main"}
        (self.etc / _CONFIG).parent.mkdir(exist_ok=True)
        (self.etc / _CONFIG).write_text(json.dumps({**header, "flags": flags, "env": environment}))
        (self.etc / _CONFIG).chmod(0o600)

    def _connect(self) -> None:
        with restoring("net"):
            unshare("net")
            self._network = os.open("/proc/self/ns/net", os.O_RDONLY)
        namespace = f"/proc/{os.getpid()}/fd/{self._network}"
        ip(f"link add {self.link} master br0 up type veth peer name eth0 netns {namespace}")
        with self.network():
            ip("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0")

    def _boot(self, ready: int) -> None:
        enter(f"/proc/self/fd/{self._network}")
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
        Path("/run/node-agents").mkdir()
        Path(_MOUNT_POINT).mkdir()
        run("mount", "--bind", self.disk, _MOUNT_POINT)
        run("mount", "--bind", self.etc, "/etc")
        redirect_output(self.home / "manager.log")
        os.write(ready, b".")
        while True:
            manager = fork(lambda: _run_etcd_manager("run", f"--config=/etc/{_CONFIG}"))
            while os.wait()[0] != manager:
                pass
            time.sleep(2)  # RestartSec of etcd-manager@.service


def ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(commands))


def _run_etcd_manager(*words: str) -> int:
    sys.argv = ["etcd-manager", *words]
    return cli.main()
