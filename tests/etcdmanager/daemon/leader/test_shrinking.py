"""When a restore defragments its members, which serve nothing meanwhile."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from agents.errors import DeadlineError
from etcdmanager.daemon.leader.execution.kept_objects import shrink_database
from etcdmanager.daemon.leader.rules.kept_objects import needs_shrinking
from etcdmanager.daemon.leader.state.memory import LeaderMemory

QUOTA = 2 << 30


def make_peer(size_bytes):
    return SimpleNamespace(etcd=SimpleNamespace(quota_bytes=QUOTA, db_size_bytes=size_bytes))


@pytest.mark.parametrize(
    ("size_bytes", "behind_the_fence", "beside_clients"),
    [(1 << 30, False, False), (1750 << 20, True, False), (QUOTA - (1 << 20), True, True), (2 * QUOTA, True, True)],
)
def test_members_that_serve_clients_are_shrunk_only_if_they_cannot_write(size_bytes, behind_the_fence, beside_clients):
    peer = make_peer(size_bytes)

    assert needs_shrinking(peer, SimpleNamespace(keeps_latest=True)) == behind_the_fence
    assert needs_shrinking(peer, SimpleNamespace(keeps_latest=False)) == beside_clients


def test_repeated_verification_does_not_defragment_again():
    member = AsyncMock(**{"defragment.side_effect": DeadlineError("timed out")})
    calls = SimpleNamespace(get_etcd_client=lambda _: member, get_connection=lambda _: member)
    order = SimpleNamespace(get_peer=lambda _: make_peer(QUOTA), memory=LeaderMemory(), authority=Mock())

    for token in ("first", "first", "second"):
        claim = SimpleNamespace(token=token, keeps_latest=True)
        asyncio.run(shrink_database(calls, order, "etcd-a", claim, revision=9))

    assert member.defragment.await_count == 2
