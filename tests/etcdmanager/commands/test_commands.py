from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import TransientError
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from agents.stores.memory import MemoryStore
from agents.stores.protocol import STORE_FULL, StoreEntry
from etcdmanager import ctl
from etcdmanager.cli import run_command_line
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.audit_log import AuditLog
from etcdmanager.stored.control.member_health import LeaderReport
from etcdmanager.stored.control.restore_records import RestoreReceipt
from etcdmanager.stored.control.store import ControlStore
from tests.fakes.leader import PRE_RESTORE, run_fake_leader
from tests.fakes.store_faults import Fault, FaultyStore
from tests.support.leader_status import THREE_MEMBERS, make_leader_status
from tests.support.snapshot import SampleBackups, sample_backups

pytestmark = pytest.mark.extended

SPEC = ClusterSpec(member_count=3, etcd_version="3.5.16")
CLUSTER = "prod.example.com"
STORE = f"{CLUSTER}/backups/etcd/main"

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def sample(tmp_path: Path) -> SampleBackups:
    return sample_backups(tmp_path / STORE)


@pytest.fixture
def control(tmp_path: Path) -> ControlStore:
    control_store = ControlStore(LocalStore(tmp_path / STORE))
    control_store.write_spec(SPEC)
    return control_store


@pytest.fixture
def run(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.delenv("KOPS_STATE_STORE", raising=False)

    def main(subcommand: str, *args: str) -> tuple[int, str, str]:
        code = run_command_line([subcommand, *args, "--backup-store", str(tmp_path / STORE)])
        told = capsys.readouterr()
        return int(code), told.out, told.err

    return main


def read_store_files(tmp_path: Path) -> dict[str, bytes]:
    """Return all files in the store except the manifests, which change when a verification is recorded."""
    return {
        str(path): path.read_bytes()
        for path in sorted((tmp_path / STORE).rglob("*"))
        if path.is_file() and path.name != "_etcd_backup.ext.json"
    }


def test_help_does_not_import_subcommands_or_heavy_libraries() -> None:
    heavy = "{'grpc', 'boto3', 'obstore', 'cryptography', 'requests', 'prometheus_client', 'asyncio', 'yaml'}"
    loaded = f"[m for m in sys.modules if m.split('.')[0] in {heavy} or 'commands.' in m]"
    code = f"import sys, etcdmanager.cli as c; c.run_command_line(['--help']); print({loaded})"
    told = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)

    assert told.stdout.splitlines()[-1] == "[]"


def test_flags_without_subcommand_are_passed_to_run_subcommand(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command_line(["--cluster-name=etcd", "--no-such-flag=1"]) == ExitCode.USAGE
    assert "no-such-flag" in capsys.readouterr().err


def test_error_hint_mentions_the_selected_etcd_cluster(run: Run, control: ControlStore, tmp_path: Path) -> None:
    control.write_created_marker(datetime.now(UTC))
    (tmp_path / STORE / "control/etcd-cluster-spec").unlink()

    hint = "hint: to write a cluster spec, run: etcd-manager configure-cluster events --backup-store "
    assert hint in run("upgrade", "events", "--to", "3.5.16")[2]


def test_error_suggests_prune_command_if_backup_store_is_full(
    run: Run, control: ControlStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    full = TransientError("No space left on device", code=STORE_FULL, hint="df")
    monkeypatch.setattr(
        LocalStore, "create", FaultyStore(MemoryStore(), Fault(method="create", error=full, times=9)).create
    )

    assert "hint: etcd-manager prune events --backup-store " in run("backup-now", "events")[2]


def test_unknown_subcommand_is_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command_line(["frobnicate"]) == ExitCode.USAGE
    assert capsys.readouterr().out == ""


# --- list-backups


def test_list_backups_shows_newest_first_with_verification_state(run: Run, sample: SampleBackups) -> None:
    code, out, _ = run("list-backups")

    lines = out.splitlines()
    assert code == ExitCode.OK
    assert [line.split()[:2] for line in lines[1:]] == [["L", sample.newest], ["1", sample.bare], ["2", sample.oldest]]
    assert "verified" in lines[1]
    assert "unverified" in lines[2]


def test_legacy_backup_listing_matches_etcd_manager_ctl(
    run: Run, sample: SampleBackups, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _, out, _ = run("list-backups", "-o", "legacy")

    assert out.splitlines()[1:] == sorted([sample.oldest, sample.bare, sample.newest])
    ctl.run_command_line([f"-backup-store={tmp_path / STORE}", "list-backups"], environment={})
    assert capsys.readouterr().out.splitlines()[1:] == out.splitlines()[1:]


def test_list_backups_json_output_is_single_document(run: Run, sample: SampleBackups) -> None:
    _, out, _ = run("list-backups", "-o", "json")

    document = json.loads(out)
    assert document["kind"] == "BackupList"
    assert [item["name"] for item in document["items"]] == [sample.newest, sample.bare, sample.oldest]
    assert document["items"][0]["keys"] == sample.keys


@pytest.mark.usefixtures("control")
def test_list_backups_exit_code_reports_problem_if_store_has_no_backups(run: Run) -> None:
    assert run("list-backups")[0] == ExitCode.FINDING


@pytest.mark.parametrize("verb", ["list-backups", "doctor", "status", "history", "verify-backup", "check", "prune"])
def test_subcommands_exit_with_not_found_if_store_does_not_exist(run: Run, verb: str) -> None:
    code, out, err = run(verb)

    assert (code, out) == (ExitCode.NOT_FOUND, "")
    assert "check --state and --name, or --backup-store" in err


@pytest.mark.usefixtures("control")
def test_history_reports_a_corrupt_day(run: Run, tmp_path: Path) -> None:
    (tmp_path / STORE / "control/_history").mkdir()
    (tmp_path / STORE / "control/_history/2999-01-01.jsonl").write_text("{")

    code, _, err = run("history")

    assert (code, "has invalid lines" in err) == (ExitCode.FINDING, True)


def test_json_flag_overrides_legacy_output_format(run: Run, sample: SampleBackups) -> None:
    assert json.loads(run("list-backups", "-o", "legacy", "--json")[1])["kind"] == "BackupList"


def test_backup_store_is_located_through_kops_state_store(
    sample: SampleBackups, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command_line(["list-backups", "main", "--state", str(tmp_path), "--name", CLUSTER]) == ExitCode.OK
    assert sample.newest in capsys.readouterr().out


def test_backup_store_location_is_read_from_completed_cluster_spec(
    sample: SampleBackups, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    state = tmp_path / "state"
    spec = {"spec": {"etcdClusters": [{"name": "main", "backups": {"backupStore": str(tmp_path / STORE)}}]}}
    (state / CLUSTER).mkdir(parents=True)
    (state / CLUSTER / "cluster-completed.spec").write_text(json.dumps(spec))

    assert run_command_line(["list-backups", "--state", str(state), "--name", CLUSTER]) == ExitCode.OK
    assert sample.newest in capsys.readouterr().out


# --- verify-backup and keep


def test_verify_backup_records_success_in_manifest(run: Run, sample: SampleBackups, tmp_path: Path) -> None:
    code, out, _ = run("verify-backup", "latest")

    assert code == ExitCode.OK
    assert " ok " in out
    manifest = BackupStore(LocalStore(tmp_path / STORE)).read_manifest(sample.newest)
    assert manifest is not None
    assert "light" in [check.kind for check in manifest.checks]


def test_verify_all_reports_corrupt_backup_and_exits_with_verification_error(
    run: Run, sample: SampleBackups, tmp_path: Path
) -> None:
    sample.corrupt(sample.bare)

    code, out, _ = run("verify-backup", "--all")

    assert code == ExitCode.VERIFICATION
    assert [line.split()[1] for line in out.splitlines()[1:4]] == ["ok", "BAD", "ok"]
    assert f"! {sample.bare}: unexpected end of gzip data" in out


def test_verify_all_reports_backup_without_data_as_bad(run: Run, sample: SampleBackups, tmp_path: Path) -> None:
    (tmp_path / STORE / sample.oldest / "etcd.backup.gz").unlink()
    sample.corrupt(sample.newest)

    code, out, _ = run("verify-backup", "--all")

    assert code == ExitCode.VERIFICATION
    assert [line.split()[1] for line in out.splitlines()[1:4]] == ["BAD", "ok", "BAD"]
    assert f"! {sample.oldest}: it has no data" in out


def test_keep_command_marks_backup_as_kept_and_unkeep_command_removes_the_mark(run: Run, sample: SampleBackups) -> None:
    assert run("keep", sample.oldest)[0] == ExitCode.OK
    assert "(kept)" in run("list-backups")[1]
    assert run("unkeep", sample.oldest)[0] == ExitCode.OK
    assert "(kept)" not in run("list-backups")[1]


# --- backup-now


def test_backup_now_command_waits_for_leader_to_take_backup(run: Run, control: ControlStore, tmp_path: Path) -> None:
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        code, out, _ = run("backup-now", "--label", "x")

    assert code == ExitCode.OK
    assert PRE_RESTORE in out


def test_backup_now_command_times_out_without_leader(run: Run, control: ControlStore) -> None:
    code, _, err = run("backup-now", "--timeout", "100ms")

    assert code == ExitCode.TIMEOUT
    assert "no manager is the leader" in err


# --- restore-backup: nothing changes without confirmation


def test_restore_without_terminal_only_prints_plan(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    before = read_store_files(tmp_path)

    code, out, _ = run("restore-backup", "latest")

    assert code == ExitCode.OK
    assert f"Plan for {CLUSTER} / main" in out
    assert "Nothing has been changed." in out
    assert f"{sample.keys} keys" in out
    assert read_store_files(tmp_path) == before


@pytest.mark.parametrize("consent", [(), ("--yes", "--cluster", CLUSTER)])
@pytest.mark.parametrize("is_corrupt", [False, True])
@pytest.mark.usefixtures("control")
def test_restore_dry_run_prints_the_plan_and_writes_nothing(
    run: Run, sample: SampleBackups, consent: tuple[str, ...], *, is_corrupt: bool
) -> None:
    def read_files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in sample.directory.rglob("*") if path.is_file()}

    if is_corrupt:
        sample.corrupt(sample.newest)
    before = read_files()

    result = run("restore-backup", "latest", "--dry-run", "--json", "--no-wait", *consent)

    assert read_files() == before
    assert result[0] == (ExitCode.VERIFICATION if is_corrupt else ExitCode.OK)
    assert result[:2] == run("restore-backup", "latest", "--plan", "--json", "--no-wait", *consent)[:2]


@pytest.mark.parametrize(
    ("wanted", "code", "said"),
    [
        pytest.param("2031-01-01T00:00:00Z-000001", ExitCode.NOT_FOUND, "the closest matches are", id="unknown name"),
        pytest.param(
            "DAMAGED",
            ExitCode.VERIFICATION,
            "error: backup 2026-01-03T00:00:00Z-000003: unexpected end of gzip data",
            id="corrupt",
        ),
    ],
)
def test_restore_of_unknown_or_corrupt_backup_changes_nothing(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path, wanted: str, code: ExitCode, said: str
) -> None:
    if wanted == "DAMAGED":
        sample.corrupt(sample.newest)
        wanted = sample.newest
    before = read_store_files(tmp_path)

    found, out, err = run("restore-backup", wanted, "--yes", "--cluster", CLUSTER)

    assert found == code
    assert said in err
    assert out == ""
    assert read_store_files(tmp_path) == before


def test_restore_with_yes_requires_full_cluster_name(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    before = read_store_files(tmp_path)

    for words in ([], ["--cluster", "prod"]):
        code, _, err = run("restore-backup", "latest", "--yes", *words)
        assert code == ExitCode.REFUSED
        assert CLUSTER in err
    assert read_store_files(tmp_path) == before


def make_leader_report(revision: int, age: timedelta = timedelta()) -> LeaderReport:
    return LeaderReport(
        reported_at=datetime.now(UTC) - age,
        leader="a",
        epoch=3,
        has_quorum=True,
        revision=revision,
        etcd_version="3.5.16",
        healthy=("a", "b", "c"),
        members=("a", "b", "c"),
    )


def test_restore_requires_discard_newer_flag_if_healthy_cluster_has_newer_data_than_backup(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    control.write_leader_report(make_leader_report(10_000))

    code, _, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER)
    assert code == ExitCode.REFUSED
    assert "S3-newer-data" in err
    assert "--discard-newer" in err
    assert control.observe().commands == ()

    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        assert run("restore-backup", "latest", "--yes", "--cluster", CLUSTER, "--discard-newer")[0] == ExitCode.OK


def test_restore_plan_ignores_stale_leader_report(run: Run, sample: SampleBackups, control: ControlStore) -> None:
    control.write_leader_report(make_leader_report(10_000, timedelta(hours=1)))

    code, out, _ = run("restore-backup", "latest", "--plan")

    assert code == ExitCode.OK
    assert "quorum status unknown" in out


def test_second_restore_within_ten_minutes_is_refused(run: Run, sample: SampleBackups, control: ControlStore) -> None:
    control.finish_restore(
        RestoreReceipt(command="x", backup="b", finished_at=datetime.now(UTC), members=(), revision=1, keys=1)
    )

    code, out, _ = run("restore-backup", "latest", "--plan")

    assert code == ExitCode.REFUSED
    assert "S7-restored-recently" in out


def test_restore_of_backup_from_another_cluster_requires_clone_flag(
    sample: SampleBackups, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = [
        "restore-backup",
        "latest",
        "--backup-store",
        str(tmp_path / STORE),
        "--name",
        "other.example.com",
        "--plan",
    ]

    assert run_command_line(words) == ExitCode.REFUSED
    assert "S8-other-cluster" in capsys.readouterr().out
    assert run_command_line([*words, "--clone"]) == ExitCode.OK


def test_restore_is_refused_if_configured_etcd_version_is_too_old(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    control.write_spec(ClusterSpec(member_count=3, etcd_version="3.4.23"))

    code, out, _ = run("restore-backup", "latest", "--plan")

    assert code == ExitCode.REFUSED
    assert "S9-etcd-version" in out


def test_restore_exits_busy_if_another_restore_is_queued(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    control.queue_restore(backup=sample.oldest, spec=SPEC, queued_at=datetime.now(UTC))

    code, _, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER)

    assert code == ExitCode.BUSY
    assert sample.oldest in err


def test_restore_during_pause_is_refused_and_suggests_resume(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    assert run("pause", "--for", "1h", "--reason", "INC-9")[0] == ExitCode.OK

    code, out, _ = run("restore-backup", "latest", "--plan")
    assert code == ExitCode.REFUSED
    assert "INC-9" in out
    code, _, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER)
    assert code == ExitCode.REFUSED
    assert "etcd-manager resume" in err
    assert control.observe().commands == ()


def test_restore_with_no_wait_verifies_backup_before_queuing(
    run: Run, sample: SampleBackups, control: ControlStore
) -> None:
    path = sample.directory / sample.newest / "etcd.backup.gz"
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 0xFF
    path.write_bytes(content)

    assert run("restore-backup", sample.newest, "--yes", "--cluster", CLUSTER, "--no-wait")[0] == ExitCode.VERIFICATION
    assert control.observe().commands == ()


# --- restore-backup: execution


def test_restore_waits_for_completion_and_prints_undo_command(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        code, out, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER, "--reason", "INC-123")

    assert code == ExitCode.OK
    assert f"Undo: etcd-manager restore-backup main {PRE_RESTORE}" in out
    assert "prepare" in err
    (receipt,) = control.list_receipts()
    request = control.read_restore_request(receipt.command)
    assert request is not None
    assert request.reason == "INC-123"


def test_restore_progress_can_be_printed_as_json_lines(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path
) -> None:
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE))):
        code, out, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER, "--progress", "json", "--json")

    assert code == ExitCode.OK
    assert json.loads(out)["kind"] == "RestoreResult"
    assert json.loads(err.splitlines()[-1])["phase"] == "done"


@pytest.mark.parametrize(
    ("failure", "code"),
    [("S9-etcd-version", ExitCode.REFUSED), ("bolt-damaged", ExitCode.VERIFICATION), ("x", ExitCode.ERROR)],
)
def test_aborted_restore_maps_failure_to_exit_code(
    run: Run, sample: SampleBackups, control: ControlStore, tmp_path: Path, failure: str, code: ExitCode
) -> None:
    with run_fake_leader(BackupStore(LocalStore(tmp_path / STORE)), failure_code=failure):
        found, _, err = run("restore-backup", "latest", "--yes", "--cluster", CLUSTER)

    assert found == code
    assert "nothing was changed" in err


# --- etcd-manager-ctl


def run_ctl(tmp_path: Path, *words: str) -> int:
    return ctl.run_command_line([f"-backup-store={tmp_path / STORE}", *words], environment={})


def test_ctl_configure_cluster_and_get_match_upstream(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_ctl(tmp_path) == 1
    assert run_ctl(tmp_path, "-member-count=3", "-etcd-version", "3.5.16", "configure-cluster") == 0
    assert run_ctl(tmp_path, "--member-count=5", "configure-cluster") == 0
    capsys.readouterr()

    assert run_ctl(tmp_path, "get") == 0

    assert capsys.readouterr().out.splitlines()[1] == 'member_count:5 etcd_version:"3.5.16"'


def test_ctl_queues_lists_and_deletes_commands(
    tmp_path: Path, sample: SampleBackups, control: ControlStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_ctl(tmp_path, "restore-backup", sample.oldest) == 0
    told = capsys.readouterr().out.splitlines()
    assert told[0].startswith("Backup Store: ")
    (queued,) = control.observe().commands
    expected = f'restore_backup:{{cluster_spec:{{member_count:3 etcd_version:"3.5.16"}} backup:"{sample.oldest}"}}'
    assert told[1] == f"added restore-backup command: {ctl.format_command(queued.command)}"
    assert told[1].endswith(expected)

    assert run_ctl(tmp_path, "list-commands") == 0
    assert ctl.format_command(queued.command) in capsys.readouterr().out
    assert run_ctl(tmp_path, "delete-command", sample.oldest) == 0
    assert control.observe().commands == ()


def test_ctl_restore_rejects_missing_or_unknown_backup_name(
    tmp_path: Path, sample: SampleBackups, control: ControlStore
) -> None:
    assert run_ctl(tmp_path, "restore-backup", "2031-01-01T00:00:00Z-000001") == 1
    assert run_ctl(tmp_path, "restore-backup") == 1
    assert run_ctl(tmp_path, "restore-backup", "../x") == 1
    assert control.observe().commands == ()


def test_prune_prints_plan_and_deletes_only_with_full_cluster_name(
    run: Run, sample: SampleBackups, tmp_path: Path
) -> None:
    before = read_store_files(tmp_path)
    assert run("prune", "--daily", "7d")[0:2] == (
        ExitCode.OK,
        (
            "Hourly backups are kept for 7d (the cluster's period is unknown; to set one, pass --hourly).\n"
            "Daily backups are kept for 7d (from --daily).\n"
            f"- {sample.bare}\n1 backup would be deleted. Nothing has been changed.\nTo confirm, "
            f"add --yes --cluster {CLUSTER}\n"
        ),
    )
    assert run("prune", "--daily", "7d", "--yes", "--cluster", "prod")[0] == ExitCode.REFUSED
    assert read_store_files(tmp_path) == before

    code, out, _ = run("prune", "--daily", "7d", "--yes", "--cluster", CLUSTER)

    assert (code, out) == (ExitCode.OK, f"- {sample.bare}\n1 backup deleted.\n")
    assert not (tmp_path / STORE / sample.bare / "etcd.backup.gz").exists()


def test_interrupted_prune_records_a_backup_whose_data_is_not_deleted_yet(
    run: Run, sample: SampleBackups, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LocalStore, "expire", lambda *_: signal.raise_signal(signal.SIGINT))

    assert run("prune", "--daily", "7d", "--yes", "--cluster", CLUSTER)[0] == ExitCode.INTERRUPTED

    assert (tmp_path / STORE / sample.bare / "etcd.backup.gz").exists()
    assert sample.bare not in run("list-backups")[1]
    assert [event.text for event in AuditLog(LocalStore(tmp_path / STORE)).read_events()] == [f"deleted {sample.bare}"]


def test_prune_does_not_list_store_once_per_backup(
    run: Run, sample: SampleBackups, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(20):
        shutil.copytree(tmp_path / STORE / sample.bare, tmp_path / STORE / f"2025-12-01T00:00:{number:02}Z-000001")
    listings: list[str] = []
    real = LocalStore.list

    def counted(store: LocalStore, prefix: str = "") -> tuple[StoreEntry, ...]:
        listings.append(prefix)
        return real(store, prefix)

    monkeypatch.setattr(LocalStore, "list", counted)

    _, out, _ = run("prune", "--daily", "7d", "--yes", "--cluster", CLUSTER)

    assert "21 backups deleted." in out
    assert listings.count("") < 10
    assert [event.text for event in AuditLog(LocalStore(tmp_path / STORE)).read_events()] == [
        f"deleted 21 backups, 2025-12-01T00:00:00Z-000001 to {sample.bare}"
    ]


@pytest.mark.usefixtures("sample", "control")
def test_check_command_with_nagios_flag_uses_monitoring_plugin_output_and_exit_codes(run: Run) -> None:
    code, out, _ = run("check", "--nagios", "--max-age", "30m")
    assert code == 2
    assert out.startswith("ETCD BACKUP CRITICAL - prod.example.com main: 2026-01-03T00:00:00Z-000003 is verified and")
    assert ";;1800;0 backups=3" in out

    assert run("check", "--nagios", "--max-age", "10 moons")[0] == 3
    code, out, _ = run("check", "--max-age", "9999d")
    assert (code, "no-status: no manager has reported" in out) == (ExitCode.FINDING, True)


@pytest.mark.usefixtures("control")
def test_check_command_does_not_count_truncated_or_missing_backup_data_as_verified(
    run: Run, sample: SampleBackups, tmp_path: Path
) -> None:
    sample.corrupt(sample.newest)
    code, out, _ = run("check", "--nagios", "--max-age", "9999d")
    assert (
        code,
        f"{sample.oldest} is verified" in out,
        f"the newest backup, {sample.newest}, is not verified" in out,
    ) == (
        1,
        True,
        True,
    )

    for name in (sample.oldest, sample.bare, sample.newest):
        (tmp_path / STORE / name / "etcd.backup.gz").unlink()
    code, out, _ = run("check", "--nagios", "--max-age", "9999d")

    assert code == 2
    assert out.startswith(
        "ETCD BACKUP CRITICAL - prod.example.com main: none of 3 backups is verified (3 of 3 have no data)"
    )


def test_list_backups_marks_truncated_backup_as_wrong_size(run: Run, sample: SampleBackups) -> None:
    sample.corrupt(sample.newest)

    assert "WRONG SIZE" in run("list-backups")[1].splitlines()[1]


def test_copy_backups_exits_with_not_found_if_source_has_no_backups(run: Run, tmp_path: Path) -> None:
    code, out, err = run("copy-backups", "--to", str(tmp_path / "second"))

    assert (code, out) == (ExitCode.NOT_FOUND, "")
    assert "no backups found" in err


def test_copy_backups_copies_valid_backups_and_reports_corrupt_ones(
    run: Run, sample: SampleBackups, tmp_path: Path
) -> None:
    sample.corrupt(sample.oldest)

    code, out, _ = run("copy-backups", "--to", str(tmp_path / "second"))

    assert code == ExitCode.VERIFICATION
    assert [line.split()[-1] for line in out.splitlines()[1:3]] == ["copied", "copied"]
    assert "the file is truncated" in out
    assert [backup.text for backup in BackupStore(LocalStore(tmp_path / "second")).list()] == [
        sample.bare,
        sample.newest,
    ]
    assert run("copy-backups", "--latest", "--to", str(tmp_path / "second"))[0] == ExitCode.OK


@pytest.mark.usefixtures("sample")
@pytest.mark.parametrize("has_leader", [True, False])
def test_copy_backups_notifies_leader_of_destination(run: Run, tmp_path: Path, *, has_leader: bool) -> None:
    destination = LocalStore(tmp_path / "second")
    if has_leader:
        destination.write("control/_lock.json", b"{}")

    assert run("copy-backups", "--latest", "--to", str(tmp_path / "second"))[0] == ExitCode.OK

    assert bool(ControlStore(destination).read_doorbell()) is has_leader


def test_restore_plan_mentions_newer_backup_with_missing_data(
    run: Run, control: ControlStore, sample: SampleBackups
) -> None:
    (sample.directory / sample.newest / "etcd.backup.gz").unlink()

    code, out, _ = run("restore-backup", "latest")

    assert code == ExitCode.OK
    assert sample.bare in out.splitlines()[1]
    assert f"have only metadata: {sample.newest}." in out


def test_restore_of_corrupt_backup_suggests_newest_verified_backup(
    run: Run, control: ControlStore, sample: SampleBackups
) -> None:
    sample.corrupt(sample.newest)

    code, _, err = run("restore-backup", "latest")

    assert code == ExitCode.VERIFICATION
    assert f"restore-backup main {sample.oldest} " in err


def test_list_backups_exit_code_reports_problem_if_newest_backup_is_truncated(run: Run, sample: SampleBackups) -> None:
    sample.corrupt(sample.newest)

    assert run("list-backups")[0] == ExitCode.FINDING


def test_restore_reports_invalid_etcd_version_in_cluster_spec(
    run: Run, control: ControlStore, sample: SampleBackups
) -> None:
    control.write_spec(ClusterSpec(member_count=3, etcd_version="latest"))

    code, _, err = run("restore-backup", "latest")

    assert code == ExitCode.USAGE
    assert err.startswith("error: invalid etcdVersion in the cluster spec: ")
    assert "configure-cluster --etcd-version" in err


def test_get_command_suggests_prefix_flag_if_missing_key_is_prefix_of_other_keys(
    run: Run, sample: SampleBackups
) -> None:
    code, _, err = run("get", "latest", "key")

    assert code == ExitCode.NOT_FOUND
    assert f"hint: {sample.keys} keys start with key: use --prefix" in err
    assert "hint" not in run("get", "latest", "absent")[2]


@pytest.mark.parametrize(
    ("leads", "says"),
    [(True, "the leader etcd-a is still working on it"), (False, "no manager is the leader")],
    ids=["slow", "no leader"],
)
def test_timeout_error_of_backup_now_command_distinguishes_slow_backup_from_missing_leader(
    run: Run, control: ControlStore, tmp_path: Path, leads: bool, says: str
) -> None:
    if leads:
        ends = (datetime.now(UTC) + timedelta(seconds=9)).isoformat()
        lock = {"holder": "etcd-a", "epoch": 3, "renewedAt": ends, "expiresAt": ends, "acquiredAt": ends}
        (tmp_path / STORE / "control/_lock.json").write_text(json.dumps(lock))
        (tmp_path / STORE / "control/_status.json").write_bytes(make_leader_status(*THREE_MEMBERS))

    code, _, err = run("backup-now", "--timeout", "100ms")

    assert code == ExitCode.TIMEOUT
    assert says in err
