"""Tests that `dump` and the upstream-compatible helper programs produce the same output as upstream.

The upstream sources are pkg/etcd/dump, cmd/etcd-dump and cmd/etcd-backup-ctl in etcd-manager.
"""

from __future__ import annotations

import asyncio
import cProfile
import io
import os
import stat
import subprocess
import tarfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import IO

import pytest

from agents.clock import SystemClock
from agents.errors import TransientError
from agents.exit_codes import ExitCode
from agents.service.daemon import Daemon
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from etcdmanager.config.flags import build_manager_config
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.stored.backups.contents.dump import write_archive, write_text
from etcdmanager.stored.backups.formats.bolt_leaves import read_key_field
from etcdmanager.stored.backups.formats.keyspace import Keyspace, StoredValue
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.upstream_cli import etcd_backup, etcd_backup_ctl, etcd_dump
from tests.fakes.clock import FakeClock
from tests.support.etcd_server import running_etcd
from tests.support.snapshot import SampleBackups, sample_backups


class InMemoryKeyspace(Keyspace):
    """A keyspace backed by a dictionary instead of a database."""

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self._values = values

    def keys(self, prefix: bytes = b"") -> tuple[bytes, ...]:
        return tuple(sorted(key for key in self._values if key.startswith(prefix)))

    def get(self, key: bytes) -> StoredValue:
        return StoredValue(key=key, value=self._values[key], create_revision=1, mod_revision=1, version=1, lease=0)


KEYS = InMemoryKeyspace(
    {
        b"/registry/pods/a": b"1",
        b"/registry/pods/b": b"",
        b"/registry/x//y": b"2",
        b"plain": b"3",
        b"/\xff": b"4",
        b"/": b"5",
    }
)


def test_dump_archive_uses_upstream_names_and_modes() -> None:
    file = io.BytesIO()

    assert (
        write_archive(
            InMemoryKeyspace({b"/registry/pods/a": b"one", b"/registry/pods/b": b"", b"/registry/x//y": b"2"}),
            b"",
            file,
        )
        == 3
    )

    file.seek(0)
    with tarfile.open(fileobj=file) as archive:
        entries = [(entry.name, entry.isdir(), oct(entry.mode), entry.mtime) for entry in archive.getmembers()]
        read = archive.extractfile("registry/pods/a")
        assert read is not None
        assert read.read() == b"one"
    assert entries == [
        ("registry", True, "0o755", 0),
        ("registry/pods", True, "0o755", 0),
        ("registry/pods/a", False, "0o644", 0),
        ("registry/pods/b", False, "0o644", 0),
        ("registry/x", True, "0o755", 0),
        ("registry/x//y", False, "0o644", 0),
    ]


def test_dump_archive_preserves_non_utf8_key_names() -> None:
    file = io.BytesIO()
    write_archive(KEYS, b"/\xff", file)
    file.seek(0)
    with tarfile.open(fileobj=file) as archive:
        assert [entry.name.encode(errors="surrogateescape") for entry in archive.getmembers()] == [b"\xff"]


@pytest.mark.parametrize("length", [95, 96, 97, 511, 512, 600])
def test_tar_and_tarfile_read_long_names_and_values_of_any_size(length: int) -> None:
    name = "dir/" + "x" * length
    value = os.urandom(length * 2048)
    file = io.BytesIO()
    write_archive(InMemoryKeyspace({f"/{name}".encode(): value, "/é".encode(): b"last"}), b"", file)

    file.seek(0)
    with tarfile.open(fileobj=file) as archive:
        assert archive.getnames() == ["dir", name, "é"]
    unpacked = subprocess.run(["tar", "-xzO"], input=file.getvalue(), capture_output=True, check=True)
    assert (unpacked.stdout, unpacked.stderr) == (value + b"last", b"")


def test_tar_unpacks_keys_that_end_with_a_slash(tmp_path: Path) -> None:
    file = io.BytesIO()
    write_archive(InMemoryKeyspace({b"/": b"1", b"/service/": b"2", b"/service/leader": b"3"}), b"", file)

    subprocess.run(["tar", "-xz", "-C", tmp_path], input=file.getvalue(), check=True)

    files = {str(path.relative_to(tmp_path)): path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert files == {"%2F": b"1", "service%2F": b"2", "service/leader": b"3"}


def test_text_dump_prints_key_and_value_without_leading_slash() -> None:
    file = io.BytesIO()
    assert write_text(KEYS, b"", file) == 5
    assert file.getvalue() == b"registry/pods/a => 1\nregistry/pods/b => \nregistry/x//y => 2\n\xff => 4\nplain => 3\n"


@pytest.fixture
def sample(tmp_path: Path) -> SampleBackups:
    return sample_backups(tmp_path / "store")


def test_dump_creates_private_archive_and_refuses_to_overwrite_it(
    sample: SampleBackups, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    args = ["dump", "latest", "--backup-store", str(sample.directory), "--out", str(tmp_path / "d.tar.gz")]

    assert run_command_line(args) == ExitCode.OK
    assert f"{sample.keys} keys" in capsys.readouterr().out
    assert stat.S_IMODE((tmp_path / "d.tar.gz").stat().st_mode) == 0o600
    with tarfile.open(tmp_path / "d.tar.gz") as archive:
        assert len(archive.getnames()) == sample.keys
    assert run_command_line(args) == ExitCode.REFUSED


@pytest.mark.parametrize("words", [["get", "latest", "", "--prefix", "--keys-only"], ["dump", "latest"]])
def test_verified_backup_is_scanned_once(sample: SampleBackups, words: list[str]) -> None:
    store = ["--backup-store", str(sample.directory)]
    assert run_command_line(["verify-backup", "latest", *store]) == ExitCode.OK

    with cProfile.Profile() as profile:
        assert run_command_line([*words, *store]) == ExitCode.OK

    # Every scan reads the key of each stored version once.
    assert [each.callcount for each in profile.getstats() if each.code is read_key_field.__code__] == [sample.keys]


def test_failed_dump_leaves_no_output_file(
    sample: SampleBackups, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_midway(keys: Keyspace, prefix: bytes, into: IO[bytes]) -> int:
        into.write(b"half")
        raise TransientError("the disk is full")

    monkeypatch.setattr("etcdmanager.stored.backups.contents.dump.write_archive", fail_midway)
    out = tmp_path / "d.tar.gz"

    assert (
        run_command_line(["dump", "latest", "--backup-store", str(sample.directory), "--out", str(out)])
        == ExitCode.TEMPORARY
    )
    assert not out.exists()


def test_etcd_dump_makes_output_private_and_refuses_symlinks(sample: SampleBackups, tmp_path: Path) -> None:
    where = f"{sample.directory}/{sample.newest}"
    out = tmp_path / "o.tar.gz"
    out.touch(mode=0o644)
    out.chmod(0o644)
    (tmp_path / "link").symlink_to(tmp_path / "theirs")

    assert etcd_dump.main(["-data-dir", where, "-out", str(out)]) == 0
    assert etcd_dump.main(["-data-dir", where, "-out", str(tmp_path / "link")]) == 1

    assert stat.S_IMODE(out.stat().st_mode) == 0o600
    assert not (tmp_path / "theirs").exists()


def test_dump_to_stdout_prints_text(sample: SampleBackups, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    where = ["--backup-store", str(sample.directory)]
    assert run_command_line(["dump", "latest", "key1", *where]) == ExitCode.OK
    assert capfdbinary.readouterr().out == b"key1 => \n"
    assert run_command_line(["dump", "latest", "nothing", *where]) == ExitCode.NOT_FOUND
    assert run_command_line(["dump", "latest", "--json", *where]) == ExitCode.USAGE


def test_etcd_dump_accepts_upstream_flags(
    sample: SampleBackups, tmp_path: Path, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert etcd_dump.main([f"-data-dir={sample.directory}/{sample.newest}/", "-v=4"]) == 0
    assert capfdbinary.readouterr().out.splitlines()[:2] == [b"etcd-dump", b"key0 => "]
    out = tmp_path / "o.tar.gz"
    for _ in range(2):
        assert etcd_dump.main(["-data-dir", f"{sample.directory}/{sample.newest}", "-out", str(out)]) == 0
    assert tarfile.is_tarfile(out)
    assert etcd_dump.main([]) == 1
    assert etcd_dump.main(["-data-dir=x"]) == 1
    assert etcd_dump.main(["-frob"]) == 2
    assert etcd_dump.main(["-h"]) == 0


def test_etcd_backup_ctl_lists_backup_names(sample: SampleBackups, capsys: pytest.CaptureFixture[str]) -> None:
    assert etcd_backup_ctl.main([f"-backup-store={sample.directory}"]) == 0
    assert capsys.readouterr().out.splitlines() == ["etcd-backup-ctl", sample.oldest, sample.bare, sample.newest]
    assert etcd_backup_ctl.main([]) == 1
    assert "backup-store is required" in capsys.readouterr().err


def test_etcd_backup_rejects_invalid_flags_like_upstream(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert etcd_backup.main([]) == 1
    assert "cluster-name is required" in capsys.readouterr().err
    assert etcd_backup.main(["-cluster-name=x", "-interval=often", f"-backup-store={tmp_path}"]) == 1
    files = [f"-client-{what}-file={tmp_path}/none" for what in ("ca", "cert", "key")]
    assert etcd_backup.main(["-cluster-name=x", f"-backup-store={tmp_path}", *files]) == 1


@pytest.mark.etcd
def test_etcd_backup_takes_one_backup_per_interval(tmp_path: Path) -> None:
    values = {"cluster-name": ("etcd",), "backup-store": (str(tmp_path / "store"),), "backup-interval": ("1h",)}
    config = build_manager_config(values, environment={})

    async def scenario(url: str) -> None:
        clock = FakeClock(datetime.now(UTC))
        agent = etcd_backup.BackupAgent(config, clock, url=url, tls=None)
        async with EtcdClient([url]) as etcd:
            await etcd.put(b"/registry/a", b"1")
            name = await agent.back_up_if_due(etcd)
            assert await agent.back_up_if_due(etcd) == ""
            clock.jump(-timedelta(days=60))
            clock.advance(timedelta(hours=1))
            assert await agent.back_up_if_due(etcd), "setting the clock back must not delay the next backup"
        backups = BackupStore(LocalStore(tmp_path / "store"))
        listed = backups.list()[-1]
        manifest = backups.read_manifest(name)
        assert listed.text == name
        assert manifest is not None
        assert (manifest.is_verified, manifest.keys, backups.read_meta(name).spec.member_count) == (True, 1, 1)

    with running_etcd(tmp_path) as server:
        asyncio.run(scenario(server.url))


@pytest.mark.etcd
def test_etcd_backup_deletes_only_expired_backups(tmp_path: Path) -> None:
    values = {"cluster-name": ("etcd",), "backup-store": (str(tmp_path / "store"),), "backup-interval": ("1h",)}
    config = build_manager_config(values, environment={"ETCD_MANAGER_DAILY_BACKUPS_RETENTION": "30d"})

    async def back_up(url: str, days_ago: int) -> str:
        taken_at = datetime.now(UTC) - timedelta(days=days_ago)
        async with EtcdClient([url]) as etcd:
            name = await etcd_backup.BackupAgent(config, FakeClock(taken_at), url=url, tls=None).back_up_if_due(etcd)
        for path in (tmp_path / "store" / name).iterdir():
            os.utime(path, (taken_at.timestamp(), taken_at.timestamp()))
        return name

    with running_etcd(tmp_path) as server:
        names = [asyncio.run(back_up(server.url, days_ago)) for days_ago in (40, 20, 10, 5, 0)]

    assert [backup.text for backup in BackupStore(LocalStore(tmp_path / "store")).list()] == names[1:]


@pytest.mark.etcd
def test_etcd_backup_reloads_client_certificate_on_every_poll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd_backup, "_POLL_INTERVAL", timedelta())
    config = build_manager_config(
        {"cluster-name": ("etcd",), "backup-store": (str(tmp_path / "store"),)}, environment={}
    )

    async def scenario(url: str) -> None:
        daemon = Daemon("etcd-backup")
        tls_loads = list[str]()

        def tls() -> None:
            tls_loads.append(url)
            if len(tls_loads) == 2:
                daemon.stopping.set()

        async with asyncio.timeout(60):
            await etcd_backup.BackupAgent(config, SystemClock(), url=url, tls=tls).run(daemon)

    with running_etcd(tmp_path) as server:
        asyncio.run(scenario(server.url))
