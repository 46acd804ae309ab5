"""Kubernetes' version skew policy and etcd's upgrade path."""

from __future__ import annotations

from itertools import combinations, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agents.values.versions import Version
from etcdmanager.daemon.leader.actions import Notice
from etcdmanager.daemon.leader.rules.versions_path import MemberVersions, VersionMove, next_version_step
from nodeup.rollout.client.versions import KubernetesVersions, find_etcd_violation, find_skew_violations
from tests.support.examples import examples

Minors = list[tuple[int, int]]


def check(servers: Minors, workers: Minors) -> tuple[str, ...]:
    return find_skew_violations(
        [
            KubernetesVersions(
                subject=f"{kind}-{index}",
                has_api_server=kind == "server",
                current=Version(major=1, minor=current, patch=5),
                target=Version(major=1, minor=target),
            )
            for kind, minors in (("server", servers), ("worker", workers))
            for index, (current, target) in enumerate(minors)
        ]
    )


def is_supported(servers: list[int], workers: list[int]) -> bool:
    return max(servers) - min(servers) <= 1 and all(
        0 <= server - worker <= 3 for server in servers for worker in workers
    )


@pytest.mark.parametrize(
    ("servers", "workers"),
    [
        ([(33, 34)], [(33, 34)]),
        ([(34, 34), (33, 34)], [(33, 34)]),
        ([(33, 34)], [(31, 31)]),
        ([(34, 34)], [(31, 34)]),
        ([(34, 34)], [(34, 33)]),
        pytest.param([(34, 34)], [(29, 29), (35, 35)], id="existing violation"),
        pytest.param([(34, 34)], [(29, 34)], id="repaired violation"),
    ],
)
def test_supported_change_is_accepted(servers: Minors, workers: Minors) -> None:
    assert check(servers, workers) == ()


@pytest.mark.parametrize(
    ("servers", "workers", "expected"),
    [
        ([(32, 34)], [], "first to 1.33"),
        ([(34, 33)], [], "does not support a downgrade"),
        ([(33, 34), (32, 32)], [], "server-1 runs 1.32.5"),
        ([(33, 34), (33, 33)], [(33, 34)], "server-1 would run 1.33.0"),
        ([(33, 34)], [(30, 30)], "worker-0 would run 1.30.5 with API server 1.34.0"),
        ([(33, 34)], [(30, 34)], "at most 3 minor versions older"),
        ([(34, 34)], [(31, 30)], "at most 3 minor versions older"),
    ],
)
def test_unsupported_change_is_reported(servers: Minors, workers: Minors, expected: str) -> None:
    (violation,) = check(servers, workers)
    assert expected in violation


_CHANGES = st.tuples(st.integers(33, 34), st.integers(32, 36))


@settings(max_examples=examples(300))
@given(
    st.lists(_CHANGES, min_size=1, max_size=3),
    st.lists(st.tuples(st.integers(30, 33), st.integers(29, 36)), max_size=2),
)
def test_accepted_rollout_keeps_a_supported_cluster_supported_after_every_node(
    servers: Minors, workers: Minors
) -> None:
    changes = [*servers, *workers]
    states = [
        [target if index < done else current for index, (current, target) in enumerate(changes)]
        for done in range(len(changes) + 1)
    ]
    supported = [is_supported(state[: len(servers)], state[len(servers) :]) for state in states]
    assert all(supported) or not supported[0] or check(servers, workers)


_RELEASES = [Version.parse(text) for text in ("3.4.23", "3.5.16", "3.5.26", "3.6.10", "3.6.11", "3.7.1")]


@pytest.mark.parametrize("current", _RELEASES, ids=str)
def test_etcd_change_is_refused_exactly_if_etcd_manager_would_be_blocked(current: Version) -> None:
    member = MemberVersions(peer="a", asked=current, runs=current)
    for target in _RELEASES:
        step = next_version_step(target, [member], available=[current, target], cluster=current)
        if target.minor - current.minor == 1 and not isinstance(step, Notice):
            assert step.to == target
        assert bool(find_etcd_violation("main", current, target)) == isinstance(step, Notice), target


@pytest.mark.parametrize("current", _RELEASES, ids=str)
def test_etcd_change_may_go_through_the_releases_that_the_rollout_installs(current: Version) -> None:
    def is_blocked(running: Version, target: Version, available: list[Version]) -> bool:
        member = MemberVersions(peer="a", asked=running, runs=running)
        step = next_version_step(target, [member], available=available, cluster=running)
        return is_blocked(step.to, target, available) if isinstance(step, VersionMove) else isinstance(step, Notice)

    for target, others in product(_RELEASES, combinations(_RELEASES, 2)):
        expected = is_blocked(current, target, [current, target, *others])
        assert bool(find_etcd_violation("main", current, target, others)) == expected, (target, others)
