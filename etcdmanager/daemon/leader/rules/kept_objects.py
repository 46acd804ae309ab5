"""Rules for a restore that keeps the latest state of objects. `restore` has the diagram. No I/O.

No member is opened to clients before the outcome is in the claim, and nothing is written after a member was opened. A
failure never blocks the restore, which keeps less and finally becomes exact.

The end of an attempt determines how much the next one tries to keep:

| The attempt ends with         | A rehearsal is followed by  | An attempt behind the fence is followed by |
|-------------------------------|-----------------------------|--------------------------------------------|
| a dead member or leader       | the next smaller step       | the next smaller step                      |
| a timeout                     | the next smaller step       | the last step, because clients are waiting |
| a bug that the member reports | the fence, at the same step | the next smaller step                      |
| any other error               | the fence, at the same step | the same step                              |
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from agents.errors import AgentError, InvariantError
from etcdmanager.daemon.leader import actions as a
from etcdmanager.daemon.leader.rules.restore_peers import (
    find_old_cluster_peers,
    find_serving_restored_peers,
    has_switched_to_restored_data,
)
from etcdmanager.daemon.leader.rules.restore_refusals import MAX_ATTEMPTS
from etcdmanager.daemon.leader.rules.space import has_room_for_writes
from etcdmanager.daemon.leader.state.view import ObservedPeer, Restoring
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.peering.kept import KEEP_STEPS, TIMEOUT_CODE, KeptObjects, NoResultError
from etcdmanager.stored.control.restore_records import KeepProgress, RestoreClaim

#: No attempt starts later than this after the verification. Errors that cost no step are counted by each leader, so
#: only this limit ends them if the leader keeps changing. It allows for a few elections on a slow store.
_KEEP_DEADLINE = timedelta(minutes=10)
#: The time for one rehearsal. A step that takes longer would also time out behind the fence.
REHEARSAL_TIMEOUT = timedelta(minutes=2)
#: A failure to write the claim is no reason to give up, because giving up needs the same write.
UNRECORDED_CODE = "keep-not-recorded"
#: A restored database file that takes this much of the quota is shrunk before objects are kept. It can be mostly
#: history, above all after a replay of deltas, which has none of the source's compactions.
_NEARLY_FULL_FRACTION = 0.8
_LAST_STEP = len(KEEP_STEPS) - 1


def rehearse_keeping(view: Restoring) -> a.RuleResult:
    """Find the step that fits while the old cluster still serves, on the member that is likely to keep the objects."""
    claim = view.claim
    if claim is None or claim.committing_at is not None or claim.replaces is None or not will_keep_objects(view):
        return None
    progress = _get_progress(view, claim)
    # With `keep_beyond`, nothing has changed since the backup, and a write during a rehearsal would abort the restore.
    if progress.is_rehearsed or _explain_no_step_left(progress) or view.queued.keep_beyond is not None:
        return None
    old = find_old_cluster_peers(view, claim)
    if any(p.quarantined for p in old):
        return None
    # One serving voter is evidence of a quorum, because its linearizable reads need one.
    able = {p.id for p in old if p.is_serving and p.is_ours and p.prepared_token == claim.token}
    peer = next((name for name in (claim.replaces.member, *claim.replaces.others) if name in able), None)
    return a.RehearseKeeping(claim=claim, progress=progress, peer=peer) if peer is not None else None


def keep_latest(view: Restoring) -> a.RuleResult:
    """Have a member write the latest objects into the restored data, unless that has failed too often."""
    claim = view.claim
    if claim is None or not _needs_outcome(view, claim) or _find_reason_to_give_up(view, claim):
        return None
    peers = tuple(p.id for p in find_serving_restored_peers(view, claim))
    return a.KeepLatest(
        claim=claim, progress=_get_progress(view, claim), peers=peers, failures=view.seen.count_failures("keep_latest")
    )


def restore_exactly(view: Restoring) -> a.RuleResult:
    """Revert the writes of failed attempts. If that is unsafe or keeps failing too, only record the failure."""
    claim = view.claim
    if claim is None or not _needs_outcome(view, claim):
        return None
    peers = tuple(p.id for p in find_serving_restored_peers(view, claim))
    is_open = _is_open(view, claim)
    failure = view.seen.get_failure("restore_exactly")
    can_retry = failure is None or failure.code == UNRECORDED_CODE or failure.count < max(MAX_ATTEMPTS, len(peers))
    progress = _get_progress(view, claim)
    return a.RestoreExactly(
        claim=claim,
        progress=progress,
        reason=_find_reason_to_give_up(view, claim),
        peer=view.seen.pick_round_robin("restore_exactly", peers),
        reverts=not is_open and can_retry and progress.interrupted_reverts < MAX_ATTEMPTS,
        is_open=is_open,
    )


def hold_restored(view: Restoring) -> a.RuleResult:
    """Keep the quarantine until the hold has elapsed. If a member is open, an earlier leader has waited."""
    claim = view.claim
    if claim is None or claim.hold is None or not claim.keeps_latest:
        return None
    if _is_open(view, claim):
        return None
    remaining = timedelta(seconds=claim.hold.seconds) - view.seen.held_for
    return a.HoldClients(claim=claim, remaining=remaining) if remaining > timedelta() else None


def open_restored(view: Restoring) -> a.RuleResult:
    """Open the restored members to clients. The rules for a running cluster open any that keep failing."""
    claim = view.claim
    if claim is None or not claim.keeps_latest or view.seen.count_failures("open_restored") >= MAX_ATTEMPTS:
        return None
    closed = tuple(p.id for p in view.target_peers if has_switched_to_restored_data(p, claim) and p.quarantined)
    return a.OpenRestored(claim=claim, peers=closed) if closed else None


def must_precede_successor(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if a superseded restore must first finish keeping objects, or finish its hold.

    The next restore takes its latest state from this data. If that restore fails, clients are admitted to this data.
    """
    is_stuck = claim.verified_at is not None and view.seen.now - claim.verified_at > 2 * _KEEP_DEADLINE
    if not claim.keeps_latest or is_stuck:
        return False
    has_quorum = len(find_serving_restored_peers(view, claim)) >= quorum_size(len(claim.members))
    return (has_quorum and _needs_outcome(view, claim)) or hold_restored(view) is not None


def will_keep_objects(view: Restoring) -> bool:
    """Return True if the requester wants objects to be kept, and every member's prepared data allows that."""
    can_keep = all(p.prepared is not None and p.prepared.can_keep_latest for p in view.target_peers)
    return view.queued.keep_latest and can_keep


def needs_shrinking(peer: ObservedPeer, claim: RestoreClaim) -> bool:
    """Return True if the member's restored database is too large for the first writes.

    All members are shrunk at once, and serve nothing meanwhile. A restore that keeps no objects has already admitted
    the clients, so it does that only if they cannot write anyway.
    """
    if peer.etcd is None or not peer.etcd.quota_bytes:
        return False
    if claim.keeps_latest:
        return peer.etcd.db_size_bytes >= _NEARLY_FULL_FRACTION * peer.etcd.quota_bytes
    return not has_room_for_writes(peer)


def bound_rehearsal_time(claim: RestoreClaim) -> timedelta:
    """Return the longest time that the rehearsals so far can have taken."""
    return REHEARSAL_TIMEOUT * (claim.keeping.step + 1) if claim.keeping is not None else timedelta()


def after_crash(progress: KeepProgress) -> KeepProgress:
    """Return the progress after an attempt that never returned."""
    reason = "an attempt ended without a result, probably because a manager ran out of memory"
    return _step_down(progress, progress.step + 1, reason)


def after_failed_rehearsal(progress: KeepProgress, error: AgentError) -> KeepProgress:
    """Return the progress after a rehearsal that raised `error`."""
    if isinstance(error, NoResultError):
        return after_crash(progress)
    if error.code == TIMEOUT_CODE:
        return _step_down(progress, progress.step + 1, "the comparison with the old cluster timed out")
    return replace(progress, is_rehearsed=True)


def after_failed_attempt(progress: KeepProgress, error: AgentError) -> KeepProgress:
    """Return the progress after an attempt behind the fence that raised `error`."""
    if isinstance(error, NoResultError):
        return after_crash(progress)
    if error.code == TIMEOUT_CODE:
        return _step_down(progress, max(progress.step + 1, _LAST_STEP), "an attempt timed out while clients waited")
    if isinstance(error, InvariantError):
        return _step_down(progress, progress.step + 1, f"an attempt failed unexpectedly ({error})")
    return progress


def after_result(progress: KeepProgress, kept: KeptObjects) -> KeepProgress:
    """Return the progress after a rehearsal or an attempt in which the member may have chosen a smaller step."""
    return _step_down(progress, kept.step, kept.step_because) if kept.step > progress.step else progress


def explain_step(progress: KeepProgress, kept: KeptObjects) -> KeptObjects:
    """Return the outcome with all reasons for its step."""
    return replace(kept, step_because="; ".join(after_result(progress, kept).reasons)) if kept.step else kept


def _explain_no_step_left(progress: KeepProgress) -> str:
    """Return the reason why the restore is exact if every step has been used up, or ""."""
    if progress.step <= _LAST_STEP:
        return ""
    return f"not even {KEEP_STEPS[_LAST_STEP]} could be kept: {'; '.join(progress.reasons)}"


def _step_down(progress: KeepProgress, step: int, reason: str) -> KeepProgress:
    is_new = reason and reason not in progress.reasons
    return replace(progress, step=step, reasons=(*progress.reasons, reason) if is_new else progress.reasons)


def _get_progress(view: Restoring, claim: RestoreClaim) -> KeepProgress:
    return dict(view.seen.keep_progress).get(claim.token) or claim.keeping or KeepProgress()


def _needs_outcome(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if the claim does not describe the verified data yet."""
    if claim.verified_at is None or not claim.keeps_latest:
        return False
    if claim.kept is None:
        return True
    serving = find_serving_restored_peers(view, claim)
    return not _is_open(view, claim) and _has_lost_writes(serving, claim.kept.revision)


def _find_reason_to_give_up(view: Restoring, claim: RestoreClaim) -> str:
    """Return the reason why no further attempt to keep objects may start, or ""."""
    if _is_open(view, claim):
        return "a member did not start the restored data in quarantine"
    progress = _get_progress(view, claim)
    if reason := _explain_no_step_left(progress):
        return reason
    failure = view.seen.get_failure("keep_latest")
    if failure is not None and failure.code != UNRECORDED_CODE:
        # A permanent error can be that of one member's disk or files, so each member gets an attempt. The failures
        # that have cost a step do not count against the retries.
        attempts = len(find_serving_restored_peers(view, claim)) if failure.permanent else MAX_ATTEMPTS + progress.step
        if failure.count >= attempts:
            return failure.message or failure.code
    if claim.verified_at is not None and view.seen.now - claim.verified_at > _KEEP_DEADLINE:
        return f"no attempt succeeded within {_KEEP_DEADLINE}"
    return ""


def _is_open(view: Restoring, claim: RestoreClaim) -> bool:
    return any(has_switched_to_restored_data(p, claim) and not p.quarantined for p in view.target_peers)


def _has_lost_writes(serving: tuple[ObservedPeer, ...], revision: int) -> bool:
    """Return True if a quorum has lost its disks since the objects were kept, and has unpacked the backup again."""
    return all(p.etcd is not None and p.etcd.revision < revision for p in serving)
