"""Tests for obtaining comparable key hashes from all members.

At the revision of a compaction, some members return a cached hash and others compute a new one. At the latest revision,
all members compute the hash the same way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.hashes import fetch_comparable_hashes
from etcdmanager.etcd.responses import HashKV
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_server import running_etcd

#: The hashes of a member that has been running since the compaction at revision 32, and of a restarted member.
CACHED_HASH = HashKV(hash=1, revision=32, compact_revision=-1)
COMPUTED_HASH = HashKV(hash=2, revision=32, compact_revision=32)


def fetch_from_canned_responses(answers: dict[int, list[HashKV]]) -> Sequence[HashKV]:
    async def fetch_hashes(revision: int) -> list[HashKV]:
        return answers[revision]

    return asyncio.run(fetch_comparable_hashes(fetch_hashes, 32))


def test_hashes_are_recomputed_for_comparison_if_a_member_of_an_idle_cluster_has_restarted() -> None:
    assert fetch_from_canned_responses({32: [CACHED_HASH, COMPUTED_HASH], 0: [COMPUTED_HASH, COMPUTED_HASH]}) == [
        COMPUTED_HASH,
        COMPUTED_HASH,
    ]


def test_hashes_are_fetched_once_if_already_comparable() -> None:
    assert fetch_from_canned_responses({32: [CACHED_HASH, CACHED_HASH]}) == [CACHED_HASH, CACHED_HASH]


def test_member_hashes_in_busy_cluster_are_compared_at_later_revision_that_all_members_reached() -> None:
    at_33, at_34 = (HashKV(hash=revision, revision=revision, compact_revision=32) for revision in (33, 34))

    assert fetch_from_canned_responses({32: [CACHED_HASH, COMPUTED_HASH], 0: [at_33, at_34], 33: [at_33, at_33]}) == [
        at_33,
        at_33,
    ]


@pytest.mark.etcd
def test_etcd_returns_cached_hash_at_compacted_revision_but_recomputes_latest(tmp_path: Path) -> None:
    async def main(url: str) -> None:
        async with EtcdClient([url]) as client:
            await client.put(b"a", b"1")
            revision = await client.put(b"a", b"2")
            await client.compact(revision, physical=True)
            # etcd caches the hash of the compaction shortly after the compaction completes.
            async with asyncio.timeout(60):
                while (await client.hash_kv(revision=revision)).compact_revision == revision:
                    await client.status()
            assert (await client.hash_kv()).compact_revision == revision

    with running_etcd(tmp_path, version=VERSION) as etcd:
        asyncio.run(main(etcd.url))
