from __future__ import annotations

import asyncio
import base64
import errno
import hashlib
import io
import json
import os
import random
import shutil
import subprocess
import tempfile
import threading
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.clock import SystemClock
from agents.errors import AccessError, DeadlineError, NotFoundError, RefusedError, TransientError, VerificationError
from agents.stores.local import LocalStore
from agents.values.versions import Version
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.peering.messages import BinariesReport, OperationProgress, PreparedRestore, TakenBackup
from etcdmanager.stored.backups.formats.bolt import read_contents
from etcdmanager.stored.backups.formats.encryption import MAGIC, read_key_file
from etcdmanager.stored.backups.formats.key_sources import create_key_source
from etcdmanager.stored.backups.restoring.restore import RestoreParameters, prepare_restore
from etcdmanager.stored.backups.restoring.scratch_etcd import SCRATCH_PEER_URL
from etcdmanager.stored.backups.restoring.verify_deep import (
    explain_incomparable_hash,
    require_matching_stats,
    run_restore_drill,
    verify_deep,
)
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker, SnapshotRead, SnapshotStored
from etcdmanager.stored.backups.verifying.verify import download_and_verify, record_verification, verify_light
from tests.etcdmanager.stored.backups.booting import boot_and_read_stats
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.etcd_server import RunningEtcd, running_etcd
from tests.support.waiting import wait_until

pytestmark = pytest.mark.etcd
SPEC = ClusterSpec(member_count=1, etcd_version=VERSION)
BACKUP_PARAMETERS = BackupParameters(etcd_cluster="etcd", spec=SPEC, reason="schedule", cluster="prod.example.com")
MINUTE = timedelta(minutes=1)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningEtcd]:
    async def fill(url: str) -> None:
        async with EtcdClient([url]) as client:
            lease = await client.grant(3600)
            await client.put(b"leased", b"1", lease_id=lease)
            rng = random.Random(4)
            for batch in range(30):
                await client.put_many(
                    [(b"key/%d" % number, rng.randbytes(900)) for number in range(batch * 50, batch * 50 + 50)]
                )
            for number in range(0, 200, 2):
                await client.delete(b"key/%d" % number)
            status = await client.status()
            await client.compact(status.revision - 20, physical=True)

    with running_etcd(tmp_path_factory.mktemp("etcd"), version=VERSION) as running:
        asyncio.run(fill(running.url))
        yield running


@pytest.fixture
def backups(tmp_path: Path) -> BackupStore:
    return BackupStore(LocalStore(tmp_path / "store"))


def take_backup(
    etcd: RunningEtcd, backups: BackupStore, scratch: Path, order: BackupParameters = BACKUP_PARAMETERS
) -> TakenBackup:
    async def main() -> TakenBackup:
        taker = BackupTaker(scratch=scratch, clock=SystemClock(), by="one")
        async with EtcdClient([etcd.url]) as client:
            return await taker.take(client, backups, order)

    return asyncio.run(main())


def build_binaries_report(directory: Path) -> BinariesReport:
    return BinariesReport(
        version=directory.name, directory=str(directory), has_etcdutl=(directory / "etcdutl").exists()
    )


def restore_backup(
    backups: BackupStore,
    name: str,
    incoming: Path,
    *,
    version: str = VERSION,
    bump: int = 1_000_000,
    programs: Path | None = None,
    deadline: timedelta = MINUTE,
) -> PreparedRestore:
    order = RestoreParameters(
        backup=name,
        incoming=incoming,
        name="scratch",
        initial_cluster={"scratch": (SCRATCH_PEER_URL,)},
        token="t",
        etcd_version=version,
        bump_revision=bump,
    )
    seen: list[OperationProgress] = []
    binaries = [build_binaries_report(programs or etcd_binaries(version))]
    prepared = asyncio.run(
        prepare_restore(order, backups=backups, binaries=binaries, deadline=deadline, report=seen.append)
    )
    assert {progress.stage for progress in seen} >= {"download", "verify", "restore"}
    return prepared


class ExtensionCountingLoop(asyncio.SelectorEventLoop):
    """An event loop that counts how often `timeout_on_stall` wakes it to extend a timeout."""

    extensions = 0

    def call_soon_threadsafe(self, callback, *args, context=None):
        self.extensions += getattr(callback, "__qualname__", "").startswith("timeout_on_stall.")
        return super().call_soon_threadsafe(callback, *args, context=context)


def test_restore_wakes_event_loop_only_for_progress_that_it_reports(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    order = RestoreParameters(
        backup=take_backup(etcd, backups, tmp_path / "scratch").name,
        incoming=tmp_path / "incoming",
        name="scratch",
        initial_cluster={"scratch": (SCRATCH_PEER_URL,)},
        token="t",
        etcd_version=VERSION,
    )
    loop = ExtensionCountingLoop()
    seen = []
    binaries = [build_binaries_report(etcd.binaries)]

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(prepare_restore(order, backups=backups, binaries=binaries, deadline=MINUTE, report=seen.append))

    assert 0 < loop.extensions == len(seen)


def test_backup_revision_and_key_count_match_etcdutl(etcd: RunningEtcd, backups: BackupStore, tmp_path: Path) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    with (tmp_path / "snapshot.db").open("w+b") as file:
        verified = download_and_verify(backups, taken.name, file, room=tmp_path)
    result = subprocess.run(
        [etcd.binaries / "etcdutl", "snapshot", "status", tmp_path / "snapshot.db", "-w", "json"],
        capture_output=True,
        check=True,
    )
    status = json.loads(result.stdout)
    assert verified.contents.revision == status["revision"] == taken.revision
    with (tmp_path / "snapshot.db").open("rb") as file:
        contents = read_contents(file, size_bytes=verified.snapshot.db_size_bytes)
    # Since 3.6, etcdutl counts keys. Earlier versions count every entry in the database.
    assert (contents.keys if Version.parse(VERSION).at_least(3, 6) else contents.entries) == status["totalKey"]
    assert verified.contents.keys == taken.keys == 1 + 1500 - 100
    assert verified.contents.leases == 1
    assert verified.contents.compacted_revision > 0
    assert taken.verified


class BitFlippingStore(LocalStore):
    """A store that flips one bit in every snapshot written to it."""

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        complete = content if isinstance(content, bytes) else b"".join(content)
        super().write(
            key, complete[:-9] + bytes([complete[-9] ^ 1]) + complete[-8:] if key.endswith(".gz") else complete
        )


def test_backup_is_discarded_if_store_corrupts_the_upload(etcd: RunningEtcd, tmp_path: Path) -> None:
    forgetful = BackupStore(BitFlippingStore(tmp_path / "store"))
    with pytest.raises(TransientError, match="checksum mismatch"):
        take_backup(etcd, forgetful, tmp_path / "scratch")
    assert forgetful.store.list() == ()


@pytest.mark.parametrize("full", [False, True], ids=["no-scratch-file", "disk-fills-up"])
def test_backup_is_stored_unverified_if_scratch_space_is_unavailable(
    full: bool, etcd: RunningEtcd, backups: BackupStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scratch = tmp_path / "scratch"
    if full:
        monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: io.FileIO("/dev/full", "r+"))
    else:
        scratch.write_bytes(b"where a directory should be")

    taken = take_backup(etcd, backups, scratch)
    monkeypatch.undo()

    assert not taken.verified
    assert verify_light(backups, taken.name, scratch=tmp_path / "other").contents.keys > 1000


def test_encrypted_backup_can_be_restored_only_with_its_key(etcd: RunningEtcd, tmp_path: Path) -> None:
    (tmp_path / "keys").write_text(base64.b64encode(b"k" * 32).decode())
    (tmp_path / "keys").chmod(0o600)
    store = LocalStore(tmp_path / "store")
    backups = BackupStore(store, keys=create_key_source(str(tmp_path / "keys")))

    taken = take_backup(etcd, backups, tmp_path / "scratch")

    manifest = backups.read_manifest(taken.name)
    assert manifest is not None
    assert manifest.encryption_key == read_key_file(str(tmp_path / "keys")).id
    assert store.read(f"{taken.name}/etcd.backup.gz").startswith(MAGIC)
    restore_backup(backups, taken.name, tmp_path / "restored")
    with pytest.raises(AccessError):
        restore_backup(BackupStore(store), taken.name, tmp_path / "other")
    (tmp_path / "keys").unlink()
    with pytest.raises(AccessError, match="backup keys are missing"):
        take_backup(etcd, backups, tmp_path / "scratch")
    assert len(backups.list()) == 1


def test_backup_layout_is_compatible_with_upstream_tools(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    files = sorted(path.name for path in (tmp_path / "store" / taken.name).iterdir())
    assert files == ["_etcd_backup.ext.json", "_etcd_backup.meta", "etcd.backup.gz"]
    meta = json.loads((tmp_path / "store" / taken.name / "_etcd_backup.meta").read_bytes())
    assert meta["etcdVersion"] == VERSION
    assert meta["clusterSpec"] == {"memberCount": 1, "etcdVersion": VERSION}
    complete = subprocess.run(["gzip", "-t", tmp_path / "store" / taken.name / "etcd.backup.gz"], check=False)
    assert complete.returncode == 0
    assert list((tmp_path / "scratch").iterdir()) == []


def test_manifest_records_cluster_version_members_and_hash(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    manifest = backups.read_manifest(taken.name)

    assert manifest is not None
    assert (manifest.cluster, manifest.reason, manifest.server_version) == ("prod.example.com", "schedule", VERSION)
    assert [member.name for member in manifest.members] == ["one"]
    assert manifest.hash_kv != 0
    assert [check.kind for check in manifest.checks] == ["capture"]


@pytest.mark.parametrize(
    ("damage", "code"),
    [
        pytest.param(lambda content: content[: len(content) // 2], "gzip-truncated", id="truncated"),
        pytest.param(lambda content: content[:-1], "gzip-truncated", id="one byte short"),
        pytest.param(lambda _: b"", "gzip-truncated", id="empty"),
        pytest.param(lambda _: b"no gzip at all" * 100, "gzip-damaged", id="something else"),
    ],
)
def test_corrupt_backup_fails_verification_and_restore(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path, damage: object, code: str
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    path = tmp_path / "store" / taken.name / "etcd.backup.gz"
    assert callable(damage)
    path.write_bytes(damage(path.read_bytes()))

    with pytest.raises(VerificationError) as error:
        verify_light(backups, taken.name, scratch=tmp_path)
    assert error.value.code == code
    with pytest.raises(VerificationError):
        restore_backup(backups, taken.name, tmp_path / "incoming")
    assert not (tmp_path / "incoming").exists()
    assert not list(tmp_path.glob(".incoming*"))


def test_verification_detects_flipped_bits(etcd: RunningEtcd, backups: BackupStore, tmp_path: Path) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    path = tmp_path / "store" / taken.name / "etcd.backup.gz"
    complete = path.read_bytes()
    rng = random.Random(1)

    for _ in range(30):
        position = rng.randrange(20, len(complete))
        path.write_bytes(
            complete[:position] + bytes([complete[position] ^ (1 << rng.randrange(8))]) + complete[position + 1 :]
        )
        with pytest.raises(VerificationError):
            verify_light(backups, taken.name, scratch=tmp_path)


def test_verification_detects_data_copied_from_another_backup(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    first = take_backup(etcd, backups, tmp_path / "scratch")

    async def write() -> None:
        async with EtcdClient([etcd.url]) as client:
            await client.put(b"leased", b"1")

    asyncio.run(write())
    second = take_backup(etcd, backups, tmp_path / "scratch")
    shutil.copy(tmp_path / "store" / second.name / "etcd.backup.gz", tmp_path / "store" / first.name / "etcd.backup.gz")

    with pytest.raises(VerificationError) as error:
        verify_light(backups, first.name, scratch=tmp_path)
    assert error.value.code == "backup-differs"


def test_truncated_snapshot_stream_leaves_no_backup_in_store(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    class Cut(EtcdClient):
        async def snapshot(self, **_: timedelta) -> AsyncIterator[bytes]:
            async for piece in super().snapshot():
                yield piece[:-100]

    async def main() -> None:
        taker = BackupTaker(scratch=tmp_path / "scratch", clock=SystemClock(), by="one")
        async with Cut([etcd.url]) as client:
            await taker.take(client, backups, BACKUP_PARAMETERS)

    with pytest.raises(VerificationError):
        asyncio.run(main())
    assert backups.list() == ()
    assert backups.store.list() == ()


@pytest.mark.parametrize("record", [b"\x00\x08key/1234\x10", b"\x0a\x08key/1234\x00"], ids=["key", "later field"])
def test_snapshot_with_valid_hash_but_corrupt_pages_leaves_no_backup_in_store(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path, record: bytes
) -> None:
    class Corrupt(EtcdClient):
        async def snapshot(self, **_: timedelta) -> AsyncIterator[bytes]:
            database = b"".join([piece async for piece in super().snapshot()])[:-32]
            database = database.replace(b"\x0a\x08key/1234\x10", record)
            yield database + hashlib.sha256(database).digest()

    async def main() -> None:
        async with Corrupt([etcd.url]) as client:
            await BackupTaker(scratch=tmp_path, clock=SystemClock(), by="one").take(client, backups, BACKUP_PARAMETERS)

    with pytest.raises(VerificationError, match="is not a KeyValue message"):
        asyncio.run(main())
    assert backups.store.list() == ()


def test_backup_that_is_canceled_during_the_upload_leaves_no_object(etcd: RunningEtcd, tmp_path: Path) -> None:
    received = threading.Event()
    canceled = threading.Event()

    class SlowStore(LocalStore):
        def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
            data = content if isinstance(content, bytes) else b"".join(content)
            received.set()
            assert canceled.wait(60)
            super().write(key, data)

    backups = BackupStore(SlowStore(tmp_path / "store"))

    async def main() -> None:
        async with EtcdClient([etcd.url]) as client:
            taker = BackupTaker(scratch=tmp_path, clock=SystemClock(), by="one")
            taking = asyncio.create_task(taker.take(client, backups, BACKUP_PARAMETERS))
            assert await asyncio.to_thread(received.wait, 60)
            taking.cancel()
            canceled.set()
            await asyncio.wait({taking})
            assert taking.cancelled()

    asyncio.run(main())
    assert backups.store.list() == ()


def test_restore_preserves_keys_and_leases_and_bumps_revision(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    prepared = restore_backup(backups, taken.name, tmp_path / "incoming")
    booted = asyncio.run(boot_and_read_stats(tmp_path / "incoming", etcd=etcd.binaries / "etcd", name="scratch"))

    assert booted.keys == taken.keys
    assert booted.leases == 1
    assert booted.revision >= taken.revision + 1_000_000
    assert prepared.revision_bumped
    assert not list(tmp_path.glob(".incoming*"))


def test_unpacked_snapshot_is_deleted_while_etcdutl_is_still_running(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    slow = tmp_path / VERSION / "etcdutl"
    slow.parent.mkdir()
    # Simulate a large database, where etcdutl keeps running long after it has read the snapshot. The snapshot path is
    # the third argument.
    slow.write_text(f"""#!/bin/sh
        {etcd.binaries}/etcdutl "$@" || exit
        [ "$2" = restore ] || exit 0
        for _ in $(seq 100); do [ -e "$3" ] || exit 0; sleep 0.1; done
        echo "$3 is still there" >&2
        exit 1
    """)
    slow.chmod(0o755)

    assert restore_backup(backups, taken.name, tmp_path / "data", programs=slow.parent).keys == taken.keys


def test_restore_preparation_fails_on_disk_error_while_etcdutl_runs(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports a failed write only once, so etcdutl would see no error when it reopens the file."""
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    slow = tmp_path / VERSION / "etcdutl"
    slow.parent.mkdir()
    slow.write_text(f'#!/bin/sh\n{etcd.binaries}/etcdutl "$@" && touch {slow}.done && exec sleep 30\n')
    slow.chmod(0o755)

    def fails(_: int) -> None:
        # Only the script is killed, so its child would go on writing during the cleanup.
        wait_until(Path(f"{slow}.done").exists, "etcdutl")
        raise OSError(errno.EIO, "")

    monkeypatch.setattr(os, "fdatasync", fails)
    with pytest.raises(TransientError, match="Input/output error"):
        restore_backup(backups, taken.name, tmp_path / "data", programs=slow.parent)
    assert not list(tmp_path.glob("*data*"))


def wrap_etcdutl(etcd: RunningEtcd, directory: Path, *, after_restore: str) -> Path:
    """Install an etcdutl that runs a bash command after `snapshot restore`, and return its directory."""
    tool = directory / VERSION / "etcdutl"
    tool.parent.mkdir()
    tool.write_text(
        f'#!/bin/bash\nexec 9<"$3"\n{etcd.binaries}/etcdutl "$@" || exit\n'
        f'[ "$2" = restore ] || exit 0\n{after_restore}\n'
    )
    tool.chmod(0o755)
    return tool.parent


def test_restore_preparation_outlasts_deadline_while_etcdutl_is_working(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    programs = wrap_etcdutl(etcd, tmp_path, after_restore="while ((SECONDS < 7)); do :; done")

    prepared = restore_backup(backups, taken.name, tmp_path / "data", programs=programs, deadline=timedelta(seconds=5))

    assert prepared.duration_ms > 5000


def test_restore_preparation_times_out_if_etcdutl_hangs(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    programs = wrap_etcdutl(etcd, tmp_path, after_restore="exec sleep 600")

    with pytest.raises(DeadlineError, match="no progress"):
        restore_backup(backups, taken.name, tmp_path / "data", programs=programs, deadline=timedelta(seconds=1))
    assert not list(tmp_path.glob("*data*"))


def test_snapshot_blocks_are_freed_while_etcdutl_runs(etcd: RunningEtcd, backups: BackupStore, tmp_path: Path) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    until_freed = "until (($(stat -Lc %b /dev/fd/9) < 200)); do ((SECONDS < 30)) || exit 1; sleep 0.05; done"
    programs = wrap_etcdutl(etcd, tmp_path, after_restore=until_freed)

    assert restore_backup(backups, taken.name, tmp_path / "data", programs=programs).keys == taken.keys


def test_temporary_etcd_starts_in_directory_with_long_path(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    # A Unix socket path is limited to 107 bytes, but the path of a volume's mount point can be longer.
    room = tmp_path / ("long-name-of-a-volume-" * 6)
    room.mkdir()
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    restore_backup(backups, taken.name, room / "incoming")
    before = set(Path("/proc/self/fd").iterdir())

    booted = asyncio.run(boot_and_read_stats(room / "incoming", etcd=etcd.binaries / "etcd", name="scratch"))

    assert booted.keys == taken.keys
    assert not [
        one
        for one in set(Path("/proc/self/fd").iterdir()) - before
        if one.exists() and str(room) in str(one.readlink())
    ]


def test_deep_verification_reproduces_hash_of_source_cluster(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    verified = verify_light(backups, taken.name, scratch=tmp_path)

    booted = asyncio.run(verify_deep(backups, verified, scratch=tmp_path / "scratch", directories=[str(etcd.binaries)]))
    drilled = asyncio.run(
        run_restore_drill(backups, verified, scratch=tmp_path / "scratch", directories=[str(etcd.binaries)])
    )

    assert (drilled.booted, drilled.hash_not_compared, sum(drilled.counts.values())) == (booted, "", taken.keys)
    assert [*(tmp_path / "scratch").iterdir()] == []
    assert verified.manifest is not None
    assert explain_incomparable_hash(verified.manifest, booted) == ""
    with pytest.raises(VerificationError, match="hash mismatch: its keys hash to"):
        require_matching_stats(verified, replace(booted, hash_kv=booted.hash_kv ^ 1))
    assert (booted.hash_kv, booted.hash_compact_revision) == (
        verified.manifest.hash_kv,
        verified.manifest.hash_compact_revision,
    )
    record_verification(backups, verified, kind="deep", now=datetime.now(UTC), by="test")
    manifest = backups.read_manifest(taken.name)
    assert manifest is not None
    assert [check.kind for check in manifest.checks] == ["capture", "deep"]


def test_backup_reports_snapshot_read_and_upload_durations(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    async def main() -> list[SnapshotRead | SnapshotStored]:
        events: list[SnapshotRead | SnapshotStored] = []
        taker = BackupTaker(scratch=tmp_path / "scratch", clock=SystemClock(), by="one", tell=events.append)
        async with EtcdClient([etcd.url]) as client:
            await taker.take(client, backups, BACKUP_PARAMETERS)
        return events

    read, stored = asyncio.run(main())

    assert isinstance(read, SnapshotRead)
    assert isinstance(stored, SnapshotStored)
    assert timedelta() < read.took <= stored.took


def test_backup_hash_can_still_be_verified_after_deleted_keys_are_compacted(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    async def compact() -> None:
        async with EtcdClient([etcd.url]) as client:
            for key in (b"/gone/a", b"/gone/b"):
                await client.put(key, b"x")
                await client.delete(key)
            revision = (await client.status()).revision
            await client.compact(revision, physical=True)
            await client.put(b"/after", b"y")

    asyncio.run(compact())
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    verified = verify_light(backups, taken.name, scratch=tmp_path)
    restore_backup(backups, taken.name, tmp_path / "incoming", bump=0)
    booted = asyncio.run(boot_and_read_stats(tmp_path / "incoming", etcd=etcd.binaries / "etcd", name="scratch"))

    assert verified.manifest is not None
    assert verified.manifest.hash_compact_revision > 0
    assert explain_incomparable_hash(verified.manifest, booted) == ""
    require_matching_stats(verified, booted)


@pytest.mark.slow  # Only that suite downloads etcd 3.5.1.
def test_restore_reports_no_revision_bump_if_etcdutl_is_too_old(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    prepared = restore_backup(backups, taken.name, tmp_path / "incoming", version="3.5.1")

    assert not getattr(prepared, "revision_bumped")  # noqa: B009


def test_restore_is_refused_if_backup_is_from_newer_minor_version(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    with pytest.raises(RefusedError) as error:
        restore_backup(backups, taken.name, tmp_path / "incoming", version="3.4.23")
    assert error.value.code == "S9-etcd-version"


def test_unknown_backup_error_suggests_closest_name(etcd: RunningEtcd, backups: BackupStore, tmp_path: Path) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")

    with pytest.raises(NotFoundError, match=taken.name):
        backups.resolve(taken.name.replace("Z", "X"))
    with pytest.raises(NotFoundError):
        restore_backup(backups, "2001-01-01T00:00:00Z-000001", tmp_path / "incoming")
    assert not list(tmp_path.glob("*incoming*"))


def test_restore_refuses_to_overwrite_existing_directory(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    (tmp_path / "incoming").mkdir()

    with pytest.raises(RefusedError):
        restore_backup(backups, taken.name, tmp_path / "incoming")


def test_corrupt_database_pages_are_detected_without_using_the_snapshot_checksum(
    etcd: RunningEtcd, backups: BackupStore, tmp_path: Path
) -> None:
    taken = take_backup(etcd, backups, tmp_path / "scratch")
    with (tmp_path / "snapshot.db").open("w+b") as file:
        size = download_and_verify(backups, taken.name, file, room=tmp_path).snapshot.db_size_bytes
        rng = random.Random(2)
        noticed = 0
        for _ in range(40):
            page = rng.randrange(0, size // 4096)
            file.seek(page * 4096)
            saved = file.read(16)
            file.seek(page * 4096)
            file.write(rng.randbytes(16))
            file.flush()
            try:
                read_contents(file, size_bytes=size)
            except VerificationError:
                noticed += 1
            file.seek(page * 4096)
            file.write(saved)
        file.flush()
        assert read_contents(file, size_bytes=size).keys == taken.keys
    # `read_contents` visits every page that holds data, but skips free pages and the freelist.
    assert noticed > 20
