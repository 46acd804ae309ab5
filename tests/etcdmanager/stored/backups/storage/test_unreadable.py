"""Tests that a single unreadable or undeletable object is flagged and skipped.

If access to the whole store is denied, the operation still fails.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from agents.errors import AccessError, RefusedError
from agents.stores.local import LocalStore
from agents.stores.memory import MemoryStore
from agents.values.backup_layout import KEEP, MANIFEST, META, SNAPSHOT
from etcdmanager.daemon.leader.state.backup_stats import find_latest_backups
from etcdmanager.operations.backup_admin.verify import verify_in_parallel, verify_stored_backup
from etcdmanager.operations.restore.backup_choice import find_backup_before
from etcdmanager.stored.backups.formats.encryption import parse_keys
from etcdmanager.stored.backups.storage.details import read_backup_details
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.audit_log import AuditEvent, AuditLog
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.base_backups import find_newest_base
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan
from etcdmanager.stored.deltas.compaction import compact_deltas
from etcdmanager.stored.deltas.point_in_time import RestorePointFinder
from etcdmanager.stored.deltas.segment import Change, DeltaSegment, RevisionTime
from etcdmanager.stored.deltas.store import DeltaStore
from etcdmanager.stored.replication.secondary_store import SecondaryStore
from tests.etcdmanager.stored.deltas.windows import list_revision_windows
from tests.fakes.leader import make_upstream_meta
from tests.fakes.store_faults import Fault, FaultyStore
from tests.support.snapshot import manifest, sample_backups, snapshot

pytestmark = pytest.mark.extended

START = datetime(2026, 1, 1, tzinfo=UTC)
NOW = datetime.now(UTC)
CHAIN_ID = DeltaChainId(cluster_id=1, started_at=START)
#: One backup a day, at revisions 10, 20, ... 50.
NAMES = [f"2026-01-0{day}T00:00:00Z-000001" for day in range(1, 6)]
SHORT_RETENTION = RetentionPolicy(hourly=timedelta(hours=1), daily=timedelta(hours=1))
UNLIMITED_RETENTION = RetentionPolicy(hourly=timedelta(days=9999), daily=timedelta(days=9999))
EVERY_OBJECT = pytest.mark.parametrize("file", [META, MANIFEST, SNAPSHOT])


@dataclass
class FaultyBucket:
    directory: Path
    store: FaultyStore = field(init=False)
    backups: BackupStore = field(init=False)
    deltas: DeltaStore = field(init=False)

    def __post_init__(self) -> None:
        self.store = FaultyStore(LocalStore(self.directory))
        self.backups = BackupStore(self.store)
        self.deltas = DeltaStore(self.store)
        self.store.write("control/_lock.json", b"{}")
        content = snapshot(7)
        for number, name in enumerate(NAMES, start=1):
            self.backups.write_snapshot(name, [content])
            self.backups.commit(name, make_upstream_meta(), replace(manifest(content), revision=10 * number))

    def deny(self, key: str, *, methods: tuple[str, ...] = ("read*", "stream")) -> None:
        for method in methods:
            self.store.plan.add(
                Fault(method=method, key=key, error=AccessError(f"{key}: denied", code="store-access"), times=10**9)
            )

    def add_deltas(self, *spans: tuple[int, int], lineage: DeltaChainId = CHAIN_ID) -> None:
        for first, last in spans:
            revisions = range(first, last + 1)
            changes = tuple(Change(revision=revision, key=b"k", value=b"v") for revision in revisions)
            moments = tuple(RevisionTime(at=revision_to_time(revision), revision=revision) for revision in revisions)
            self.deltas.write(
                lineage,
                DeltaSegment(cluster_id=lineage.cluster_id, first=first, last=last, changes=changes, moments=moments),
            )

    def age_deltas(self) -> None:
        """Backdate the files of all deltas except the last one."""
        for path in sorted(self.directory.glob("deltas/*/*"))[:-1]:
            os.utime(path, (START.timestamp(), START.timestamp()))


def revision_to_time(revision: int) -> datetime:
    return START + timedelta(days=1) * (revision - 10) / 10


@pytest.fixture
def bucket(tmp_path: Path) -> FaultyBucket:
    return FaultyBucket(tmp_path)


@EVERY_OBJECT
def test_listing_marks_only_the_unreadable_backup(bucket: FaultyBucket, file: str) -> None:
    bucket.deny(f"{NAMES[3]}/{file}")

    states = [row.state for row in read_backup_details(bucket.backups, bucket.backups.list())]

    assert states == [
        "verified",
        "UNREADABLE MANIFEST" if file == MANIFEST else "UNREADABLE",
        "verified",
        "verified",
        "verified",
    ]


@EVERY_OBJECT
def test_unreadable_backup_is_still_latest_but_not_verified(bucket: FaultyBucket, file: str) -> None:
    bucket.deny(f"{NAMES[4]}/{file}")

    last = find_latest_backups(bucket.backups, bucket.backups.list(), taken={}, until=NOW)

    assert bucket.backups.resolve("latest").text == NAMES[4]
    assert last.verified is not None
    assert last.verified.name == NAMES[3]


@EVERY_OBJECT
def test_retention_keeps_unreadable_backup_and_three_readable_backups(bucket: FaultyBucket, file: str) -> None:
    bucket.deny(f"{NAMES[3]}/{file}")

    assert bucket.backups.find_expired(NOW, SHORT_RETENTION) == (NAMES[0],)


def test_unreadable_backup_is_deleted_only_if_three_newer_ones_are_verified(bucket: FaultyBucket) -> None:
    bucket.deny(f"{NAMES[0]}/{MANIFEST}")
    bucket.deny(f"{NAMES[4]}/{MANIFEST}")

    bucket.backups.delete(NAMES[0])
    with pytest.raises(RefusedError, match="it is unreadable and may be one of the last"):
        bucket.backups.delete(NAMES[4])


def test_backup_does_not_expire_if_the_file_that_exempts_it_from_retention_is_unreadable(bucket: FaultyBucket) -> None:
    bucket.backups.pin(NAMES[0], until=START)
    bucket.deny(f"{NAMES[0]}/{KEEP}")

    assert bucket.backups.find_expired(NOW, SHORT_RETENTION) == (NAMES[1],)


def test_backup_encrypted_with_lost_key_does_not_count_as_verified(bucket: FaultyBucket) -> None:
    bucket.backups.write_manifest(NAMES[4], replace(manifest(snapshot(7)), encryption_key="0" * 16))
    with_keys = BackupStore(bucket.store, keys=lambda: parse_keys("A" * 43 + "=", where="test"))

    assert with_keys.find_newest_verified(with_keys.list(), at_most=1)[0].text == NAMES[3]
    assert bucket.backups.find_newest_verified(bucket.backups.list(), at_most=1)[0].text == NAMES[4], (
        "a reader without any keys cannot detect that the key is lost"
    )


@pytest.mark.parametrize("file", [META, SNAPSHOT])
def test_undeletable_backup_does_not_block_retention(bucket: FaultyBucket, file: str) -> None:
    bucket.deny(f"{NAMES[0]}/{file}", methods=("delete",))

    assert [
        bucket.backups.discard_expired(name, NOW) for name in bucket.backups.find_expired(NOW, SHORT_RETENTION)
    ] == [
        False,
        True,
    ]
    assert bucket.backups.find_expired(NOW, SHORT_RETENTION) == ()


def test_store_wide_access_denial_raises_error(bucket: FaultyBucket) -> None:
    bucket.deny("*", methods=("delete",))
    with pytest.raises(AccessError):
        bucket.backups.discard_expired(NAMES[0], NOW)

    bucket.deny("*")
    with pytest.raises(AccessError):
        bucket.backups.find_expired(NOW, SHORT_RETENTION)


@EVERY_OBJECT
def test_point_in_time_restore_falls_back_to_older_backup_if_newest_is_unreadable(
    bucket: FaultyBucket, file: str
) -> None:
    bucket.add_deltas((41, 50), (51, 55))
    bucket.deny(f"{NAMES[4]}/{file}")
    points = RestorePointFinder(bucket.backups)

    for point in (points.find_by_revision(53), points.find_by_time(revision_to_time(53))):
        assert (point.path.full.name, point.path.revision) == (NAMES[3], 53)
    full = find_newest_base(bucket.backups, CHAIN_ID)
    assert full is not None
    assert full.name == NAMES[3]


@EVERY_OBJECT
def test_restore_point_lookup_fails_instead_of_using_older_deltas_if_base_backup_is_unreadable(
    bucket: FaultyBucket, file: str
) -> None:
    later = DeltaChainId(cluster_id=2, started_at=revision_to_time(50))
    bucket.backups.write_manifest(NAMES[4], replace(manifest(snapshot(7)), revision=50, cluster_id=2))
    bucket.add_deltas((41, 55))
    bucket.add_deltas((51, 55), lineage=later)
    bucket.deny(f"{NAMES[4]}/{file}")

    with pytest.raises(AccessError):
        RestorePointFinder(bucket.backups).find_by_revision(53)


def test_recovery_window_starts_at_first_readable_backup(bucket: FaultyBucket) -> None:
    bucket.add_deltas((11, 55))
    bucket.deny(f"{NAMES[0]}/{SNAPSHOT}")

    assert [window.first.name for window in list_revision_windows(bucket.backups)] == [NAMES[1]]


def test_unreadable_delta_blocks_only_restore_points_that_need_it(bucket: FaultyBucket) -> None:
    bucket.add_deltas((51, 55), (56, 58), (59, 60))
    bucket.deny("deltas/*58.delta")
    points = RestorePointFinder(bucket.backups)

    assert points.find_by_time(revision_to_time(53)).path.revision == 53
    with pytest.raises(AccessError) as refused:
        points.find_by_time(revision_to_time(59))
    assert "--nearest" in refused.value.hint
    assert points.find_by_time(revision_to_time(59), nearest=True).path.revision == 55


def test_backup_lookup_by_revision_fails_if_candidate_is_unreadable(bucket: FaultyBucket) -> None:
    bucket.deny(f"{NAMES[3]}/{MANIFEST}")

    assert find_backup_before(bucket.backups, "25") == NAMES[1]
    with pytest.raises(AccessError) as refused:
        find_backup_before(bucket.backups, "45")
    assert NAMES[2] in refused.value.hint


@pytest.mark.parametrize("key", [f"{NAMES[4]}/{SNAPSHOT}", f"{NAMES[4]}/{MANIFEST}", f"*/{MANIFEST}"])
def test_deltas_are_kept_if_base_backup_is_unreadable(bucket: FaultyBucket, key: str) -> None:
    bucket.add_deltas((41, 50), (51, 55))
    bucket.age_deltas()
    bucket.deny(key)

    assert compact_deltas(bucket.deltas, bucket.backups, now=NOW, keep=timedelta(days=7)).deleted == 0


def test_undeletable_delta_does_not_block_deletion_of_other_deltas(bucket: FaultyBucket) -> None:
    bucket.add_deltas((31, 40), (41, 50), (51, 55))
    bucket.age_deltas()
    bucket.deny("deltas/*40.delta", methods=("delete",))

    compact_deltas(bucket.deltas, bucket.backups, now=NOW, keep=timedelta(days=7))

    assert bucket.deltas.list()[CHAIN_ID] == (RevisionSpan(first=31, last=40), RevisionSpan(first=51, last=55))


@EVERY_OBJECT
def test_replication_to_secondary_store_skips_only_unreadable_objects(bucket: FaultyBucket, file: str) -> None:
    bucket.add_deltas((51, 55), (56, 58))
    bucket.deny(f"{NAMES[4]}/{file}")
    bucket.deny("deltas/*58.delta")
    target = BackupStore(MemoryStore())
    second = SecondaryStore(bucket.backups, target, etcd_cluster="etcd", keep=UNLIMITED_RETENTION)

    rounds = [second.replicate(NOW, keep_going=lambda: None) for _ in range(3)]

    assert [backup.text for backup in target.list()] == (NAMES if file == MANIFEST else NAMES[:4])
    assert (NAMES[4] in rounds[-1].problem) is (file != MANIFEST)
    assert DeltaStore(target.store).list()[CHAIN_ID] == (RevisionSpan(first=51, last=55),)


def test_history_and_restore_results_skip_unreadable_objects(bucket: FaultyBucket) -> None:
    history = AuditLog(bucket.store)
    for at in (START, NOW):
        history.append(AuditEvent(at=at, by="test", what="prune", text=""))
    bucket.store.write("control/2026-01-01T00:00:00Z-000000/_receipt.json", b"{}")
    bucket.deny("control/*2026-01-01*")

    assert [event.at.date() for event in history.read_events()] == [NOW.date()]
    assert ControlStore(bucket.store).list_receipts() == ()


def test_cluster_created_and_member_health_files_cause_no_error_if_moved_to_archive_storage(
    bucket: FaultyBucket,
) -> None:
    for key in ("control/etcd-cluster-created", "control/_unhealthy.json"):
        bucket.store.plan.add(Fault(key=key, error=AccessError("archived", code="store-archived")))
    control = ControlStore(bucket.store)

    assert control.is_created()
    assert control.read_unhealthy_members() is None


def test_manifest_that_fails_to_load_spoils_only_its_own_verification(tmp_path: Path) -> None:
    sample = sample_backups(tmp_path / "store")
    store = FaultyStore(LocalStore(sample.directory))
    backups = BackupStore(store)
    listed = backups.list()
    store.plan.add(Fault(key=f"{sample.oldest}/{MANIFEST}", times=1000))
    verify = partial(verify_stored_backup, backups, deep=None, scratch=tmp_path, should_record=False, report=print)

    outcomes = verify_in_parallel(lambda backup: verify(backup.text), backups, listed, tmp_path)

    assert [outcome.name for outcome in outcomes if outcome.verified] == [sample.bare, sample.newest]
    assert [(outcome.name, outcome.is_corrupt) for outcome in outcomes if outcome.error] == [(sample.oldest, False)]
