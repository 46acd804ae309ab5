"""Test that a member starts quarantined if a restore replaced its cluster while its machine was off."""

from __future__ import annotations

import asyncio
import threading
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agents.stores.memory import MemoryStore
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.member.loop import MemberController
from etcdmanager.daemon.member.startup.stale_data import quarantine_if_replaced
from etcdmanager.daemon.member.storage.state import ParsedMemberState
from etcdmanager.peering.messages import EtcdCluster, EtcdState
from etcdmanager.stored.control.claim import RestoreClaim
from etcdmanager.stored.control.store import ControlStore
from tests.fakes.store_faults import Fault, FaultyStore
from tests.support.etcd_binaries import VERSION
from tests.support.members import make_member_environment

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def starts_quarantined(directory: Path, control: ControlStore, token: str) -> bool:
    (directory / "etcd-a").mkdir(parents=True)
    world = make_member_environment(directory)

    async def scenario() -> bool:
        member = MemberController(world.setup("etcd-a", "127.0.0.1"))
        cluster = EtcdCluster(token=token, nodes=(member.setup.node,))
        async with member.desire:
            await member.write_state(EtcdState(cluster=cluster, etcd_version=VERSION))
        await quarantine_if_replaced(member, control)
        stored = await member.read_state()
        assert isinstance(stored, ParsedMemberState)
        return stored.state.quarantined

    return asyncio.run(scenario())


@pytest.mark.parametrize(("token", "closed"), [("first", True), ("second", False), ("never-heard-of", False)])
def test_member_starts_closed_to_clients_only_if_store_shows_that_restore_replaced_its_cluster(
    tmp_path: Path, token: str, *, closed: bool
) -> None:
    control = ControlStore(MemoryStore())
    for used_token in ("first", "second"):
        control.record_cluster_token(used_token)
    control.record_replaced_tokens(["first"])
    control.record_cluster_token("first")  # A suspended leader resumes and writes its old token.
    assert control.observe().incarnations == {"first", "second"}
    assert starts_quarantined(tmp_path, control, token) is closed


@pytest.mark.parametrize(
    ("committing_at", "closed"),
    [(NOW, True), (None, False)],
    ids=["past the point of no return", "can still be aborted"],
)
def test_member_with_old_data_starts_closed_to_clients_once_restore_passes_point_of_no_return(
    tmp_path: Path, committing_at: datetime | None, *, closed: bool
) -> None:
    control = ControlStore(MemoryStore())
    command = control.queue_restore(backup="b", spec=ClusterSpec(member_count=1, etcd_version="3.5.16"), queued_at=NOW)
    claim = RestoreClaim(
        command=command.name,
        backup="b",
        holder="a",
        epoch=1,
        token="new",
        members=("b",),
        claimed_at=NOW,
        outdated=("first",),
        committing_at=committing_at,
    )
    control.create_claim(claim)

    assert starts_quarantined(tmp_path, control, "first") is closed


def test_member_starts_open_to_clients_if_store_is_unavailable(tmp_path: Path) -> None:
    store = MemoryStore()
    ControlStore(store).record_replaced_tokens(["first"])
    faulty_store = FaultyStore(store, Fault(method="list"))
    assert not starts_quarantined(tmp_path, ControlStore(faulty_store), "first")
    assert starts_quarantined(tmp_path / "again", ControlStore(faulty_store), "first"), "the store failed only once"


@pytest.mark.extended
def test_member_is_quarantined_after_startup_if_store_responds_late(tmp_path: Path) -> None:
    has_started = threading.Event()

    class SlowControlStore(ControlStore):
        def read_outdated_tokens(self) -> frozenset[str]:
            has_started.wait(60)
            return frozenset({"first"})

    (tmp_path / "etcd-a").mkdir()
    world = make_member_environment(tmp_path)

    async def scenario() -> None:
        member = MemberController(world.setup("etcd-a", "127.0.0.1"))
        cluster = EtcdCluster(token="first", nodes=(member.setup.node,))
        async with member.desire:
            await member.write_state(EtcdState(cluster=cluster, etcd_version=VERSION))
        await quarantine_if_replaced(member, SlowControlStore(MemoryStore()))
        has_started.set()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        stored = await member.read_state()
        assert isinstance(stored, ParsedMemberState)
        assert stored.state.quarantined

    asyncio.run(scenario())
