"""Restore a backup with upstream's etcd-manager, as a comparison for `restore.py`.

Upstream starts with an empty cluster. It reads a queued restore only when its leader starts, so the time counts from an
immediate restart of the leader. With kops, the operator restarts the pod.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.errors import AgentError
from etcdmanager.config.spec import ClusterSpec
from tests.support.go_program import mixed_group
from tests.support.managers import NAMES, ManagerGroup


async def measure_upstream_restore(backup: Path, directory: Path, *, members: int, key: bytes) -> float:
    """Return the seconds until the restored cluster accepts a write. Only the backup has `key`."""
    with mixed_group(directory, members, go=frozenset(NAMES[:members])) as mixed:
        group = mixed.group
        leader = group.names[0]
        mixed.backup_interval = 15 * 60
        shutil.copytree(backup, Path(group.store_url.removeprefix("file://"), backup.name))
        mixed.start()
        await group.until_written(leader, b"first", b"write", within=300)
        await group.until_healthy(within=300)
        started = time.monotonic()
        spec = ClusterSpec(member_count=members, etcd_version="3.5.16")
        group.control.queue_restore(backup=backup.name, spec=spec, queued_at=datetime.now(UTC))
        mixed.kill(leader)
        mixed.start(leader)
        await _wait_for_key(group, key)
        await group.until_written(leader, b"again", b"write", within=300)
        return time.monotonic() - started


async def _wait_for_key(group: ManagerGroup, key: bytes) -> None:
    async with asyncio.timeout(1800):
        while True:
            with contextlib.suppress(AgentError):
                async with group.client(group.names[0]) as client:
                    if await client.get(key, deadline=timedelta(seconds=1)):
                        return
            await asyncio.sleep(0.5)
