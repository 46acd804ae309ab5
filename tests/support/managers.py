"""Run real managers as processes on 127.0.0.1, .2 and .3, with real etcd over TLS, and clean up afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.codec.documents import as_int, as_list, as_mapping
from agents.errors import AgentError
from agents.host.local import LocalHost
from agents.stores.protocol import Store
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.election.lock_record import LONG_TTL
from etcdmanager.daemon.member.runtime.procfs import find_etcds
from etcdmanager.daemon.member.tls.certificates import CLIENTS_CA, issue_etcd_client_keypair, load_ca
from etcdmanager.etcd.client import ClientTls, EtcdClient
from etcdmanager.etcd.responses import Member
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_store import open_backup_store
from etcdmanager.stored.control.restore_records import RestoreReceipt
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.latest_point import find_latest_point
from tests.support.etcd_binaries import CACHE, VERSION, etcd_binaries
from tests.support.forks import start_process
from tests.support.members import write_cas
from tests.support.ports import free_ports
from tests.support.waiting import scale, wait_until_async

CLUSTER = "etcd"
ROOT = Path(__file__).resolve().parents[2]
NAMES = ("etcd-a", "etcd-b", "etcd-c", "etcd-d", "etcd-e")


@dataclass(slots=True, kw_only=True)
class ManagerProcess:
    """One manager: its process and its files."""

    name: str
    address: str
    directory: Path
    process: subprocess.Popen[bytes]

    @property
    def data_dir(self) -> Path:
        return self.directory / "data" / self.name

    def etcd_pid(self) -> int | None:
        """Return the PID of the manager's etcd from etcd.run.json, or None if that file is missing or invalid."""
        try:
            found = as_mapping(json.loads((self.data_dir / "etcd.run.json").read_text()), where="etcd.run.json")
        except OSError, ValueError:
            return None
        return as_int(found.get("pid"), where="pid")

    def log(self) -> str:
        return (self.directory / f"{self.name}.log").read_text(errors="replace")

    def status(self) -> dict[str, object]:
        """Return the status that the manager last wrote, or an empty dict if it has written none."""
        try:
            return as_mapping(json.loads((self.directory / f"{self.name}.status.json").read_text()), where="status")
        except OSError, ValueError:
            return {}


@dataclass(slots=True, kw_only=True)
class ManagerGroup:
    """Managers that share a backup store, CAs and ports."""

    directory: Path
    store_url: str
    client_port: int
    peer_port: int
    quarantine_port: int
    grpc_port: int
    names: tuple[str, ...]
    extra: tuple[str, ...] = ()
    managers: dict[str, ManagerProcess] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    #: Per-manager overrides of the directory with the etcd binaries.
    binaries: dict[str, Path] = field(default_factory=dict)
    #: A command prefix per manager, for example to run it as another user.
    through: dict[str, tuple[str, ...]] = field(default_factory=dict)
    #: The peers file of each manager, as protokube would write it. Without one, the peers are passed as a flag.
    peers_files: dict[str, Path] = field(default_factory=dict)
    #: The command that runs `etcd-manager`.
    program: tuple[str, ...] = (sys.executable, "-m", "etcdmanager.cli")
    #: Starts a manager's process, with the arguments of `start_process`.
    popen: Callable[..., subprocess.Popen[bytes]] = start_process
    #: The monotonic time until which the lock of a manager that lost its disk may keep the group without a leader.
    _leaderless_until: float = field(default=0.0, init=False)

    @property
    def store(self) -> Store:
        return open_backup_store(self.store_url, environment=dict(os.environ) | self.environment)

    @property
    def control(self) -> ControlStore:
        return ControlStore(self.store)

    @property
    def backups(self) -> BackupStore:
        return BackupStore(self.store)

    def address(self, name: str) -> str:
        return f"127.0.0.{NAMES.index(name) + 1}"

    def start(self, name: str, *, identity: str = "") -> ManagerProcess:
        """Start one manager, which adopts any etcd that its previous process left running.

        `identity` overrides the peer ID that the manager uses.
        """
        address = self.address(name)
        peer_id = identity or name
        if name in self.managers and not self.managers[name].data_dir.exists():
            self._leaderless_until = time.monotonic() + LONG_TTL.total_seconds()
        seeds = ",".join(f"{n}={self.address(n)}:{self.grpc_port}" for n in self.names)
        argv = [
            *self.through.get(name, ()),
            *self.program,
            "run",
            f"--cluster-name={CLUSTER}",
            f"--backup-store={self.store_url}",
            f"--data-dir={self.directory}/data/{name}",
            f"--id={peer_id}",
            f"--address={address}",
            f"--etcd-address={address}",
            f"--peers-file={self.peers_files[name]}" if name in self.peers_files else f"--peers={seeds}",
            f"--pki-dir={self.directory}/pki-{peer_id}",
            f"--client-urls=https://__address__:{self.client_port}",
            f"--peer-urls=https://__address__:{self.peer_port}",
            f"--quarantine-client-urls=https://__address__:{self.quarantine_port}",
            f"--grpc-port={self.grpc_port}",
            f"--binaries={self.binaries.get(name, CACHE)}",
            f"--status-file={self.directory}/{name}.status.json",
            "--key-kind=ec",
            *self.extra,
        ]
        # Remove the previous process's status, so that it is not mistaken for the new process's.
        (self.directory / f"{name}.status.json").unlink(missing_ok=True)
        with (self.directory / f"{name}.log").open("ab") as log:
            process = self.popen(argv, stdout=log, env=dict(os.environ) | self.environment, cwd=ROOT)
        manager = ManagerProcess(name=name, address=address, directory=self.directory, process=process)
        self.managers[name] = manager
        return manager

    def start_all(self) -> None:
        for name in self.names:
            self.start(name)

    def kill(self, name: str, *, etcd: bool = False) -> None:
        """Kill a manager with SIGKILL, and also its etcd if `etcd` is true."""
        manager = self.managers[name]
        pid = manager.etcd_pid()
        manager.process.kill()
        manager.process.wait()
        if etcd:
            # The manager may have died between starting an etcd and recording it.
            for one in {pid, *(found.pid for found in find_etcds(str(manager.data_dir / "data")))} - {None}:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(one, signal.SIGKILL)

    def shut_down(self, name: str) -> None:
        """Stop a manager with SIGTERM, so that it releases the leader lock, and then kill its etcd."""
        self.managers[name].process.terminate()
        self.managers[name].process.wait(scale(30))
        self.kill(name, etcd=True)

    def stop_all(self) -> None:
        """Kill all managers and their etcd processes, by their recorded PIDs."""
        for manager in self.managers.values():
            if manager.process.poll() is None:
                manager.process.kill()
                manager.process.wait()
        for manager in self.managers.values():
            pid = manager.etcd_pid()
            if pid is not None and _is_etcd(pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def leader(self) -> str:
        """Return the holder of the leader lock, or "" if there is no lock."""
        try:
            content = self.store.child("control").read("_lock.json")
        except AgentError:
            return ""
        return str(json.loads(content)["holder"])

    def client(self, name: str, *, quarantined: bool = False) -> EtcdClient:
        """Return a client for one member, authenticated in the same way as kube-apiserver."""
        authority = load_ca(LocalHost(), str(self.directory / f"pki-{name}"), CLIENTS_CA)
        pair = issue_etcd_client_keypair(authority, "test", now=datetime.now(UTC), lifetime=timedelta(days=1))
        tls = ClientTls(ca_pem=authority.bundle, certificate_pem=pair.certificate_pem, key=pair.key, server_name=name)
        port = self.quarantine_port if quarantined else self.client_port
        return EtcdClient([f"https://{self.address(name)}:{port}"], tls=tls)

    async def until_written(self, name: str, key: bytes, value: bytes, *, within: float = 60.0) -> float:
        """Retry a write through one member until it succeeds, and return the elapsed seconds."""
        started = time.monotonic()
        async with self.client(name) as client:
            while True:
                try:
                    await client.put(key, value, deadline=timedelta(seconds=1))
                except AgentError as error:
                    if time.monotonic() - started > within:
                        raise AssertionError(
                            f"no write through {name} within {within} s: {error}\n{self.logs()}"
                        ) from error
                    await asyncio.sleep(0.05)
                else:
                    return time.monotonic() - started

    async def until_recorded(self, name: str, key: bytes, value: bytes, *, within: float = 60.0) -> None:
        """Repeat a write until the latest point has it in a delta. An early write is only in the chain's base."""

        def read_recorded_revision() -> int:
            point = find_latest_point(self.backups).point
            return point.end.revision if point else 0

        async with asyncio.timeout(scale(within)):
            await self.until_written(name, key, value)
            while not read_recorded_revision():
                await asyncio.sleep(0.5)
                await self.until_written(name, key, value)
        async with self.client(name) as client:
            revision = (await client.status()).revision
        await self.until(lambda: read_recorded_revision() >= revision, within=within)

    async def until(self, condition: Callable[[], bool], *, within: float = 60.0) -> float:
        """Wait until `condition` is true, and return the elapsed seconds."""
        started = time.monotonic()
        within += max(self._leaderless_until - started, 0.0)
        await wait_until_async(condition, within=within, every=0.1, explain=self.logs)
        return time.monotonic() - started

    async def wait_for_pre_restore_backup(self, receipt: RestoreReceipt, *, within: float = 60.0) -> str:
        """Wait for the backup of the data that a restore replaced, and return its name."""
        await self.until(lambda: self.control.read_backup_response(receipt.undo_request) is not None, within=within)
        response = self.control.read_backup_response(receipt.undo_request)
        assert response is not None
        assert response.backup, response
        return response.backup

    async def members(self, name: str) -> tuple[Member, ...]:
        """Return the linearizable member list from one member, or an empty tuple if the request fails."""
        try:
            async with self.client(name) as client:
                return (await client.members(linearizable=True, deadline=timedelta(seconds=2))).members
        except AgentError:
            return ()

    def find_wait_reason(self, code: str, *names: str) -> str:
        """Return the wait reason with this code from one of the named managers (default: all), or "" if none has it."""
        for name in names or self.managers:
            for row in as_list(self.managers[name].status().get("waiting", []), where="waiting"):
                reason = str(as_mapping(row, where="waiting")["reason"])
                if reason.startswith(f"{code}:"):
                    return reason
        return ""

    async def until_healthy(self, *, within: float = 60.0) -> float:
        """Wait until the cluster is healthy, and return the elapsed seconds.

        Every member must return a linearizable member list that has all names as voters.
        """
        started = time.monotonic()
        for name in self.names:
            async with self.client(name) as client:
                while True:
                    try:
                        found = await client.members(linearizable=True, deadline=timedelta(seconds=1))
                        if sorted(m.name for m in found.members if not m.is_learner) == sorted(self.names):
                            break
                    except AgentError:
                        pass
                    if time.monotonic() - started > within:
                        raise AssertionError(f"{name} is not healthy within {within} s\n{self.logs()}")
                    await asyncio.sleep(0.05)
        return time.monotonic() - started

    def logs(self) -> str:
        return "\n".join(f"--- {m.name}\n{m.log()[-4000:]}" for m in self.managers.values())


def _is_etcd(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0].endswith(b"etcd")
    except OSError:
        return False


@contextlib.contextmanager
def manager_group(
    directory: Path,
    count: int,
    *,
    version: str = VERSION,
    store_url: str = "",
    extra: tuple[str, ...] = (),
    environment: dict[str, str] | None = None,
    binaries: dict[str, Path] | None = None,
) -> Iterator[ManagerGroup]:
    """Create a group of `count` managers and write its spec to the store. No manager is started yet."""
    etcd_binaries(version)
    client, peer, quarantine, grpc = free_ports(4)
    write_cas(directory / "pki")
    group = ManagerGroup(
        directory=directory,
        store_url=store_url or f"file://{directory}/store/backups/etcd/main",
        client_port=client,
        peer_port=peer,
        quarantine_port=quarantine,
        grpc_port=grpc,
        names=NAMES[:count],
        extra=extra,
        environment=environment or {},
        binaries=binaries or {},
    )
    for name in group.names:
        own = directory / f"pki-{name}"
        own.mkdir(parents=True)
        for path in (directory / "pki").iterdir():
            (own / path.name).write_bytes(path.read_bytes())
    group.control.write_spec(ClusterSpec(member_count=count, etcd_version=version))
    try:
        yield group
    finally:
        group.stop_all()


def write_etcd_credentials(directory: Path) -> list[str]:
    """Issue a client certificate for the etcd of a group in `directory`, and return the flags of an API server."""
    authority = load_ca(LocalHost(), str(directory / "pki"), CLIENTS_CA)
    pair = issue_etcd_client_keypair(authority, "test", now=datetime.now(UTC), lifetime=timedelta(days=1))
    files = {"cafile": authority.bundle, "certfile": pair.certificate_pem, "keyfile": pair.key.reveal()}
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return [f"--etcd-{name}={directory / name}" for name in files]


def write_node_config(group: ManagerGroup) -> Path:
    """Write the first manager's flags to a file, with which a command runs as it does on a control-plane node."""
    flags = dict(word[2:].split("=", 1) for word in group.managers["etcd-a"].process.args if word.startswith("--"))
    header = {"apiVersion": "node-agents/v1", "kind": "EtcdManagerConfig", "etcdCluster": "main"}
    config = group.directory / "manager.yaml"
    config.write_text(json.dumps({**header, "flags": flags}))
    config.chmod(0o600)
    return config
