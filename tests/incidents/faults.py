"""The lasting faults. `FAULTS`, at the end, is the table. Each function fails if it finds nothing to break."""

from __future__ import annotations

import mmap
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcdmanager.daemon.leader.state.histories import OUTVOTED_FOR
from tests.incidents.cluster import CORRUPT_DELTA, ROOT_PASSWORD, Cluster, list_deltas, wait_for
from tests.incidents.machine import CLUSTER, PEER_PORT, Machine, ip
from tests.incidents.namespaces import run
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.members import write_cas

#: All records of a case fit in this part of a file. The rest of a log's 64 MB is preallocated.
_USED_BYTES = 1 << 21
_SMALL_QUOTA_BYTES = 20_000_000
_STALE_ADDRESS = "10.9.0.9"
#: purgeFileInterval in server/etcdserver/server.go.
_PURGE_INTERVAL_SECONDS = 30
_SNAP = "data/*/member/snap"

Action = Callable[[Cluster, Machine], None]


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    apply: Action
    #: The part of the machine that the fault changes, as a path. "" is the whole machine.
    part: str
    #: The machines that it hits in a cluster of three, when it is the only fault.
    targets: tuple[str, ...] = ("leader", "all")
    needs_peers: bool = False
    #: If true, the machine is off while the fault is applied.
    reboots: bool = True
    #: Removes the cause. None if that is impossible.
    undo: Action | None = None
    #: A pattern for the words with which the product names the cause.
    named_by: str = ""
    #: If not 0, this many commands must bring back every write that a disk or a store has, whatever loss they state.
    #: Such a fault is not paired with others.
    commands: int = 0
    #: Runs on the healthy cluster, right before the fault.
    prepare: Callable[[Cluster], None] | None = None
    has_secondary_store: bool = False
    #: If true, the machines stay off until the recovery has ended, and then boot without access to the store.
    returns: bool = False
    #: If true, the fault hits a running cluster, and the operator arrives late enough for all views to be checked.
    is_live: bool = False
    quota_bytes: int = 0
    #: If false, the operator skips the commands that need the password of etcd's user root.
    knows_password: bool = True


def copy_disk(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    run("cp", "-a", "--sparse=always", source, target)


def read_data(machine: Machine) -> bytes:
    """Return the content of etcd's files on a machine's disk."""
    return b"".join(_read_used(path) for name in ("snap/db", "wal/*.wal") for path in _find(machine, name))


def _find(machine: Machine, pattern: str) -> list[Path]:
    return list(machine.disk.glob(f"data/*/member/{pattern}"))


def _read_used(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_USED_BYTES)


def _overwrite(path: Path, offset: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(content)


def _clone_disk(cluster: Cluster, machine: Machine) -> None:
    """Attach a copy of another member's volume."""
    other = cluster.machines[cluster.machines.index(machine) - 1]
    with other.frozen():
        copy_disk(other.disk, machine.disk)


def _roll_back_disk(cluster: Cluster, machine: Machine) -> None:
    copy_disk(machine.home / "disk-snapshot", machine.disk)
    assert cluster.writes[-1].value.encode() not in read_data(machine)


def _attach_foreign_disk(cluster: Cluster, machine: Machine) -> None:
    (disk,) = cluster.directory.glob(f"foreign/{machine.name}.*/disk")
    copy_disk(disk, machine.disk)


def _empty_disk(cluster: Cluster, machine: Machine) -> None:
    shutil.rmtree(machine.disk)
    machine.disk.mkdir(mode=0o700)


def _restore_by_hand(cluster: Cluster, machine: Machine) -> None:
    """Restore an older snapshot as a cluster of one."""
    data = machine.data
    shutil.rmtree(data)
    run(
        *(etcd_binaries(VERSION) / "etcdutl", "snapshot", "restore", cluster.directory / "snapshot.db"),
        *(f"--data-dir={data}", f"--name={machine.name}", f"--initial-cluster={machine.name}={machine.peer_url}"),
        f"--initial-advertise-peer-urls={machine.peer_url}",
    )


def _leave_only_restored_member(cluster: Cluster, machine: Machine) -> None:
    """Restore a member by hand, and then end the others' quorum until the leader has backed up that member."""
    _restore_by_hand(cluster, machine)
    machine.power_on()
    wait_for("the split", lambda: "histories-differ" in cluster.find_leader().command("status")[1])
    wait_for("a delta", lambda: cluster.read_stored_revision() >= cluster.writes[-1].revision)
    backups = set(cluster.store.glob("*/_etcd_backup.meta"))
    cluster.remove_machine(next(other for other in cluster.machines if other not in {machine, cluster.find_leader()}))
    time.sleep(OUTVOTED_FOR.total_seconds())
    wait_for("a backup", lambda: set(cluster.store.glob("*/_etcd_backup.meta")) - backups)


def _leave_only_restored_disk(cluster: Cluster, machine: Machine) -> None:
    _leave_only_restored_member(cluster, machine)
    (other,) = set(cluster.machines) - {machine}
    cluster.remove_machine(other)
    for lost in cluster.retired:
        cluster.add_machine(lost.name)


def _save_commit_index(cluster: Cluster) -> None:
    """Append a log entry, which flushes the commit index. --force-new-cluster discards the writes beyond that index."""
    cluster.etcdctl(cluster.running[0], "lease", "grant", 600)


def _force_new_cluster(cluster: Cluster, machine: Machine) -> None:
    log = machine.home / "forced.log"
    argv = [etcd_binaries(VERSION) / "etcd", "--force-new-cluster", "--name", machine.name, "--data-dir", machine.data]
    with machine.network(), log.open("wb") as output, subprocess.Popen(argv, stderr=output) as etcd:
        try:
            wait_for("the forced etcd", lambda: "serving client traffic" in log.read_text())
        finally:
            etcd.terminate()


def _damage_database(cluster: Cluster, machine: Machine) -> None:
    """Zero everything after the two meta pages."""
    (database,) = _find(machine, "snap/db")
    _overwrite(database, 2 * mmap.PAGESIZE, bytes(len(_read_used(database)) - 2 * mmap.PAGESIZE))


def _damage_record(cluster: Cluster, machine: Machine) -> None:
    """Zero the tag of each record's value, which follows its version. The pages stay intact."""
    (database,) = _find(machine, "snap/db")
    tags = [match.end() - 1 for match in re.finditer(rb"(?s)\x10.\x18. \x01\*", _read_used(database))]
    assert tags
    for offset in tags:
        _overwrite(database, offset, b"\0")


def _damage_log(cluster: Cluster, machine: Machine) -> None:
    """Invert bytes in the middle of the records. etcd would repair a torn end by itself."""
    (log,) = _find(machine, "wal/*.wal")
    records = _read_used(log).rstrip(b"\0")
    middle = len(records) // 2
    _overwrite(log, middle, bytes(byte ^ 0xFF for byte in records[middle : middle + 64]))


def _shorten_log(cluster: Cluster, machine: Machine) -> None:
    """Drop the later half of the records, like a disk that ignores fsync. etcd takes it for a torn end, and starts."""
    (log,) = _find(machine, "wal/*.wal")
    size = len(_read_used(log).rstrip(b"\0"))
    kept = size // 2 // 512 * 512
    _overwrite(log, kept, bytes(size - kept))


def _shorten_logs_and_lose_one(cluster: Cluster, machine: Machine) -> None:
    (_lose_machine if machine.name == "etcd-a" else _shorten_log)(cluster, machine)


def _delete(*patterns: str) -> Action:
    return lambda _, machine: run("rm", "-r", *(path for pattern in patterns for path in machine.disk.glob(pattern)))


def _block_port(cluster: Cluster, machine: Machine) -> None:
    rules = f"type filter hook input priority 0; tcp dport {PEER_PORT} drop; tcp sport {PEER_PORT} drop;"
    # Like a security group, the filter does not see the machine's connections to itself.
    rules = rules.replace("tcp", "iif eth0 tcp")
    with machine.network():
        run("nft", f"table inet fault {{ chain input {{ {rules} }}; }}")


def _open_port(cluster: Cluster, machine: Machine) -> None:
    with machine.network():
        run("nft", "delete table inet fault")


def _install_wrong_ca(cluster: Cluster, machine: Machine) -> None:
    write_cas(machine.home / "wrong-pki")
    run("cp", *machine.home.glob("wrong-pki/etcd-peers-ca.*"), machine.etc / "pki")


def _install_right_ca(cluster: Cluster, machine: Machine) -> None:
    machine.power_off()
    run("cp", *cluster.directory.glob("pki/etcd-peers-ca.*"), machine.etc / "pki")
    machine.power_on()


def _add_stale_names(cluster: Cluster, machine: Machine) -> None:
    """Put an address that drops packets before the managers' entries in /etc/hosts.

    Raft needs connections in only one direction, so both sides get such an entry.
    """
    for other in set(cluster.machines) - {machine}:
        for local, remote in ((machine, other), (other, machine)):
            hosts = local.etc / "hosts"
            line = f"{_STALE_ADDRESS}\t{remote.host_name}\n"
            hosts.write_text(line + hosts.read_text().replace(line, ""))
            with local.network():
                ip(f"neighbour replace {_STALE_ADDRESS} lladdr 02:00:00:00:00:09 dev eth0")
    if cluster.running:
        time.sleep(5)  # A running etcd caches /etc/hosts for this long (cacheMaxAge in Go's net/hosts.go).


def _remove_stale_names(cluster: Cluster, machine: Machine) -> None:
    for hosts in (local.etc / "hosts" for local in cluster.machines):
        lines = hosts.read_text().splitlines(keepends=True)
        hosts.write_text("".join(line for line in lines if not line.startswith(_STALE_ADDRESS)))


def _lose_machine(cluster: Cluster, machine: Machine) -> None:
    cluster.remove_machine(machine)
    if cluster.size == 1:
        cluster.add_machine(machine.name)


def _write_unrecorded(cluster: Cluster) -> None:
    for machine in cluster.running:
        machine.suspend_manager()
    cluster.write("unrecorded", 5)
    time.sleep(1)  # etcd commits its database every 100 ms.


def _write_recorded(cluster: Cluster) -> None:
    """Write two more deltas. The leader would copy them only after a minute."""
    for label in ("recorded-first", "recorded-last"):
        cluster.write(label, 5)
        wait_for("a delta", lambda: cluster.read_stored_revision() >= cluster.writes[-1].revision)
    if cluster.secondary.exists():
        copy = ("copy-backups", f"--to=file://{cluster.secondary}")
        wait_for("a copy", lambda: cluster.running[0].command(*copy)[0] == 0, interval_seconds=2)


def _write_both(cluster: Cluster) -> None:
    _write_recorded(cluster)
    _write_unrecorded(cluster)


def _restore(cluster: Cluster) -> None:
    """Restore every write, so that the log starts anew and lacks them."""
    cluster.back_up()
    restore = ("restore-backup", "latest", "--discard-newer", "--yes", "--cluster", CLUSTER)
    status, output = cluster.running[0].command(*restore)
    assert status == 0, output
    cluster.write("after-restore", 5)
    cluster.back_up()


def _restore_and_write(cluster: Cluster) -> None:
    _restore(cluster)
    _write_unrecorded(cluster)


def _outdate_database(cluster: Cluster) -> None:
    """Copy each database, and then write until etcd has taken a later raft snapshot."""
    for machine in cluster.running:
        with machine.frozen():
            shutil.copy(*_find(machine, "snap/db"), machine.home / "older-db")
    cluster.write("after-copy", 55)  # Machine.configure sets ETCD_SNAPSHOT_COUNT to 50.
    _write_unrecorded(cluster)


def _put_back_older_database(cluster: Cluster, machine: Machine) -> None:
    shutil.copy(machine.home / "older-db", *_find(machine, "snap/db"))


def _fill_volume(cluster: Cluster, machine: Machine) -> None:
    """Damage the log, and leave too little space to check a backup."""
    _damage_log(cluster, machine)
    copy_disk(machine.disk, machine.home / "disk-copy")
    run("mount", "-t", "tmpfs", "-o", "size=40m,mode=700", "volume", machine.disk)
    run("cp", "-a", "--sparse=always", "--no-target-directory", machine.home / "disk-copy", machine.disk)


def grow_volume(machine: Machine) -> None:
    if machine.disk.is_mount():
        run("mount", "-o", "remount,size=1g", machine.disk)


def _damage_state(cluster: Cluster, machine: Machine) -> None:
    for name in ("state", "state.previous"):
        _overwrite(machine.disk / name, 0, b"\xff" * 16)


def _empty_store(cluster: Cluster, machine: Machine) -> None:
    _damage_database(cluster, machine)
    shutil.rmtree(cluster.store)
    cluster.write_spec()


def _empty_store_and_damage_log(cluster: Cluster, machine: Machine) -> None:
    _damage_log(cluster, machine)
    _empty_store(cluster, machine)


def _corrupt_delta(cluster: Cluster, machine: Machine) -> None:
    _empty_disk(cluster, machine)
    list_deltas(cluster.store)[-2].write_bytes(CORRUPT_DELTA)


def _fill_quota(*, keys: int) -> Action:
    """Write large values until etcd rejects them. With one key, nearly all of the database is garbage."""

    def fill(cluster: Cluster, _: Machine) -> None:
        client = cluster.running[0]
        for number in range(200):
            client.request("kv/put", key=f"/large/{number % keys}", value="x" * 700_000)
            if "NOSPACE" in str(client.request("maintenance/status")):
                return
        raise AssertionError("etcd never reached its quota")

    return fill


def _raise_corrupt_alarm(cluster: Cluster, machine: Machine) -> None:
    """Raise the alarm for the raft leader, as etcd does if one of its own checks fails."""
    member_id = wait_for("a raft leader", lambda: (machine.request("maintenance/status") or {}).get("leader"))
    assert machine.post("maintenance/alarm", {"action": "ACTIVATE", "memberID": member_id, "alarm": "CORRUPT"})


def _find_raft_leader(cluster: Cluster) -> Machine:
    served = cluster.read()
    return next(m for m in cluster.running if served[m.name].member_id == served[m.name].leader_id)


def _lose_corrupt_machine(cluster: Cluster, _: Machine) -> None:
    machine = _find_raft_leader(cluster)
    _raise_corrupt_alarm(cluster, machine)
    cluster.remove_machine(machine)


def _corrupt_value(cluster: Cluster, _: Machine) -> None:
    """Change a value in the raft leader's database, which etcd has mapped into its memory."""
    machine = _find_raft_leader(cluster)
    (database,) = _find(machine, "snap/db")
    offsets = [match.start() for match in re.finditer(cluster.writes[0].value.encode(), _read_used(database))]
    assert offsets
    for offset in offsets:
        _overwrite(database, offset, b"!")
    _raise_corrupt_alarm(cluster, machine)


def _fill_quota_without(cluster: Cluster, machine: Machine) -> None:
    cluster.remove_machine(machine)
    cluster.write("majority-only", 1)
    _fill_quota(keys=1)(cluster, machine)


def _lock_database(option: str) -> Action:
    """Let another process wait for the database's lock, and get it when etcd crashes."""

    def lock(cluster: Cluster, machine: Machine) -> None:
        machine.shell(f"flock {option} {machine.data}/member/snap/db sleep 600 & sleep 1")
        machine.find_process("etcd").kill()

    return lock


def _delete_live(pattern: str) -> Action:
    """Delete files under etcd, and write to it afterwards. Only files that are put back survive the reboot."""

    def delete(cluster: Cluster, machine: Machine) -> None:
        # etcd exits if a purge of old files finds no directory, so the manager can rescue them only between two purges.
        started = machine.find_process("etcd").create_time()
        wait_for("a purge", lambda: 3 < (time.time() - started) % _PURGE_INTERVAL_SECONDS < 15)
        run("rm", "-r", *machine.disk.glob(pattern))
        cluster.write(f"after-deletion-{machine.name}", 3)
        wait_for("the files", lambda: all(_find(machine, name) for name in ("snap/db", "snap/*.snap", "wal/*.wal")))
        machine.power_off()
        machine.power_on()

    return delete


def _enable_authentication(cluster: Cluster, machine: Machine) -> None:
    for words in (f"user add root:{ROOT_PASSWORD}", "user grant-role root root", "auth enable"):
        cluster.etcdctl(machine, *words.split())


def _live(name: str, apply: Action, *targets: str, **fields: Any) -> Fault:
    fields.setdefault("commands", 1)
    return Fault(name, apply, "", targets=targets or ("leader",), reboots=False, is_live=True, **fields)


def _disaster(name: str, apply: Action, prepare: Callable[[Cluster], None], **fields: Any) -> Fault:
    fields = {"commands": 1, "has_secondary_store": name.endswith("-with-copy"), **fields}
    return Fault(name, apply, "", targets=("all",), prepare=prepare, **fields)


def _split(name: str, apply: Action) -> Fault:
    return Fault(name, apply, "", targets=("follower",), needs_peers=True, commands=1)


def _disconnect(name: str, apply: Action, undo: Action, named_by: str, *, reboots: bool = True) -> Fault:
    return Fault(name, apply, f"network/{name}", needs_peers=True, reboots=reboots, undo=undo, named_by=named_by)


#: Two faults are applied in this order.
FAULTS = (
    Fault("rolled-back-disk", _roll_back_disk, "disk"),
    Fault("cloned-disk", _clone_disk, "disk", targets=("leader",), needs_peers=True),
    Fault("foreign-disk", _attach_foreign_disk, "disk"),
    Fault("restore-by-hand", _restore_by_hand, "disk/member"),
    Fault("force-new-cluster", _force_new_cluster, "disk/member/list", prepare=_save_commit_index),
    Fault("damaged-db", _damage_database, "disk/member/db"),
    Fault("damaged-record", _damage_record, "disk/member/db"),
    Fault("damaged-wal", _damage_log, "disk/member/wal"),
    Fault("deleted-db", _delete("data/*/member/snap/db"), "disk/member/db"),
    Fault("deleted-wal", _delete("data/*/member/wal"), "disk/member/wal"),
    Fault("deleted-member", _delete("data/*/member"), "disk/member"),
    Fault("deleted-state", _delete("state*"), "disk/state"),
    Fault("empty-disk", _empty_disk, "disk"),
    _disconnect("blocked-port", _block_port, _open_port, "timed out", reboots=False),
    _disconnect("wrong-ca", _install_wrong_ca, _install_right_ca, "certificate"),
    _disconnect("stale-name", _add_stale_names, _remove_stale_names, "resolves to|does not resolve"),
    Fault("lost-machine", _lose_machine, "", targets=("leader", "two")),
    # The first command asks for a larger volume.
    _disaster("full-volume-damaged-wal", _fill_volume, _write_unrecorded, commands=2),
    _disaster("damaged-state", _damage_state, _write_unrecorded),
    _disaster("damaged-db-intact-wal", _damage_database, _write_unrecorded),
    _disaster("older-db-intact-wal", _put_back_older_database, _outdate_database),
    _disaster("shortened-wal", _shorten_log, _write_recorded),
    _disaster("shortened-wal-lost-machine", _shorten_logs_and_lose_one, _write_recorded, needs_peers=True),
    Fault("restored-deleted-one-snap", _delete(_SNAP), "", ("leader",), needs_peers=True, prepare=_restore, commands=1),
    _disaster("restored-deleted-snap", _delete(_SNAP), _restore_and_write),
    _disaster("restored-deleted-snap-and-state", _delete(_SNAP, "state*"), _restore_and_write),
    _disaster("empty-disk-with-deltas", _empty_disk, _write_recorded),
    _disaster("corrupt-delta", _corrupt_delta, _write_recorded),
    _disaster("corrupt-delta-with-copy", _corrupt_delta, _write_recorded),
    _disaster("emptied-store-with-copy", _empty_store_and_damage_log, _write_recorded),
    _disaster("emptied-store-intact-wal-with-copy", _empty_store, _write_both),
    _split("restore-by-hand-then-no-quorum", _leave_only_restored_member),
    _split("restore-by-hand-then-no-other-disk", _leave_only_restored_disk),
    Fault("gone-machines-return", lambda *_: None, "", targets=("two",), needs_peers=True, commands=1, returns=True),
    _live("full-quota", _fill_quota(keys=1), quota_bytes=_SMALL_QUOTA_BYTES),
    _live("full-quota-one-off", _fill_quota_without, "follower", needs_peers=True, quota_bytes=_SMALL_QUOTA_BYTES),
    _live("full-quota-in-use", _fill_quota(keys=200), quota_bytes=_SMALL_QUOTA_BYTES),
    _live("corrupt-alarm", _raise_corrupt_alarm),
    _live("corrupt-alarm-one-off", _lose_corrupt_machine, needs_peers=True),
    _live("corrupt-value", _corrupt_value, needs_peers=True),
    _live("locked-db", _lock_database("--exclusive"), "leader", "two", commands=2),
    _live("read-locked-db", _lock_database("--shared")),
    _live("deleted-live-db", _delete_live("data/*/member/snap/db")),
    _live("deleted-live-wal", _delete_live("data/*/member/wal")),
    _live("deleted-live-data", _delete_live("data"), "all"),
    _live("auth-enabled", _enable_authentication),
    _live("auth-enabled-no-password", _enable_authentication, knows_password=False),
)
