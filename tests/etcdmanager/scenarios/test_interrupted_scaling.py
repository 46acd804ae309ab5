"""Test scaling when a process dies or hangs midway. An unreachable member must never become a voter."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest

from agents.errors import AgentError
from etcdmanager.etcd.responses import Member
from tests.etcdmanager.scenarios.behind_proxies import start_behind_proxies
from tests.etcdmanager.scenarios.helpers import read_value, set_member_count
from tests.support.managers import ManagerGroup, manager_group
from tests.support.write_load import find_missing_writes, run_write_load, until_written

pytestmark = pytest.mark.etcd


async def wait_for_voters(group: ManagerGroup, asked: str, *names: str, within: float = 90) -> None:
    """Wait until the cluster consists of exactly these members, all as voters."""
    try:
        async with asyncio.timeout(within):
            while not are_voters(await group.members(asked), *names):  # noqa: ASYNC110 - polls etcd
                await asyncio.sleep(0.3)
    except TimeoutError:
        raise AssertionError(f"{await group.members(asked)}\n{group.logs()}") from None


def are_voters(found: tuple[Member, ...], *names: str) -> bool:
    return sorted(m.name for m in found) == sorted(names) and not any(m.is_learner for m in found)


def test_unreachable_new_member_stays_learner_until_network_heals(tmp_path: Path) -> None:
    """Upstream adds the member as a voter, which loses the quorum because both of the two voters are needed."""
    with ExitStack() as stack, manager_group(tmp_path, 2) as group:

        async def scenario() -> None:
            set_member_count(group, 1)
            _, peers, _ = start_behind_proxies(group, "etcd-a", stack)
            # Each etcd dials the other to receive messages, so both directions have to be blocked.
            proxies = (peers, *start_behind_proxies(group, "etcd-b", stack))
            await group.until_written("etcd-a", b"key", b"value")
            for proxy in proxies:
                proxy.stall()
            async with run_write_load(group) as writing:
                await until_written(writing, 10)
                set_member_count(group, 2)
                async with asyncio.timeout(60):
                    while not any(m.is_learner for m in await group.members("etcd-a")):  # noqa: ASYNC110
                        await asyncio.sleep(0.2)
                before = writing.written
                await asyncio.sleep(8)
                assert sum(not m.is_learner for m in await group.members("etcd-a")) == 1
                assert writing.written > before + 10
                for proxy in proxies:
                    proxy.heal()
                await wait_for_voters(group, "etcd-a", "etcd-a", "etcd-b")
                async with group.client("etcd-a") as client:
                    assert await find_missing_writes(client, writing.written) == []
            assert await read_value(group, "etcd-b") == b"value"

        asyncio.run(scenario())


async def has_join_reached(group: ManagerGroup, moment: str) -> bool:
    """Return whether the third member's join has reached this stage.

    A poll can miss a stage, so every later stage counts too.
    """
    found = await group.members("etcd-a")
    match moment:
        case "listed":
            return len(found) == 3
        case "joined":
            return any(m.name == "etcd-c" for m in found)
        case _:
            return (group.managers["etcd-c"].data_dir / "state").exists()


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["listed", "told", "joined"])
def test_next_leader_finishes_scale_up_interrupted_at_any_stage(tmp_path: Path, moment: str) -> None:
    """Upstream leaves an unnamed member behind, counts it toward the desired size and gets stuck."""
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            set_member_count(group, 2)
            group.start("etcd-a")
            await group.until(lambda: group.leader() == "etcd-a")
            group.start("etcd-b")
            group.start("etcd-c")
            await wait_for_voters(group, "etcd-a", "etcd-a", "etcd-b")
            await group.until_written("etcd-a", b"key", b"value")
            set_member_count(group, 3)
            async with asyncio.timeout(60):
                while not await has_join_reached(group, moment):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            assert group.leader() == "etcd-a"
            group.kill("etcd-a")
            if moment == "told":
                group.kill("etcd-c", etcd=True)
                group.start("etcd-c")
            # With two voters, one manager alone cannot change the membership. Restart the killed manager once another
            # one is the leader.
            await group.until(lambda: group.leader() not in {"", "etcd-a"})
            group.start("etcd-a")
            await wait_for_voters(group, "etcd-a", *group.names)
            for name in group.names:
                assert await read_value(group, name) == b"value"

        asyncio.run(scenario())


@pytest.mark.slow
def test_scale_down_to_one_completes_despite_dead_machine(tmp_path: Path) -> None:
    """Upstream keeps trying to remove the last member, and takes a backup for each attempt."""
    with manager_group(tmp_path, 3) as group:

        async def scenario() -> None:
            group.start_all()
            await group.until_healthy()
            await group.until_written("etcd-a", b"key", b"value")
            leader = group.leader()
            gone = next(name for name in group.names if name != leader)
            group.kill(gone, etcd=True)
            set_member_count(group, 1)
            try:
                async with asyncio.timeout(60):
                    while await find_sole_member(group) is None:  # noqa: ASYNC110
                        await asyncio.sleep(0.3)
            except TimeoutError:
                raise AssertionError(group.logs()) from None
            last = await find_sole_member(group)
            assert last is not None
            taken = len(group.backups.list())
            await group.until_written(last, b"key", b"later")
            await asyncio.sleep(5)
            assert await find_sole_member(group) == last
            assert len(group.backups.list()) <= taken + 1, "the leader must be idle"
            assert await read_value(group, last) == b"later"

        asyncio.run(scenario())


async def find_sole_member(group: ManagerGroup) -> str | None:
    """Return the name of the only member, or None if there are several."""
    for name in group.names:
        try:
            found = await group.members(name)
        except AgentError:
            continue
        if len(found) == 1:
            return found[0].name
    return None
