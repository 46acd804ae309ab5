"""Test that a real etcd rebuilds a damaged database from a backup and the write-ahead log."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from agents.clock import SystemClock
from agents.errors import VerificationError
from agents.stores.local import LocalStore
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.member.inspection import check_files
from etcdmanager.daemon.member.storage.data_files import read_data_report
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.peering.messages import TakenBackup
from etcdmanager.peering.reports import Inspection
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from etcdmanager.stored.backups.importing.salvage import DataDirectorySalvager
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from tests.support.etcd_binaries import VERSION, etcd_binaries, versions_present
from tests.support.etcd_server import running_etcd

pytestmark = pytest.mark.etcd

WRITES = 30


class DamagedMember:
    """An etcd that was backed up after half of its writes, was killed, and has lost the pages of its database."""

    def __init__(self, room: Path, *, version: str = VERSION, snapshot_count: int = 10, backups: int = 1) -> None:
        self.backups = BackupStore(LocalStore(room / "store"))
        self._scratch = room / "scratch"
        spec = ClusterSpec(member_count=1, etcd_version=version)
        self._order = BackupParameters(etcd_cluster="etcd", spec=spec, reason="request")
        with running_etcd(room, version=version, arguments=(f"--snapshot-count={snapshot_count}",)) as self._etcd:
            self.backup = asyncio.run(self._write_and_back_up(backups))
            self._etcd.process.kill()
            self._etcd.process.wait()
        self.files = DataDirectory.from_path(self._etcd.data_dir)
        self.files.database.write_bytes(self.files.database.read_bytes()[:8192].ljust(1 << 20, b"\0"))

    async def _write_and_back_up(self, backups: int) -> str:
        taker = BackupTaker(scratch=self._scratch, clock=SystemClock(), by="test")
        async with EtcdClient([self._etcd.url]) as client:
            for number in range(WRITES):
                if number - WRITES // 2 in range(backups):
                    taken = await taker.take(client, self.backups, self._order)
                await client.put(b"key-%d" % number, b"value-%d" % number)
        return taken.name

    def inspect(self, exit_reason: str = "panic") -> Inspection:
        return check_files(self.files, read_data_report(self.files), exit_reason=exit_reason, is_stopped=True)

    def replay(self) -> TakenBackup:
        return asyncio.run(self._create_salvager().back_up_log(self._etcd.data_dir, self.backups, self._order))

    def back_up(self) -> TakenBackup:
        order = replace(self._order, taken_at=self.files.last_write_time())
        return asyncio.run(self._create_salvager().back_up_stopped(self._etcd.data_dir, order))

    def _create_salvager(self) -> DataDirectorySalvager:
        return DataDirectorySalvager(
            self.backups, directories=[str(self._etcd.binaries)], scratch=self._scratch, clock=SystemClock(), by="test"
        )


def restore_one_key(room: Path, version: str) -> None:
    """Create a data directory from a snapshot with one key."""
    binaries = etcd_binaries(version)
    snapshot = room / "snapshot.db"
    (room / "earlier").mkdir()
    with running_etcd(room / "earlier", version=version) as etcd:
        for words in (("put", "restored", "value"), ("snapshot", "save", snapshot)):
            subprocess.run([binaries / "etcdctl", f"--endpoints={etcd.url}", *words], check=True)
    tool = binaries / ("etcdctl" if version.startswith("3.4.") else "etcdutl")
    subprocess.run([tool, "snapshot", "restore", snapshot, f"--data-dir={room / 'data'}"], check=True)


@pytest.mark.parametrize("version", versions_present())
def test_every_write_is_replayed_once_although_a_raft_snapshot_is_newer_than_the_backup(tmp_path, version):
    member = DamagedMember(tmp_path, version=version)
    found = member.inspect()

    taken = member.replay()

    assert found.is_replayable
    assert found.replay_start <= member.backups.read_manifest(member.backup).raft_index < found.last_index
    assert (taken.keys, taken.revision) == (WRITES, WRITES + 1)


def test_log_without_a_raft_snapshot_needs_no_backup(tmp_path):
    member = DamagedMember(tmp_path, snapshot_count=1000)
    shutil.rmtree(tmp_path / "store")
    shutil.rmtree(member.files.snap)

    assert not member.files.lacks_initial_keys()
    assert member.replay().keys == WRITES


def delete_directory(member: DamagedMember, room: Path, version: str) -> None:
    shutil.rmtree(member.files.snap)


def truncate_files(member: DamagedMember, room: Path, version: str) -> None:
    for path in member.files.list_snap_files():
        path.write_bytes(b"")


def leave_only_a_stray_database(member: DamagedMember, room: Path, version: str) -> None:
    member.files.database.rename(member.files.snap / f"{99:016x}.snap.db")


def delete_snapshots_after_a_failed_start(member: DamagedMember, room: Path, version: str) -> None:
    """The start leaves an empty database."""
    member.files.database.unlink()
    with pytest.raises(AssertionError, match="etcd exited"), running_etcd(room, version=version):
        pass
    for path in member.files.list_raft_snapshots():
        path.unlink()


@pytest.mark.parametrize("version", versions_present())
@pytest.mark.parametrize(
    "lose", [delete_directory, truncate_files, leave_only_a_stray_database, delete_snapshots_after_a_failed_start]
)
def test_log_of_a_restored_cluster_needs_a_backup_even_if_its_raft_snapshot_is_gone(tmp_path, version, lose):
    restore_one_key(tmp_path, version)
    assert not DataDirectory.from_path(tmp_path / "data").lacks_initial_keys()
    member = DamagedMember(tmp_path, version=version, snapshot_count=1000)
    lose(member, tmp_path, version)

    found = member.inspect(exit_reason="")
    assert found.database_damage
    assert found.is_replayable
    with pytest.raises(VerificationError, match=f"{member.files.database} is missing or empty"):
        member.back_up()
    assert member.replay().keys == 1 + WRITES
    shutil.rmtree(tmp_path / "store")
    with pytest.raises(VerificationError, match="does not continue any verified backup"):
        member.replay()


def test_database_that_a_leader_has_sent_supplies_the_keys(tmp_path):
    restore_one_key(tmp_path, VERSION)
    files = DataDirectory.from_path(tmp_path / "data")
    files.database.rename(files.snap / f"{1:016x}.snap.db")
    files.database.touch()

    assert not files.lacks_initial_keys()
    with running_etcd(tmp_path, version=VERSION):
        assert not any(files.snap.glob("*.snap.db"))


def test_raft_snapshot_counts_as_lost_if_any_byte_is_damaged_or_it_is_unreadable(tmp_path):
    restore_one_key(tmp_path, VERSION)
    files = DataDirectory.from_path(tmp_path / "data")
    (path,) = files.list_raft_snapshots()
    content = path.read_bytes()
    assert not files.lacks_raft_snapshot()

    # One checksum covers everything after the header, so a sample of those bytes is enough.
    for offset in (*range(16), *range(len(content) - 1, 16, -100)):
        path.write_bytes(content[:offset] + bytes([content[offset] ^ 1]) + content[offset + 1 :])
        assert files.lacks_raft_snapshot(), offset
    path.unlink()
    path.mkdir()
    assert files.lacks_raft_snapshot()


def test_log_is_replayed_if_the_database_is_older_than_the_last_raft_snapshot(tmp_path):
    with running_etcd(tmp_path, version=VERSION) as etcd:
        pass
    older = DataDirectory.from_path(etcd.data_dir).database.read_bytes()
    member = DamagedMember(tmp_path)
    member.files.database.write_bytes(older)
    with pytest.raises(AssertionError, match="etcd exited"), running_etcd(tmp_path, version=VERSION):
        pass

    log = (tmp_path / "etcd.log").read_text().splitlines()
    found = member.inspect(exit_reason=next(line for line in log if line.startswith("panic:")))

    assert (found.database_damage, found.is_replayable) == ("the database is older than the last raft snapshot", True)
    assert member.replay().keys == WRITES


def test_empty_database_from_an_earlier_start_of_etcd_is_damage(tmp_path):
    member = DamagedMember(tmp_path)
    member.files.database.unlink()
    with pytest.raises(AssertionError, match="etcd exited"), running_etcd(tmp_path, version=VERSION):
        pass

    found = member.inspect(exit_reason="")

    assert (found.database_damage, found.is_replayable) == ("the database has no raft position", True)


@pytest.mark.parametrize("change", [{"cluster_id": 7}, {"raft_term": 99}, {"raft_index": 999}], ids=str)
def test_log_is_not_replayed_on_a_backup_of_another_history(tmp_path, change):
    member = DamagedMember(tmp_path)
    member.backups.write_manifest(member.backup, replace(member.backups.read_manifest(member.backup), **change))

    with pytest.raises(VerificationError, match="does not continue any verified backup"):
        member.replay()


def test_corrupt_backup_is_skipped_for_an_older_one(tmp_path):
    member = DamagedMember(tmp_path, backups=2)
    newest = tmp_path / "store" / member.backups.list()[-1].text / "etcd.backup.gz"
    newest.write_bytes(newest.read_bytes()[:-8] + b"bit rot!")

    assert member.replay().keys == WRITES


def test_corrupt_record_is_found_although_etcd_exits_before_it_reads_the_log(tmp_path):
    member = DamagedMember(tmp_path)
    (log,) = member.files.list_wal_files()
    with log.open("r+b") as file:
        file.seek(file.read(1 << 20).index(b"value-20"))
        file.write(b"V")

    found = member.inspect()

    assert "corrupt record" in found.log_damage
    assert not found.is_replayable
