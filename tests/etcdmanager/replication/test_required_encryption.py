"""With required encryption, no reader accepts data from a writer to the store who lacks the key."""

from __future__ import annotations

import base64
import hashlib
import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import SpecError, VerificationError
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from etcdmanager.config.flags import build_manager_config, is_encryption_required_for_command
from etcdmanager.stored.backups.formats.encryption import encrypt_stream
from etcdmanager.stored.backups.formats.key_sources import create_key_source
from etcdmanager.stored.backups.storage.copying import copy_backup
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.verifying.verify import load_verified_from_manifest, verify_light
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan
from etcdmanager.stored.deltas.segment import Change, DeltaSegment
from etcdmanager.stored.deltas.store import DeltaStore
from etcdmanager.stored.replication.secondary_store import SecondaryStore
from etcdmanager.stored.replication.spool import Spool
from tests.support.snapshot import sample_backups

NOW = datetime(2026, 1, 4, tzinfo=UTC)
CHAIN = DeltaChainId(cluster_id=1, started_at=datetime(2026, 1, 1, tzinfo=UTC))
GENUINE = "2026-01-01T00:00:00Z-000001"
FORGED = "2026-01-03T00:00:00Z-000003"
VARIABLE = "ETCD_MANAGER_REQUIRE_ENCRYPTION"


@pytest.fixture
def strict(tmp_path: Path) -> BackupStore:
    """A store with an encrypted backup, an upstream backup, and a plain backup whose manifest names the key."""
    key_file = tmp_path / "keys"
    key_file.touch(0o600)
    key_file.write_bytes(base64.b64encode(os.urandom(32)))
    keys = create_key_source(str(key_file), require_encryption=True)
    backups = BackupStore(LocalStore(sample_backups(tmp_path / "first").directory), keys=keys)
    content = b"".join(encrypt_stream(backups.stream_snapshot(GENUINE), keys().keys[0]))
    backups.write_snapshot(GENUINE, [content])
    digest = hashlib.sha256(content).hexdigest()
    edit_manifest(backups, GENUINE, encryption_key=keys().id, gz_size_bytes=len(content), gz_sha256=digest)
    edit_manifest(backups, FORGED, encryption_key=keys().id)
    return backups


def edit_manifest(backups: BackupStore, name: str, **changes: object) -> None:
    backups.write_manifest(name, replace(backups.read_manifest(name), **changes))


def write_delta(deltas: DeltaStore, revision: int) -> RevisionSpan:
    changes = (Change(revision=revision, key=b"k", value=b"v"),)
    deltas.write(CHAIN, DeltaSegment(cluster_id=1, first=revision, last=revision, changes=changes, moments=()))
    return RevisionSpan(first=revision, last=revision)


def test_plain_backup_is_not_verified_although_its_manifest_names_the_key(strict: BackupStore) -> None:
    assert [backup.text for backup in strict.find_newest_verified(strict.list(), at_most=3)] == [GENUINE]


def test_statistics_in_the_manifest_are_not_trusted(strict: BackupStore, tmp_path: Path) -> None:
    edit_manifest(strict, GENUINE, revision=999_999)

    assert load_verified_from_manifest(strict, strict.resolve(GENUINE)) is None
    with pytest.raises(VerificationError, match="its manifest records 999999"):
        verify_light(strict, GENUINE, scratch=tmp_path, reopen=False)


def test_plain_backup_is_not_copied_if_its_manifest_names_an_unknown_key(strict: BackupStore, tmp_path: Path) -> None:
    edit_manifest(strict, FORGED, encryption_key="0" * 16)
    target = BackupStore(LocalStore(tmp_path / "second"))

    with pytest.raises(VerificationError, match="not encrypted"):
        copy_backup(strict, target, FORGED)

    assert target.store.list() == ()


def test_plain_delta_between_encrypted_ones_is_neither_read_nor_merged(strict: BackupStore) -> None:
    deltas = DeltaStore(strict.store, strict.keys)
    spans = (write_delta(deltas, 1), write_delta(DeltaStore(strict.store), 2), write_delta(deltas, 3))

    with pytest.raises(VerificationError, match="not encrypted"):
        list(deltas.read_consecutive(CHAIN, spans))
    with pytest.raises(VerificationError, match="not encrypted"):
        deltas.merge(CHAIN, spans)

    assert deltas.list() == {CHAIN: spans}


def test_replication_skips_plain_data_without_a_lasting_problem(strict: BackupStore, tmp_path: Path) -> None:
    write_delta(DeltaStore(strict.store), 1)
    encrypted = write_delta(DeltaStore(strict.store, strict.keys), 2)
    target = BackupStore(LocalStore(tmp_path / "second"), keys=strict.keys)
    secondary = SecondaryStore(strict, target, etcd_cluster="etcd", keep=RetentionPolicy())

    *_, result = (secondary.replicate(NOW, keep_going=lambda: None) for _ in range(2))

    assert [backup.text for backup in target.list()] == [GENUINE]
    assert DeltaStore(target.store).list() == {CHAIN: (encrypted,)}
    assert (result.problem, result.missing_backups, result.missing_deltas) == ("", 0, 0)


def test_backup_spooled_before_the_requirement_is_not_lost(strict: BackupStore, tmp_path: Path) -> None:
    spool = Spool(sample_backups(tmp_path / "spool").directory, keys=strict.keys)
    target = BackupStore(LocalStore(tmp_path / "second"), keys=strict.keys)

    spool.upload(FORGED, target, interval=timedelta(minutes=15), keep_going=lambda: None)

    assert [backup.text for backup in target.list()] == [FORGED]


def test_nothing_is_written_if_encryption_is_required_without_a_key(tmp_path: Path) -> None:
    store = LocalStore(tmp_path)
    keys = create_key_source("", require_encryption=True)

    with pytest.raises(SpecError, match="no key"):
        BackupStore(store, keys=keys).write_snapshot(GENUINE, [b"data"])
    with pytest.raises(SpecError, match="no key"):
        write_delta(DeltaStore(store, keys), 1)


@pytest.mark.parametrize("flag", ["require-encryption", "backup-copy-keys"])
def test_setting_without_its_prerequisite_stops_the_manager_only_as_a_flag(flag: str) -> None:
    flags = {"cluster-name": ("etcd",), "backup-store": ("/store",)}
    variable = f"ETCD_MANAGER_{flag.upper().replace('-', '_')}"

    config = build_manager_config(flags, environment={variable: "true"})

    assert not config.require_encryption
    assert not config.backup_copy_keys
    assert "requires" in config.invalid_variables[variable]
    with pytest.raises(SpecError, match="requires"):
        build_manager_config({**flags, flag: ("true",)}, environment={})


def test_variable_of_a_command_overrides_the_setting_of_the_node() -> None:
    node = {"require-encryption": "true", "backup-encryption-key-file": "/keys"}

    assert is_encryption_required_for_command({}, node)
    assert not is_encryption_required_for_command({VARIABLE: "false"}, node)
    assert is_encryption_required_for_command({VARIABLE: "true\r"}, {})
    with pytest.raises(SpecError, match="true or false"):
        is_encryption_required_for_command({VARIABLE: "yes"}, {})


@pytest.mark.parametrize("command", ["verify-backup", "browse", "dump"])
def test_command_refuses_plain_backup(
    command: str, strict: BackupStore, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = [f"--backup-store={strict.url}", f"--key-file={tmp_path}/keys"]

    assert run_command_line([command, FORGED, *options]) == ExitCode.OK
    assert run_command_line([command, GENUINE, *options, "--require-encryption"]) == ExitCode.OK
    assert run_command_line([command, FORGED, *options, "--require-encryption"]) == ExitCode.VERIFICATION
    assert "is not encrypted" in "".join(capsys.readouterr())


def test_listing_marks_plain_backups(
    strict: BackupStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv(VARIABLE, "true")

    assert run_command_line(["list-backups", f"--backup-store={strict.url}"]) == ExitCode.FINDING
    assert capsys.readouterr().out.count("NOT ENCRYPTED") == 2


@pytest.mark.parametrize("marker", ["etcd-cluster-created", "_recorder.json"])
@pytest.mark.parametrize("command", [["check"], ["doctor", "--read-only"]])
def test_checks_do_not_count_plain_backups(
    command: list[str], marker: str, strict: BackupStore, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    strict.store.write(f"control/{marker}", b"{}")
    words = [*command, f"--backup-store={strict.url}", f"--key-file={tmp_path}/keys"]

    run_command_line(words)
    assert FORGED in capsys.readouterr().out

    run_command_line([*words, "--require-encryption"])
    output = capsys.readouterr().out
    assert f"{GENUINE} is verified" in output
    assert f"{FORGED} is verified" not in output
