"""Test leadership, health and restores while one machine's wall clock is wrong."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcdmanager.daemon.election.lock_record import RENEW_INTERVAL, TTL
from tests.etcdmanager.scenarios.helpers import (
    queue_restore,
    read_value,
    take_backup,
    wait_for_restore,
    wait_for_restore_failure,
)
from tests.support.managers import manager_group
from tests.support.wrong_clock import clock_library, start_with_clock

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


@pytest.fixture(scope="module")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the preload library that shifts a process's clock."""
    return clock_library(tmp_path_factory.mktemp("clock"))


@pytest.mark.parametrize("wrong", [timedelta(minutes=55), timedelta(hours=-1)], ids=["ahead", "behind"])
@pytest.mark.parametrize("leads", [True, False], ids=["it leads", "it follows"])
def test_clock_skew_does_not_break_cluster_creation_backups_failover_or_restore(
    tmp_path: Path, shim: Path, wrong: timedelta, leads: bool
) -> None:
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            started = datetime.now(UTC)
            first, others = ("etcd-c", ("etcd-a", "etcd-b")) if leads else ("etcd-a", ("etcd-b",))
            if leads:
                start_with_clock(group, "etcd-c", shim, wrong)
                await group.until(lambda: group.leader() == "etcd-c")
            else:
                group.start("etcd-a")
                await group.until(lambda: group.leader() == "etcd-a")
                start_with_clock(group, "etcd-c", shim, wrong)
            for name in others:
                group.start(name)
            await group.until_healthy(within=60)
            hours = {f"T{moment + wrong:%H}:" for moment in (started, datetime.now(UTC))}
            assert any(hour in group.managers["etcd-c"].log() for hour in hours), "the clock skew must be in effect"
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")
            old_leader = group.leader()
            killed = time.monotonic()
            group.kill(first)
            await group.until(lambda: group.leader() not in {"", first})
            elapsed = time.monotonic() - killed
            assert elapsed > (TTL - RENEW_INTERVAL).total_seconds(), (
                "the takeover must wait for the lock's TTL after its last renewal"
            )
            group.environment = {}
            if first == "etcd-c":
                start_with_clock(group, "etcd-c", shim, wrong)
            else:
                group.start(first)
            receipt = await wait_for_restore(group, queue_restore(group, backup), within=90)
            await group.until_healthy(within=60)
            assert await read_value(group, "etcd-b") == b"first"
            assert await group.wait_for_pre_restore_backup(receipt), "a pre-restore backup must exist"
            print(f"a new leader replaced {old_leader} after {elapsed:.1f} s")

        asyncio.run(scenario())


def test_leader_an_hour_ahead_rejects_a_restore_until_its_clock_is_corrected(tmp_path: Path, shim: Path) -> None:
    """The leader cannot tell a new command from one that has waited an hour, so it keeps the newer data."""
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            start_with_clock(group, "etcd-a", shim, timedelta(hours=1))
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"first")
            backup = await take_backup(group, "r1")
            await group.until_written("etcd-a", b"key", b"second")

            failure = await wait_for_restore_failure(group, queue_restore(group, backup))
            assert failure.code == "S3-newer-data"
            assert await read_value(group, "etcd-a") == b"second"

            group.kill("etcd-a")
            group.start("etcd-a")
            await wait_for_restore(group, queue_restore(group, backup), within=90)
            await group.until_healthy()
            assert await read_value(group, "etcd-a") == b"first"

        asyncio.run(scenario())
