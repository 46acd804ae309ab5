"""Test that etcd version changes under write load lose no acknowledged write, with real managers and etcd."""

from __future__ import annotations

import asyncio
import shutil
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.codec.documents import as_list, as_mapping
from agents.errors import AgentError
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.backup_request import BackupRequest
from tests.support.etcd_binaries import CACHE, etcd_binaries
from tests.support.managers import ManagerGroup, manager_group
from tests.support.write_load import (
    MAX_WRITE_GAP_SECONDS,
    WriteLoad,
    find_missing_writes,
    run_write_load,
    until_written,
)

pytestmark = pytest.mark.etcd


async def read_running_versions(group: ManagerGroup) -> set[str]:
    found = set()
    for name in group.names:
        try:
            async with group.client(name) as client:
                found.add((await client.status(deadline=timedelta(seconds=1))).version)
        except AgentError:
            found.add("away")
    return found


def request_version(group: ManagerGroup, version: str) -> None:
    group.control.write_spec(ClusterSpec(member_count=len(group.names), etcd_version=version))


async def wait_until_all_run_version(group: ManagerGroup, version: str, *, within: float = 90) -> float:
    started = time.monotonic()
    while await read_running_versions(group) != {version}:
        assert time.monotonic() - started < within, f"not at {version} within {within} s\n{group.logs()}"
        await asyncio.sleep(0.2)
    return time.monotonic() - started


async def wait_until_any_runs_version(group: ManagerGroup, version: str, *, within: float = 60) -> None:
    started = time.monotonic()
    while version not in await read_running_versions(group):
        assert time.monotonic() - started < within, f"no member runs {version} within {within} s\n{group.logs()}"
        await asyncio.sleep(0.1)


def read_notice_codes(group: ManagerGroup) -> set[str]:
    """Return the notice codes in the leader's status."""
    manager = group.managers.get(group.leader())
    rows = as_list(manager.status().get("waiting", []), where="waiting") if manager is not None else []
    return {str(as_mapping(row, where="waiting")["reason"]).partition(":")[0] for row in rows}


async def wait_for_notice(group: ManagerGroup, code: str, *, within: float = 60) -> None:
    started = time.monotonic()
    while code not in read_notice_codes(group):
        assert time.monotonic() - started < within, (
            f"{code} was not reported within {within} s, found{read_notice_codes(group)}\n{group.logs()}"
        )
        await asyncio.sleep(0.2)


async def upgrade_under_load(group: ManagerGroup, old: str, new: str) -> WriteLoad:
    """Create a cluster at version `old`, change it to `new` under load, and verify that no write is lost."""
    group.start_all()
    await group.until_healthy()
    async with run_write_load(group) as running:
        await until_written(running, 50)
        running.longest_pause = 0.0
        running.pauses = []
        request_version(group, new)
        elapsed = await wait_until_all_run_version(group, new)
        await until_written(running, running.written + 50)
    print(
        f"{old} to {new}: {elapsed:.1f} s, {running.written} writes, longest pause {running.longest_pause:.2f} s, "
        f"{running.pauses}"
    )
    await group.until_healthy()
    for name in group.names:
        async with group.client(name) as client:
            assert await find_missing_writes(client, running.written) == []
    return running


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("3.4.23", "3.5.16"),
        pytest.param("3.5.1", "3.5.30", marks=pytest.mark.slow),
        pytest.param("3.5.16", "3.5.1", marks=pytest.mark.slow),
        pytest.param("3.5.30", "3.6.14", marks=pytest.mark.slow),
        pytest.param("3.6.14", "3.7.1", marks=pytest.mark.slow),
        # These cases use etcd's downgrade API.
        pytest.param("3.6.14", "3.5.16", marks=pytest.mark.slow),
        pytest.param("3.7.1", "3.6.14", marks=pytest.mark.slow),
    ],
)
def test_rolling_version_change_loses_no_writes(tmp_path: Path, old: str, new: str) -> None:
    etcd_binaries(new)
    with manager_group(tmp_path, 3, version=old) as group:
        running = asyncio.run(upgrade_under_load(group, old, new))
        assert running.longest_pause < MAX_WRITE_GAP_SECONDS


@pytest.mark.slow
def test_upgrade_that_fails_on_last_member_is_undone_and_its_backup_restores(tmp_path: Path) -> None:
    broken = tmp_path / "binaries/etcd-v3.5.16"
    broken.mkdir(parents=True)
    (broken.parent / "etcd-v3.4.23").symlink_to(etcd_binaries("3.4.23"))
    (broken / "etcd").write_text(
        f'#!/bin/sh\n[ "$1" = --version ] || mkdir {tmp_path}/first || mkdir {tmp_path}/second '
        f'|| {{ touch {tmp_path}/failed; exit 1; }}\nexec {etcd_binaries("3.5.16")}/etcd "$@"\n'
    )
    (broken / "etcd").chmod(0o755)
    binaries = dict.fromkeys(("etcd-a", "etcd-b", "etcd-c"), broken.parent)
    with manager_group(tmp_path, 3, version="3.4.23", binaries=binaries) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            request_version(group, "3.5.16")
            await group.until((tmp_path / "failed").exists, within=120)
            group.control.request_backup(BackupRequest(id="r1", requested_by="test", requested_at=datetime.now(UTC)))
            await group.until(lambda: group.control.read_backup_response("r1") is not None)
            response = group.control.read_backup_response("r1")
            spec = ClusterSpec(member_count=3, etcd_version="3.4.23")
            assert response is not None
            group.control.write_spec(spec)
            await wait_until_all_run_version(group, "3.4.23")
            command = group.control.queue_restore(backup=response.backup, spec=spec, queued_at=datetime.now(UTC)).name
            await group.until(lambda: group.control.read_receipt(command) is not None)

        asyncio.run(scenario())


@pytest.mark.slow
def test_upgrade_proceeds_if_idle_cluster_is_compacted_at_latest_revision(
    tmp_path: Path,
) -> None:
    etcd_binaries("3.5.30")
    with manager_group(tmp_path, 3, version="3.5.16") as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy(within=90)
            async with group.client("etcd-a") as client:
                await client.compact(await client.put(b"key", b"last"), physical=True)
            request_version(group, "3.5.30")
            await wait_until_all_run_version(group, "3.5.30")

        asyncio.run(scenario())


@pytest.mark.slow
def test_new_leader_finishes_upgrade_if_leader_dies_midway(tmp_path: Path) -> None:
    etcd_binaries("3.5.30")
    with manager_group(tmp_path, 3, version="3.5.1") as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            async with run_write_load(group) as running:
                request_version(group, "3.5.30")
                await wait_until_any_runs_version(group, "3.5.30")
                leader = group.leader()
                group.kill(leader, etcd=True)
                assert len(await read_running_versions(group)) > 1, "the upgrade must still be in progress"
                await asyncio.sleep(1)
                group.start(leader)
                await wait_until_all_run_version(group, "3.5.30")
            for name in group.names:
                async with group.client(name) as client:
                    assert await find_missing_writes(client, running.written) == []

        asyncio.run(scenario())


@pytest.mark.slow
def test_upgrade_restarts_nothing_until_every_machine_has_binary(tmp_path: Path) -> None:
    binary_dirs = {name: tmp_path / f"binaries-{name}" for name in ("etcd-a", "etcd-b", "etcd-c")}
    for name, directory in binary_dirs.items():
        directory.mkdir()
        for version in ("3.5.1", "3.5.16") if name != "etcd-c" else ("3.5.1",):
            (directory / f"etcd-v{version}").symlink_to(etcd_binaries(version))
    with manager_group(tmp_path, 3, version="3.5.1", binaries=binary_dirs) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            pids = {name: group.managers[name].etcd_pid() for name in group.names}
            request_version(group, "3.5.16")
            await wait_for_notice(group, "upgrade-needs-binaries")
            assert {name: group.managers[name].etcd_pid() for name in group.names} == pids, "nothing was restarted"
            (binary_dirs["etcd-c"] / "etcd-v3.5.16").symlink_to(CACHE / "3.5.16")
            await wait_until_all_run_version(group, "3.5.16")

        asyncio.run(scenario())


@pytest.mark.slow
def test_broken_version_affects_only_one_member_and_can_be_rolled_back(tmp_path: Path) -> None:
    binary_dirs = {name: tmp_path / f"binaries-{name}" for name in ("etcd-a", "etcd-b", "etcd-c")}
    for directory in binary_dirs.values():
        directory.mkdir()
        (directory / "etcd-v3.5.1").symlink_to(etcd_binaries("3.5.1"))
        broken = directory / "etcd-v3.5.16"
        shutil.copytree(etcd_binaries("3.5.16"), broken)
        (broken / "etcd").write_text(
            '#!/bin/sh\ncase "$*" in *--version*) echo "etcd Version: 3.5.16";; *) exit 1;; esac\n'
        )
        (broken / "etcd").chmod(0o755)
    with manager_group(tmp_path, 3, version="3.5.1", binaries=binary_dirs) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            request_version(group, "3.5.16")
            await wait_for_notice(group, "upgrade-waits-for-member")
            await asyncio.sleep(5)
            assert await read_running_versions(group) == {"3.5.1", "away"}
            request_version(group, "3.5.1")
            await wait_until_all_run_version(group, "3.5.1")

        asyncio.run(scenario())


@pytest.mark.slow
def test_unsupported_downgrade_is_reported_and_possible_by_restoring_old_backup(tmp_path: Path) -> None:
    etcd_binaries("3.5.16")
    with manager_group(tmp_path, 3, version="3.4.23") as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            async with group.client("etcd-a") as client:
                lease = await client.grant(3600)
                await client.put(b"key", b"as 3.4 had it", lease_id=lease)
            request = BackupRequest(id="r1", requested_by="test", requested_at=datetime.now(UTC))
            group.control.request_backup(request)
            await group.until(lambda: group.control.read_backup_response("r1") is not None)
            response = group.control.read_backup_response("r1")
            assert response is not None
            request_version(group, "3.5.16")
            await wait_until_all_run_version(group, "3.5.16")
            await asyncio.sleep(6)  # etcd raises the cluster version within about four seconds.
            pids = {name: group.managers[name].etcd_pid() for name in group.names}
            request_version(group, "3.4.23")
            await wait_for_notice(group, "downgrade-needs-restore")
            assert {name: group.managers[name].etcd_pid() for name in group.names} == pids, "nothing was restarted"
            spec = ClusterSpec(member_count=3, etcd_version="3.4.23")
            command = group.control.queue_restore(backup=response.backup, spec=spec, queued_at=datetime.now(UTC)).name
            await group.until(lambda: group.control.read_receipt(command) is not None, within=90)
            await wait_until_all_run_version(group, "3.4.23")
            async with group.client("etcd-b") as client:
                found = await client.get(b"key")
                assert found is not None
                assert (found.value, found.lease_id) == (b"as 3.4 had it", lease)

        asyncio.run(scenario())


def test_upstream_restore_command_uses_running_etcd_if_spec_names_missing_one(tmp_path: Path) -> None:
    with manager_group(tmp_path, 1) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            group.control.request_backup(BackupRequest(id="r1", requested_by="test", requested_at=datetime.now(UTC)))
            await group.until(lambda: group.control.read_backup_response("r1") is not None)
            response = group.control.read_backup_response("r1")
            assert response is not None
            spec = ClusterSpec(member_count=1, etcd_version="3.5.999")
            group.control.write_spec(spec)
            command = group.control.queue_restore(backup=response.backup, spec=spec, queued_at=datetime.now(UTC)).name
            await group.until(lambda: group.control.read_receipt(command) is not None)
            assert group.control.read_spec() == spec

        asyncio.run(scenario())
