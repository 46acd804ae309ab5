"""Request backups and restores from running managers, and wait for them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from datetime import UTC, datetime

from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.backup_request import BackupRequest
from etcdmanager.stored.control.receipt import RestoreReceipt
from tests.support.etcd_binaries import VERSION
from tests.support.managers import ManagerGroup


async def wait_until(condition: Callable[[], bool], group: ManagerGroup, *, within: float = 60.0) -> float:
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < within, f"not within {within} s\n{group.logs()}"
        await asyncio.sleep(0.1)
    return time.monotonic() - started


def queue_restore(group: ManagerGroup, backup: str, *, version: str = VERSION) -> str:
    spec = ClusterSpec(member_count=len(group.names), etcd_version=version)
    return group.control.queue_restore(backup=backup, spec=spec, queued_at=datetime.now(UTC)).name


async def take_backup(group: ManagerGroup, request: str) -> str:
    """Request a backup, wait for it and return its name."""
    group.control.request_backup(BackupRequest(id=request, requested_by="test", requested_at=datetime.now(UTC)))
    await wait_until(lambda: group.control.read_backup_response(request) is not None, group)
    response = group.control.read_backup_response(request)
    assert response is not None
    assert response.backup, response.error
    return response.backup


async def wait_for_restore(group: ManagerGroup, command: str) -> RestoreReceipt:
    """Wait for a restore and return its receipt, or fail with the reason that the restore failed."""
    await wait_until(
        lambda: group.control.read_receipt(command) is not None or group.control.read_failure(command) is not None,
        group,
        within=60,
    )
    receipt = group.control.read_receipt(command)
    assert receipt is not None, group.control.read_failure(command)
    return receipt
