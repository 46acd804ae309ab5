"""Recover kops' default cluster of one member after the first source has failed too."""

import asyncio
import re
import shutil

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.stored.deltas.base_backups import find_newest_base
from etcdmanager.stored.deltas.store import DeltaStore
from tests.etcdmanager.scenarios.helpers import read_value, take_backup
from tests.operator.runbook import Command, Operator, find_printed_command
from tests.support.managers import manager_group
from tests.support.transcripts import check_transcript, elide

CLUSTER = "demo.example.com"


def has_base_backup(group):
    return any(find_newest_base(group.backups, chain) for chain in DeltaStore(group.store).list())


@pytest.mark.etcd
@pytest.mark.transcript
def test_failed_recovery_prints_the_next_source(tmp_path):
    with manager_group(tmp_path / "main", 1, store_url=f"file://{tmp_path}/{CLUSTER}/backups/etcd/main") as group:
        group.start_all()
        asyncio.run(group.until_written("etcd-a", b"key", b"in a backup"))
        # The deltas request a full backup of their own, which must not include the last write.
        asyncio.run(group.until(lambda: has_base_backup(group)))
        asyncio.run(take_backup(group, "r1"))
        asyncio.run(group.until_written("etcd-a", b"key", b"in a delta"))
        operator = Operator(group=group, cluster=CLUSTER)
        operator.repeat(Command("etcd-manager get key --at latest"), shows="in a delta")
        group.kill("etcd-a", etcd=True)
        (member,) = group.managers["etcd-a"].data_dir.glob("data/*/member")
        shutil.rmtree(member / "wal")
        group.start("etcd-a")

        status = operator.repeat(Command("etcd-manager status"), code=ExitCode.FINDING, shows="Next: ")
        text = elide(re.sub(" --config .*", "", status), "^! main: (EM-M3|no-quorum)", "backup, .* old")
        check_transcript("damaged-member", ("etcd-manager status", text), varies=["(?<=NO QUORUM).*", r"cluster \S+"])

        (member / "snap/db").unlink()
        failure = operator.run(Command("etcd-manager recover-from-member etcd-a"), code=ExitCode.ERROR)
        operator.run(find_printed_command(failure, "Next:"))

        assert asyncio.run(read_value(group, "etcd-a")) == b"in a delta"


@pytest.mark.etcd
@pytest.mark.slow
def test_outdated_database_is_recovered_if_its_log_continues_no_backup(tmp_path):
    store = tmp_path / CLUSTER / "backups/etcd/main"
    environment = {"ETCD_SNAPSHOT_COUNT": "5"}
    with manager_group(tmp_path / "main", 1, store_url=f"file://{store}", environment=environment) as group:
        group.start_all()
        asyncio.run(group.until_recorded("etcd-a", b"key", b"only on the disk"))
        group.shut_down("etcd-a")
        (database,) = group.managers["etcd-a"].data_dir.glob("data/*/member/snap/db")
        older = database.read_bytes()
        group.start("etcd-a")
        for _ in range(15):
            asyncio.run(group.until_written("etcd-a", b"later", b"value"))
        group.kill("etcd-a", etcd=True)
        database.write_bytes(older)
        for path in set(store.iterdir()) - {store / "control"}:
            shutil.rmtree(path)
        group.start("etcd-a")
        operator = Operator(group=group, cluster=CLUSTER)

        status = operator.repeat(Command("etcd-manager status"), code=ExitCode.FINDING, shows="its database is usable")
        operator.run(find_printed_command(status, "  Next:"))

        assert asyncio.run(read_value(group, "etcd-a")) == b"only on the disk"
