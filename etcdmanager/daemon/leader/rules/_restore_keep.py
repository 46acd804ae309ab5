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
from etcdmanager.stored.control.claim import RestoreClaim

#: No attempt starts later than this after the verification. Failures are counted by each leader, so only this limit
#: ends attempts that kill the leader. It allows for a few elections on a slow store.
_KEEP_DEADLINE = timedelta(minutes=10)
#: An attempt that has timed out has kept clients waiting for long enough.
TIMEOUT_CODE = "keep-timeout"


def keep_latest(view: Restoring) -> a.RuleResult:
    """Have a member write the latest objects into the restored data, or give up if that keeps failing."""
    claim = view.claim
    if claim is None or not claim.keeps_latest or claim.verified_at is None:
        return None
    serving = find_serving_restored_peers(view, claim)
    if _is_open(view, claim):
        reason = "a member did not start the restored data in quarantine"
        return RestoreExactly(claim=claim, reason=reason, peer="") if claim.kept is None else None
    if claim.kept is not None and not _has_lost_writes(serving, claim.kept.revision):
        return None
    peers = tuple(p.id for p in serving)
    failure = view.seen.get_failure("keep_latest")
    # A permanent error can be that of one member's disk or files, so each member gets an attempt.
    attempts = len(peers) if failure is not None and failure.permanent else MAX_ATTEMPTS
    if failure is not None and (failure.count >= attempts or failure.code == TIMEOUT_CODE):
        reason = failure.message
    elif view.seen.now - claim.verified_at > _KEEP_DEADLINE:
        reason = f"no attempt succeeded within {_KEEP_DEADLINE}"
    else:
        return KeepLatest(claim=claim, peers=peers, failures=failure.count if failure else 0)
    return RestoreExactly(claim=claim, reason=reason, peer=view.seen.pick_round_robin("keep_latest", peers))


def hold_restored(view: Restoring) -> a.RuleResult:
    """Keep the quarantine until the hold has elapsed. If a member is open, an earlier leader has waited."""
    claim = view.claim
    if claim is None or not claim.keeps_latest or claim.hold is None or _is_open(view, claim):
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


def _is_open(view: Restoring, claim: RestoreClaim) -> bool:
    return any(has_switched_to_restored_data(p, claim) and not p.quarantined for p in view.target_peers)


def _has_lost_writes(serving: tuple[ObservedPeer, ...], revision: int) -> bool:
    """Return True if a quorum has lost its disks since the objects were kept, and has unpacked the backup again."""
    return all(p.etcd is not None and p.etcd.revision < revision for p in serving)
