"""Choose the leader's next action by evaluating the rules in order. No I/O.

The cluster view determines the phase, and each phase has an ordered list of rules. The first rule that returns an
`Action` wins. Notices returned by earlier rules are collected for the status.

The function names of the rules appear in log lines and status output, and some are matched as strings, so they must not
change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import assert_never

from agents.retry import compute_delay
from agents.values.counts import count_of
from etcdmanager.daemon.leader.actions import (
    Action,
    Defragment,
    Notice,
    Rest,
    RuleResult,
    TakeBackup,
    Wait,
    describe_action,
)
from etcdmanager.daemon.leader.rules import (
    backups,
    hashes,
    histories,
    kept_objects,
    lifecycle,
    membership,
    peer_urls,
    quarantine,
    requests,
    restore,
    restore_abort,
    restore_claim,
    restore_refusals,
    space,
    stalls,
    versions,
)
from etcdmanager.daemon.leader.rules.busy_members import wait_for_conflicting_operation
from etcdmanager.daemon.leader.rules.paused import (
    FINISHING_RULES,
    build_pause_notice,
    get_active_pause,
    is_allowed_while_paused,
    without_unclaimed_restores,
)
from etcdmanager.daemon.leader.state.maintenance import FIRST_DEFRAGMENT_BACKOFF, MAX_DEFRAGMENT_BACKOFF
from etcdmanager.daemon.leader.state.view import (
    ClusterView,
    NoCluster,
    RepeatedFailure,
    Restoring,
    Running,
    determine_phase,
)

#: Rules for a cluster that does not exist yet. The rules that refuse to create a cluster come before those that
#: create one, so that none of those runs if a refusal applies.
NO_CLUSTER_RULES: tuple[Callable[[NoCluster], RuleResult], ...] = (
    backups.backup_of_damaged_member,
    lifecycle.refuse_damaged_peer,
    lifecycle.refuse_twins,
    lifecycle.wait_for_possible_data_holders,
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

#: Rules for a restore, in the order of the diagram in rules/restore.py. The first rules reject or start the queued
#: command, the next ones decide whether to roll back, and the last ones advance the restore.
RESTORING_RULES: tuple[Callable[[Restoring], RuleResult], ...] = (
    restore_claim.forget_finished,
    restore_claim.take_over_claim,
    restore_claim.stop_outdated_go_members,
    restore_abort.abandon_superseded,
    restore_refusals.reject_expired,
    restore_refusals.reject_stale,
    restore_refusals.reject_unknown_backup,
    restore_refusals.reject_without_spec,
    restore_refusals.reject_outdated_managers,
    restore_refusals.reject_partial_restore,
    restore_refusals.reject_newer_data,
    restore_claim.claim_nothing_with_twins,
    restore_claim.wait_for_restore_peers,
    restore_refusals.reject_without_binaries,
    restore_refusals.reject_unclaimable,
    restore_claim.claim_restore,
    restore_abort.abort_hopeless,
    restore_abort.drop_other_preparations,
    restore.wait_for_missing_members,
    restore.prepare_restore,
    restore_abort.abort_different_preparations,
    restore_abort.abort_newer_data,
    restore.note_replaced,
    kept_objects.rehearse_keeping,
    restore.fence_old_cluster,
    restore.pass_point_of_no_return,
    restore.hold_clients,
    restore.commit_restore,
    restore.stop_go_members,
    restore.fence_differing,
    restore.verify_restored,
    kept_objects.keep_latest,
    kept_objects.restore_exactly,
    kept_objects.hold_restored,
    kept_objects.open_restored,
    restore.finish_restore,
)

#: Rules for a running cluster: notices first, then prerequisites for any further work, then backups, then membership
#: changes.
RUNNING_RULES: tuple[Callable[[Running], RuleResult], ...] = (
    membership.report_twins,
    histories.report_histories,
    membership.report_strangers,
    membership.report_damaged,
    membership.report_denied_access,
    membership.report_absent,
    stalls.report_stalled_members,
    histories.report_voters_that_stay_down,
    membership.report_failing_learner,
    membership.report_missing_spec,
    versions.report_missing_binaries,
    versions.report_version_difference,
    versions.report_unfit_version,
    peer_urls.report_peer_urls,
    backups.report_backups_from_the_future,
    backups.report_unrestorable_backup,
    hashes.report_corrupt_alarm,
    hashes.report_difference,
    space.report_quota,
    space.report_disk_room,
    membership.swap_in_late,
    membership.retire_replaced,
    restore_abort.drop_preparations,
    backups.backup_of_member,
    versions.revert_failed_member,
    membership.wait_without_quorum,
    stalls.move_leadership_off_stalled_member,
    lifecycle.write_missing_marker,
    lifecycle.note_incarnation,
    peer_urls.finish_peer_urls,
    quarantine.lift_quarantine,
    backups.back_up_replaced_data,
    backups.backup_on_request,
    backups.backup_after_restore,
    backups.backup_after_downgrade,
    backups.periodic_backup,
    space.relieve_nospace,
    hashes.disarm_corrupt,
    membership.wait_while_cut_off,
    membership.promote_learner,
    membership.join_learner,
    requests.carry_out_member_request,
    histories.rest_while_histories_differ,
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

#: Rules that run while the backup store is unavailable. They only repair etcd's membership and end its alarms,
#: with the consent of a majority of managers, and do nothing that would have to be recorded in the store (design
#: decision 0005).
STORE_AWAY_RULES: tuple[Callable[[Running], RuleResult], ...] = (
    membership.report_twins,
    histories.report_histories,
    membership.report_absent,
    membership.report_denied_access,
    stalls.report_stalled_members,
    hashes.report_corrupt_alarm,
    membership.wait_without_quorum,
    stalls.move_leadership_off_stalled_member,
    space.relieve_nospace,
    hashes.disarm_corrupt,
    membership.wait_while_cut_off,
    membership.promote_learner,
    membership.join_learner,
    histories.rest_while_histories_differ,
    membership.remove_lost_member,
    membership.remove_stuck_learner,
    membership.add_learner,
    membership.replace_dead_member,
    membership.wait_for_store,
)

#: Maximum backoff between two attempts of an action that keeps failing.
MAX_RETRY_BACKOFF = timedelta(seconds=30)


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderDecision:
    """The chosen action, the rule that returned it ("" for `Rest`), and the notices from the other rules."""

    action: Action
    rule: str
    phase: str
    remarks: tuple[Notice, ...] = ()


def decide_next_action(view: ClusterView) -> LeaderDecision:
    """Return the single action to take now. While an operator has paused the cluster, no new operation is started."""
    pause = get_active_pause(view)
    if pause is None:
        return _decide_for_phase(view, [])
    held = [f"restore of {q.command.backup}" for q in view.queue if not q.done and q.claim is None]
    decision = _decide_for_phase(without_unclaimed_restores(view), held)
    notice = build_pause_notice(pause, tuple(held))
    if isinstance(decision.action, Wait) and decision.action.code == notice.code:
        return replace(decision, action=Wait(code=notice.code, reason=notice.reason, hint=notice.hint))
    return replace(decision, remarks=(notice, *decision.remarks))


def is_cluster_idle(view: ClusterView, decision: LeaderDecision) -> bool:
    """Return True if the leader has nothing to do and nothing is in progress, so that it can poll the store less."""
    return isinstance(decision.action, Rest) and not (
        view.queue or view.requests or view.member_requests or view.is_backing_up
    )


def _decide_for_phase(view: ClusterView, held: list[str]) -> LeaderDecision:
    """Evaluate the rules for the cluster's current phase and return the decision.

    Actions that are blocked because an operator paused the cluster are appended to the list `held`.
    """
    phase = determine_phase(view)
    if view.store_away:
        if isinstance(phase, Running):
            return _evaluate_rules(STORE_AWAY_RULES, phase, held, phase_name="running")
        return LeaderDecision(action=membership.wait_for_store(phase), rule="wait_for_store", phase="store-away")
    match phase:
        case NoCluster():
            return _evaluate_rules(NO_CLUSTER_RULES, phase, held, phase_name="no-cluster")
        case Restoring():
            decision = _evaluate_rules(RESTORING_RULES, phase, held, phase_name="restoring")
            return (
                _decide_while_restore_waits(view, decision, held)
                if isinstance(decision.action, Wait) and phase.claim is None
                else decision
            )
        case Running():
            return _evaluate_rules(RUNNING_RULES, phase, held, phase_name="running")
        case _:
            assert_never(phase)


def _decide_while_restore_waits(view: ClusterView, waiting_decision: LeaderDecision, held: list[str]) -> LeaderDecision:
    """Keep maintaining a running cluster while a queued restore is waiting to start.

    A restore can wait days for a missing machine. If the cluster has quorum and needs an action, that action is
    returned, and the reason why the restore is waiting is reported as a notice.
    """
    phase = determine_phase(without_unclaimed_restores(view))
    if not isinstance(phase, Running) or not phase.etcd_has_quorum:
        return waiting_decision
    decision = _evaluate_rules(RUNNING_RULES, phase, held, phase_name="running")
    if isinstance(decision.action, Wait | Rest):
        return replace(waiting_decision, remarks=(*waiting_decision.remarks, *decision.remarks))
    wait = waiting_decision.action
    told = (Notice(code=wait.code, reason=wait.reason, hint=wait.hint),) if isinstance(wait, Wait) else ()
    return replace(decision, remarks=(*told, *decision.remarks))


def _evaluate_rules[V: (NoCluster, Restoring, Running)](
    rules: Sequence[Callable[[V], RuleResult]], view: V, held: list[str], *, phase_name: str
) -> LeaderDecision:
    """Return the first action that a rule returns and that may run now.

    An action that failed recently is not retried until its backoff has elapsed, and an action that an operator's pause
    blocks waits until the pause ends. During formation and restore, where each step depends on the previous one, a
    blocked action ends the reconcile pass. In a running cluster, evaluation continues with the remaining rules.
    """
    is_paused = get_active_pause(view.seen) is not None
    notices: list[Notice] = []
    for rule in rules:
        result = rule(view)
        # Only one backup runs at a time.
        if result is None or (view.seen.is_backing_up and isinstance(result, TakeBackup)):
            continue
        if isinstance(result, Notice):
            notices.append(result)
            continue
        name = getattr(rule, "__name__", "rule")
        if is_paused and not is_allowed_while_paused(result, name):
            held.append(describe_action(result))
            blocked_by: Wait | None = Wait(code="paused", reason="")
        else:
            blocked_by = None if isinstance(result, Wait | Rest) else _check_action_delay(view.seen, result, name)
        if blocked_by is None:
            return LeaderDecision(action=result, rule=name, phase=phase_name, remarks=tuple(notices))
        if not isinstance(view, Running):
            return LeaderDecision(action=blocked_by, rule=name, phase=phase_name, remarks=tuple(notices))
        if blocked_by.code != "paused":
            notices.append(Notice(code=blocked_by.code, reason=blocked_by.reason, hint=blocked_by.hint))
    return LeaderDecision(action=Rest(), rule="", phase=phase_name, remarks=tuple(notices))


def compute_retry_backoff(trouble: RepeatedFailure) -> timedelta:
    """Return the backoff after the latest failure. It starts at one second and doubles up to `MAX_RETRY_BACKOFF`."""
    return compute_delay(trouble.count, first=timedelta(seconds=1), cap=MAX_RETRY_BACKOFF)


def _choose_backoff(failure: RepeatedFailure, action: Action) -> timedelta:
    if isinstance(action, Defragment) and not action.request and failure.action is Defragment:
        return compute_delay(failure.count, first=FIRST_DEFRAGMENT_BACKOFF, cap=MAX_DEFRAGMENT_BACKOFF)
    return compute_retry_backoff(failure)


def _check_action_delay(view: ClusterView, action: Action, rule: str) -> Wait | None:
    """Return a `Wait` if the action must be delayed, or None if it may run now.

    An action is delayed during its retry backoff, and while a conflicting operation is running on a member.
    """
    failure = view.get_failure(rule)
    if failure is not None and view.now - failure.last < _choose_backoff(failure, action):
        times = count_of(failure.count, "time")
        reason = f"{failure.message} (failed {times} since {failure.since:%H:%M:%S}Z; retrying)"
        return Wait(code=failure.code, reason=reason, hint=failure.hint)
    return wait_for_conflicting_operation(view, action) if rule not in FINISHING_RULES else None
