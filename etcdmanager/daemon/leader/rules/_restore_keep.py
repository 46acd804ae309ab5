"""Rules for a restore that keeps the latest state of objects. `restore` has the diagram.

No member is opened to clients before the outcome is in the claim, and nothing is written after a member was opened. A
failure never blocks the restore, which then becomes exact.
"""

from __future__ import annotations

from datetime import timedelta

from etcdmanager.daemon.leader import actions as a
from etcdmanager.daemon.leader._keep_actions import KeepLatest, OpenRestored, RestoreExactly
from etcdmanager.daemon.leader.rules.restore_peers import find_serving_restored_peers, has_switched_to_restored_data
from etcdmanager.daemon.leader.rules.restore_refusals import MAX_ATTEMPTS
from etcdmanager.daemon.leader.state.view import ObservedPeer, Restoring
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.stored.control.claim import RestoreClaim

#: No attempt starts later than this after the verification. Failures are counted by each leader, so only this limit
#: ends attempts that kill the leader. It allows for a few elections on a slow store.
_KEEP_DEADLINE = timedelta(minutes=10)
#: An attempt that has timed out has kept clients waiting for long enough.
TIMEOUT_CODE = "keep-timeout"
#: A failure to write the claim is no reason to give up, because giving up needs the same write.
UNRECORDED_CODE = "keep-not-recorded"


def keep_latest(view: Restoring) -> a.RuleResult:
    """Have a member write the latest objects into the restored data, unless that has failed too often."""
    claim = view.claim
    if claim is None or not _needs_outcome(view, claim) or _find_reason_to_give_up(view, claim):
        return None
    peers = tuple(p.id for p in find_serving_restored_peers(view, claim))
    return KeepLatest(claim=claim, peers=peers, failures=view.seen.count_failures("keep_latest"))


def restore_exactly(view: Restoring) -> a.RuleResult:
    """Revert the writes of failed attempts. If that is unsafe or keeps failing too, only record the failure."""
    claim = view.claim
    if claim is None or not _needs_outcome(view, claim):
        return None
    peers = tuple(p.id for p in find_serving_restored_peers(view, claim))
    is_open = _is_open(view, claim)
    failure = view.seen.get_failure("restore_exactly")
    can_retry = failure is None or failure.code == UNRECORDED_CODE or failure.count < max(MAX_ATTEMPTS, len(peers))
    return RestoreExactly(
        claim=claim,
        reason=_find_reason_to_give_up(view, claim),
        peer=view.seen.pick_round_robin("restore_exactly", peers),
        reverts=claim.keeps_latest and not is_open and can_retry,
        is_open=is_open,
    )


def hold_restored(view: Restoring) -> a.RuleResult:
    """Keep the quarantine until the hold has elapsed. If a member is open, an earlier leader has waited."""
    claim = view.claim
    if claim is None or claim.hold is None or not (claim.keeps_latest or view.queued.keep_latest):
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
    return OpenRestored(claim=claim, peers=closed) if closed else None


def must_precede_successor(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if a superseded restore must first finish keeping objects, or finish its hold.

    The next restore takes its latest state from this data. If that restore fails, clients are admitted to this data.
    """
    is_stuck = claim.verified_at is not None and view.seen.now - claim.verified_at > 2 * _KEEP_DEADLINE
    if not claim.keeps_latest or is_stuck:
        return False
    has_quorum = len(find_serving_restored_peers(view, claim)) >= quorum_size(len(claim.members))
    return (has_quorum and _needs_outcome(view, claim)) or hold_restored(view) is not None


def _needs_outcome(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if the claim does not describe the verified data yet."""
    if claim.verified_at is None:
        return False
    if not claim.keeps_latest:
        # A leader of an earlier release drops `keeps_latest` and `kept` when it rewrites the claim.
        return view.queued.keep_latest and claim.kept is None and not _is_open(view, claim)
    if claim.kept is None:
        return True
    serving = find_serving_restored_peers(view, claim)
    return not _is_open(view, claim) and _has_lost_writes(serving, claim.kept.revision)


def _find_reason_to_give_up(view: Restoring, claim: RestoreClaim) -> str:
    """Return the reason why no further attempt to keep objects may start, or ""."""
    if not claim.keeps_latest:
        return "the record of the quarantine is missing, probably because a leader of an earlier release took over"
    if _is_open(view, claim):
        return "a member did not start the restored data in quarantine"
    failure = view.seen.get_failure("keep_latest")
    if failure is not None and failure.code != UNRECORDED_CODE:
        # A permanent error can be that of one member's disk or files, so each member gets an attempt.
        attempts = len(find_serving_restored_peers(view, claim)) if failure.permanent else MAX_ATTEMPTS
        if failure.count >= attempts or failure.code == TIMEOUT_CODE:
            return failure.message or failure.code
    if claim.verified_at is not None and view.seen.now - claim.verified_at > _KEEP_DEADLINE:
        return f"no attempt succeeded within {_KEEP_DEADLINE}"
    return ""


def _is_open(view: Restoring, claim: RestoreClaim) -> bool:
    return any(has_switched_to_restored_data(p, claim) and not p.quarantined for p in view.target_peers)


def _has_lost_writes(serving: tuple[ObservedPeer, ...], revision: int) -> bool:
    """Return True if a quorum has lost its disks since the objects were kept, and has unpacked the backup again."""
    return all(p.etcd is not None and p.etcd.revision < revision for p in serving)
