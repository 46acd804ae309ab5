"""Test that operator requests for individual members always finish, even if they meet obstacles."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta

import pytest

from etcdmanager.daemon.leader import actions as a
from etcdmanager.daemon.leader.rules.membership import remove_lost_member
from etcdmanager.daemon.leader.rules.requests import carry_out_member_request
from etcdmanager.daemon.leader.state.view import Running
from etcdmanager.stored.control.member_requests import MemberOperation
from tests.etcdmanager.daemon.leader.failing_actions import fail_actions
from tests.etcdmanager.daemon.leader.member_requests import queue_member_request
from tests.simulator.world import ClusterModel, Effect, PeerModel, running_world


class RemovalTrackingWorld(ClusterModel):
    """A world whose leader records the request for which it removed a member, like the real leader."""

    def effects(self, action: a.Action) -> Iterator[Effect]:
        yield from super().effects(action)
        if isinstance(action, a.RemoveMember) and action.request:
            self.maintenance = replace(self.maintenance, removed_for=self.maintenance.removed_for | {action.request})


def test_request_blocked_by_dead_member_does_not_block_its_replacement() -> None:
    world = running_world()
    world.disks["etcd-d"] = PeerModel(id="etcd-d")
    world.disks["etcd-c"].up = False
    queue_member_request(world, MemberOperation.DEFRAGMENT, "etcd-a")
    queue_member_request(world, MemberOperation.REPLACE, "etcd-c")
    for _ in range(120):
        world.run_round()
    assert world.member_answers == {"r2": "", "r1": ""}
    assert sorted(world.clusters["token-1"]) == ["etcd-a", "etcd-b", "etcd-d"]


def test_replace_request_removes_member_only_once_if_spare_peer_cannot_join() -> None:
    settled = running_world()
    world = RemovalTrackingWorld(disks=settled.disks)
    for name in ClusterModel.__slots__:
        setattr(world, name, getattr(settled, name))
    world.disks["etcd-d"] = PeerModel(id="etcd-d")
    fail_actions(world, "etcd-d", a.AddLearner, a.JoinLearner)
    queue_member_request(world, MemberOperation.REPLACE, "etcd-b")
    for _ in range(300):
        world.run_round()
    assert world.member_answers == {"r1": ""}
    assert sum("carry_out" in rule for rule in world.history) == 2, (
        "the rule must run once to remove the member and once to respond"
    )
    assert sorted(world.clusters["token-1"]) == ["etcd-a", "etcd-b", "etcd-c"]


def test_unstarted_voter_can_be_addressed_by_peer_name_in_replace_request() -> None:
    """etcd has no name for an unstarted member, so the leader reports it under the name of its peer."""
    world = running_world()
    world.disks["etcd-b"], world.disks["etcd-c"] = PeerModel(id="etcd-b"), PeerModel(id="etcd-c")
    queue_member_request(world, MemberOperation.REPLACE, "etcd-b")
    view = world.view()
    members = tuple(
        replace(member, name="" if member.name == "etcd-b" else member.name)
        for member in running_world().view().members or ()
    )
    seen = Running(seen=replace(view, members=members), token="token-1")
    found = remove_lost_member(seen)
    assert isinstance(found, a.Notice)
    assert "replace-member etcd-b" in found.hint
    response = carry_out_member_request(seen)
    assert isinstance(response, a.AnswerMemberRequest)
    assert "is not in etcd's member list" not in response.text


@pytest.mark.parametrize("within", [timedelta(minutes=5), None])
def test_expired_replace_request_is_not_executed(within: timedelta | None) -> None:
    world = running_world()
    world.disks["etcd-d"] = PeerModel(id="etcd-d")
    queue_member_request(world, MemberOperation.REPLACE, "etcd-b", within=within)
    world.now += timedelta(days=2)
    for _ in range(30):
        world.run_round()
    assert world.member_answers == {"r1": "request-expired"}
    assert sorted(world.clusters["token-1"]) == ["etcd-a", "etcd-b", "etcd-c"]


def test_replacement_is_not_reported_as_done_by_a_member_list_that_has_only_the_replaced_member() -> None:
    world = running_world(1)
    world.maintenance = replace(world.maintenance, removed_for=frozenset({"r1"}))
    queue_member_request(world, MemberOperation.REPLACE, "etcd-a")
    assert isinstance(carry_out_member_request(Running(seen=world.view(), token="token-1")), a.Wait)
