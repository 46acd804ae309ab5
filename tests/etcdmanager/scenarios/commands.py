"""Run etcd-manager's commands in a failure scenario."""

from __future__ import annotations

import asyncio
import subprocess
import sys

from tests.support.forks import run_process
from tests.support.managers import ManagerGroup

#: The cluster name that follows from the store URL of `manager_group`.
CLUSTER = "store"


async def run_etcd_manager(group: ManagerGroup, *words: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "etcdmanager.cli", *words, "--backup-store", group.store_url, "--name", CLUSTER]
    return await asyncio.to_thread(run_process, argv)
