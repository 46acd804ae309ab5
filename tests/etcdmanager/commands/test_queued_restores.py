"""Tests for restores that no manager has claimed yet: progress messages, cancellation and missing members."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import AccessError, BusyError, DeadlineError, TransientError, none_on_error
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from agents.values.timestamps import format_timestamp
from etcdmanager.cli import run_command_line
from etcdmanager.commands.restore.progress import RestoreProgressPrinter, RestoreProgressStyle
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.election.lock import encode_lock_record
from etcdmanager.daemon.election.lock_record import LockCandidate, build_acquired_record
from etcdmanager.operations.restore import watch
from etcdmanager.operations.restore.checks import cancel_if_another_restore_is_ahead
from etcdmanager.operations.target import leader_requests
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.audit_log import AuditLog
from etcdmanager.stored.control.member_health import LeaderReport
from etcdmanager.stored.control.restore_command import RestoreCommand, RestoreRequest
from etcdmanager.stored.control.restore_records import (
    MemberProgress,
    RestoreClaim,
    RestoreProgressReport,
    RestoreReceipt,
)
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.chain import DeltaChainId
from etcdmanager.stored.deltas.segment import DeltaSegment, RevisionTime
from etcdmanager.stored.deltas.store import DeltaStore
from tests.etcdmanager.commands.slow_terminal import CLUSTER, SlowTerminal
from tests.fakes.leader import run_fake_leader
from tests.support.snapshot import SampleBackups, sample_backups

pytestmark = pytest.mark.extended

STORE = f"{CLUSTER}/backups/etcd/main"
YES = ("--yes", "--cluster", CLUSTER)
EARLIER = datetime(2026, 1, 5, tzinfo=UTC)

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def store(tmp_path: Path) -> LocalStore:
    return LocalStore(tmp_path / STORE)


@pytest.fixture
def sample(tmp_path: Path) -> SampleBackups:
    return sample_backups(tmp_path / STORE)


@pytest.fixture
def control(store: LocalStore, sample: SampleBackups) -> ControlStore:
    control_store = ControlStore(store)
    control_store.write_spec(ClusterSpec(member_count=3, etcd_version="3.5.16"))
    return control_store


@pytest.fixture
def run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Run:
    def main(verb: str, *args: str) -> tuple[int, str, str]:
        code = run_command_line([verb, *args, "--backup-store", str(tmp_path / STORE)])
        captured = capsys.readouterr()
        return int(code), captured.out, captured.err

    return main


class FakeTime:
    """A replacement for the `time` module that advances only during `sleep`, regardless of the machine's speed."""

    def __init__(self) -> None:
        self._seconds = 0.0

    def monotonic(self) -> float:
        return self._seconds

    def sleep(self, seconds: float) -> None:
        self._seconds += seconds


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    time = FakeTime()
    for module in (leader_requests, watch):
        monkeypatch.setattr(module, "time", time)


def write_leader_status(
    store: LocalStore,
    *,
    answering: tuple[str, ...] = (),
    silent: tuple[str, ...] = (),
    waits: str = "",
    quorum: bool = False,
) -> None:
    """Write the status document of a leading manager to the store."""
    members = [{"name": name, "answers": True, "serves": quorum, "revision": 8, "clusterId": "1"} for name in answering]
    document = {
        "updated": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}",
        "message": "",
        "waiting": [{"reason": waits, "hint": "start them"}] if waits else [],
        "details": {
            "cluster": {"hasQuorum": quorum, "members": members + [{"name": name, "answers": False} for name in silent]}
        },
    }
    store.write("control/_status.json", json.dumps(document).encode())


@pytest.mark.usefixtures("hurried")
def test_queued_restore_is_withdrawn_if_no_leader_starts_it_in_time(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    code, _, err = run("restore-backup", "latest", *YES, "--timeout", "100ms")

    assert code == ExitCode.TIMEOUT
    assert "the restore was canceled, nothing was changed" in err
    assert control.observe().commands == ()
    assert [event.what for event in AuditLog(store).read_events()] == ["restore-backup", "cancel-restore"]


@pytest.mark.usefixtures("hurried")
def test_queued_restore_reports_why_it_is_waiting(
    run: Run, control: ControlStore, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_STALL_CHECK_SECONDS", 0.0)
    write_leader_status(store, waits="restore-waits-for-peers: 1 of 3 peers are ready")

    code, _, err = run("restore-backup", "latest", *YES, "--timeout", "600ms")

    assert code == ExitCode.TIMEOUT
    assert "still queued: restore-waits-for-peers: 1 of 3 peers are ready; start them" in err


@pytest.mark.usefixtures("hurried")
def test_watcher_outlasts_timeout_and_shows_time_left_while_restore_advances(
    store: LocalStore, control: ControlStore, sample: SampleBackups, run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    del sample
    run("restore-backup", "latest", *YES, "--no-wait")
    command = control.observe().open_commands[0].command
    receipt = RestoreReceipt(
        command=command.name, backup=command.backup, finished_at=EARLIER, members=(), revision=1, keys=1
    )
    started = watch.time.monotonic()

    def elapsed() -> float:
        return watch.time.monotonic() - started

    class AdvancingRestore(ControlStore):
        def read_progress(self, _: str) -> RestoreProgressReport:
            download = MemberProgress(step="download", done=int(elapsed() * 1e8), total=8 << 30)
            return RestoreProgressReport(phase="prepare", updated_at=EARLIER, members={"etcd-a": download})

        def read_receipt(self, _: str) -> RestoreReceipt | None:
            return receipt if elapsed() > 40 else None

    target = Target(cluster=CLUSTER, etcd="main", store=store)
    printer = RestoreProgressPrinter(RestoreProgressStyle.LINES, monotonic=elapsed)
    watcher = watch.RestoreWatcher(target, AdvancingRestore(store), command, listener=printer)

    assert watcher.wait_until_finished(timedelta(seconds=10)) == receipt
    assert " left" in capsys.readouterr().err


@pytest.mark.usefixtures("hurried", "sample")
@pytest.mark.parametrize(("lifetime", "outlasts"), [(50, True), (80, False)], ids=["slow store", "healthy store"])
def test_watcher_outlasts_timeout_without_progress_only_if_leader_found_the_store_slow(
    store: LocalStore, control: ControlStore, run: Run, lifetime: int, *, outlasts: bool
) -> None:
    run("restore-backup", "latest", *YES, "--no-wait")
    command = control.observe().open_commands[0].command
    leader = LockCandidate(id="etcd-a", instance="1")
    lock = build_acquired_record(None, leader, now=datetime.now(UTC), ttl=timedelta(seconds=lifetime))
    store.write("control/_lock.json", encode_lock_record(lock))
    store.write("control/_status.json", json.dumps({"updated": datetime.now(UTC).isoformat()}).encode())
    receipt = RestoreReceipt(
        command=command.name, backup=command.backup, finished_at=EARLIER, members=(), revision=1, keys=1
    )
    started = watch.time.monotonic()

    class SlowRestore(ControlStore):
        def read_receipt(self, _: str) -> RestoreReceipt | None:
            return receipt if watch.time.monotonic() - started > 40 else None

    target = Target(cluster=CLUSTER, etcd="main", store=store)
    printer = RestoreProgressPrinter(RestoreProgressStyle.LINES)
    watcher = watch.RestoreWatcher(target, SlowRestore(store), command, listener=printer)

    assert none_on_error(DeadlineError, lambda: watcher.wait_until_finished(timedelta(seconds=10))) == (
        receipt if outlasts else None
    )


def test_restore_deadline_uses_store_clock_if_local_clock_is_behind(
    run: Run, control: ControlStore, store: LocalStore, tmp_path: Path
) -> None:
    store.write("control/_lock.json", b"{}")
    store_time = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=3)
    os.utime(tmp_path / STORE / "control/_lock.json", (store_time.timestamp(),) * 2)

    assert run("restore-backup", "latest", *YES, "--no-wait", "--timeout", "30m")[0] == ExitCode.OK

    (queued,) = control.observe().open_commands
    assert queued.request is not None
    assert queued.request.not_after == store_time + timedelta(minutes=30)


@pytest.mark.usefixtures("control")
def test_restore_plan_warns_if_config_file_points_to_a_different_backup_store(run: Run, tmp_path: Path) -> None:
    other = tmp_path / "elsewhere"
    named = tmp_path / "manager.yaml"
    flags = {"cluster-name": "etcd", "backup-store": str(other)}
    named.write_text(
        json.dumps({"apiVersion": "node-agents/v1", "kind": "EtcdManagerConfig", "etcdCluster": "main", "flags": flags})
    )

    out = run("restore-backup", "latest", "--plan", "--config", str(named))[1]

    assert f"this node's manager uses {other}" in out


def inject_store_error(
    monkeypatch: pytest.MonkeyPatch, method: str, ending: str, error: BaseException, *, times: int = 10**6
) -> None:
    """Make the next `times` calls of a `LocalStore` method raise `error` for keys that end with `ending`."""
    real = getattr(LocalStore, method)
    left = iter(range(times))

    def call(store: LocalStore, key: str, *more: object) -> object:
        if key.endswith(ending) and next(left, None) is not None:
            raise error
        return real(store, key, *more)

    monkeypatch.setattr(LocalStore, method, call)


@pytest.mark.usefixtures("hurried")
def test_restore_is_withdrawn_on_timeout_despite_brief_store_outage(
    run: Run, control: ControlStore, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_STALL_CHECK_SECONDS", 0.0)
    write_leader_status(store, waits="restore-waits-for-peers: 1 of 3 peers are ready")
    inject_store_error(monkeypatch, "read", "_status.json", TransientError("no answer in time"), times=2)

    code, _, err = run("restore-backup", "latest", *YES, "--timeout", "2s")

    assert code == ExitCode.TIMEOUT
    assert "still queued: restore-waits-for-peers" in err
    assert control.observe().commands == ()


@pytest.mark.parametrize(
    ("error", "code"),
    [
        pytest.param(TransientError("no answer in time"), ExitCode.TEMPORARY, id="store unavailable"),
        pytest.param(AccessError("403"), ExitCode.ACCESS, id="forbidden"),
        pytest.param(KeyboardInterrupt(), ExitCode.INTERRUPTED, id="store unavailable, then Ctrl-C"),
    ],
)
def test_restore_warns_that_it_is_still_queued_if_store_becomes_unavailable(
    run: Run, control: ControlStore, monkeypatch: pytest.MonkeyPatch, error: BaseException, code: ExitCode
) -> None:
    monkeypatch.setattr(watch, "_STORE_OUTAGE_LIMIT_SECONDS", 0.0)
    inject_store_error(monkeypatch, "read", "_progress.json", error)
    inject_store_error(monkeypatch, "create", "_claim.json", TransientError("no answer in time"))

    exit_code, _, err = run("restore-backup", "latest", *YES)

    assert exit_code == code
    assert "was not canceled: it may still start" in err
    assert "etcd-manager cancel-restore main" in err
    assert len(control.observe().open_commands) == 1


@pytest.mark.usefixtures("hurried")
def test_restore_waits_for_leader_if_store_has_backups_but_no_cluster_spec_or_status(
    run: Run, sample: SampleBackups, monkeypatch: pytest.MonkeyPatch
) -> None:
    del sample
    monkeypatch.setattr(watch, "_STALL_CHECK_SECONDS", 0.0)

    code, _, err = run("restore-backup", "latest", *YES, "--timeout", "1s")

    assert code == ExitCode.TIMEOUT
    assert "the restore was canceled, nothing was changed" in err


def test_restore_excludes_members_declared_gone(run: Run, control: ControlStore, store: LocalStore) -> None:
    write_leader_status(store, answering=("etcd-a",), silent=("etcd-b", "etcd-c"))
    gone = ("--gone", "etcd-b", "--gone", "etcd-c")

    code, out, _ = run("restore-backup", "latest", *gone, "--plan")
    assert code == ExitCode.OK
    assert "MAKE SURE THAT THEY ARE OFF" in out
    assert "on 1 member (" in out
    assert "--gone etcd-b --gone etcd-c" in out

    assert run("restore-backup", "latest", *gone, *YES, "--no-wait")[0] == ExitCode.OK
    queued = control.observe().commands[0]
    assert queued.command.spec is not None
    assert queued.command.spec.member_count == 1
    assert queued.request is not None
    assert queued.request.gone == ("etcd-b", "etcd-c")


def test_restore_keeps_member_count_if_gone_member_has_been_replaced(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_leader_status(store, answering=("etcd-a", "etcd-b", "etcd-d"), silent=("etcd-c",), quorum=True)

    assert "The restore starts once" not in run("restore-backup", "latest", "--plan")[1]
    run("restore-backup", "latest", "--gone", "etcd-c", *YES, "--no-wait")
    spec = control.observe().commands[0].command.spec
    assert spec is not None
    assert spec.member_count == 3


def test_error_for_gone_flag_shows_when_the_member_last_responded_if_leader_report_is_stale(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    told_at = datetime(2026, 1, 5, tzinfo=UTC)
    write_status_without_quorum(store, {"name": "etcd-a", "answers": True}, told_at=told_at)

    _, _, err = run("restore-backup", "latest", "--gone", "etcd-a")

    assert "responded at 2026-01-05T00:00:00Z" in err
    assert "retry in 30 seconds" in err


@pytest.mark.parametrize(
    ("name", "code", "said"),
    [
        pytest.param("etcd-a", ExitCode.REFUSED, "the member is not gone", id="answers"),
        pytest.param("etcd-x", ExitCode.NOT_FOUND, "known members: etcd-a, etcd-b", id="unknown"),
    ],
)
def test_gone_flag_rejects_reachable_or_unknown_member(
    run: Run, control: ControlStore, store: LocalStore, name: str, code: ExitCode, said: str
) -> None:
    write_leader_status(store, answering=("etcd-a",), silent=("etcd-b",))
    exit_code, _, err = run("restore-backup", "latest", "--gone", name, *YES)
    assert exit_code == code
    assert said in err
    assert control.observe().commands == ()


def test_gone_flag_accepts_missing_member_that_no_running_manager_knows(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_leader_status(store, answering=("etcd-a", "etcd-b"), silent=())
    assert (
        run("restore-backup", "latest", "--gone", "etcd-c", "--gone", "etcd-d", *YES, "--no-wait")[0]
        == ExitCode.NOT_FOUND
    )

    assert run("restore-backup", "latest", "--gone", "etcd-c", *YES, "--no-wait")[0] == ExitCode.OK
    spec = control.observe().commands[0].command.spec
    assert spec is not None
    assert spec.member_count == 2


def test_cancel_restore_removes_queued_restore_and_records_reason(
    run: Run, sample: SampleBackups, control: ControlStore, store: LocalStore
) -> None:
    code, _, err = run("cancel-restore")
    assert (code, "no queued restore found for main" in err) == (ExitCode.NOT_FOUND, True)
    run("restore-backup", "latest", *YES, "--no-wait")

    code, out, _ = run("cancel-restore", "--reason", "INC-7")

    assert code == ExitCode.OK
    assert sample.newest in out
    assert control.observe().commands == ()
    assert AuditLog(store).read_events()[-1].reason == "INC-7"


def test_cancel_restore_exits_busy_if_leader_has_started_restore(run: Run, control: ControlStore) -> None:
    run("restore-backup", "latest", *YES, "--no-wait")
    command = control.observe().commands[0].command
    control.create_claim(
        RestoreClaim(
            command=command.name,
            backup=command.backup,
            holder="etcd-b",
            epoch=3,
            token="t",
            members=("etcd-a",),
            claimed_at=datetime.now(UTC),
        )
    )

    code, _, err = run("cancel-restore")

    assert code == ExitCode.BUSY
    assert "etcd-b" in err
    assert len(control.observe().commands) == 1


def test_restore_request_protects_newer_data_unless_discard_newer_is_set(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    run("restore-backup", "latest", *YES, "--no-wait")
    run_request = control.observe().commands[0].request
    assert run_request is not None
    assert run_request.keep_beyond is not None
    assert run_request.keep_beyond.revision == 1 + sample.keys

    run("cancel-restore")
    run("restore-backup", "latest", *YES, "--no-wait", "--discard-newer")
    request = control.observe().commands[0].request
    assert request is not None
    assert request.keep_beyond is None


def test_restore_is_refused_if_leader_finds_newer_data(run: Run, control: ControlStore, tmp_path: Path) -> None:
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE)), failure_code="S3-newer-data"):
        code, _, err = run("restore-backup", "latest", *YES)
    assert code == ExitCode.REFUSED
    assert "nothing was changed" in err


def test_restore_reports_cluster_available_while_pre_restore_backup_is_taken(
    run: Run, control: ControlStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "_STALL_CHECK_SECONDS", -1.0)
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        code, _, err = run("restore-backup", "latest", *YES)
    assert code == ExitCode.OK
    assert err.count("restore complete and clients are being served") == 1


def test_restore_warns_if_pre_restore_backup_may_lack_writes(
    run: Run, control: ControlStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    del control
    answer = ControlStore.write_backup_response
    doubt = "may lack the last writes: see the trash of etcd-b"
    monkeypatch.setattr(
        ControlStore, "write_backup_response", lambda self, told: answer(self, replace(told, doubt=doubt))
    )
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        code, out, _ = run("restore-backup", "latest", *YES)
    assert code == ExitCode.OK
    assert f"That backup {doubt} (run `etcd-manager trash --backup-store " in out.splitlines()[-1]


def test_recover_from_member_exits_busy_if_restore_is_queued(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_leader_status(store, answering=("etcd-a",), silent=("etcd-b", "etcd-c"))
    run("restore-backup", "latest", *YES, "--no-wait")

    code, _, err = run("recover-from-member", "main", "etcd-a", *YES)

    assert code == ExitCode.BUSY
    assert "cancel-restore" in err


def test_recovery_advice_suggests_no_command_while_quorum_exists(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_leader_status(store, answering=("etcd-a", "etcd-b", "etcd-c"), quorum=True)

    code, out, _ = run("recover-from-member")

    assert code == ExitCode.OK
    assert "S3-quorum-serves" in out
    assert "Otherwise:" not in out


def test_recovery_advice_does_not_compare_revisions_from_before_and_after_a_restore(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    members = [
        {"name": "etcd-a", "answers": True, "serves": False, "revision": 1_000_000_009, "clusterId": "abc"},
        {"name": "etcd-b"},
    ]
    write_leader_status(store, answering=("etcd-a",))
    document = json.loads(store.read("control/_status.json"))
    document["details"]["cluster"]["members"] = members
    store.write("control/_status.json", json.dumps(document).encode())

    _, out, _ = run("recover-from-member")

    assert "Loses: any writes after revision 1000000009" in out
    assert "recover-from-member main etcd-a" in out


@pytest.mark.usefixtures("sample", "control")
def test_plan_does_not_offer_deltas_that_a_rollback_abandoned(run: Run, store: LocalStore) -> None:
    for started_at, first, last in (
        (datetime(2025, 12, 31, tzinfo=UTC), 9, 20),
        (datetime(2026, 1, 2, 12, tzinfo=UTC), 8, 8),
    ):
        moments = (RevisionTime(at=started_at + timedelta(days=2), revision=last),)
        segment = DeltaSegment(cluster_id=1, first=first, last=last, changes=(), moments=moments)
        DeltaStore(store).write(DeltaChainId(cluster_id=1, started_at=started_at), segment)

    _, out, _ = run("restore-backup", "latest", "--plan")

    assert "is LOST" in out
    assert "can be restored, up to" not in out


def test_plan_for_newest_backup_mentions_newer_deltas_and_unreachable_members(
    run: Run, sample: SampleBackups, control: ControlStore, store: LocalStore
) -> None:
    started_at = datetime(2025, 12, 31, tzinfo=UTC)
    segment = DeltaSegment(
        cluster_id=1,
        first=9,
        last=20,
        changes=(),
        moments=(RevisionTime(at=datetime(2026, 1, 4, tzinfo=UTC), revision=20),),
    )
    DeltaStore(store).write(DeltaChainId(cluster_id=1, started_at=started_at), segment)
    write_leader_status(store, answering=("etcd-a",), silent=("etcd-b", "etcd-c"))

    _, out, _ = run("restore-backup", sample.newest, "--plan")

    assert "12 more revisions can be restored, up to 2026-01-04T00:00:00Z" in out
    assert "restore-backup main --at 20" in out
    assert "For machines that are permanently down, add: --gone etcd-b --gone etcd-c" in out
    assert json.loads(run("restore-backup", sample.newest, "--plan", "--json")[1])["beyond"]["lastRevision"] == 20
    assert "can be restored, up to" not in run("restore-backup", sample.oldest, "--plan")[1], (
        "an explicitly chosen older backup needs no hint about deltas"
    )


@pytest.mark.parametrize(
    ("revision", "command"),
    [(15, "restore-backup main --at latest --gone etcd-b"), (20, "recover-from-member main etcd-a")],
)
def test_recovery_advice_prefers_deltas_only_if_they_are_newer_than_data_of_surviving_member(
    run: Run, control: ControlStore, store: LocalStore, revision: int, command: str
) -> None:
    segment = DeltaSegment(
        cluster_id=1,
        first=9,
        last=20,
        changes=(),
        moments=(RevisionTime(at=datetime(2026, 1, 4, tzinfo=UTC), revision=20),),
    )
    DeltaStore(store).write(DeltaChainId(cluster_id=1, started_at=datetime(2025, 12, 31, tzinfo=UTC)), segment)
    write_status_without_quorum(
        store, {"name": "etcd-a", "answers": True, "revision": revision, "clusterId": "1"}, {"name": "etcd-b"}
    )

    assert f"Next: etcd-manager {command}" in run("recover-from-member")[1]


def test_restore_plan_warns_if_there_is_no_leader(run: Run, control: ControlStore, store: LocalStore) -> None:
    write_leader_status(store, answering=("etcd-a",))
    ended = format_timestamp(datetime.now(UTC))
    lock = {"holder": "", "epoch": 3, "renewedAt": ended, "expiresAt": ended, "acquiredAt": ended}
    store.write("control/_lock.json", json.dumps(lock).encode())

    assert "No manager is the leader" in run("restore-backup", "latest", "--plan")[1]


def write_status_without_quorum(
    store: LocalStore, *members: Mapping[str, object], told_at: datetime | None = None
) -> None:
    """Write a leader status that lists `members` and reports no quorum."""
    write_leader_status(store, answering=("etcd-a",))
    document = json.loads(store.read("control/_status.json"))
    document["details"]["cluster"] |= {"phase": "Running", "members": members}
    document["updated"] = format_timestamp(told_at or datetime.now(UTC))
    store.write("control/_status.json", json.dumps(document).encode())


def test_recovery_advice_does_not_suggest_restore_based_on_stale_report(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    told_at = datetime.now(UTC) - timedelta(seconds=80)
    write_status_without_quorum(
        store, {"name": "etcd-a", "answers": True, "serves": True, "revision": 1}, told_at=told_at
    )

    _, out, _ = run("recover-from-member")

    assert "etcd-a" in out
    assert "nobody-told-lately" in out
    assert "revisions" not in out
    assert "restore-backup" not in out
    assert json.loads(run("recover-from-member", "--json")[1])["refused"]["code"] == "nobody-told-lately"


def test_recovery_advice_does_not_suggest_restore_if_stopped_member_has_data(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_status_without_quorum(
        store,
        {"name": "etcd-a", "answers": True, "serves": False, "holds": "cluster", "problem": "its etcd does not serve"},
    )

    _, out, _ = run("recover-from-member")

    assert "do not restore" in out
    assert "restore-backup" not in out


def test_recover_from_member_rejects_member_with_corrupt_state(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_status_without_quorum(
        store, {"name": "etcd-a", "answers": True, "serves": False, "holds": "damaged", "problem": "its state is torn"}
    )

    assert "Next:" not in run("recover-from-member")[1]
    code, _, err = run("recover-from-member", "main", "etcd-a", *YES)
    assert code == ExitCode.NOT_FOUND
    assert "etcd-a" in err


def test_recover_from_member_accepts_a_listed_member_of_unknown_revision(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    evidence = {"acceptsRestore": True, "inspection": {"lastIndex": 70}}
    write_status_without_quorum(store, {"name": "etcd-a", "answers": True, "holds": "damaged", "evidence": evidence})

    assert "etcd-a" in read_recovery_sources(run)
    code, out, _ = run("recover-from-member", "main", "etcd-a")
    assert code == ExitCode.OK
    assert "--yes" in out


def test_recovery_ignores_data_replaced_by_restore_and_added_snapshots(
    run: Run, sample: SampleBackups, control: ControlStore, store: LocalStore
) -> None:
    shutil.copytree(sample.directory / sample.oldest, sample.directory / "2026-01-04T00:00:00Z-000009-added")
    write_status_without_quorum(
        store, {"name": "etcd-b", "answers": True, "holds": "replaced", "revision": 50, "clusterId": "77"}
    )

    _, out, _ = run("recover-from-member")

    assert "etcd-b" not in read_recovery_sources(run)
    assert "-added" not in out
    assert f"Next: etcd-manager restore-backup main {sample.newest}" in out
    code, _, err = run("recover-from-member", "etcd-b", *YES)
    assert code == ExitCode.NOT_FOUND
    assert "etcd on etcd-b has no data from this cluster" in err


def test_recover_from_member_excludes_corrupt_member_from_new_cluster(
    run: Run, control: ControlStore, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    del control
    members = {"etcd-a": "cluster", "etcd-b": "damaged"}
    write_status_without_quorum(
        store,
        *(
            {"name": name, "answers": True, "holds": holds, "revision": 9 * (name == "etcd-a")}
            for name, holds in members.items()
        ),
    )
    queued_specs: list[ClusterSpec] = []
    queue_restore = ControlStore.queue_restore

    def record_spec(
        control: ControlStore, *, backup: str, spec: ClusterSpec, queued_at: datetime, request: RestoreRequest
    ) -> RestoreCommand:
        queued_specs.append(spec)
        return queue_restore(control, backup=backup, spec=spec, queued_at=queued_at, request=request)

    monkeypatch.setattr(ControlStore, "queue_restore", record_spec)
    with run_fake_leader(BackupStore(store)):
        assert run("recover-from-member", "etcd-a", *YES)[0] == ExitCode.OK

    assert [spec.member_count for spec in queued_specs] == [1]


@pytest.mark.parametrize("holds", ["cluster", "damaged"])
def test_restore_requires_discard_newer_if_members_have_data_but_etcd_is_down(
    run: Run, control: ControlStore, store: LocalStore, holds: str
) -> None:
    write_status_without_quorum(
        store,
        *(
            {"name": name, "answers": True, "holds": holds, "problem": "etcd ended 5 times"}
            for name in ("etcd-a", "etcd-b")
        ),
    )
    down = LeaderReport(
        reported_at=datetime.now(UTC),
        leader="etcd-a",
        epoch=3,
        has_quorum=False,
        revision=0,
        etcd_version="",
        healthy=(),
        members=(),
    )
    control.write_leader_report(down)

    code, out, _ = run("restore-backup", "latest", "--plan")

    assert code == ExitCode.REFUSED
    assert "S3-newer-data: etcd-a, etcd-b may have newer data" in out
    assert run("restore-backup", "latest", "--plan", "--discard-newer")[0] == ExitCode.OK


def test_backup_now_command_without_quorum_suggests_member_with_highest_revision(
    run: Run, control: ControlStore, store: LocalStore
) -> None:
    write_status_without_quorum(
        store,
        {"name": "etcd-a", "answers": True, "serves": False, "revision": 7},
        {"name": "etcd-b", "answers": True, "serves": False, "revision": 9},
    )

    code, _, err = run("backup-now", "--timeout", "1s")

    assert code == ExitCode.TEMPORARY
    assert "no quorum" in err
    assert "backup-now main --member etcd-b" in err
    assert not control.observe().requests


@pytest.mark.usefixtures("hurried")
def test_backup_now_command_reports_why_it_is_waiting(
    run: Run, control: ControlStore, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_requests, "_DELAY_CHECK_SECONDS", 0.0)
    write_leader_status(store, answering=("etcd-a",), waits="store-full: No space left on device", quorum=True)

    code, _, err = run("backup-now", "--timeout", "1200ms")

    assert code == ExitCode.TIMEOUT
    assert err.count("still waiting: store-full: No space left on device; start them") == 1
    assert "timed out after 1.2s waiting for the backup: store-full" in err


def read_recovery_sources(run: Run) -> dict[str, tuple[int, bool]]:
    items = json.loads(run("recover-from-member", "--json")[1])["items"]
    return {item["source"]: (item["revision"], "NOT VERIFIED" in item["says"]) for item in items}


def test_recovery_advice_does_not_trust_manifest_if_backup_data_changed(
    run: Run, control: ControlStore, store: LocalStore, sample: SampleBackups, tmp_path: Path
) -> None:
    write_leader_status(store)
    assert read_recovery_sources(run) == {sample.newest: (8, False), sample.oldest: (8, False)}

    sample.corrupt(sample.newest)
    assert read_recovery_sources(run) == {sample.oldest: (8, False), sample.newest: (0, True)}, (
        "the newest verified backup must be listed next to the corrupt one"
    )

    (tmp_path / STORE / sample.newest / "etcd.backup.gz").unlink()
    (tmp_path / STORE / sample.bare / "etcd.backup.gz").unlink()
    assert read_recovery_sources(run) == {sample.oldest: (8, False)}, "a backup without data is not a recovery source"


def mark_restore_committing(control: ControlStore) -> str:
    """Leave the queued restore stuck past its point of no return, and return the name of its command."""
    command = control.observe().commands[0].command
    now = datetime.now(UTC)
    claim = RestoreClaim(
        command=command.name,
        backup=command.backup,
        holder="etcd-b",
        epoch=3,
        token="t",
        members=("etcd-a",),
        claimed_at=now,
    )
    stored_claim = control.create_claim(claim)
    control.update_claim(replace(stored_claim.document, committing_at=now), stored_claim.version)
    return command.name


def test_supersede_flag_only_replaces_a_restore_that_is_past_its_point_of_no_return(
    run: Run, control: ControlStore
) -> None:
    run("restore-backup", "latest", *YES, "--no-wait")
    assert run("restore-backup", "latest", *YES, "--no-wait", "--supersede")[0] == ExitCode.BUSY

    stuck = mark_restore_committing(control)
    code, _, err = run("restore-backup", "latest", *YES, "--no-wait")
    assert code == ExitCode.BUSY
    assert "--supersede" in err
    assert "point of no return" in run("cancel-restore")[2]

    assert run("restore-backup", "latest", *YES, "--no-wait", "--supersede")[0] == ExitCode.OK
    request = control.observe().commands[-1].request
    assert request is not None
    assert request.supersedes == stuck


def test_restore_with_no_wait_expires_after_its_timeout(run: Run, control: ControlStore) -> None:
    run("restore-backup", "latest", *YES, "--no-wait", "--timeout", "10m")
    request = control.observe().commands[0].request
    assert request is not None
    assert request.not_after == request.requested_at + timedelta(minutes=10)


def test_cancel_restore_reports_nonexistent_store(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command_line(["cancel-restore", "--backup-store", str(tmp_path / "mistyped")]) == ExitCode.NOT_FOUND
    assert "no etcd cluster found" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("is_done", "code"), [(True, ExitCode.REFUSED), (False, ExitCode.BUSY)], ids=["done", "queued"]
)
def test_restore_is_rejected_if_another_restore_started_during_confirmation(
    sample: SampleBackups,
    control: ControlStore,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_done: bool,
    code: ExitCode,
) -> None:
    def another() -> None:
        command = control.queue_restore(
            backup=sample.oldest, spec=ClusterSpec(member_count=3, etcd_version="3.5.16"), queued_at=EARLIER
        )
        if is_done:
            receipt = RestoreReceipt(
                command=command.name,
                backup=command.backup,
                finished_at=datetime.now(UTC),
                members=("etcd-a",),
                revision=8,
                keys=7,
            )
            control.finish_restore(receipt)

    monkeypatch.setattr("sys.stdin", SlowTerminal(another))
    monkeypatch.setattr("sys.stdout", SlowTerminal(lambda: None))

    words = [
        "restore-backup",
        "latest",
        "--again",
        "--discard-newer",
        "--no-wait",
        "--backup-store",
        str(tmp_path / STORE),
    ]
    assert run_command_line(words) == code
    assert [queued.command.backup for queued in control.observe().open_commands] == [sample.oldest] * (not is_done)


def test_recover_from_member_is_refused_if_quorum_returns_during_confirmation(
    control: ControlStore, store: LocalStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_status_without_quorum(store, {"name": "etcd-a", "answers": True, "revision": 9})
    monkeypatch.setattr(
        "sys.stdin", SlowTerminal(lambda: write_leader_status(store, answering=("etcd-a", "etcd-b"), quorum=True))
    )
    monkeypatch.setattr("sys.stdout", SlowTerminal(lambda: None))

    assert (
        run_command_line(["recover-from-member", "etcd-a", "--timeout", "1s", "--backup-store", store.url])
        == ExitCode.REFUSED
    )

    assert "S3-quorum-serves" in capsys.readouterr().err
    assert not control.observe().requests


def test_recover_from_member_is_refused_during_pause(run: Run, control: ControlStore, store: LocalStore) -> None:
    write_status_without_quorum(store, {"name": "etcd-a", "answers": True, "revision": 9})
    run("pause", "--for", "1h")

    code, _, err = run("recover-from-member", "etcd-a", *YES, "--timeout", "1s")

    assert code == ExitCode.REFUSED
    assert "hint: end the pause first: etcd-manager resume main" in err
    assert not control.observe().requests


def test_second_of_two_simultaneously_queued_restores_is_canceled(
    sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    spec = ClusterSpec(member_count=3, etcd_version="3.5.16")
    first, second = (control.queue_restore(backup=sample.newest, spec=spec, queued_at=EARLIER) for _ in range(2))
    target = Target(cluster=CLUSTER, etcd="main", store=LocalStore(tmp_path / STORE))

    cancel_if_another_restore_is_ahead(target, control, first)
    with pytest.raises(BusyError):
        cancel_if_another_restore_is_ahead(target, control, second)

    assert [queued.command for queued in control.observe().open_commands] == [first]


def test_plan_for_backup_of_unknown_origin_warns_that_all_data_is_replaced(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    names = ("etcd-a", "etcd-b", "etcd-c")
    control.write_leader_report(
        LeaderReport(
            reported_at=datetime.now(UTC),
            leader="etcd-a",
            epoch=1,
            has_quorum=True,
            revision=2,
            etcd_version="3.5.16",
            healthy=names,
            members=names,
            cluster_id=1,
        )
    )

    code, out, _ = run("restore-backup", sample.bare, "--plan")

    assert code == ExitCode.REFUSED
    assert "no newer data" not in out
    assert "ALL current data is replaced" in out
    assert "--discard-newer --clone" in out


@pytest.mark.usefixtures("hurried", "control")
def test_restore_stuck_in_verify_phase_reports_reason(
    run: Run, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        ControlStore, "read_progress", lambda *_: RestoreProgressReport(phase="verify", updated_at=datetime.now(UTC))
    )
    monkeypatch.setattr(watch, "cancel_queued_restore", lambda *_, **__: False)
    write_leader_status(store, waits="etcd-permission: permission denied")

    code, _, err = run("restore-backup", "latest", *YES, "--timeout", "20s")

    assert code == ExitCode.TIMEOUT
    assert err.count("still in verify: etcd-permission: permission denied") == 1
    assert "timed out waiting for the restore to finish (etcd-permission" in err


@pytest.mark.parametrize(("seconds", "expected"), [(-1, "3 of 3 members are serving"), (1, "no quorum")])
def test_plan_ignores_a_report_from_before_the_end_of_the_last_restore(
    run: Run, control: ControlStore, seconds: int, expected: str
) -> None:
    finished_at = datetime.now(UTC) - timedelta(seconds=2)
    members = ("a", "b", "c")
    control.finish_restore(
        RestoreReceipt(
            command="2026-01-05T00:00:00Z-000000",
            backup="2026-01-01T00:00:00Z-000001",
            finished_at=finished_at,
            members=members,
            revision=1_000_000_008,
            keys=7,
            bumped=True,
        )
    )
    control.write_leader_report(
        LeaderReport(
            reported_at=finished_at + timedelta(seconds=seconds),
            leader="a",
            epoch=1,
            has_quorum=False,
            revision=0,
            etcd_version="",
            healthy=(),
            members=(),
        )
    )
    code, out, _ = run("restore-backup", "latest", "--plan", "--again", "--discard-newer")
    assert (code, expected in out) == (ExitCode.OK, True), out
