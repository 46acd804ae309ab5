"""Test the diagnosis of a real etcd that was removed from its cluster while it was down."""

import json
import subprocess
from datetime import timedelta

import pytest

from etcdmanager.daemon.member.runtime.process import EtcdExit
from etcdmanager.daemon.status.model import MemberEvidence, MemberStatus
from etcdmanager.operations.outage.members import Condition, classify_members, list_machine_repairs
from tests.support.etcd_binaries import versions_present
from tests.support.etcd_server import running_etcd
from tests.support.ports import free_port

pytestmark = pytest.mark.etcd

#: From 3.5.18, a race decides whether etcd exits with status 0 or 1.
STARTS = 5


def change_members(etcd, *arguments):
    command = [etcd.binaries / "etcdctl", "--endpoints", etcd.url, "-w", "json", "member", *arguments]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


@pytest.mark.parametrize("version", [version for version in versions_present() if version >= "3.5"])
def test_removed_member_is_not_blamed_on_its_machine(tmp_path, version):
    peer = f"http://127.0.0.1:{free_port()}"
    (tmp_path / "two").mkdir()
    with running_etcd(tmp_path, version=version) as first:
        added = change_members(first, "add", "two", "--learner", f"--peer-urls={peer}")
        cluster = ",".join(f"{member.get('name', 'two')}={member['peerURLs'][0]}" for member in added["members"])
        arguments = (
            *("--name=two", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            *(f"--initial-cluster={cluster}", "--initial-cluster-state=existing"),
        )
        with running_etcd(tmp_path / "two", version=version, arguments=arguments) as second:
            pass
        change_members(first, "remove", f"{added['member']['ID']:x}")
        exits = [
            subprocess.run(second.process.args, check=False, capture_output=True, text=True, timeout=60)
            for _ in range(STARTS)
        ]

    reasons = []
    for exited in exits:
        lines = tuple(exited.stderr.splitlines()[-20:])
        reason = EtcdExit(reason=f"exit status {exited.returncode}", lasted=timedelta(), last_lines=lines).full_reason
        reasons.append(reason)
        problem = f"etcd exited {STARTS} times: {reason}"
        evidence = MemberEvidence(exits=STARTS)
        status = MemberStatus(name="two", answers=True, holds="cluster", problem=problem, evidence=evidence)
        members = classify_members([status])

        assert members[0].condition is Condition.BROKEN
        assert list_machine_repairs(members) == []
    # On a busy machine, the last lines of a run can lack this message.
    assert any("permanently removed" in reason for reason in reasons)
