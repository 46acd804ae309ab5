"""Run a manager and its etcd under the system call filter of RHEL 8, and with RHEL 8's setpriv."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from agents.host.child import run_child
from etcdmanager.daemon.member.runtime.procfs import read_start_ticks
from tests.etcdmanager.shutdowns import SHUTDOWN_JOB, systemd_group, terminate
from tests.support.etcd_binaries import CACHE
from tests.support.managers import ROOT, ManagerGroup
from tests.support.rhel8_filter import rhel8_prefix

#: setpriv from util-linux 2.32, which has no --pdeathsig.
OLD_SETPRIV = """#!/bin/sh
[ "$1" = --help ] && exec echo " --nnp, --no-new-privs    disallow granting new privileges"
echo "setpriv: unrecognized option '$1'" >&2
exit 1
"""


def test_child_process_runs_if_setpriv_lacks_pdeathsig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "setpriv").write_text(OLD_SETPRIV)
    (tmp_path / "setpriv").chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    monkeypatch.setenv("PATH", path)

    result = asyncio.run(run_child(["echo", "restored"], environment={"PATH": path}))

    assert (result.code, result.output) == (0, b"restored\n"), result.said


@pytest.mark.etcd
def test_manager_starts_restarts_adopts_backs_up_and_stops_etcd_under_rhel8_syscall_filter(tmp_path: Path) -> None:
    async def kill_etcd_and_wait_for_restart(group: ManagerGroup) -> None:
        manager = group.managers["etcd-a"]
        await group.until(lambda: bool(manager.status()))
        pid = manager.etcd_pid()
        assert pid is not None
        assert read_start_ticks(pid) is not None
        os.kill(pid, signal.SIGKILL)
        await group.until(lambda: manager.etcd_pid() not in {pid, None})
        await group.until_written("etcd-a", b"key", b"value")

    async def scenario(group: ManagerGroup) -> None:
        manager = group.start("etcd-a")
        await group.until(lambda: manager.process.poll() is not None or bool(group.backups.list()))
        assert manager.process.poll() is None, manager.log()
        await kill_etcd_and_wait_for_restart(group)
        assert "killed by SIGKILL" in manager.log()

        assert await terminate(group, "etcd-a")
        group.start("etcd-a")
        await group.until(lambda: "adopted etcd" in manager.log())
        await kill_etcd_and_wait_for_restart(group)

        (tmp_path / "jobs").write_text(SHUTDOWN_JOB)
        assert not await terminate(group, "etcd-a")

    with systemd_group(tmp_path, 1) as group:
        group.through["etcd-a"] = rhel8_prefix("etcd-manager@.service")
        asyncio.run(scenario(group))
        # `latest` would fail if the manager stopped before it stored the delta of the last write.
        drill = ["-m", "etcdmanager.cli", "drill", "oldest", f"--backup-store={group.store_url}", f"--binaries={CACHE}"]
        argv = [*rhel8_prefix("etcd-manager-drill@.service"), sys.executable, *drill]
        result = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
