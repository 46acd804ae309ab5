"""Test the prepare, commit and abort phases of a restore on members with a real etcd."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from agents.errors import AgentError, BusyError, ConflictError, NotFoundError, RefusedError, TransientError
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.leader.state.observe import peer_from_description
from etcdmanager.daemon.member.storage.restore_journal import RestoreJournal
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.peering import messages as m
from etcdmanager.peering.kept import ATTEMPT_KEY, KeepLatestRequest
from tests.support.etcd_binaries import VERSION
from tests.support.karpenter_keys import make_node_claim, make_system_namespace
from tests.support.members import (
    HEADER,
    MemberEnvironment,
    RunningMember,
    form_cluster,
    make_member_environment,
    running_member,
    wait_serving,
)

pytestmark = pytest.mark.etcd


@pytest.fixture
def world(tmp_path: Path) -> MemberEnvironment:
    return make_member_environment(tmp_path)


def ignore_progress(progress: m.OperationProgress) -> None:
    pass


async def back_up(one: RunningMember) -> str:
    request = m.TakeBackupRequest(
        storage=one.member.setup.config.backup_store,
        info=m.BackupInfo(etcd_version=VERSION, cluster_spec=ClusterSpec(member_count=1, etcd_version=VERSION)),
        reason="request",
    )
    taken = await one.handlers.take_backup(request, HEADER, caller=None, report=ignore_progress)
    assert taken.verified
    return taken.name


# The default of `token` is a cluster token, not a password.
def make_prepare_request(backup: str, *members: RunningMember, token: str = "T2") -> m.PrepareRestoreRequest:  # noqa: S107
    return m.PrepareRestoreRequest(
        storage=members[0].member.setup.config.backup_store,
        backup_name=backup,
        cluster_token=token,
        nodes=tuple(member.node for member in members),
        etcd_version=VERSION,
        bump_revision=1_000_000,
    )


async def read_value(client: EtcdClient, key: bytes) -> bytes | None:
    found = await client.get(key)
    return found.value if found is not None else None


def test_restore_swaps_in_backup_data_and_moves_old_data_to_trash(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            await client.put(b"key", b"before")
            lease = await client.grant(3600)
            await client.put(b"leased", b"x", lease_id=lease)
            backup = await back_up(one)
            await client.put(b"key", b"after")

            progress_reports: list[m.OperationProgress] = []
            prepared = await one.handlers.prepare_restore(
                make_prepare_request(backup, one), HEADER, caller=None, report=progress_reports.append
            )
            assert prepared.revision > 1_000_000
            assert prepared.keys == 2
            assert progress_reports
            assert await read_value(client, b"key") == b"after"
            restore = (await one.handlers.describe()).restore
            assert restore is not None
            assert restore.phase is m.RestorePhase.PREPARED
            again = await one.handlers.prepare_restore(
                make_prepare_request(backup, one), HEADER, caller=None, report=ignore_progress
            )
            assert again == prepared
            with pytest.raises(BusyError):
                await one.handlers.prepare_restore(
                    make_prepare_request(backup, one, token="T3"), HEADER, caller=None, report=ignore_progress
                )

            assert await one.handlers.commit_restore("T2", HEADER, caller=None) == "T1"
            assert await one.handlers.commit_restore("T2", HEADER, caller=None) == ""
            await wait_serving(client)
            assert await read_value(client, b"key") == b"before"
            assert await client.leases() == (lease,)
            description = await one.handlers.describe()
            assert description.restore is None
            assert description.disk.trash == ("T1",)
            assert description.disk.data_tokens == ("T2",)
            assert not description.process.quarantined

    asyncio.run(scenario())


def test_restored_member_without_its_database_waits_until_it_is_moved_back(world: MemberEnvironment) -> None:
    """etcd would replay the log on an empty database, and serve without the restored keys."""
    snap = world.directory / "etcd-a/data/T2/member/snap"

    async def restore() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            await client.put(b"restored", b"1")
            prepare = make_prepare_request(await back_up(one), one)
            await one.handlers.prepare_restore(prepare, HEADER, caller=None, report=ignore_progress)
            await one.handlers.commit_restore("T2", HEADER, caller=None)
            await wait_serving(client)
            await client.put(b"later", b"2")

    async def follow_hint() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            description = await one.handlers.describe()
            assert description.hold is not None
            assert description.hold.code == "EM-M3-data-missing"
            assert not description.process.running

            (world.directory / "elsewhere").rename(snap)

            await wait_serving(client)
            assert [await read_value(client, key) for key in (b"restored", b"later")] == [b"1", b"2"]

    asyncio.run(restore())
    snap.rename(world.directory / "elsewhere")
    asyncio.run(follow_hint())


def test_objects_are_kept_only_in_quarantine_and_only_by_the_current_attempt(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with (
            running_member(world, "etcd-a", "127.0.0.1") as one,
            one.client() as client,
            one.client(quarantined=True) as quarantined,
        ):
            await form_cluster(one)
            await wait_serving(client)
            backup_revision = await client.put(*make_system_namespace())
            prepare = make_prepare_request(await back_up(one), one)
            key, value = make_node_claim(1)
            await client.put(key, value)
            assert (
                await one.handlers.prepare_restore(prepare, HEADER, caller=None, report=ignore_progress)
            ).can_keep_latest

            cluster_id = (await client.status()).cluster_id
            assert await one.handlers.commit_restore("T2", HEADER, caller=None, quarantined=True) == "T1"
            assert (await one.handlers.describe_replaced("T1")).data.cluster_id == cluster_id
            await wait_serving(quarantined)
            with pytest.raises(AgentError):
                await client.status(deadline=timedelta(seconds=1))

            request = KeepLatestRequest(
                cluster_token="T2",
                storage=prepare.storage,
                restored_revision=await quarantined.read_revision(),
                backup_revision=backup_revision,
                replaced_token="T1",
                is_copy_complete=True,
                attempt="first",
            )
            with pytest.raises(ConflictError):
                await one.handlers.keep_latest(request, HEADER, caller=None)
            await quarantined.put(ATTEMPT_KEY, b"second")
            with pytest.raises(ConflictError):
                await one.handlers.keep_latest(request, HEADER, caller=None)
            assert await read_value(quarantined, key) is None
            await quarantined.put(ATTEMPT_KEY, b"first")
            await one.handlers.keep_latest(request, HEADER, caller=None)

            await one.handlers.reconfigure(m.ReconfigureRequest(quarantined=False, restored=True), HEADER, caller=None)
            await wait_serving(client)
            assert await read_value(client, key) == value
            with pytest.raises(TransientError, match="quarantine"):
                await one.handlers.keep_latest(request, HEADER, caller=None)

    asyncio.run(scenario())


def test_aborted_restore_removes_data_unpacked_from_backup(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            backup = await back_up(one)
            await one.handlers.prepare_restore(
                make_prepare_request(backup, one), HEADER, caller=None, report=ignore_progress
            )
            await one.handlers.abort_restore("T2", HEADER, caller=None)
            await one.handlers.abort_restore("T2", HEADER, caller=None)
            description = await one.handlers.describe()
            assert (description.restore, description.disk.incoming) == (None, ())
            with pytest.raises(NotFoundError):
                await one.handlers.commit_restore("T2", HEADER, caller=None)
            await wait_serving(client, deadline=timedelta(seconds=1))

    asyncio.run(scenario())


def test_etcd_stopped_for_restore_stays_stopped_until_it_is_reopened_to_clients(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            await client.put(b"key", b"value")
            backup = await back_up(one)
            await one.handlers.prepare_restore(
                make_prepare_request(backup, one), HEADER, caller=None, report=ignore_progress
            )

            await one.handlers.reconfigure(m.ReconfigureRequest(quarantined=True), HEADER, caller=None)
            description = await one.handlers.describe()
            assert (description.process.running, description.disk.data_tokens) == (False, ("T1",))
            assert peer_from_description(description).quarantined
            assert not peer_from_description(description).exposed

            await one.handlers.reconfigure(m.ReconfigureRequest(quarantined=False), HEADER, caller=None)
            await wait_serving(client)
            await one.handlers.abort_restore("T2", HEADER, caller=None)
            assert await read_value(client, b"key") == b"value"

    asyncio.run(scenario())


def test_preparing_restore_of_missing_backup_fails_without_side_effects(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            with pytest.raises(AgentError):
                await one.handlers.prepare_restore(
                    make_prepare_request("2026-01-01T00:00:00Z-000001", one),
                    HEADER,
                    caller=None,
                    report=ignore_progress,
                )
            await one.member.converge(deadline=timedelta(seconds=5))
            description = await one.handlers.describe()
            assert (description.restore, description.disk.incoming, description.hold) == (None, (), None)
            await wait_serving(client, deadline=timedelta(seconds=1))

    asyncio.run(scenario())


def test_restore_interrupted_while_replacing_data_is_finished_after_manager_restart(world: MemberEnvironment) -> None:
    """The manager is killed at the worst moment: the journal says committing, and the old etcd still runs."""

    async def first() -> None:
        async with running_member(world, "etcd-a", "127.0.0.1", keep_etcd=True) as one, one.client() as client:
            await form_cluster(one)
            await wait_serving(client)
            await client.put(b"key", b"before")
            backup = await back_up(one)
            await client.put(b"key", b"after")
            await one.handlers.prepare_restore(
                make_prepare_request(backup, one), HEADER, caller=None, report=ignore_progress
            )

    async def second() -> None:
        setup = world.setup("etcd-a", "127.0.0.1")
        journal = RestoreJournal(setup.host, setup.layout)
        intent = journal.read()
        assert intent is not None
        journal.write(replace(intent, phase=m.RestorePhase.COMMITTING))
        async with running_member(world, "etcd-a", "127.0.0.1") as one, one.client() as client:
            await wait_serving(client)
            assert await read_value(client, b"key") == b"before"
            with pytest.raises(RefusedError):
                await one.handlers.join(
                    m.JoinRequest(
                        phase=m.JoinPhase.PREPARE, cluster_token="T9", nodes=(one.node,), etcd_version=VERSION
                    ),
                    HEADER,
                    caller=None,
                )

    asyncio.run(first())
    asyncio.run(second())


def test_three_members_restore_same_backup_into_one_cluster(world: MemberEnvironment) -> None:
    async def scenario() -> None:
        async with (
            running_member(world, "etcd-a", "127.0.0.1") as a,
            running_member(world, "etcd-b", "127.0.0.2") as b,
            running_member(world, "etcd-c", "127.0.0.3") as c,
            a.client() as client,
        ):
            members = (a, b, c)
            await form_cluster(*members)
            await wait_serving(client)
            await client.put(b"key", b"before")
            backup = await back_up(a)
            await client.put(b"key", b"after")
            request = make_prepare_request(backup, *members)
            prepared = await asyncio.gather(
                *(one.handlers.prepare_restore(request, HEADER, caller=None, report=ignore_progress) for one in members)
            )
            assert len({one.hash for one in prepared}) == 1
            assert prepared[0].hash != 0
            await asyncio.gather(*(one.handlers.commit_restore("T2", HEADER, caller=None) for one in members))
            await wait_serving(client)
            assert await read_value(client, b"key") == b"before"
            assert len((await client.members(linearizable=True)).members) == 3

    asyncio.run(scenario())
