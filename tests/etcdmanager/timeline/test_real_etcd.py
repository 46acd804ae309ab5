"""Compare the timeline with what a real etcd served, for seeded random histories."""

from __future__ import annotations

import random
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcdmanager.deltas.store import DeltaStore
from etcdmanager.timeline.timeline import ChangeKind, KeyState, TimedChange, Timeline
from tests.support.recorded_cluster import RecordedCluster, recorded_etcd

pytestmark = pytest.mark.etcd


def write_randomly(cluster: RecordedCluster, chance: random.Random, count: int) -> None:
    client = cluster.client
    lease = cluster.call(client.grant(1000))
    for _ in range(count):
        key = b"/registry/%d" % chance.randrange(15)
        match chance.randrange(8):
            case 0 | 1:
                cluster.call(client.delete(key))
            case 2:
                cluster.call(client.delete(b"/many/", range_end=b"/many0"))
            case 3 | 4:
                cluster.call(client.put_many([(b"/many/%d" % chance.randrange(5), b"m"), (key, b"both")]))
            case 5:
                cluster.call(client.put(key, chance.randbytes(50), lease_id=lease))
            case _:
                cluster.call(client.put(key, chance.randbytes(chance.choice([0, 9000]))))
    cluster.call(client.revoke(lease))


def read_served(cluster: RecordedCluster, revision: int) -> list[tuple[object, ...]]:
    page = cluster.call(cluster.client.read_page(limit=1000, revision=revision))
    return [(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease_id) for kv in page.keys]


def read_state(state: KeyState) -> list[tuple[object, ...]]:
    values = [state.get(key) for key in state.keys()]  # noqa: SIM118 - not a mapping
    assert len(state) == len(values)
    assert all(value.key in state and state.mod_revision(value.key) == value.mod_revision for value in values)
    return [(v.key, v.value, v.create_revision, v.mod_revision, v.version, v.lease) for v in values]


def remove_versions(deltas: DeltaStore) -> None:
    """Rewrite all deltas without `version` and `create_revision`, as the released versions wrote them."""
    for chain, spans in deltas.list().items():
        for span in spans:
            segment = deltas.read(chain, span)
            deltas.delete(chain, [span])
            changes = tuple(replace(change, version=0, create_revision=0) for change in segment.changes)
            deltas.write(chain, replace(segment, changes=changes))


@pytest.mark.parametrize(("seed", "variant"), [(1, "plain"), (2, "released-format")])
def test_state_and_changes_equal_what_etcd_served_at_every_revision(tmp_path: Path, seed: int, variant: str) -> None:
    chance = random.Random(seed)
    with recorded_etcd(tmp_path) as cluster:
        write_randomly(cluster, chance, 40)
        cluster.back_up()
        write_randomly(cluster, chance, 40)
        last = cluster.sync()
        served = {revision: read_served(cluster, revision) for revision in range(1, last + 1)}
        final = cluster.revision(), cluster.back_up()
    if variant == "released-format":
        remove_versions(DeltaStore(cluster.backups.store))
    timeline = Timeline(cluster.backups)
    for revision, expected in served.items():
        point = timeline.resolve(str(revision), now=datetime.now(UTC))
        with timeline.open_state(point, scratch=tmp_path / "scratch") as state:
            assert (state.revision, read_state(state)) == (revision, expected)
    assert timeline.resolve("latest", now=datetime.now(UTC)).revision == final[0]
    assert list((tmp_path / "scratch").iterdir()) == []

    keys: dict[bytes, bytes | None] = {}
    for change in timeline.changes(since=None, until=last, select=lambda _: True):
        assert isinstance(change, TimedChange)
        if change.value is None:
            assert change.kind is ChangeKind.DELETED
        elif variant != "released-format" or change.key in keys:
            assert change.kind is (ChangeKind.CREATED if keys.get(change.key) is None else ChangeKind.UPDATED)
        keys[change.key] = change.value
    assert {key: value for key, value in keys.items() if value is not None} == {kv[0]: kv[1] for kv in served[last]}
