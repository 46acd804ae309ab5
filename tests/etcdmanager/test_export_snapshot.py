"""Test `export-snapshot` on the recorded history of a real etcd, by restoring its results with etcd's own tools."""

from __future__ import annotations

import asyncio
import gzip
import json
import shutil
import signal
import stat
import subprocess
import sys
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from agents.stores.local import LocalStore
from agents.values.backup_layout import MANIFEST, META
from agents.values.timestamps import format_timestamp
from etcdmanager.cli import run_command_line
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.responses import Alarm, KeyValue
from etcdmanager.stored.backups.formats.manifest import render_meta
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.verifying.survey import read_settings
from etcdmanager.stored.control.backup_name import BackupName
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.chain import DeltaChainId
from etcdmanager.stored.deltas.segment import DeltaSegment, RevisionTime
from etcdmanager.stored.deltas.store import DeltaStore
from tests.etcdmanager.snapshot_tools import restore, run_tool
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_server import raise_alarm, running_etcd
from tests.support.recorded_cluster import recorded_etcd
from tests.support.waiting import wait_until

pytestmark = pytest.mark.etcd
Capture = pytest.CaptureFixture[str]
#: Runs a command that stops when it reads back the changes to replay. It could otherwise finish before a signal.
#: The sleeps are short, because Python handles a signal that arrives just before a sleep only after that sleep.
STALL_IN_REPLAY = """
import pickle, sys, time
from etcdmanager.cli import run_command_line
pickle.load = lambda _: (print("stalled", flush=True), [time.sleep(0.1) for _ in range(600)])
sys.exit(run_command_line(sys.argv[1:]))
"""


@dataclass(frozen=True, kw_only=True)
class History:
    """A store with a full backup and deltas, and the keys at a revision in the middle of the deltas."""

    store: Path
    at: datetime
    revision: int
    keys: tuple[KeyValue, ...]
    lease: int
    last_revision: int

    def copy_to(self, directory: Path) -> History:
        return replace(self, store=shutil.copytree(self.store, directory / "store"))

    def add_chain(self, revision: int) -> DeltaChainId:
        """Start a history as the collector does after a restore. It has no full backup yet."""
        now = datetime.now(UTC) + timedelta(seconds=1)
        chain = DeltaChainId(cluster_id=7, started_at=now.replace(microsecond=0))
        moments = (RevisionTime(at=now, revision=revision),)
        segment = DeltaSegment(cluster_id=7, first=revision, last=revision, changes=(), moments=moments)
        DeltaStore(LocalStore(self.store)).write(chain, segment)
        return chain


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> History:
    with recorded_etcd(tmp_path_factory.mktemp("recorded")) as cluster:
        lease = cluster.call(cluster.client.grant(600))
        for key, lease_id in ((b"/a", 0), (b"/a", 0), (b"/leased", lease), (b"/b", 0)):
            cluster.call(cluster.client.put(key, b"wanted", lease_id=lease_id))
            cluster.sync()
        page = cluster.call(cluster.client.read_page(limit=100))
        at = datetime.now(UTC)
        cluster.call(cluster.client.delete(b"/a"))
        cluster.call(cluster.client.put(b"/b", b"unwanted"))
        cluster.sync()
        last = cluster.revision()
    return History(
        store=cluster.store_directory, at=at, revision=page.revision, keys=page.keys, lease=lease, last_revision=last
    )


def export(capsys: Capture, store: Path, *words: object) -> dict[str, Any]:
    """Run the command, and return its result or its error."""
    options = (f"--backup-store=file://{store}", "--json")
    code = run_command_line(["export-snapshot", *map(str, words), *options])
    output = capsys.readouterr()
    document: dict[str, Any] = json.loads(output.err[output.err.index("{") :] if code else output.out)
    return document


def test_printed_command_restores_keys_revisions_and_leases_of_the_requested_time(
    history: History, tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "my snapshot.db"
    result = export(capsys, history.store, "--at", format_timestamp(history.at), file)

    assert (result["revision"], result["warnings"]) == (history.revision, [])
    assert list(tmp_path.iterdir()) == [file]
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    restore(result, tmp_path)

    async def check(url: str) -> None:
        async with EtcdClient([url]) as client:
            page = await client.read_page(limit=100, deadline=timedelta(minutes=1))
            assert page.keys == history.keys
            assert page.revision == history.revision + 1_000_000_000
            assert (await client.lease(history.lease)).granted_seconds == 600

    with running_etcd(tmp_path) as etcd:
        asyncio.run(check(etcd.url))


@pytest.mark.parametrize("has_deltas", [True, False])
def test_export_keeps_authentication_and_clears_alarms(tmp_path: Path, capsys: Capture, has_deltas: bool) -> None:
    (tmp_path / "old").mkdir()
    with recorded_etcd(tmp_path / "old") as cluster:
        ctl = f"etcdctl --endpoints={cluster.etcd.url} --command-timeout=60s --dial-timeout=60s"
        # The certificate of a recorder has full access. Without TLS, a client needs authentication to be off.
        for words in ("user add root:secret", "user grant-role root root"):
            assert "FAILED" not in run_tool("default", f"{ctl} {words}", tmp_path)
        cluster.call(cluster.client.put(b"k3s/apiaddresses" if has_deltas else b"/a", b"[]"))
        cluster.sync()
        member = cluster.call(cluster.client.status()).member_id
        cluster.call(raise_alarm(cluster.client, Alarm.NOSPACE, member_id=member))
        backup = cluster.back_up()
        for words in ("auth enable", "--user=root:secret snapshot save auth.db", "--user=root:secret auth disable"):
            assert "FAILED" not in run_tool("default", f"{ctl} {words}", tmp_path)
        run_tool("default", f"{ctl} alarm disarm", tmp_path)
        cluster.call(cluster.client.put(b"/b", b"later"))
        wait_until(lambda: cluster.collector.news.written_revision >= cluster.revision())
        manifest = cluster.backups.read_manifest(backup)
    assert manifest is not None
    snapshot = (tmp_path / "auth.db").read_bytes()
    cluster.backups.write_snapshot(backup, [packed := gzip.compress(snapshot)])
    sizes = {"gz_size_bytes": len(packed), "db_size_bytes": len(snapshot) - 32}
    cluster.backups.write_manifest(backup, replace(manifest, gz_sha256="", db_sha256="", **sizes))

    file = tmp_path / "snapshot.db"
    result = export(capsys, cluster.store_directory, *([] if has_deltas else [backup]), file)

    assert result["authEnabled"]
    assert result["revision"] == manifest.revision + has_deltas
    assert result["restoreCommands"][0].startswith("k3s server --cluster-reset" if has_deltas else "etcdutl ")
    assert "FAILED" not in run_tool("default", f"etcdutl snapshot restore {file} --data-dir=data", tmp_path)
    with running_etcd(tmp_path) as etcd:
        ctl = f"etcdctl --endpoints={etcd.url} --command-timeout=60s --dial-timeout=60s"
        assert run_tool("default", f"{ctl} --user=root:secret put /c c", tmp_path) == "OK\n"
        assert "user name is empty" in run_tool("default", f"{ctl} get /c", tmp_path)

    upstream = upstream_store(tmp_path / "upstream")
    name = export(capsys, cluster.store_directory, backup, "--to-upstream", upstream)["name"]
    file.write_bytes(gzip.decompress((upstream / name / "etcd.backup.gz").read_bytes()))
    with file.open("rb") as opened:
        settings = read_settings(opened, size_bytes=file.stat().st_size - 32)
    assert (settings.auth_enabled, settings.has_alarms) == (False, False)


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (("--at", "2999-01-01T00:00:00Z"), "usage"),
        (("auto", "--at", "2999-01-01T00:00:00Z"), "usage"),
        (("--at", ""), "usage"),
        (("oldest", "--at", "3"), "usage"),
        (("events",), "usage"),
        (("--at", "2001-01-01T00:00:00Z"), "no-deltas"),
        (("--at", "2001-01-01T00:00:00Z", "--nearest"), "no-deltas"),
        (("--at", "0s"), "time-not-covered"),
        (("--at", "999"), "revision-not-covered"),
        (("--at", "3", "--history", "none"), "no-deltas"),
    ],
)
def test_point_that_store_lacks_is_refused(
    history: History, tmp_path: Path, capsys: Capture, words: tuple[str, ...], code: str
) -> None:
    assert export(capsys, history.store, *words, tmp_path / "snapshot.db")["code"] == code
    assert list(tmp_path.iterdir()) == []


def test_newest_state_behind_a_gap_needs_nearest(history: History, tmp_path: Path, capsys: Capture) -> None:
    store = history.copy_to(tmp_path).store
    file = tmp_path / "snapshot.db"
    sorted(path for path in (store / "deltas").rglob("*") if path.is_file())[1].unlink()

    assert export(capsys, store, file)["code"] == "time-not-covered"
    assert export(capsys, store, "--at", format_timestamp(history.at), file)["code"] == "time-not-covered"
    result = export(capsys, store, "--nearest", file)
    assert result["revision"] < history.revision
    assert "is missing" in result["warnings"][0]


def test_newest_state_needs_nearest_if_no_backup_names_the_cluster(
    history: History, tmp_path: Path, capsys: Capture
) -> None:
    """0.4.0 wrote such manifests through etcd's gRPC proxy."""
    store = history.copy_to(tmp_path).store
    file = tmp_path / "snapshot.db"
    for path in store.glob(f"*/{MANIFEST}"):
        manifest = json.loads(path.read_text())
        del manifest["clusterId"]
        path.write_text(json.dumps(manifest))

    assert export(capsys, store, file)["code"] == "time-not-covered"
    assert "no readable full backup" in export(capsys, store, "--nearest", file)["warnings"][0]


def test_newest_state_of_a_store_whose_backups_stopped_has_a_warning(
    history: History, tmp_path: Path, capsys: Capture
) -> None:
    (backup,) = history.store.glob("*Z-??????")
    store = tmp_path / "store"
    file = tmp_path / "snapshot.db"
    name = f"{datetime.now(UTC) - timedelta(days=9):%Y-%m-%dT%H:%M:%S}Z-000001"
    old = shutil.copytree(backup, store / name, ignore=shutil.ignore_patterns("*.ext.json", "*.meta"))
    meta = BackupStore(LocalStore(history.store)).read_meta(backup.name)
    (old / META).write_bytes(render_meta(replace(meta, taken_at=meta.taken_at - timedelta(days=9))))

    for words in ((), ("latest",)):
        (warning,) = export(capsys, store, *words, file, "--overwrite")["warnings"]
        assert warning.startswith("this data is 9d old")
    assert export(capsys, store, name, file, "--overwrite")["warnings"] == []


def test_histories_that_a_restore_separated_are_not_confused(history: History, tmp_path: Path, capsys: Capture) -> None:
    copy = history.copy_to(tmp_path)
    file = tmp_path / "snapshot.db"
    (old,) = DeltaStore(LocalStore(copy.store)).list()
    copy.add_chain(history.revision)
    copy.add_chain(3_000_000_000)

    assert export(capsys, copy.store, file)["code"] == "time-not-covered"
    refused = export(capsys, copy.store, "--before", history.revision, file)
    assert refused["code"] == "revision-ambiguous"
    assert f"--history {old}" in refused["hint"]
    result = export(capsys, copy.store, "--before", history.revision, "--history", old, file)
    assert (result["revision"], result["bumpRevision"]) == (history.revision - 1, 4_000_000_000)


def test_restore_commands_are_for_the_members_of_the_newest_backup(tmp_path: Path, capsys: Capture) -> None:
    with recorded_etcd(tmp_path) as cluster:
        (member,) = cluster.call(cluster.client.members()).members
        moved = "http://192.0.2.1:2380"
        update = f"etcdctl --endpoints={member.client_urls[0]} member update {member.id:x} --peer-urls={moved}"
        assert "FAILED" not in run_tool("default", update, tmp_path)
        cluster.back_up()

    result = export(capsys, cluster.store_directory, "oldest", tmp_path / "snapshot.db")

    assert result["backup"] == cluster.backups.list()[0].text
    (command,) = result["restoreCommands"]
    assert command.endswith(f"--initial-advertise-peer-urls={moved} --initial-cluster={member.name}={moved}")


def test_file_is_replaced_only_on_request_and_only_by_a_verified_snapshot(
    history: History, tmp_path: Path, capsys: Capture
) -> None:
    store = history.copy_to(tmp_path).store
    file = tmp_path / "snapshot.db"
    file.write_text("mine")
    (link := tmp_path / "link").symlink_to(file)

    assert export(capsys, store, "latest", file)["code"] == "export-exists"
    assert export(capsys, store, "latest", link, "--overwrite")["code"] == "export-exists"
    assert export(capsys, store, "latest")["code"] == "usage"
    assert export(capsys, store, "latest", tmp_path / "snapshot.zip")["code"] == "usage"
    assert file.read_text() == "mine"
    (data,) = store.glob("*/etcd.backup.gz")
    original = gzip.decompress(data.read_bytes())
    assert export(capsys, store, "oldest", file, "--overwrite")["kind"] == "SnapshotExport"
    data.write_bytes(gzip.compress(original[:-40] + b"x" + original[-39:]))
    assert export(capsys, store, "oldest", file, "--overwrite")["kind"] == "Error"
    assert file.read_bytes() == original
    assert sorted(tmp_path.iterdir()) == [link, file, store]


def test_hint_for_a_full_disk_names_the_directory_to_move(history: History, tmp_path: Path, capsys: Capture) -> None:
    store = history.copy_to(tmp_path).store
    (manifest,) = store.glob("*/_etcd_backup.ext.json")
    manifest.write_text(json.dumps({**json.loads(manifest.read_text()), "dbSizeBytes": 1 << 50}))

    assert "write the snapshot to a larger" in export(capsys, store, "oldest", tmp_path / "snapshot.db")["hint"]
    assert "write the snapshot to a larger" in export(capsys, store, tmp_path / "snapshot.db")["hint"]
    assert list(tmp_path.iterdir()) == [store]
    assert "pass --scratch" in export(capsys, store, "--to-upstream", upstream_store(tmp_path / "upstream"))["hint"]


@pytest.mark.parametrize("number", [signal.SIGTERM, pytest.param(signal.SIGHUP, marks=pytest.mark.slow)])
def test_terminated_export_leaves_no_copy_of_the_data(history: History, tmp_path: Path, number: signal.Signals) -> None:
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    words = ("export-snapshot", str(scratch / "snapshot.db"), f"--backup-store=file://{history.store}")

    with subprocess.Popen([sys.executable, "-c", STALL_IN_REPLAY, *words], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"stalled\n"
        assert list(scratch.iterdir())
        process.send_signal(number)

    assert (process.returncode, list(scratch.iterdir())) == (130, [])


def upstream_store(directory: Path, version: str = VERSION) -> Path:
    directory.mkdir(parents=True)
    ControlStore(LocalStore(directory)).write_spec(ClusterSpec(member_count=3, etcd_version=version))
    return directory


def test_upstream_backup_is_neither_pruned_nor_the_newest(history: History, tmp_path: Path, capsys: Capture) -> None:
    upstream = upstream_store(tmp_path / "upstream")
    name = export(capsys, history.store, "--to-upstream", upstream)["name"]

    assert BackupName.parse(name) is None
    assert name < "2000-01-01T00:00:00Z-000001"
    assert name.endswith(f"-r{history.last_revision}-added")
    assert sorted(path.name for path in (upstream / name).iterdir()) == ["_etcd_backup.meta", "etcd.backup.gz"]
    assert BackupStore(LocalStore(upstream)).read_meta(name).etcd_version == VERSION
    assert export(capsys, upstream, name, tmp_path / "again.db")["revision"] == history.last_revision


@pytest.mark.parametrize(
    ("path", "version", "code"),
    [("store", "3.3.17", "upstream-version-unknown"), ("a.example/backups/etcd/main", VERSION, "export-other-cluster")],
)
def test_backup_that_does_not_fit_upstream_cluster_needs_anyway(
    history: History, tmp_path: Path, capsys: Capture, path: str, version: str, code: str
) -> None:
    words = ("latest", "--to-upstream", upstream_store(tmp_path / path, version))

    assert export(capsys, history.store, "latest", "--to-upstream", tmp_path)["code"] == "not-found"
    assert export(capsys, history.store, *words)["code"] == code
    assert export(capsys, history.store, *words, "--anyway")["kind"] == "SnapshotExport"
    assert export(capsys, history.store, *words, "--anyway")["code"] == "export-exists"
