"""Start and stop the demo's three etcd-managers on 127.0.0.1-3, using the files that nodeup rendered.

The configuration file, the CAs and the API server's client certificate come from nodeup. Only the settings that must
differ between managers on one machine (directories, addresses and ports) are overridden on the command line.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

from agents.errors import AgentError
from agents.secret import Secret
from etcdmanager.etcd.client import ClientTls, EtcdClient
from examples.demo_kit.report import DemoCheckError

_ROOT = Path(__file__).resolve().parents[2]
#: Seconds after which the demo stops waiting for an operation and fails.
TIMEOUT_SECONDS = 60.0


def find_free_ports() -> tuple[int, int, int, int]:
    """Return four ports that are free on all three addresses right now."""
    found: list[int] = []
    with contextlib.ExitStack() as held:
        while len(found) < 4:
            first = held.enter_context(socket.socket())
            first.bind(("127.0.0.1", 0))
            port: int = first.getsockname()[1]
            try:
                for address in ("127.0.0.2", "127.0.0.3"):
                    held.enter_context(socket.socket()).bind((address, port))
            except OSError:
                continue
            found.append(port)
    return found[0], found[1], found[2], found[3]


@dataclass(slots=True, kw_only=True)
class DemoManagers:
    """The three etcd-manager processes of the demo."""

    cluster: str
    #: Directory for the managers' data, certificates and logs.
    directory: Path
    #: Root directory of the files that nodeup rendered.
    node: Path
    #: Directory with the etcd binaries, one subdirectory per version.
    binaries: Path
    store_url: str
    ports: tuple[int, int, int, int] = field(default_factory=find_free_ports)
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    @property
    def names(self) -> tuple[str, ...]:
        """The member names, as given in the static configuration that nodeup rendered."""
        return tuple(f"{self.cluster}--main--{number}" for number in range(3))

    def address(self, name: str) -> str:
        """Return the address of a member."""
        return f"127.0.0.{self.names.index(name) + 1}"

    def start(self, name: str) -> None:
        """Start one manager. It adopts an etcd process that its previous run left running."""
        client, peer, quarantine, grpc = self.ports
        address = self.address(name)
        own_pki = self.directory / "pki" / name
        if not own_pki.exists():
            shutil.copytree(self.node / "etc/kubernetes/pki/etcd-manager-main", own_pki)
        arguments = [
            f"--config={self.node}/etc/node-agents/etcd-manager-main.yaml",
            f"--id={name}",
            f"--data-dir={self.directory}/data/{name}",
            f"--pki-dir={own_pki}",
            f"--address={address}",
            f"--etcd-address={address}",
            f"--client-urls=https://__address__:{client}",
            f"--peer-urls=https://__address__:{peer}",
            f"--quarantine-client-urls=https://__address__:{quarantine}",
            f"--grpc-port={grpc}",
            f"--binaries={self.binaries}",
            f"--status-file={self.directory}/{name}.status.json",
            f"--etcd-log-file={self.directory}/{name}.etcd.log",
            "--key-kind=ec",
            # The three managers share one machine, without volumes or DNS.
            "--volume-provider=",
            "--volume-file=",
            "--dns-suffix=",
        ]
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-m", "etcdmanager.cli", "run", *arguments],
                cwd=_ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def kill(self, name: str) -> None:
        """Kill a manager and its etcd together with SIGKILL, to simulate a power failure."""
        pid = self.read_etcd_pid(name)
        process = self.processes.pop(name)
        process.kill()
        if pid is not None:
            os.kill(pid, signal.SIGKILL)
        process.wait()

    def stop(self) -> None:
        """Stop all managers and then their etcd processes, which by design outlive the managers."""
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        for name in self.names:
            pid = self.read_etcd_pid(name)
            if pid is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self.processes.clear()

    def read_etcd_pid(self, name: str) -> int | None:
        """Return the PID that the manager recorded for its etcd, or None if that PID is not a running etcd."""
        try:
            pid = int(json.loads((self.directory / "data" / name / "etcd.run.json").read_text())["pid"])
            command = Path(f"/proc/{pid}/cmdline").read_bytes()
        except OSError, ValueError, KeyError:
            return None
        return pid if command.split(b"\0")[0].endswith(b"etcd") else None

    def read_leader(self) -> str:
        """Return the name of the member whose manager holds the leader lock, or "" if there is no leader."""
        path = Path(self.store_url.removeprefix("file://")) / "control/_lock.json"
        try:
            return str(json.loads(path.read_text())["holder"])
        except OSError, ValueError, KeyError:
            return ""

    def create_client(self, name: str) -> EtcdClient:
        """Return an etcd client that authenticates with the API server's certificate."""
        return EtcdClient([self.client_url(name)], tls=self.load_client_tls())

    def client_url(self, name: str) -> str:
        """Return the client URL of a member."""
        return f"https://{self.address(name)}:{self.ports[0]}"

    def load_client_tls(self) -> ClientTls:
        """Load the API server's etcd client certificate and the etcd CA."""
        apiserver = self.node / "srv/kubernetes/kube-apiserver"
        return ClientTls(
            ca_pem=(apiserver / "etcd-ca.crt").read_bytes(),
            certificate_pem=(apiserver / "etcd-client.crt").read_bytes(),
            key=Secret((apiserver / "etcd-client.key").read_bytes()),
        )

    async def write_with_retry(self, name: str, key: bytes, value: bytes) -> float:
        """Retry a write through one member until it succeeds, and return the elapsed seconds."""
        started = time.monotonic()
        async with self.create_client(name) as client:
            while True:
                try:
                    await client.put(key, value, deadline=timedelta(seconds=1))
                except AgentError as error:
                    if time.monotonic() - started > TIMEOUT_SECONDS:
                        raise DemoCheckError(
                            f"timed out after {TIMEOUT_SECONDS:g} s writing through {name}: {error}\n"
                            f"{self.read_log_tails()}"
                        ) from error
                    await asyncio.sleep(0.05)
                else:
                    return time.monotonic() - started

    async def wait_until_all_serving(self) -> float:
        """Wait until every member lists all three members in a linearizable read, and return the elapsed seconds."""
        started = time.monotonic()
        for name in self.names:
            async with self.create_client(name) as client:
                while not await self._lists_all_members(client):
                    if time.monotonic() - started > TIMEOUT_SECONDS:
                        raise DemoCheckError(
                            f"timed out after {TIMEOUT_SECONDS:g} s waiting for {name} to serve\n"
                            f"{self.read_log_tails()}"
                        )
                    await asyncio.sleep(0.1)
        return time.monotonic() - started

    async def _lists_all_members(self, client: EtcdClient) -> bool:
        try:
            found = await client.members(linearizable=True, deadline=timedelta(seconds=1))
        except AgentError:
            return False
        return sorted(member.name for member in found.members if not member.is_learner) == sorted(self.names)

    def read_log_tails(self) -> str:
        """Return the last part of each log file."""
        return "\n".join(
            f"--- {path.name}\n{path.read_text(errors='replace')[-2000:]}"
            for path in sorted(self.directory.glob("*.log"))
        )
