"""Rules that execute operators' requests about single members, one request at a time. No I/O.

Requests are subject to the same safety rules as the leader's own changes.

    requested --a safety rule refuses--> response with that rule's code
              --act, observe again--> act ... --desired state reached--> success response
              --an action fails--> response with the error (`find_failed_requests`)
"""

from __future__ import annotations

from dataclasses import replace
from typing import assert_never

from agents.errors import AgentError, BusyError
from agents.values.counts import count_of
from agents.values.sizes import format_size
from etcdmanager.daemon.leader.actions import (
    Action,
    AnswerMemberRequest,
    MoveRaftLeader,
    Notice,
    RemoveMember,
    RuleResult,
    StopRemoved,
    TakeBackup,
    Wait,
)
from etcdmanager.daemon.leader.rules.membership import (
    find_spare_peers,
    get_member_name,
    is_member_lost,
    list_learners,
    plan_member_removal,
)
from etcdmanager.daemon.leader.rules.quarantine import is_raft_leader
from etcdmanager.daemon.leader.rules.restore_refusals import STALE_AFTER
from etcdmanager.daemon.leader.rules.space import plan_defragmentation
from etcdmanager.daemon.leader.state.view import ClusterView, ObservedPeer, Running, find_majority_token
from etcdmanager.etcd.disk_space import NO_ROOM_TO_DEFRAGMENT, find_shortage, need_to_join
from etcdmanager.stored.control.backup_request import REASON_REQUEST, BackupRequest
from etcdmanager.stored.control.member_requests import MemberOperation, MemberRequest

OperatorRequest = BackupRequest | MemberRequest
#: Codes of errors which mean that the action has not started yet. The leadership is ending, or etcd delays a change of
#: its member list until the members have been connected for a few seconds.
_NOT_STARTED_CODES = frozenset(
    {"leadership-over", "leadership-ending", "etcd-unhealthy-cluster", "etcd-unstarted-members"}
)


def carry_out_member_request(view: Running) -> RuleResult:
    """Take the next step of the oldest operator request about a member, or respond to the request.

    Return None while the request waits for a learner. A blocked request does not delay later requests, because a later
    request may be what unblocks it.
    """
    first_notice: RuleResult = None
    for request in view.seen.member_requests if view.seen.members is not None else ():
        result = _reject_if_expired(view, request, _plan_next_step(view, request))
        if not isinstance(result, Notice):
            return result
        first_notice = first_notice or result
    return first_notice


def find_failed_requests(
    view: ClusterView, rule: str, action: Action, error: AgentError
) -> tuple[OperatorRequest, ...]:
    """Return the operator requests that `action` was a step of, unless `error` only means that they have to wait.

    Requests of the managers themselves, such as for a pre-restore backup, are never returned. They are retried.
    """
    if isinstance(error, BusyError) or error.code in _NOT_STARTED_CODES or isinstance(action, AnswerMemberRequest):
        return ()
    if rule == carry_out_member_request.__name__:
        running = Running(seen=view, token=find_majority_token(view.configured_peers))
        return tuple(request for request in view.member_requests if _plan_next_step(running, request) == action)[:1]
    if isinstance(action, TakeBackup):
        return tuple(r for r in action.requests if r.reason == REASON_REQUEST and r.replaced is None)
    return ()


def _reject_if_expired(view: Running, request: MemberRequest, result: RuleResult) -> RuleResult:
    """Return the rule's result, or an error response if the request has expired.

    The requester has stopped waiting by then, and the cluster may have changed since the request was made.
    """
    deadline = request.not_after or request.requested_at + STALE_AFTER
    if view.seen.now <= deadline or isinstance(result, AnswerMemberRequest):
        return result
    limit, now = (f"{moment:%Y-%m-%dT%H:%M:%SZ}" for moment in (deadline, view.seen.now))
    text = f"the request expired at {limit} and the leader's clock shows {now}; no further steps will be started for it"
    return AnswerMemberRequest(request=request, code="request-expired", text=text)


def _plan_next_step(view: Running, request: MemberRequest) -> RuleResult:
    match request.verb:
        case MemberOperation.MOVE_LEADER:
            return _plan_move_leader(view, request)
        case MemberOperation.REMOVE:
            return _plan_remove(view, request)
        case MemberOperation.REPLACE:
            return _plan_replace(view, request)
        case MemberOperation.DEFRAGMENT:
            return _plan_defragment(view, request)
        case _:
            assert_never(request.verb)


def _plan_move_leader(view: Running, request: MemberRequest) -> RuleResult:
    peer = next((p for p in view.healthy_peers if p.node.name == request.member), None)
    if peer is None:
        return AnswerMemberRequest(
            request=request,
            code="member-does-not-serve",
            text=f"{request.member} is not serving, so the raft leadership was not moved",
        )
    if is_raft_leader(peer):
        return AnswerMemberRequest(request=request, text=f"{request.member} is the raft leader")
    return MoveRaftLeader(peer=peer.id)


def _plan_remove(view: Running, request: MemberRequest) -> RuleResult:
    members = view.seen.members or ()
    spec = view.seen.spec
    member = next((m for m in members if get_member_name(view, m) == request.member), None)
    if member is None:
        return AnswerMemberRequest(request=request, text=f"{request.member} is not in etcd's member list")
    if spec is None or len(members) <= spec.member_count:
        spec_text = f"the spec requires {spec.member_count}" if spec is not None else "there is no spec"
        text = (
            f"the cluster has {count_of(len(members), 'member')} and {spec_text}, "
            "so a removed member would be replaced; lower memberCount first, or use replace-member"
        )
        return AnswerMemberRequest(request=request, code="members-as-wanted", text=text)
    return _bind_result_to_request(
        request, plan_member_removal(view, member, why=f"requested by {request.requested_by}")
    )


def _plan_replace(view: Running, request: MemberRequest) -> RuleResult:
    members = view.seen.members or ()
    spec = view.seen.spec
    if list_learners(view):
        return None
    member = next((m for m in members if get_member_name(view, m) == request.member), None)
    peer = view.seen.get_peer(request.member)
    is_unusable = peer is not None and _has_unusable_data(view, peer)
    if member is None:
        is_complete = spec is None or len(members) >= spec.member_count
        # A spare joins first. Otherwise the emptied machine could take its own place again.
        if is_unusable and peer not in view.healthy_peers and (is_complete or not find_spare_peers(view)):
            return StopRemoved(peer=request.member, request=request.id)
        text = f"{request.member} is not in etcd's member list, which has {count_of(len(members), 'other member')}"
        return AnswerMemberRequest(request=request, text=text) if is_complete else None
    if request.id in view.seen.maintenance.removed_for:
        if len(members) == 1:
            # This must stop the later rules, which would add spare peers to that cluster.
            reason = f"{request.member} runs a cluster of its own, and the cluster that removed it does not serve"
            return Wait(code="histories-differ", reason=reason, hint="bring the other members back")
        text = (
            f"{request.member} was removed from etcd's member list and rejoined with an empty disk; "
            "no other peer replaced it"
        )
        return AnswerMemberRequest(request=request, text=text)
    obstacle = None if is_unusable or is_member_lost(view, member) else _check_spare_peers(view, request.member)
    return _bind_result_to_request(
        request, obstacle or plan_member_removal(view, member, why=f"replacement requested by {request.requested_by}")
    )


def _has_unusable_data(view: Running, peer: ObservedPeer) -> bool:
    """Return True if the peer can be rebuilt in place without costing the cluster a good copy."""
    comparison = view.seen.maintenance.hashes
    is_divergent = comparison is not None and comparison.divergent_peers == (peer.id,)
    has_data = not peer.is_blank and not view.seen.has_duplicate(peer.id)
    return has_data and (is_divergent or peer not in view.healthy_peers)


def _check_spare_peers(view: Running, member: str) -> Notice | None:
    """Return the reason why no peer can take the place of `member`, or None if one can."""
    spares = find_spare_peers(view)
    if not spares:
        return Notice(code="no-peer-to-add", reason=f"no peer with an empty disk is available to replace {member}")
    need = need_to_join(max((p.etcd.db_size_bytes for p in view.healthy_peers if p.etcd is not None), default=0))
    reasons = [shortage.describe(p.id) for p in spares if (shortage := find_shortage(need, p.disk_free_bytes))]
    return Notice(code=need.code, reason="; ".join(reasons), hint=need.hint) if len(reasons) == len(spares) else None


def _plan_defragment(view: Running, request: MemberRequest) -> RuleResult:
    peer = next((p for p in view.healthy_peers if p.node.name == request.member), None)
    if request.id in view.seen.maintenance.defragmented_for:
        size = peer.etcd.db_size_bytes if peer is not None and peer.etcd is not None else 0
        return AnswerMemberRequest(
            request=request, text=f"{request.member} was defragmented; its database file is now {format_size(size)}"
        )
    if request.started_epoch not in {0, view.seen.epoch}:
        text = f"the leader changed after it had started to defragment {request.member}, so the result is unknown"
        return AnswerMemberRequest(request=request, code="request-interrupted", text=text, failed=True)
    if peer is None:
        return AnswerMemberRequest(
            request=request,
            code="member-does-not-serve",
            text=f"{request.member} is not serving, so it was not defragmented",
        )
    result = plan_defragmentation(view, (peer,), request=request.id)
    is_refused = isinstance(result, Notice) and result.code == NO_ROOM_TO_DEFRAGMENT
    return _bind_result_to_request(request, result) if is_refused else result


def _bind_result_to_request(request: MemberRequest, result: RuleResult) -> RuleResult:
    """Convert a notice into an error response to the request, or tag a removal with the request's ID."""
    if isinstance(result, Notice):
        return AnswerMemberRequest(request=request, code=result.code, text=result.reason, hint=result.hint)
    return replace(result, request=request.id) if isinstance(result, RemoveMember) else result
