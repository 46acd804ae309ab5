"""A cluster of machines, with a record of the writes that it acknowledged."""

from __future__ import annotations

import base64
import itertools
import json
import secrets
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from protokube.peers import DiscoveredPeer, dump_peers
from tests.incidents.machine import CLIENT_PORT, CLUSTER, Machine, ip
from tests.incidents.namespaces import run
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.managers import NAMES, write_etcd_credentials
from tests.support.members import write_cas
from tests.support.waiting import wait_until

CORRUPT_DELTA = b"corrupt"
ROOT_PASSWORD = "secret"
_MACHINE_NUMBERS = itertools.count(11)


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    key: str
    #: A random text, so a file that contains it has this write.
    value: str
    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Served:
    """A member's response to a linearizable read, which needs a quorum."""

    cluster_id: str
    member_id: str
    leader_id: str
    values: dict[str, str]


class Cluster:
    def __init__(self, directory: Path, size: int) -> None:
        self.directory = directory
        self.size = size
        self.store = directory / "state" / CLUSTER / "backups/etcd/main"
        self.secondary = directory / "secondary"
        self.writes: list[Write] = []
        self.machines: list[Machine] = []
        self.retired: list[Machine] = []
        write_cas(directory / "pki")
        write_etcd_credentials(directory)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False
        self._tls.load_verify_locations(directory / "cafile")
        self._tls.load_cert_chain(directory / "certfile", directory / "keyfile")
        self.write_spec()
        for name in NAMES[:size]:
            self.add_machine(name)

    @property
    def running(self) -> list[Machine]:
        return [machine for machine in self.machines if machine.is_on]

    def write_spec(self) -> None:
        """Write the spec as `kops update cluster` does."""
        (self.store / "control").mkdir(parents=True, exist_ok=True)
        spec = {"memberCount": self.size, "etcdVersion": VERSION}
        (self.store / "control/etcd-cluster-spec").write_text(json.dumps(spec))

    def add_machine(self, name: str) -> None:
        self.machines.append(Machine(name, next(_MACHINE_NUMBERS), self.directory, self.store, self._tls))
        self._publish_peers()

    def remove_machine(self, machine: Machine) -> None:
        machine.power_off()
        ip(f"link delete {machine.link}")
        self.machines.remove(machine)
        self.retired.append(machine)
        self._publish_peers()

    def power_on(self) -> None:
        for machine in self.machines:
            if not machine.is_on:
                machine.power_on()

    def write(self, label: str, count: int) -> None:
        """Write keys, each in a revision of its own, and wait until every running member has them."""
        for number in range(count):
            self._put(f"/app/{label}-{number}", secrets.token_hex(100))
        wait_for("all members to serve", lambda: len(self.read()) == len(self.running))

    def read(self) -> dict[str, Served]:
        """Return what each member serves, without the members that do not serve."""
        served = {}
        for machine in self.running:
            # Without a leader, the read would only time out.
            status = machine.request("maintenance/status") or {}
            if "leader" in status and (response := machine.request("kv/range", key="/app/", range_end="/app0")):
                served[machine.name] = Served(
                    cluster_id=response["header"]["cluster_id"],
                    member_id=response["header"]["member_id"],
                    leader_id=status["leader"],
                    values={_decode(item["key"]): _decode(item["value"]) for item in response.get("kvs", ())},
                )
        return served

    def accepts_writes(self) -> bool:
        return any(machine.accepts_writes() for machine in self.running)

    def etcdctl(self, machine: Machine, *words: object) -> None:
        files = self.directory
        with machine.network():
            run(
                *(etcd_binaries(VERSION) / "etcdctl", f"--endpoints=https://127.0.0.1:{CLIENT_PORT}"),
                *(f"--cacert={files}/cafile", f"--cert={files}/certfile", f"--key={files}/keyfile", *words),
            )

    def replicates(self) -> bool:
        """Return whether a new write reaches every running member."""
        key = f"/probe/{secrets.token_hex(4)}"
        self.running[0].request("kv/put", key=key, value="x")
        return all("kvs" in (machine.request("kv/range", key=key) or {}) for machine in self.running)

    def back_up(self) -> None:
        wait_for("a backup", lambda: self.running[0].command("backup-now")[0] == 0, interval_seconds=2)

    def read_stored_revision(self) -> int:
        """Return the last revision that the deltas of either store reach before a corrupt one."""
        intact = (
            itertools.takewhile(lambda path: path.read_bytes() != CORRUPT_DELTA, list_deltas(store))
            for store in (self.store, self.secondary)
        )
        return max((int(path.stem.partition("-")[2]) for paths in intact for path in paths), default=0)

    def find_leader(self) -> Machine:
        """Return the machine of the managers' leader."""
        holder = json.loads((self.store / "control/_lock.json").read_text())["holder"]
        return next(machine for machine in self.machines if machine.name == holder)

    def _put(self, key: str, value: str) -> None:
        response = wait_for(f"the write of {key}", lambda: self.running[0].request("kv/put", key=key, value=value))
        self.writes.append(Write(key=key, value=value, revision=int(response["header"]["revision"])))

    def _publish_peers(self) -> None:
        for machine in self.machines:
            others = (other for other in self.machines if other is not machine)
            peers = [DiscoveredPeer(member=other.name, addresses=(other.address,)) for other in others]
            (machine.etc / "peers.new").write_bytes(dump_peers(peers))
            (machine.etc / "peers.new").replace(machine.etc / "peers.json")


def list_deltas(store: Path) -> list[Path]:
    return sorted(store.glob("deltas/*/[0-9]*.delta"))


def wait_for[T](subject: str, attempt: Callable[[], T | None], *, interval_seconds: float = 0.5) -> T:
    return wait_until(attempt, subject, within=90, every=interval_seconds)


def _decode(text: str) -> str:
    return base64.b64decode(text).decode()
