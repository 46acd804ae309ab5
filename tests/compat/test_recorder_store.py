"""Read and continue a store that the recorder of 0.4.0 (format version 4) wrote, with a change that it dated late."""

import json
import signal
import time
from datetime import UTC, datetime

import pytest

from tests.etcdmanager.object_history.undelete.samples import manifest
from tests.support.etcd_binaries import etcd_binaries
from tests.support.recorder import UnmanagedEtcd, recording_site
from tests.support.released import RELEASES, unpack_released

pytestmark = [pytest.mark.etcd, pytest.mark.extended]
KEY = "/registry/namespaces/shop"


def test_store_of_released_recorder_is_continued_and_its_late_times_get_a_warning(tmp_path):
    source = unpack_released(tmp_path / "released", RELEASES[3])
    with recording_site(tmp_path) as site:
        etcd = UnmanagedEtcd(site, "one").start()
        etcd.put(KEY, json.dumps(manifest("Namespace", "shop", metadata={"uid": "1"})))
        old = site.record(etcd.url, PYTHONPATH=str(source), PYTHONSAFEPATH="1")
        old.wait_for_backup()
        old.process.send_signal(signal.SIGSTOP)
        revision = etcd.put("/late", "old")
        time.sleep(2)  # The pause is what the recorded times must show.
        at = datetime.now(UTC).isoformat()
        old.process.send_signal(signal.SIGCONT)
        old.wait_for_revision(revision)
        old.stop()
        etcd.ctl("del", KEY)
        new = site.record(etcd.url)
        new.wait_for_revision(revision + 1)
        new.stop()

        assert list(site.read_chains().values()) == [[b"old", None]]
        undelete = ("undelete", "ns/shop", f"--kubeconfig={tmp_path}/missing")
        for words in (
            ("export-snapshot", "--at", at, f"--binaries={etcd_binaries()}", f"{tmp_path}/snapshot.db"),
            ("backup-now", "--at", at, f"--binaries={etcd_binaries()}"),
            (*undelete, "--at", at, f"--output={tmp_path}/at"),
            (*undelete, "--since", at, f"--output={tmp_path}/since"),
        ):
            done = site.run(*words)
            # The recorder has stopped, so a range without an end may lack deletions.
            assert done.returncode == (2 if "--since" in words else 0), done.stdout + done.stderr
            assert "recorded a pause" in done.stdout + done.stderr, words
        assert "recording was stopped or delayed" in done.stdout
        assert "no recorder has reported" in done.stdout
