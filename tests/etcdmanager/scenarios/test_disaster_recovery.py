"""Test CLI restores with a stale leader report, a single surviving machine, or a survivor with newer data."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from datetime import timedelta
from pathlib import Path

import pytest

from agents.errors import AgentError
from agents.exit_codes import ExitCode
from etcdmanager.daemon.status.read import read_report
from tests.etcdmanager.scenarios.commands import CLUSTER, run_etcd_manager
from tests.etcdmanager.scenarios.helpers import queue_restore, read_value, take_backup
from tests.support.managers import ManagerGroup, manager_group

pytestmark = pytest.mark.etcd
YES = ("--yes", "--cluster", CLUSTER)


async def wait_for_recommended_source(group: ManagerGroup, source: str, *, survivor: str = "") -> None:
    """Wait until `recover-from-member` recommends `source` as the option that loses the least data.

    `survivor`, or else `source`, must be the only member left. The command reads the leader's last report, which can
    still be one without quorum from the cluster's formation. The leader also reports the lost quorum before its member
    responds again.
    """

    def is_loss_reported() -> bool:
        report = read_report(group.store, "main")
        responding = [member.name for member in report.members if member.answers]
        return responding == [survivor or source] and not report.cluster.has_quorum

    await group.until(is_loss_reported, within=90)
    for _ in range(60):
        listing = await run_etcd_manager(group, "recover-from-member", "main", "--json")
        rows = json.loads(listing.stdout)["items"]
        if rows and rows[0]["source"] == source:
            return
        await asyncio.sleep(0.5)
    raise AssertionError(f"advised {rows}\n{group.logs()}")


def read_reported_revision(group: ManagerGroup) -> int:
    report = group.control.read_leader_report()
    return report.revision if report is not None else 0


def test_restore_requires_discard_newer_flag_if_etcd_was_written_to_after_last_leader_report(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_written("etcd-a", b"key", b"good")
        backup = await take_backup(group, "r1")
        manifest = group.backups.read_manifest(backup)
        assert manifest is not None
        # The command's own check relies on the leader report, so it will not see the next write.
        await group.until(lambda: read_reported_revision(group) == manifest.revision, within=90)
        await group.until_written("etcd-a", b"key", b"acknowledged")

        kept = await run_etcd_manager(group, "restore-backup", "main", backup, *YES)
        assert kept.returncode == ExitCode.REFUSED, kept.stderr
        assert "S3-newer-data" in kept.stderr
        assert await read_value(group, "etcd-a") == b"acknowledged"

        lost = await run_etcd_manager(group, "restore-backup", "main", backup, *YES, "--discard-newer")
        assert lost.returncode == ExitCode.OK, lost.stderr
        assert await read_value(group, "etcd-a") == b"good"

    with manager_group(tmp_path, 1) as group:
        asyncio.run(scenario(group))


@pytest.mark.slow
def test_restore_onto_one_surviving_machine_lets_empty_machines_rejoin(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await group.until_written("etcd-a", b"key", b"good")
        backup = await take_backup(group, "r1")
        for name in ("etcd-b", "etcd-c"):
            group.kill(name, etcd=True)
        await group.until(lambda: bool(group.find_wait_reason("no-quorum", "etcd-a")), within=90)

        # The survivor may have newer data than the backup, so it must be recommended to the operator first.
        await wait_for_recommended_source(group, "etcd-a")
        waiting = await run_etcd_manager(
            group, "restore-backup", "main", backup, *YES, "--discard-newer", "--timeout", "12s"
        )
        assert waiting.returncode == ExitCode.TIMEOUT
        assert "--gone NAME" in waiting.stderr
        assert group.control.observe().open_commands == ()

        gone = ("--gone", "etcd-b", "--gone", "etcd-c")
        done = await run_etcd_manager(group, "restore-backup", "main", backup, *YES, "--discard-newer", *gone)
        assert done.returncode == ExitCode.OK, done.stderr + group.logs()
        assert await read_value(group, "etcd-a") == b"good"

        for name in ("etcd-b", "etcd-c"):
            shutil.rmtree(group.managers[name].data_dir)
            group.start(name)
        await group.until_healthy(within=120)
        assert await read_value(group, "etcd-c") == b"good"

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


@pytest.mark.slow
def test_machines_declared_lost_that_return_with_old_data_join_restored_cluster(
    tmp_path: Path,
) -> None:
    """The two returning machines are a quorum of the old cluster and a majority of the reachable managers."""

    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await group.until_written("etcd-a", b"key", b"good")
        lost = ("etcd-b", "etcd-c")
        await make_raft_leader(group, "etcd-a")
        for name in lost:
            group.kill(name, etcd=True)
        async with group.client("etcd-a") as client:
            # This write reaches only the survivor's raft log.
            with pytest.raises(AgentError):
                await client.put(b"last", b"kept", deadline=timedelta(milliseconds=500))
        await group.until(lambda: bool(group.find_wait_reason("no-quorum", "etcd-a")), within=90)
        await wait_for_recommended_source(group, "etcd-a")
        recovered = await run_etcd_manager(group, "recover-from-member", "main", "etcd-a", *YES)
        assert recovered.returncode == ExitCode.OK, recovered.stderr + group.logs()
        await group.until_written("etcd-a", b"key", b"newer")
        assert await read_value(group, "etcd-a", b"last") == b"kept"

        for name in lost:
            group.start(name)
        started = time.monotonic()
        while time.monotonic() - started < 20:
            for name in lost:
                found = await read_serializable_value(group, name)
                assert found in {None, b"newer"}, f"{name} serves the old cluster"
        await group.until_healthy(within=120)
        for name in group.names:
            assert await read_value(group, name) == b"newer"
        assert all(len(list((group.managers[name].data_dir / "data-trashcan").iterdir())) == 1 for name in lost), (
            "nothing is lost"
        )

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


def test_recovery_from_surviving_member_works_even_if_that_member_also_lost_power(tmp_path: Path) -> None:
    """An etcd that starts without a quorum does not respond to any request."""

    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await take_backup(group, "r1")
        await group.until_written("etcd-a", b"key", b"in no backup")
        for name in group.names:
            group.kill(name, etcd=True)
        group.start("etcd-a")
        await group.until(lambda: bool(group.find_wait_reason("no-quorum", "etcd-a")), within=90)
        await wait_for_recommended_source(group, "etcd-a")
        # After a slow formation, the lost managers count as running until their heartbeats are 30 seconds old.
        for _ in range(60):
            if "Next:" in (status := (await run_etcd_manager(group, "status")).stdout):
                break
            await asyncio.sleep(1)
        assert "etcd-manager recover-from-member" in status

        recovered = await run_etcd_manager(group, "recover-from-member", "main", "etcd-a", *YES)

        assert recovered.returncode == ExitCode.OK, recovered.stderr + group.logs()
        assert await read_value(group, "etcd-a") == b"in no backup"

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


@pytest.mark.slow
def test_recover_from_stale_member_is_refused_if_backup_is_newer(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await group.until_written("etcd-a", b"key", b"old")
        group.kill("etcd-a", etcd=True)
        await group.until_written("etcd-b", b"key", b"new")
        backup = await take_backup(group, "r1")
        for name in ("etcd-b", "etcd-c"):
            group.kill(name, etcd=True)
        group.start("etcd-a")
        await group.until(lambda: bool(group.find_wait_reason("no-quorum", "etcd-a")), within=90)
        await wait_for_recommended_source(group, backup, survivor="etcd-a")

        refused = await run_etcd_manager(group, "recover-from-member", "main", "etcd-a", *YES)

        assert refused.returncode == ExitCode.REFUSED, refused.stderr + group.logs()
        assert group.control.observe().open_commands == ()
        assert f"etcd-a has revision 2, but {backup} has 3" in refused.stderr
        latest, expected = (
            group.backups.read_manifest(name) for name in (group.backups.find_latest(group.backups.list()).text, backup)
        )
        assert latest is not None
        assert expected is not None
        assert latest.revision == expected.revision, "the stale member's data must not become the latest backup"

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


async def make_raft_leader(group: ManagerGroup, name: str) -> None:
    """Transfer raft leadership to the given member."""
    target = next(member.id for member in await group.members(name) if member.name == name)
    for other in group.names:
        async with group.client(other) as client:
            status = await client.status()
            if status.is_leader and status.member_id != target:
                await client.move_leader(target)


async def read_serializable_value(group: ManagerGroup, name: str) -> bytes | None:
    """Return the possibly stale value that one member serves, or None if the member does not serve it."""
    try:
        async with group.client(name) as client:
            found = await client.get(b"key", serializable=True, deadline=timedelta(milliseconds=500))
    except AgentError:
        return None
    return found.value if found is not None else None


@pytest.mark.slow
def test_restore_that_loses_quorum_after_replacing_data_can_be_superseded_by_new_restore(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await group.until_written("etcd-a", b"key", b"good")
        backup = await take_backup(group, "r1")
        command = queue_restore(group, backup)

        def committed() -> bool:
            claim = group.control.read_claim(command)
            return claim is not None and claim.document.committing_at is not None

        await group.until(committed)
        survivor = group.leader()
        lost = [name for name in group.names if name != survivor]
        for name in lost:
            group.kill(name, etcd=True)
        await group.until(
            lambda: f"{lost[0]} does not respond" in group.find_wait_reason("restored-members-starting", survivor),
            within=90,
        )

        gone = [word for name in lost for word in ("--gone", name)]
        words = ("restore-backup", "main", backup, *YES, "--discard-newer", "--again", *gone)
        refused = await run_etcd_manager(group, *words)
        assert refused.returncode == ExitCode.BUSY, refused.stderr
        assert "--supersede" in refused.stderr
        # Members can be declared gone only after the leader reports them as unreachable.
        await group.until(lambda: list_unreachable_members(group) == set(lost), within=60)
        done = await run_etcd_manager(group, *words, "--supersede")
        assert done.returncode == ExitCode.OK, done.stderr + group.logs()
        assert await read_value(group, survivor) == b"good"
        failure = group.control.read_failure(command)
        assert failure is not None
        assert failure.code == "restore-superseded"

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


def list_unreachable_members(group: ManagerGroup) -> set[str]:
    """Return the members that do not respond according to the leader's report, which at first has no members."""
    rows = read_report(group.store, "main").members
    return {row.name for row in rows if not row.answers}
