"""The number of requests that deleting and copying a backup send to a bucket."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from agents.stores.memory import MemoryStore
from agents.stores.url import open_store
from benchmarks.slow_bucket import BUCKET, serving_objects
from etcdmanager.stored.backups.storage.copying import copy_backup
from etcdmanager.stored.backups.storage.store import BackupStore
from tests.fakes.leader import make_upstream_meta
from tests.support.snapshot import manifest, snapshot

#: The bucket is a fork, and xdist has a thread.
pytestmark = [pytest.mark.extended, pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")]

NAME = "2026-01-01T00:00:00Z-000001"


def count_requests(operation: Callable[[BackupStore, BackupStore], object]) -> tuple[int, list[int]]:
    """Return the cost of an operation on a store with one backup and an empty one, and their backup counts after it."""
    content = snapshot(1)
    seed = BackupStore(MemoryStore())
    seed.write_snapshot(NAME, [content])
    seed.commit(NAME, make_upstream_meta(), manifest(content))
    objects = {f"source/{entry.key}": seed.store.read(entry.key) for entry in seed.store.list()}
    requests = multiprocessing.Value("i", 0)
    with serving_objects(objects, requests) as environment:
        stores = [
            BackupStore(open_store(f"s3://{BUCKET}/{name}", environment=environment)) for name in ("source", "to")
        ]
        operation(*stores)
        return requests.value, [len(store.list()) for store in stores]


def test_deleting_an_expired_backup_takes_ten_requests() -> None:
    assert count_requests(lambda source, _: source.discard_expired(NAME, datetime.now(UTC))) == (10, [0, 0])


def test_copying_a_backup_takes_twelve_requests() -> None:
    assert count_requests(lambda source, target: copy_backup(source, target, NAME)) == (12, [1, 1])
