"""Test how the leader builds its cluster view from member descriptions and the store."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from agents.errors import AccessError, SpecError
from agents.stores.memory import MemoryStore
from agents.stores.protocol import Store, VersionedBlob
from agents.values.versions import Version
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.leader.decide import decide_next_action
from etcdmanager.daemon.leader.state.memory import LeaderMemory
from etcdmanager.daemon.leader.state.observe import ClusterObserver, peer_from_description, peer_from_info
from etcdmanager.daemon.leader.state.view import BackupPolicy, ClusterView, DataDirState
from etcdmanager.peering import messages as m
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.pause import MAX_PAUSE
from etcdmanager.stored.control.restore_command import RestoreRequest
from etcdmanager.stored.control.restore_records import RestoreClaim
from etcdmanager.stored.control.store import ControlStore
from tests.etcdmanager.daemon.leader.observations import BLANK, SERVING
from tests.fakes.isolated_leader import make_isolated_dependencies
from tests.fakes.store_faults import Fault, FaultyStore
from tests.simulator.world import running_world


def observe_store(store: Store) -> ClusterView:
    observer = ClusterObserver(
        make_isolated_dependencies(BackupStore(store)),
        retention=RetentionPolicy(),
        policy=BackupPolicy(interval=timedelta(minutes=15)),
    )
    return asyncio.run(observer.observe(LeaderMemory(), epoch=1, now=datetime(2026, 1, 1, tzinfo=UTC)))


def test_invalid_cluster_spec_is_reported_without_preventing_leader_from_reading_cluster_state() -> None:
    store = MemoryStore()
    store.write("control/etcd-cluster-spec", b'{"memberCount": "three"')
    view = observe_store(store)
    assert view.spec is None
    assert "etcd-cluster-spec" in view.spec_problem


@pytest.mark.parametrize("asked", [None, True, False])
def test_restore_keeps_objects_unless_its_request_is_exact(asked: bool | None) -> None:
    store = MemoryStore()
    now = datetime(2026, 1, 1, tzinfo=UTC)
    # Upstream's etcd-manager-ctl writes no request, and an exact request omits the field.
    request = None if asked is None else RestoreRequest(requested_by="test", requested_at=now, keep_latest=asked)
    spec = ClusterSpec(member_count=1, etcd_version="3.5.16")
    ControlStore(store).queue_restore(backup="b", spec=spec, queued_at=now, request=request)

    assert [queued.keep_latest for queued in observe_store(store).queue] == [asked is not False]


def _make_denying_store(key: str, code: str) -> FaultyStore:
    store = FaultyStore(MemoryStore())
    for name in ("_lock.json", "_pause.json", "etcd-cluster-spec", "etcd-cluster-created"):
        store.write(f"control/{name}", b"{}")
    store.plan.add(Fault(method="read*", key=key, error=AccessError("cannot read", code=code), times=10**9))
    return store


@pytest.mark.parametrize("code", ["store-archived", "store-access", "store-key-unavailable"])
def test_scheduled_backups_continue_if_cluster_spec_creation_marker_and_pause_file_are_unreadable(code: str) -> None:
    store = _make_denying_store("control/etcd-*", code)
    store.plan.add(
        Fault(method="read*", key="control/_pause.json", error=AccessError("cannot read", code=code), times=10**9)
    )

    seen = observe_store(store)

    assert (seen.spec, seen.is_spec_unreadable, seen.marker) == (None, True, True)
    assert seen.pause is not None
    assert seen.pause.until == store.list("control")[1].modified + MAX_PAUSE
    view = running_world().view()
    pause = replace(seen.pause, until=view.now + MAX_PAUSE)
    decision = decide_next_action(
        replace(view, spec=None, is_spec_unreadable=True, pause=pause, backups=(), last_backup=None)
    )
    assert decision.rule == "periodic_backup"
    assert {"paused", "no-cluster-spec"} <= {notice.code for notice in decision.remarks}


def test_access_error_is_raised_if_access_to_the_whole_store_is_denied() -> None:
    store = _make_denying_store("*", "store-access")
    for _ in ("with a pause", "without one"):
        with pytest.raises(AccessError):
            observe_store(store)
        store.delete("control/_pause.json")


def test_writing_cluster_creation_marker_succeeds_if_existing_marker_is_in_archive_storage() -> None:
    store = _make_denying_store("control/etcd-cluster-created", "store-archived")

    ControlStore(store).write_created_marker(datetime(2026, 1, 1, tzinfo=UTC))

    assert store.inner.read("control/etcd-cluster-created") == b"{}"


def test_empty_cluster_created_marker_counts_as_present() -> None:
    store = MemoryStore()
    store.write("control/etcd-cluster-created", b"")
    assert observe_store(store).marker


def test_invalid_record_of_initial_members_is_an_error_only_until_cluster_creation_marker_exists() -> None:
    store = MemoryStore()
    store.write("control/_formation.json", b"{")
    with pytest.raises(SpecError):
        observe_store(store)
    ControlStore(store).write_created_marker(datetime(2026, 1, 1, tzinfo=UTC))
    assert observe_store(store).formation is None


@pytest.mark.parametrize("begun", [True, False])
def test_backups_are_relisted_on_every_reconcile_until_queued_restore_starts(begun: bool) -> None:
    store = MemoryStore()
    memory = LeaderMemory()
    control = ControlStore(store)
    now = datetime(2026, 1, 1, tzinfo=UTC)
    observer = ClusterObserver(
        make_isolated_dependencies(BackupStore(store)),
        retention=RetentionPolicy(),
        policy=BackupPolicy(interval=timedelta(minutes=15)),
    )
    command = control.queue_restore(
        backup="first", spec=ClusterSpec(member_count=1, etcd_version="3.5.16"), queued_at=now
    )
    if begun:
        control.create_claim(
            RestoreClaim(
                command=command.name,
                backup="first",
                holder="etcd-a",
                epoch=1,
                token="T",
                members=("etcd-a",),
                claimed_at=now,
            )
        )

    def seen(after: timedelta) -> set[str]:
        return {backup.name for backup in asyncio.run(observer.observe(memory, epoch=1, now=now + after)).backups}

    store.write("first/_etcd_backup.meta", b"{}")
    assert seen(timedelta()) == {"first"}
    store.write("second/_etcd_backup.meta", b"{}")
    assert seen(timedelta(seconds=1)) == ({"first"} if begun else {"first", "second"})
    assert seen(timedelta(minutes=5)) == {"first", "second"}, (
        "the listing must still be refreshed during a long preparation"
    )


class ReadCountingStore(MemoryStore):
    """A store that records the keys that are read."""

    def __init__(self) -> None:
        super().__init__()
        self.reads: list[str] = []

    def child(self, prefix: str) -> MemoryStore:
        reads = self.reads
        below = super().child(prefix)

        class Counted(MemoryStore):
            def read_versioned(self, key: str) -> VersionedBlob:
                reads.append(key)
                return super().read_versioned(key)

            def read(self, key: str) -> bytes:
                return self.read_versioned(key).content

        return Counted(prefix=prefix, bucket=below._bucket)


def test_leader_caches_files_from_store_until_listing_changes_or_cache_expires() -> None:
    store = ReadCountingStore()
    memory = LeaderMemory()
    now = datetime(2026, 1, 1, tzinfo=UTC)
    control = ControlStore(store)
    control.write_spec(ClusterSpec(member_count=1, etcd_version="3.5.16"))
    observer = ClusterObserver(
        make_isolated_dependencies(BackupStore(store)),
        retention=RetentionPolicy(),
        policy=BackupPolicy(interval=timedelta(minutes=15)),
    )

    def count_reads(seconds: float, *, epoch: int = 1) -> int:
        store.reads.clear()
        view = asyncio.run(observer.observe(memory, epoch=epoch, now=now + timedelta(seconds=seconds)))
        assert view.spec == control.read_spec()
        return sum(key.startswith(("etcd-cluster-", "_formation")) for key in store.reads) - 1

    assert (count_reads(0), count_reads(3)) == (3, 3), "every pass must read the documents until the cluster exists"
    control.write_created_marker(now)
    assert (count_reads(6), count_reads(9), count_reads(30)) == (3, 0, 0)
    control.write_spec(ClusterSpec(member_count=3, etcd_version="3.5.16"))
    assert (count_reads(31), count_reads(32), count_reads(62)) == (3, 0, 3)
    assert count_reads(63, epoch=2) == 3, "another leader may have changed the documents"
    assert count_reads(-3600, epoch=2) == 3, "the cache must expire if the clock is set back"


def test_blank_disk_is_observed_as_empty() -> None:
    assert peer_from_description(BLANK).holds is DataDirState.EMPTY


def test_full_disk_is_distinguished_from_unknown_free_space() -> None:
    full = replace(SERVING, disk=m.DiskReport(has_state=True, free_bytes=0, total_bytes=1 << 30))
    assert peer_from_description(full).disk_free_bytes == 0
    assert peer_from_info("etcd-a", SERVING.info).disk_free_bytes is None


def test_disk_with_only_trashed_data_directories_does_not_count_as_empty() -> None:
    described = replace(BLANK, info=replace(BLANK.info, disk_empty=False), disk=m.DiskReport(trash=("T0",)))
    assert peer_from_description(described).holds is DataDirState.REMAINS


def test_serving_member_is_observed_with_its_valid_binary_versions() -> None:
    peer = peer_from_description(SERVING)
    assert peer.holds is DataDirState.CLUSTER
    assert peer.is_serving
    assert peer.exposed
    assert peer.versions == (Version.parse("3.5.16"),)


@pytest.mark.parametrize(
    "code", ["EM-M0-state-damaged", "EM-M1-data-without-state", "EM-M2-idle-with-data", "EM-M6-journal-damaged"]
)
def test_member_with_inconsistent_disk_is_observed_as_damaged(code: str) -> None:
    peer = peer_from_description(replace(SERVING, hold=m.MemberBlockingReason(code=code, reason="torn")))
    assert peer.holds is DataDirState.DAMAGED
    assert peer.etcd is None
    assert "torn" in peer.problem


def test_member_with_missing_data_stays_in_cluster_and_reports_problem() -> None:
    described = replace(
        SERVING,
        etcd=None,
        process=m.ProcessReport(),
        hold=m.MemberBlockingReason(code="EM-M3-data-missing", reason="gone"),
    )
    peer = peer_from_description(described)
    assert peer.holds is DataDirState.CLUSTER
    assert not peer.is_serving
    assert "EM-M3" in peer.problem


@pytest.mark.parametrize(
    "process",
    [
        m.ProcessReport(running=True, cluster_token="T1", quarantined=True),
        m.ProcessReport(running=True, cluster_token="T0", quarantined=False),
    ],
    ids=["still in quarantine", "still running on old data"],
)
def test_etcd_awaiting_restart_does_not_count_as_serving(process: m.ProcessReport) -> None:
    assert not peer_from_description(replace(SERVING, process=process)).is_serving


def test_peer_reports_id_of_the_restored_cluster_only_once_restore_is_prepared() -> None:
    for phase in m.RestorePhase:
        described = replace(SERVING, restore=m.RestoreReport(phase=phase, cluster_token="T2", backup_name="x"))
        assert (peer_from_description(described).prepared_token == "T2") == (phase is m.RestorePhase.PREPARED)


def test_crash_looping_etcd_is_reported_with_last_log_line() -> None:
    process = m.ProcessReport(failures=3, last_exit="exit status 1", last_log_lines=("first", "panic: no space"))
    problem = peer_from_description(replace(SERVING, etcd=None, process=process)).problem
    assert "3 times" in problem
    assert "panic: no space" in problem


def test_upstream_peer_disk_state_is_derived_from_member_info() -> None:
    assert peer_from_info("etcd-a", SERVING.info).holds is DataDirState.CLUSTER
    assert peer_from_info("etcd-a", BLANK.info).holds is DataDirState.EMPTY
    assert peer_from_info("etcd-a", replace(BLANK.info, disk_empty=False)).holds is DataDirState.REMAINS


def test_only_our_own_old_managers_are_outdated_so_that_a_mixed_cluster_can_be_restored() -> None:
    assert peer_from_description(replace(SERVING, capabilities=(m.CAPABILITY,))).is_outdated
    assert not peer_from_info("etcd-a", SERVING.info).is_outdated
