"""Give a healthy cluster a history of writes and backups, and then apply the faults of a case."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from tests.incidents.cases import TARGETS, Case
from tests.incidents.cluster import Cluster, Write, wait_for
from tests.incidents.faults import Fault, copy_disk, read_data
from tests.incidents.machine import Machine

_KEEP_ALL_WRITES = ("deleted-state", "damaged-state", "force-new-cluster")


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """The facts right after the faults."""

    case: Case
    victims: dict[Fault, list[Machine]]
    #: The data directories that must stay in place until the operator runs a command.
    intact: dict[Machine, Path]
    #: The data that an earlier restore left in the trash.
    trashed: frozenset[Path]
    stored_revision: int
    #: The writes that no disk and no store holds.
    destroyed: frozenset[Write]

    @property
    def away(self) -> list[Machine]:
        """The machines that return after the recovery."""
        return [machine for fault, machines in self.victims.items() if fault.returns for machine in machines]


def stage(case: Case, cluster: Cluster) -> Incident:
    if case.has("foreign-disk"):
        _make_foreign_disks(cluster)
    if any(fault.has_secondary_store for fault, _ in case.hits):
        cluster.secondary.mkdir()
        for machine in cluster.machines:
            machine.configure(f"file://{cluster.store}", ETCD_MANAGER_BACKUP_COPY_STORE=f"file://{cluster.secondary}")
    if quota := max(fault.quota_bytes for fault, _ in case.hits):
        for machine in cluster.machines:
            machine.configure(f"file://{cluster.store}", ETCD_QUOTA_BACKEND_BYTES=str(quota))
    _write_history(case, cluster)
    leader = cluster.find_leader()
    machines = sorted(cluster.machines, key=lambda machine: machine is not leader)
    victims = {fault: [machines[index] for index in sorted(TARGETS[target])] for fault, target in case.hits}
    trashed = _prepare_faults(cluster, victims)
    _apply_faults(cluster, victims)
    stored = cluster.read_stored_revision()
    disks = b"".join(map(read_data, cluster.machines))
    incident = Incident(
        case=case,
        victims=victims,
        intact={machine: machine.data for machine in _find_intact(machines, victims)},
        trashed=trashed,
        stored_revision=stored,
        destroyed=frozenset(w for w in cluster.writes if w.revision > stored and w.value.encode() not in disks),
    )
    print(f"acknowledged up to revision {cluster.writes[-1].revision}, in the store up to {stored}")
    print(f"{len(incident.destroyed)} writes are on no disk and not in the store")
    for machine in cluster.machines:
        if not machine.is_on and machine not in incident.away:
            machine.power_on()
    return incident


def _make_foreign_disks(cluster: Cluster) -> None:
    """Run a cluster with other CAs and another store. Its higher revision makes its data look newer."""
    foreign = Cluster(cluster.directory / "foreign", cluster.size)
    foreign.power_on()
    foreign.write("foreign", 100)
    for machine in foreign.running:
        foreign.remove_machine(machine)
    cluster.retired += foreign.retired


def _write_history(case: Case, cluster: Cluster) -> None:
    cluster.power_on()
    cluster.write("old", 55)
    if any(fault.name.startswith(("rolled-back-disk", "restore-by-hand")) for fault, _ in case.hits):
        cluster.back_up()
        _take_snapshots(cluster)
    cluster.write("in-backup", 5)
    cluster.back_up()
    cluster.write("in-delta", 5)
    wait_for("a delta", lambda: cluster.read_stored_revision() >= cluster.writes[-1].revision)
    # A finding in the healthy cluster would hide a doctor that misses the fault.
    wait_for("doctor to pass", lambda: cluster.running[0].command("doctor")[0] == 0, interval_seconds=3)
    cluster.write("last", 3)


def _take_snapshots(cluster: Cluster) -> None:
    for machine in cluster.machines:
        with machine.frozen():
            copy_disk(machine.disk, machine.home / "disk-snapshot")
    cluster.etcdctl(cluster.machines[0], "snapshot", "save", cluster.directory / "snapshot.db")


def _prepare_faults(cluster: Cluster, victims: dict[Fault, list[Machine]]) -> frozenset[Path]:
    """Run the preparations, and return the data that they have left in the trash."""
    for prepare in filter(None, (fault.prepare for fault in victims)):
        prepare(cluster)
    return frozenset(path for machine in cluster.machines for path in machine.list_trash())


def _apply_faults(cluster: Cluster, victims: dict[Fault, list[Machine]]) -> None:
    for machine in (machine for fault in victims if fault.reboots for machine in victims[fault]):
        machine.power_off()
    if len(cluster.running) == 2:
        cluster.write("majority-only", 3)
    for fault, machines in victims.items():
        for machine in machines:
            print(f"fault: {fault.name} on {machine.name}")
            fault.apply(cluster, machine)


def _find_intact(machines: list[Machine], victims: dict[Fault, list[Machine]]) -> set[Machine]:
    harmed = [(fault, machine) for fault in victims if not fault.undo for machine in victims[fault]]
    untouched = set(machines) - {machine for _, machine in harmed}
    if len(untouched) > len(machines) / 2:
        # The majority may replace the third member, whatever its fault was.
        return untouched
    return set(machines) - {machine for fault, machine in harmed if fault.name not in _KEEP_ALL_WRITES}
