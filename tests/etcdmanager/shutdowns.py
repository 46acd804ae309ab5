"""Stop managers as systemd does when a machine shuts down."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcdmanager.daemon.member.runtime.procfs import read_start_ticks
from tests.support.managers import ManagerGroup, manager_group

#: A manager on a host whose `systemctl list-jobs` prints the file $JOBS, and fails if that file is missing.
MANAGER = """
import os, sys
from pathlib import Path
from agents.host.local import LocalHost
from agents.service.daemon import run_daemon
from agents.service.logging_setup import configure_logging
from etcdmanager.config.flags import load_manager_config

class Host(LocalHost):
    def run(self, argv, **options):
        return super().run(["cat", os.environ["JOBS"]] if argv[:2] == ["systemctl", "list-jobs"] else argv, **options)

os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
from etcdmanager.run import Manager

configure_logging(0)
config = load_manager_config(sys.argv[2:], environment=os.environ, read_text=lambda path: Path(path).read_text())
sys.exit(run_daemon(Manager(config, Host()).run, name="etcd-manager"))
"""
#: The output of systemd 252 during `systemctl poweroff`.
SHUTDOWN_JOB = "412 shutdown.target start waiting\n"


@contextmanager
def systemd_group(directory: Path, count: int) -> Iterator[ManagerGroup]:
    """Create managers that believe that they run in a systemd unit, on a machine with no queued job."""
    (directory / "jobs").write_text("")
    environment = {"INVOCATION_ID": "0" * 32, "JOBS": str(directory / "jobs")}
    with manager_group(directory, count, environment=environment) as group:
        group.program = (sys.executable, "-c", MANAGER)
        yield group


async def terminate(group: ManagerGroup, name: str) -> bool:
    """Stop a manager as systemd does, and return whether its etcd is still running."""
    manager = group.managers[name]
    await group.until(lambda: bool(manager.status()))
    pid = manager.etcd_pid()
    assert pid is not None
    manager.process.terminate()
    assert await asyncio.to_thread(manager.process.wait, 60) == 0, manager.log()
    return read_start_ticks(pid) is not None
