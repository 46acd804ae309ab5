"""Test interoperability with the real upstream (Go) etcd-manager, in mixed clusters and as a replacement.

The tests are skipped unless GO_ETCD_MANAGER (and GO_ETCD_MANAGER_CTL for etcd-manager-ctl) point to the binaries. This
project neither contains nor downloads them.

An upstream leader reads the control store only when it is elected, so the tests restart it after queuing a command.
"""

from __future__ import annotations

import asyncio
import random
import re
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.store import ControlStore
from tests.etcdmanager.manager_commands import run_etcd_manager, write_manager_config
from tests.etcdmanager.upstream_clusters import (
    GO,
    OURS,
    find_backup_after,
    queue_restore,
    read_value,
    single_member_cluster,
    start_cluster,
    upstream_member_names,
)
from tests.support.etcd_binaries import ROOT
from tests.support.go_program import CTL, mixed_group, require_upstream_binary
from tests.support.managers import ManagerGroup
from tests.support.snapshot import sample_backups
from tests.support.write_load import find_missing_writes, run_write_load, until_written

pytestmark = [pytest.mark.etcd, pytest.mark.upstream, pytest.mark.timeout(900)]

ALL = ("etcd-a", "etcd-b", "etcd-c")
GO_LEADS = frozenset({"etcd-a"})
#: A Python manager has the lowest ID, and the two upstream managers form a quorum without it.
OURS_LEAD = frozenset({"etcd-b", "etcd-c"})
SPEC = ClusterSpec(member_count=3, etcd_version="3.5.16")
QUEUED = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
QUEUED_NANOSECONDS = 1767323045000000000
OUR_CTL = (sys.executable, "-m", "etcdmanager.ctl")

either_leads = pytest.mark.parametrize("go", [GO_LEADS, OURS_LEAD], ids=["go-leads", "ours-lead"])
either_ctl = pytest.mark.parametrize("tool", [OURS, GO])


@either_leads
def test_other_implementation_takes_over_when_leader_of_mixed_cluster_is_killed(
    tmp_path: Path, go: frozenset[str]
) -> None:
    with mixed_group(tmp_path, 3, go=go) as mixed:

        async def scenario() -> None:
            group = mixed.group
            await start_cluster(mixed)
            assert mixed.has_upstream_leader() is ("etcd-a" in go)
            if "etcd-a" in go:
                await group.until(lambda: group.managers["etcd-b"].status().get("message") == "following etcd-a")
                seen = await run_etcd_manager(
                    group, "members", "--config", str(write_manager_config(group, "etcd-b", 1))
                )
                assert seen.returncode == ExitCode.OK, seen.stdout
            await group.until_written("etcd-a", b"key", b"before")
            mixed.kill("etcd-a")
            killed = datetime.now(UTC)
            await group.until_written("etcd-b", b"key", b"after", within=60)
            # Only a leader takes backups. Allow for upstream's one-minute peer timeout, an election and the backup
            # interval.
            await group.until(lambda: find_backup_after(group, killed + timedelta(seconds=1)) != "", within=240)
            assert mixed.has_native_leader() is ("etcd-a" in go)
            mixed.start("etcd-a")
            await group.until_healthy(within=180)
            assert await read_value(group, "etcd-a", b"key") == b"after"
            await group.until(mixed.has_upstream_leader if "etcd-a" in go else mixed.has_native_leader, within=120)

        asyncio.run(scenario())


@either_leads
@either_ctl
def test_restore_queued_by_python_or_upstream_cli_is_executed_by_python_or_upstream_leader(
    tmp_path: Path, go: frozenset[str], tool: str
) -> None:
    ctl = ctl_argv(tool)
    with mixed_group(tmp_path, 3, go=go) as mixed:

        async def scenario() -> None:
            group = mixed.group
            await start_cluster(mixed)
            backup = await write_and_wait_for_backup(group, b"key", b"wanted")
            await group.until_written("etcd-b", b"key", b"unwanted")
            queue_restore(group, ctl, backup)
            if "etcd-a" in go:
                mixed.kill("etcd-a")
                mixed.start("etcd-a")
            await group.until(lambda: not group.control.observe().open_commands, within=300)
            await group.until_healthy(within=180)
            for name in group.names:
                assert await read_value(group, name, b"key") == b"wanted"
            await group.until_written("etcd-c", b"key", b"afterwards")

        asyncio.run(scenario())


@either_leads
def test_leader_replaces_wiped_member_managed_by_other_implementation(tmp_path: Path, go: frozenset[str]) -> None:
    with mixed_group(tmp_path, 3, go=go) as mixed:

        async def scenario() -> None:
            group = mixed.group
            await start_cluster(mixed)
            await group.until_written("etcd-a", b"key", b"kept")
            former = {member.name: member.id for member in await group.members("etcd-a")}
            mixed.kill("etcd-c")
            mixed.empty_disk("etcd-c")
            mixed.start("etcd-c")
            # Upstream removes a member that has been unhealthy for a minute.
            await group.until_healthy(within=300)
            assert await read_value(group, "etcd-c", b"key") == b"kept"
            found = {member.name: member.id for member in await group.members("etcd-a")}
            assert found["etcd-c"] != former["etcd-c"]
            assert found["etcd-a"] == former["etcd-a"]

        asyncio.run(scenario())


@pytest.mark.parametrize("taker", [GO, OURS])
@either_ctl
def test_python_and_upstream_managers_restore_backups_of_each_other_onto_empty_disk(
    tmp_path: Path, taker: str, tool: str
) -> None:
    ctl = ctl_argv(tool)
    with single_member_cluster(tmp_path / "first", taker) as first:

        async def back_up() -> str:
            await start_cluster(first)
            return await write_and_wait_for_backup(first.group, b"key", b"kept")

        backup = asyncio.run(back_up())
        store_url = first.group.store_url
    with single_member_cluster(tmp_path / "second", other_implementation(taker), store_url=store_url) as second:

        async def restore() -> None:
            queue_restore(second.group, ctl, backup)
            second.start()
            await second.group.until_healthy(within=240)
            await second.group.until(lambda: not second.group.control.observe().open_commands, within=60)
            assert await read_value(second.group, "etcd-a", b"key") == b"kept"

        asyncio.run(restore())


@pytest.mark.parametrize("former", [GO, OURS])
def test_data_directory_can_be_passed_back_and_forth_between_python_and_upstream_managers(
    tmp_path: Path, former: str
) -> None:
    with single_member_cluster(tmp_path, former) as mixed:
        group = mixed.group

        async def scenario() -> None:
            await start_cluster(mixed)
            await group.until_written("etcd-a", b"key", b"kept")
            (member,) = await group.members("etcd-a")
            for kind in (other_implementation(former), former):
                mixed.kill("etcd-a")
                mixed.go = upstream_member_names(kind)
                mixed.start()
                await group.until_healthy(within=120)
                assert await read_value(group, "etcd-a", b"key") == b"kept"
                assert [found.id for found in await group.members("etcd-a")] == [member.id]

        asyncio.run(scenario())


@pytest.mark.parametrize("key_kind", ["rsa", "ec"])
def test_rolling_migration_from_upstream_and_back_loses_no_writes(tmp_path: Path, key_kind: str) -> None:
    with mixed_group(tmp_path, 3, go=frozenset(ALL), extra=(f"--key-kind={key_kind}",)) as mixed:

        async def scenario() -> None:
            group = mixed.group
            await start_cluster(mixed)
            members = {member.name: member.id for member in await group.members("etcd-a")}
            async with run_write_load(group) as running:
                for still_go in (ALL[1:], ALL[2:], (), ALL[2:], ALL[1:], ALL):
                    (moved,) = mixed.go ^ frozenset(still_go)
                    await wait_until_safe_to_stop(group, moved)
                    mixed.kill(moved)
                    assert not await is_safe_to_stop(group, next(name for name in ALL if name != moved))
                    mixed.go = frozenset(still_go)
                    mixed.start(moved)
                    await group.until_healthy(within=120)
                    await until_written(running, running.written + 20)
            print(f"{key_kind}: {running.written} writes, pauses {running.pauses}")
            for name in ALL:
                async with group.client(name) as client:
                    assert await find_missing_writes(client, running.written) == []
            assert {member.name: member.id for member in await group.members("etcd-a")} == members
            assert running.longest_pause < 10

        asyncio.run(scenario())


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [1, 2])
def test_repeatedly_interrupted_migration_and_rollback_lose_no_writes(tmp_path: Path, seed: int) -> None:
    """At random times, the migrating machine loses power, or a manager on any machine is killed."""
    rng = random.Random(seed)
    with mixed_group(tmp_path, 3, go=frozenset(ALL)) as mixed:

        async def scenario() -> None:
            group = mixed.group
            await start_cluster(mixed)
            members = {member.name: member.id for member in await group.members("etcd-a")}
            async with run_write_load(group) as running:
                for still_go in (ALL[1:], ALL[2:], (), ALL[2:], ALL[1:], ALL):
                    (moved,) = mixed.go ^ frozenset(still_go)
                    mixed.kill(moved)
                    mixed.go = frozenset(still_go)
                    mixed.start(moved)
                    for hit in (moved, moved, rng.choice(ALL)):
                        await asyncio.sleep(rng.uniform(0, 8))
                        if hit in mixed.native_members and rng.random() < 0.5:
                            group.kill(hit)  # Its etcd keeps running.
                        else:
                            mixed.kill(hit)
                            if hit == moved and rng.random() < 0.3:
                                mixed.go ^= {moved}  # The operator reverts the migration of this member.
                        mixed.start(hit)
                    if mixed.go != frozenset(still_go):
                        mixed.kill(moved)
                        mixed.go = frozenset(still_go)
                        mixed.start(moved)
                    await group.until_healthy(within=240)
                    await until_written(running, running.written + 20)
            print(f"seed {seed}: {running.written} writes, pauses {running.pauses}")
            for name in ALL:
                async with group.client(name) as client:
                    assert await find_missing_writes(client, running.written) == []
            assert {member.name: member.id for member in await group.members("etcd-a")} == members

        asyncio.run(scenario())


@pytest.mark.parametrize(
    "words",
    [
        ("get",),
        (),
        ("-member-count=5", "configure-cluster"),
        ("-member-count=3", "-etcd-version=3.5.30", "configure-cluster"),
        ("list-backups",),
        ("list-commands",),
        ("restore-backup", "2026-01-03T00:00:00Z-000003"),
        ("delete-command", "2026-01-01T00:00:00Z-000001"),
        ("delete-command", "none-such"),
        ("restore-backup",),
        ("frob",),
    ],
    ids=lambda words: " ".join(words) or "nothing",
)
def test_output_and_store_changes_of_etcd_manager_ctl_match_upstream(tmp_path: Path, words: tuple[str, ...]) -> None:
    output = [
        run_ctl(ctl, tmp_path / name, words)
        for name, ctl in (("ours", OUR_CTL), ("go", (require_upstream_binary(CTL),)))
    ]

    assert output[0] == output[1]


# Helpers


async def is_safe_to_stop(group: ManagerGroup, name: str) -> bool:
    """Return whether `members --safe-to-stop` succeeds when run on another member's node.

    On a node, the command queries etcd directly, regardless of which manager is the leader.
    """
    config = write_manager_config(group, await find_other_responding_member(group, name), 1)
    done = await run_etcd_manager(group, "members", "--safe-to-stop", name, "--config", str(config))
    assert done.returncode in {ExitCode.OK, ExitCode.FINDING, ExitCode.REFUSED}, done.stdout + done.stderr
    return done.returncode == ExitCode.OK


async def find_other_responding_member(group: ManagerGroup, name: str) -> str:
    """Return another member that responds, waiting for the etcd election that follows a kill."""
    started = time.monotonic()
    while True:
        for other in ALL:
            if other != name and await group.members(other):
                return other
        assert time.monotonic() - started < 60, group.logs()
        await asyncio.sleep(0.2)


async def wait_until_safe_to_stop(group: ManagerGroup, name: str) -> None:
    """Poll until the member is safe to stop, as docs/getting-started/migration.md instructs."""
    started = time.monotonic()
    while not await is_safe_to_stop(group, name):
        assert time.monotonic() - started < 90, group.logs()
        await asyncio.sleep(1)


def other_implementation(kind: str) -> str:
    return OURS if kind == GO else GO


async def write_and_wait_for_backup(group: ManagerGroup, key: bytes, wanted: bytes) -> str:
    """Write a key, and return the name of a backup that started after the write."""
    await group.until_written("etcd-a", key, wanted, within=60)
    # Backup names have a resolution of one second.
    written = datetime.now(UTC) + timedelta(seconds=1)
    await group.until(lambda: find_backup_after(group, written) != "", within=180)
    return find_backup_after(group, written)


def ctl_argv(tool: str) -> tuple[str, ...]:
    return OUR_CTL if tool == OURS else (require_upstream_binary(CTL),)


def run_ctl(ctl: tuple[str, ...], store: Path, words: tuple[str, ...]) -> tuple[int, str, str, list[str]]:
    """Run a ctl on its own sample store, and return the exit status, stdout, spec and queued backups.

    The output is normalized, because Go's protobuf library doubles some spaces depending on the build, and a new
    command contains the time at which it was queued.
    """
    sample_backups(store)
    control = ControlStore(LocalStore(store))
    control.write_spec(SPEC)
    control.queue_restore(backup="2026-01-01T00:00:00Z-000001", spec=SPEC, queued_at=QUEUED)
    done = subprocess.run(
        [*ctl, f"-backup-store=file://{store}", *words],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    output = re.sub(" +", " ", done.stdout.replace(str(store), "STORE"))
    output = re.sub(
        r"(timestamp:)\d+", lambda found: found[0] if str(QUEUED_NANOSECONDS) in found[0] else found[1] + "NOW", output
    )
    return (
        done.returncode,
        output,
        str(control.read_spec()),
        sorted(queued.command.backup for queued in control.observe().commands),
    )
