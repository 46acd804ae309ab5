"""Start and query clusters that contain upstream's etcd-manager."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path

from tests.support.etcd_binaries import ROOT
from tests.support.go_program import MixedGroup, mixed_group
from tests.support.managers import ManagerGroup

OURS = "ours"
GO = "go"


async def start_cluster(mixed: MixedGroup) -> None:
    """Start all managers and wait for the cluster to form.

    Upstream's first election waits for its peers, and its loop runs every ten seconds.
    """
    mixed.start()
    await mixed.group.until_healthy(within=240)
    await mixed.group.until(mixed.group.control.is_created, within=30)


def upstream_member_names(kind: str) -> frozenset[str]:
    return frozenset({"etcd-a"} if kind == GO else ())


@contextmanager
def single_member_cluster(directory: Path, kind: str, *, store_url: str = "") -> Iterator[MixedGroup]:
    """Create a single-member cluster whose manager is the given implementation."""
    with mixed_group(directory, 1, go=upstream_member_names(kind), store_url=store_url) as mixed:
        yield mixed


def find_backup_after(group: ManagerGroup, moment: datetime) -> str:
    """Return the name of the newest backup if it was taken after `moment`, otherwise ""."""
    listed = group.backups.list()
    return listed[-1].text if listed and listed[-1].taken_at > moment else ""


async def read_value(group: ManagerGroup, name: str, key: bytes) -> bytes | None:
    async with group.client(name) as client:
        found = await client.get(key, deadline=timedelta(seconds=5))
        return None if found is None else found.value


def queue_restore(group: ManagerGroup, ctl: tuple[str, ...], backup: str) -> None:
    done = subprocess.run(
        [*ctl, f"-backup-store={group.store_url}", "restore-backup", backup],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert [queued.command.backup for queued in group.control.observe().open_commands] == [backup]
