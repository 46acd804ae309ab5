"""Tests for `KubeLease`: one candidate holds the lease until it releases the lease or stops renewing."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from agents.kube.access import KubeAccess
from agents.kube.api import KubeApi
from agents.kube.lease import KubeLease
from tests.fakes.clock import FakeClock
from tests.fakes.kube_api import KubeCluster

DURATION = timedelta(seconds=30)


@pytest.fixture
def access() -> Iterator[KubeAccess]:
    with KubeCluster().serve() as server:
        yield KubeAccess(server=server.url)


def _make_lease(identity: str, clock: FakeClock) -> KubeLease:
    return KubeLease("work", identity, duration=DURATION, clock=clock)


def test_concurrent_candidates_agree_on_one_lease_holder(access: KubeAccess) -> None:
    def acquire(number: int) -> str:
        with KubeApi(access) as api:
            return _make_lease(f"node-{number}", FakeClock()).acquire_or_renew(api)

    with ThreadPoolExecutor(max_workers=16) as threads:
        holders = set(threads.map(acquire, range(16)))
    assert len(holders) == 1


def test_holder_keeps_lease_while_renewing(access: KubeAccess) -> None:
    clock = FakeClock()
    lease_a = _make_lease("a", clock)
    lease_b = _make_lease("b", clock)
    with KubeApi(access) as api:
        for _ in range(5):
            assert lease_a.acquire_or_renew(api) == "a"
            assert lease_b.acquire_or_renew(api) == "a"
            clock.advance(DURATION - timedelta(seconds=1))


def test_holder_loses_lease_if_it_stops_renewing(access: KubeAccess) -> None:
    clock = FakeClock()
    lease_a = _make_lease("a", clock)
    lease_b = _make_lease("b", clock)
    with KubeApi(access) as api:
        lease_a.acquire_or_renew(api)
        assert lease_b.acquire_or_renew(api) == "a"
        clock.advance(DURATION)
        assert lease_b.acquire_or_renew(api) == "b"
        assert lease_a.acquire_or_renew(api) == "b"


def test_candidate_with_skewed_clock_does_not_steal_lease(access: KubeAccess) -> None:
    clock = FakeClock()
    ahead = FakeClock()
    ahead.jump(timedelta(days=1))
    with KubeApi(access) as api:
        _make_lease("a", clock).acquire_or_renew(api)
        assert _make_lease("b", ahead).acquire_or_renew(api) == "a"


def test_released_lease_can_be_acquired_immediately(access: KubeAccess) -> None:
    clock = FakeClock()
    lease_a = _make_lease("a", clock)
    lease_b = _make_lease("b", clock)
    with KubeApi(access) as api:
        lease_a.acquire_or_renew(api)
        lease_b.release(api)
        assert lease_b.acquire_or_renew(api) == "a"
        lease_a.release(api)
        assert lease_b.acquire_or_renew(api) == "b"
