"""The decision: every ordering of rules, and how the first answer is found. Pure.

ClusterView --phase_of--> phase --its rules, in order--> first Action; Remarks on the way are kept for status
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import TypeVar, assert_never

from etcdmanager.leader.actions import Action, Answer, Remark, Rest, TakeBackup, Wait, describe
from etcdmanager.leader.paused import FINISHING_RULES, may_while_paused, pause_in, told, without_unclaimed
from etcdmanager.leader.rules import (
    backups,
    hashes,
    lifecycle,
    membership,
    peer_urls,
    quarantine,
    requests,
    restore,
    restore_refusals,
    space,
    versions,
)
from etcdmanager.leader.running_work import wait_for_work
from etcdmanager.leader.view import ClusterView, NoCluster, Restoring, Running, Trouble, phase_of

V = TypeVar("V", NoCluster, Restoring, Running)

#: Refusals first: no rule below them is asked where one of them speaks.
NO_CLUSTER_RULES: tuple[Callable[[NoCluster], Answer], ...] = (
    lifecycle.refuse_damaged_peer,
    lifecycle.refuse_twins,
    lifecycle.refuse_after_marker,
    lifecycle.refuse_over_data,
    lifecycle.refuse_over_backups,
    lifecycle.start_founding_members,
    lifecycle.seal_formation,
    lifecycle.need_spec,
    lifecycle.need_all_peers,
    lifecycle.need_binaries,
    lifecycle.decide_formation,
)

#: The order of the drawing in rules/restore.py: rejections, claim, the way back, then forward step by step.
RESTORING_RULES: tuple[Callable[[Restoring], Answer], ...] = (
    restore.forget_finished,
    restore.take_over_claim,
    restore.stop_outdated_go_members,
    restore.abandon_superseded,
    restore_refusals.reject_expired,
    restore_refusals.reject_unknown_backup,
    restore_refusals.reject_without_spec,
    restore_refusals.reject_partial_restore,
    restore_refusals.reject_newer_data,
    restore.claim_nothing_with_twins,
    restore.wait_for_restore_peers,
    restore_refusals.reject_without_binaries,
    restore_refusals.reject_unclaimable,
    restore.claim_restore,
    restore.abort_hopeless,
    restore.drop_other_preparations,
    restore.wait_for_missing_members,
    restore.prepare_restore,
    restore.abort_different_preparations,
    restore.abort_newer_data,
    restore.note_replaced,
    restore.fence_old_cluster,
    restore.pass_point_of_no_return,
    restore.commit_restore,
    restore.stop_go_members,
    restore.fence_differing,
    restore.verify_restored,
    restore.finish_restore,
)

#: What is said, then what is needed to go on at all, then backups, then changes of membership.
RUNNING_RULES: tuple[Callable[[Running], Answer], ...] = (
    membership.report_twins,
    membership.report_strangers,
    membership.report_damaged,
    membership.report_absent,
    membership.report_failing_learner,
    membership.report_missing_spec,
    versions.report_missing_binaries,
    versions.report_version_difference,
    versions.report_unfit_version,
    peer_urls.report_peer_urls,
    backups.report_backups_from_the_future,
    hashes.report_corrupt_alarm,
    hashes.report_difference,
    space.report_quota,
    space.report_disk_room,
    membership.swap_in_late,
    membership.retire_replaced,
    restore.drop_preparations,
    backups.backup_of_member,
    membership.wait_without_quorum,
    lifecycle.write_missing_marker,
    lifecycle.note_incarnation,
    peer_urls.finish_peer_urls,
    quarantine.lift_quarantine,
    backups.backup_on_request,
    backups.back_up_replaced_data,
    backups.backup_after_restore,
    backups.periodic_backup,
    space.relieve_nospace,
    hashes.disarm_corrupt,
    membership.wait_while_cut_off,
    membership.promote_learner,
    membership.join_learner,
    requests.carry_out_member_request,
    membership.remove_lost_member,
    membership.remove_stuck_learner,
    membership.add_learner,
    membership.replace_dead_member,
    membership.remove_superfluous_member,
    membership.stop_removed_member,
    peer_urls.change_peer_urls,
    versions.change_versions,
    space.defragment,
    hashes.compare_hashes,
    backups.delete_expired_backups,
)

#: While the store is away: repair of membership by the managers' acknowledgement, and nothing that the store must know of (decision 0005).
STORE_AWAY_RULES: tuple[Callable[[Running], Answer], ...] = (
    membership.report_twins,
    membership.report_absent,
    membership.wait_without_quorum,
    membership.wait_while_cut_off,
    membership.promote_learner,
    membership.join_learner,
    membership.remove_lost_member,
    membership.remove_stuck_learner,
    membership.add_learner,
    membership.replace_dead_member,
    membership.wait_for_store,
)

#: The longest pause between two attempts of one action that keeps failing.
LONGEST_PAUSE = timedelta(seconds=30)


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """What to do, which rule says so ("" for Rest), and what other rules remarked on the way."""

    action: Action
    rule: str
    phase: str
    remarks: tuple[Remark, ...] = ()


def decide(view: ClusterView) -> Decision:
    """Return the one thing to do now; while an operator's pause holds, nothing that begins something."""
    pause = pause_in(view)
    if pause is None:
        return _decide(view, [])
    held = [f"restore of {q.command.backup}" for q in view.queue if not q.done and q.claim is None]
    found = _decide(without_unclaimed(view), held)
    remark = told(pause, tuple(held))
    if isinstance(found.action, Wait) and found.action.code == remark.code:
        return replace(found, action=Wait(code=remark.code, reason=remark.reason, hint=remark.hint))
    return replace(found, remarks=(remark, *found.remarks))


def _decide(view: ClusterView, held: list[str]) -> Decision:
    """Return the one thing to do now; what a pause holds back is added to `held`."""
    phase = phase_of(view)
    if view.store_away:
        if isinstance(phase, Running):
            return _first(STORE_AWAY_RULES, phase, held, phase_name="running")
        return Decision(action=membership.store_is_away(), rule="wait_for_store", phase="store-away")
    match phase:
        case NoCluster():
            return _first(NO_CLUSTER_RULES, phase, held, phase_name="no-cluster")
        case Restoring():
            found = _first(RESTORING_RULES, phase, held, phase_name="restoring")
            return _meanwhile(view, found, held) if isinstance(found.action, Wait) and phase.claim is None else found
        case Running():
            return _first(RUNNING_RULES, phase, held, phase_name="running")
        case _:
            assert_never(phase)


def _meanwhile(view: ClusterView, waits: Decision, held: list[str]) -> Decision:
    """Return what a cluster that serves is owed while a restore that nobody has begun `waits`: a machine may be awaited for days."""
    phase = phase_of(without_unclaimed(view))
    if not isinstance(phase, Running) or not phase.etcd_has_quorum:
        return waits
    found = _first(RUNNING_RULES, phase, held, phase_name="running")
    if isinstance(found.action, Wait | Rest):
        return replace(waits, remarks=(*waits.remarks, *found.remarks))
    wait = waits.action
    told = (Remark(code=wait.code, reason=wait.reason, hint=wait.hint),) if isinstance(wait, Wait) else ()
    return replace(found, remarks=(*told, *found.remarks))


def _first(rules: Sequence[Callable[[V], Answer]], view: V, held: list[str], *, phase_name: str) -> Decision:
    """Return the first action that a rule answers with.

    An action that failed a moment ago is not tried again before its pause is over, and one that an operator's pause holds back
    not before that is over. Where steps build on one another that stops the round; in a running cluster the other duties go on.
    """
    is_paused = pause_in(view.seen) is not None
    remarks: list[Remark] = []
    for rule in rules:
        answer = rule(view)
        if answer is None or (view.seen.is_backing_up and isinstance(answer, TakeBackup)):  # one backup at a time
            continue
        if isinstance(answer, Remark):
            remarks.append(answer)
            continue
        name = getattr(rule, "__name__", "rule")
        if is_paused and not may_while_paused(answer, name):
            held.append(describe(answer))
            waits: Wait | None = Wait(code="paused", reason="")
        else:
            waits = None if isinstance(answer, Wait | Rest) else _not_yet(view.seen, answer, name)
        if waits is None:
            return Decision(action=answer, rule=name, phase=phase_name, remarks=tuple(remarks))
        if not isinstance(view, Running):
            return Decision(action=waits, rule=name, phase=phase_name, remarks=tuple(remarks))
        if waits.code != "paused":
            remarks.append(Remark(code=waits.code, reason=waits.reason, hint=waits.hint))
    return Decision(action=Rest(), rule="", phase=phase_name, remarks=tuple(remarks))


def pause_after(trouble: Trouble) -> timedelta:
    """Return how long to wait after the last failure: one second, doubled with each, at most LONGEST_PAUSE."""
    return min(LONGEST_PAUSE, timedelta(seconds=2.0 ** min(trouble.count - 1, 10)))


def _not_yet(seen: ClusterView, action: Action, rule: str) -> Wait | None:
    """Return what an action waits for, its last failure or the members' work; None where it may be done now."""
    trouble = seen.trouble(rule)
    if trouble is not None and seen.now - trouble.last < pause_after(trouble):
        reason = f"{trouble.message} (failed {trouble.count} times since {trouble.since:%H:%M:%S}Z; trying again)"
        return Wait(code=trouble.code, reason=reason, hint=trouble.hint)
    return wait_for_work(seen, action) if rule not in FINISHING_RULES else None
