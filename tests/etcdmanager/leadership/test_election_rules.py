"""Test election rules that the simulator's scenarios do not reach."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from agents.stores.memory import MemoryStore
from etcdmanager.leadership.elector import ElectionSetup, PeerGroup
from etcdmanager.leadership.lock import LeaderLock
from etcdmanager.leadership.lock_record import MAX_ACTION_TIME, PEER_LEASE, LockCandidate, build_acquired_record
from etcdmanager.leadership.majority import MajorityElection
from etcdmanager.leadership.tenure import LockWrite, Tenure, plan_renewal
from etcdmanager.leadership.voter import Voter
from etcdmanager.peering.leases import LeaseKind, LeaseRequest

ME = LockCandidate(id="a", instance="1")
ALONE = PeerGroup(known_count=0, healthy=frozenset())


def make_setup(clock: list[float], *, member_count: int = 3) -> ElectionSetup:
    return ElectionSetup(
        control=MemoryStore(),
        me=ME,
        supports_lock=lambda: False,
        group=lambda: ALONE,
        reluctance=timedelta,
        read_member_count=lambda: member_count,
        highest_epoch=lambda: 0,
        accept_epoch=lambda _leader, _epoch: True,
        elapsed=lambda: clock[0],
    )


def test_new_witness_is_named_only_if_its_lease_outlasts_running_actions() -> None:
    lock = LeaderLock(MemoryStore(), ME, elapsed=lambda: 0.0)
    lock.step()
    assert lock.require(1) == MAX_ACTION_TIME
    write = LockWrite(record=build_acquired_record(None, ME, now=datetime.now(UTC)), started=0)
    leases = {"fresh": MAX_ACTION_TIME.total_seconds() + 0.1, "older": MAX_ACTION_TIME.total_seconds() - 0.1}
    plan = plan_renewal(
        Tenure(confirmed=write, since=0, former=None), {"b": "fresh", "c": "older"}, leases, None, now=0
    )
    assert plan.witnesses == ("fresh",)


def test_only_resignation_from_current_epoch_and_process_frees_vote() -> None:
    clock = [0.0]
    voter = Voter(make_setup(clock))
    clock[0] = 10
    vote = LeaseRequest(kind=LeaseKind.VOTE, epoch=2, instance="b1", duration=PEER_LEASE)
    resign, rival = replace(vote, kind=LeaseKind.RESIGN), replace(vote, epoch=3, instance="c1")
    assert voter.handle_request("b", vote).granted
    for sender, request in (("b", replace(resign, epoch=1)), ("b", replace(resign, instance="b0")), ("c", resign)):
        voter.handle_request(sender, request)
        assert not voter.handle_request("c", rival).granted
    voter.handle_request("b", resign)
    assert voter.handle_request("c", rival).granted


def test_manager_that_knows_no_peers_elects_itself_only_if_spec_has_one_member() -> None:
    for member_count, is_elected in ((1, True), (3, False)):
        clock = [0.0]
        election = MajorityElection(make_setup(clock, member_count=member_count))
        clock[0] = 10
        election.step()
        election.start_round()
        election.start_round()
        assert (election.lease is not None) == is_elected
