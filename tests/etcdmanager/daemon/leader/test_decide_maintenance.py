"""Property tests for the safety of the leader's upgrade and maintenance decisions."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

import pytest
from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

from agents.values.versions import Version
from etcdmanager.config.spec import ClusterSpec, EtcdNode
from etcdmanager.daemon.leader import actions as a
from etcdmanager.daemon.leader.actions import Notice
from etcdmanager.daemon.leader.decide import decide_next_action
from etcdmanager.daemon.leader.rules.versions_path import (
    DowngradeObsolete,
    DowngradeRequired,
    MemberVersions,
    VersionMove,
    next_version_step,
)
from etcdmanager.daemon.leader.state.backup_stats import NO_BACKUPS, BackupStats, LatestBackups
from etcdmanager.daemon.leader.state.maintenance import HashComparison, MaintenanceState, MemberHash
from etcdmanager.daemon.leader.state.view import (
    BackupPolicy,
    ClusterView,
    DataDirState,
    ObservedPeer,
    Running,
    determine_phase,
)
from etcdmanager.etcd.features import get_major_minor
from etcdmanager.etcd.responses import Member
from etcdmanager.peering.messages import LiveStatus
from tests.simulator.world import START
from tests.support.examples import examples

pytestmark = pytest.mark.extended


many = settings(max_examples=examples(400), deadline=None, suppress_health_check=[HealthCheck.too_slow])
VERSIONS = ("3.4.23", "3.5.1", "3.5.16", "3.5.30", "3.6.3", "3.6.12", "3.7.0")
versions = st.sampled_from([Version.parse(text) for text in VERSIONS])


IDS = ("etcd-a", "etcd-b", "etcd-c")


def mostly[Value](usual: Value, *others: Value) -> st.SearchStrategy[Value]:
    """Return a strategy that yields `usual` 39 times out of 40, and otherwise one of `others`."""
    return st.integers(0, 39).flatmap(lambda n: st.sampled_from(others) if n == 0 else st.just(usual))


@st.composite
def statuses(draw: st.DrawFn, index: int, version: str) -> LiveStatus:
    size = draw(st.sampled_from((1 << 20, 400 << 20)))
    return LiveStatus(
        member_id=index + 1,
        cluster_id=7,
        leader_id=draw(mostly(1, 0)),
        raft_index=100_000,
        raft_applied_index=draw(mostly(100_000, 5)),
        raft_term=1,
        revision=100,
        db_size_bytes=size,
        db_in_use_bytes=draw(st.sampled_from((size, size // 4))),
        quota_bytes=draw(mostly(8 << 30, 300 << 20, 0)),
        version=draw(mostly(version, *VERSIONS)),
        errors=draw(mostly((), ("memberID:1 alarm:NOSPACE ",), ("memberID:1 alarm:CORRUPT ",))),
    )


@st.composite
def mostly_healthy_peers(draw: st.DrawFn, index: int, version: str) -> ObservedPeer:
    name = IDS[index]
    asked = draw(mostly(version, *VERSIONS))
    return ObservedPeer(
        id=name,
        node=EtcdNode(name=name, peer_urls=(f"https://{name}:2380",)),
        holds=DataDirState.CLUSTER,
        cluster_token="T",
        quarantined=draw(mostly(False, True)),
        etcd_version=asked,
        versions=draw(mostly(tuple(Version.parse(text) for text in VERSIONS), ())),
        etcd=draw(mostly(True, False).flatmap(lambda up: statuses(index, asked) if up else st.none())),
        state_peer_urls=draw(mostly((f"https://{name}:2380",), (f"https://{name}:9",))),
        disk_free_bytes=draw(mostly(10 << 30, 1)),
    )


def make_verified_backups(at: datetime, *, cluster_id: int = 7) -> LatestBackups:
    """Return backup statistics whose newest backup is verified. The live cluster has ID 7."""
    found = BackupStats(name="x", at=at, size_bytes=1, verified=True, cluster_id=cluster_id)
    return LatestBackups(newest=found, verified=found)


@st.composite
def mostly_healthy_views(draw: st.DrawFn) -> ClusterView:
    """Generate a view of a three-member cluster in which each property is usually healthy."""
    version = draw(st.sampled_from(VERSIONS))
    peers = tuple(draw(mostly_healthy_peers(i, version)) for i in range(3))
    hashes = tuple(
        MemberHash(
            peer=p.id, member_id=p.etcd.member_id, version=p.etcd.version, hash=draw(mostly(7, 8)), compact_revision=1
        )
        for p in peers
        if p.etcd is not None
    )
    maintenance = MaintenanceState(
        since=draw(mostly(START - timedelta(hours=2), START)),
        hashes=draw(mostly(HashComparison(at=START, revision=1, hashes=hashes), None)),
        backups=draw(
            mostly(
                make_verified_backups(START),
                make_verified_backups(START - timedelta(minutes=6)),
                make_verified_backups(START, cluster_id=8),
                NO_BACKUPS,
            )
        ),
    )
    members = tuple(
        Member(
            id=i + 1,
            name=name,
            peer_urls=(f"https://{name}:{draw(mostly(2380, 9))}",),
            client_urls=(),
            is_learner=draw(mostly(False, True)),
        )
        for i, name in enumerate(IDS)
    )
    return ClusterView(
        cluster_name="etcd",
        now=START,
        epoch=1,
        peers=peers if draw(mostly(True, False)) else peers[:2],
        absent=(),
        members=members,
        spec=ClusterSpec(member_count=3, etcd_version=draw(st.sampled_from((version, *VERSIONS)))),
        marker=True,
        formation=None,
        queue=(),
        requests=(),
        backups=(),
        expired_backups=(),
        policy=BackupPolicy(interval=timedelta(minutes=15)),
        last_backup=START,
        maintenance=maintenance,
    )


@many
@given(mostly_healthy_views())
def test_member_is_upgraded_or_defragmented_only_if_all_others_are_serving(view: ClusterView) -> None:
    action = decide_next_action(view).action
    event(type(action).__name__)
    rejects_writes = any(raised.alarm.name == "NOSPACE" for raised in view.alarms)
    if isinstance(action, a.ChangeVersion) or (isinstance(action, a.Defragment) and not rejects_writes):
        phase = determine_phase(view)
        assert isinstance(phase, Running)
        serving = {p.node.name for p in phase.healthy_peers}
        assert {m.name for m in view.members or ()} - {action.peer} <= serving


@many
@given(mostly_healthy_views())
def test_version_change_requires_verified_backup_hash_check_and_no_alarms(view: ClusterView) -> None:
    action = decide_next_action(view).action
    if isinstance(action, a.ChangeVersion):
        assert view.maintenance.backups == make_verified_backups(START)
        assert view.maintenance.hashes is not None or not is_peer_serving(view, action.peer)
        assert view.alarms == ()
        assert all(not m.is_learner for m in view.members or ())
        assert all(Version.parse(action.to) in p.versions for p in view.configured_peers)


def is_peer_serving(view: ClusterView, peer_id: str) -> bool:
    peer = view.get_peer(peer_id)
    return peer is not None and peer.is_serving


@many
@given(mostly_healthy_views())
def test_nospace_alarm_is_cleared_only_if_every_member_is_below_quota(view: ClusterView) -> None:
    action = decide_next_action(view).action
    if isinstance(action, a.Disarm) and any(raised.alarm.name == "NOSPACE" for raised in action.alarms):
        assert all(
            p.etcd.db_size_bytes < p.etcd.quota_bytes
            for p in view.configured_peers
            if p.etcd is not None and p.etcd.quota_bytes
        )


runners = st.lists(
    st.builds(MemberVersions, peer=st.sampled_from(("a", "b", "c")), asked=versions, runs=st.none() | versions),
    min_size=1,
    max_size=3,
    unique_by=lambda r: r.peer,
)


@many
@given(versions, runners, st.sets(versions))
def test_upgrade_step_never_skips_minor_version_or_required_patch_release(
    wanted: Version, members: list[MemberVersions], available: set[Version]
) -> None:
    step = next_version_step(wanted, members, available=sorted(available), cluster=None)
    if isinstance(step, VersionMove):
        for member in members:
            if member.peer in step.peers:
                assert get_major_minor(step.to)[1] - get_major_minor(member.version)[1] <= 1
                assert not (
                    get_major_minor(step.to) == (3, 6)
                    and get_major_minor(member.version) == (3, 5)
                    and not member.version.at_least(3, 5, 26)
                )
                assert not (
                    get_major_minor(step.to) == (3, 7)
                    and get_major_minor(member.version) == (3, 6)
                    and not member.version.at_least(3, 6, 11)
                )


@many
@given(versions, versions, st.integers(1, 5))
def test_version_steps_reach_desired_version_or_report_unsupported_downgrade(
    wanted: Version, first: Version, count: int
) -> None:
    everything = [Version.parse(text) for text in VERSIONS]
    members = [MemberVersions(peer=str(i), asked=first, runs=first) for i in range(count)]
    enabled: Version | None = None
    for _ in range(40):
        step = next_version_step(wanted, members, available=everything, cluster=min(r.version for r in members))
        match step:
            case None:
                assert all(r.runs == wanted for r in members)
                return
            case VersionMove(to=to, peers=peers):
                assert peers, "every member runs its assigned version, so the step must name a member to change"
                members = [replace(r, asked=to, runs=to) if r.peer == peers[0] else r for r in members]
            case DowngradeRequired(to=to):
                enabled = to
            case DowngradeObsolete():
                enabled = None
            case Notice(code=code):
                assert code == "downgrade-needs-restore"
                assert get_major_minor(wanted) < get_major_minor(first)
                return
        native = [replace(r, downgrade_target=enabled, storage=enabled) for r in members]
        members = [
            n if get_major_minor(r.version) >= (3, 6) else replace(r, downgrade_target=None)
            for n, r in zip(native, members, strict=True)
        ]
    raise AssertionError(f"never reached {wanted}: {members}")
