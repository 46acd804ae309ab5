"""Test the evidence in a data directory against the files that a real etcd writes."""

import errno
import json
import os
import subprocess
from pathlib import Path

import pytest

from etcdmanager.daemon.member.inspection import check_files
from etcdmanager.daemon.member.storage.data_files import RemovalSearch, read_data_report
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from tests.support.etcd_binaries import VERSION, etcd_binaries, versions_present
from tests.support.etcd_server import running_etcd
from tests.support.ports import free_port

pytestmark = pytest.mark.etcd


def etcdctl(etcd, *arguments):
    command = [etcd.binaries / "etcdctl", "--endpoints", etcd.url, "-w", "json", *arguments]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


def add_member(etcd, *options):
    return etcdctl(etcd, "member", "add", "x", f"--peer-urls=http://127.0.0.1:{free_port()}", *options)["member"]["ID"]


def stop(etcd):
    etcd.process.terminate()
    etcd.process.wait()
    return DataDirectory.from_path(etcd.data_dir)


@pytest.mark.parametrize("version", versions_present())
def test_requested_removal_is_distinguished_from_force_new_cluster(tmp_path, version):
    with running_etcd(tmp_path, version=version) as etcd:
        requested = add_member(etcd, "--learner")
        etcdctl(etcd, "member", "remove", f"{requested:x}")
        forced = add_member(etcd, "--learner")
        etcdctl(etcd, "put", "a", "b")
        stop(etcd)
    with running_etcd(tmp_path, version=version, arguments=("--force-new-cluster",)) as etcd:
        header = etcdctl(etcd, "put", "a", "c")["header"]
        directory = stop(etcd)

    report = RemovalSearch().complete(read_data_report(directory), directory)

    assert (report.requested_removals, report.forced_removals) == ((requested,), (forced,))
    assert (report.cluster_id, report.member_id) == (header["cluster_id"], header["member_id"])
    assert report.revision == header["revision"]


def test_etcd_that_could_never_join_has_no_data(tmp_path):
    peer, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = [
        f"--data-dir={tmp_path}",
        "--name=a",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
    ]
    flags += [f"--{name}-client-urls=http://127.0.0.1:{free_port()}" for name in ("listen", "advertise")]
    flags += [f"--initial-cluster=a={peer},b={other}", "--initial-cluster-state=existing"]
    subprocess.run([etcd_binaries(VERSION) / "etcd", *flags], check=False, capture_output=True, timeout=60)
    directory = DataDirectory.from_path(tmp_path)

    assert directory.database.exists()
    assert read_data_report(directory).is_missing


@pytest.mark.parametrize("name", ["db", ".wal"])
def test_unreadable_sector_is_damage_and_is_not_accessed_through_the_memory_map(tmp_path, monkeypatch, name):
    with running_etcd(tmp_path) as etcd:
        etcdctl(etcd, "put", "a", "b" * 50_000)
        directory = stop(etcd)
    pread = os.pread

    def fail_after_the_first_pages(descriptor, length, offset):
        if Path(f"/proc/self/fd/{descriptor}").readlink().name.endswith(name) and offset >= 8192:
            raise OSError(errno.EIO, "Input/output error")
        return pread(descriptor, length, offset)

    monkeypatch.setattr(os, "pread", fail_after_the_first_pages)
    found = check_files(directory, read_data_report(directory), exit_reason="", is_stopped=True)

    assert "Input/output error" in (found.database_damage if name == "db" else found.log_damage)


def test_missing_database_is_found_although_etcd_was_never_started_without_it(tmp_path):
    with running_etcd(tmp_path) as etcd:
        etcdctl(etcd, "put", "a", "b")
        directory = stop(etcd)
    directory.database.unlink()

    found = check_files(directory, read_data_report(directory), exit_reason="", is_stopped=True)

    assert (found.database_damage, found.is_replayable) == ("the database is missing", True)
