"""Rules that drive an operator's restore forward, or roll it back while that is still possible.

    queued ──claim──▶ claimed ──prepare all──▶ prepared, and equal ──fence──▶ fenced
       │                 └───────────────┴───────────────┴─────────────────┴──▶ aborted: old cluster serves on, command
       failed
       └──▶ rejected: nothing was started                                       │
                                                                       point of no return
                                                                                │
    receipt, and a request to back the replaced data up ◀──finish── verified ◀──verify── swapped, serving ◀──commit all

The rules maintain these invariants.

Before the point of no return, the old cluster's data is never modified. The old cluster is only read and, as the last
step, fenced. Upstream, in contrast, stops the running cluster before it reads the backup.

After the point of no return, a restore is never rolled back. Failed steps are only retried.

The restored data is checked before any etcd is stopped, so clients are admitted as soon as the new cluster runs. If the
members turn out to differ anyway, they are fenced again.

Each rule depends on the observed state and the claim, never on what an earlier reconcile pass did. A new leader
therefore continues where the previous one stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial

from etcdmanager.control.claim import RestoreClaim
from etcdmanager.control.replaced_data import ReplacedData
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.leader import actions as a
from etcdmanager.leader.rules.backups import rank_backup_sources
from etcdmanager.leader.rules.lifecycle import wait_for_duplicate_peers
from etcdmanager.leader.rules.quarantine import STRAGGLER_TIMEOUT, is_raft_leader
from etcdmanager.leader.rules.restore_refusals import (
    DISCARD_NEWER_HINT,
    MAX_ATTEMPTS,
    RETRY_HINT,
    describe_newer_data,
    find_rejection,
    select_restore_members,
)
from etcdmanager.leader.state.view import DataDirState, ObservedPeer, Restoring, Running, find_majority_token

#: Maximum time for which a restore waits for a member that does not respond or stays open to clients. The time that the
#: members spent preparing is added. Preparing itself has no deadline, and fails only if it stalls.
PREPARE_DEADLINE = timedelta(minutes=10)

#: Instructions for including a member with corrupt state in the restore. --gone does not help, because it applies only
#: to machines whose managers do not respond.
_CORRUPT_STATE_HINT = (
    "on a peer with corrupt state, stop the manager and etcd, then either copy the file `state.previous` over `state` "
    "or move `data` and `state*` into another directory, and start the manager again (docs/incidents.md has the "
    "commands)"
)

#: Names of the rules whose actions can fail before the point of no return.
_PRE_COMMIT_RULES = (
    "claim_restore",
    "drop_other_preparations",
    "prepare_restore",
    "fence_old_cluster",
    "pass_point_of_no_return",
)
#: Names of the rules that abort a restore.
_ABORT_RULES = ("abort_hopeless", "abort_different_preparations", "abort_newer_data")


def forget_finished(view: Restoring) -> a.RuleResult:
    """Delete a command that has completed or failed. Such a command is never executed again."""
    return a.ForgetCommand(command=view.command) if view.queued.done else None


def take_over_claim(view: Restoring) -> a.RuleResult:
    """Take over a restore that an earlier leader started.

    If the restore belongs to a leader with a higher epoch, this leader is outdated and must never change it.
    """
    if view.claim is None or view.claim.epoch == view.seen.epoch:
        return None
    if view.claim.epoch > view.seen.epoch:
        return a.Wait(
            code="claimed-by-newer-leader",
            reason=(
                f"a newer leader (epoch {view.claim.epoch}) has taken on the restore, "
                f"but this leader has epoch {view.seen.epoch}"
            ),
        )
    return a.TakeOverClaim(claim=view.claim)


def stop_outdated_go_members(view: Restoring) -> a.RuleResult:
    """Stop upstream-managed etcd members that come back with data that an earlier restore replaced.

    This runs before any other restore step, because these members accept clients and a restore can take minutes. If a
    member cannot be stopped, the restore continues after a few attempts.
    """
    claim = view.claim
    replaced = (
        claim.replaced_tokens
        if claim is not None and claim.is_past_point_of_no_return and _has_served(view, claim)
        else ()
    )
    old = sorted(
        p.id
        for p in view.seen.peers
        if not p.is_ours and (p.holds is DataDirState.REPLACED or p.cluster_token in replaced)
    )
    if not old or view.seen.count_failures("stop_outdated_go_members") >= MAX_ATTEMPTS:
        return None
    return a.StopRemoved(peer=view.seen.pick_round_robin("stop_outdated_go_members", old))


def abandon_superseded(view: Restoring) -> a.RuleResult:
    """Abandon a restore that is stuck after its point of no return, if an operator has superseded it.

    This is the only way to end such a restore. If members are permanently gone or end up with different data, the
    restore would otherwise wait forever and block all later restores.

    The stuck restore is not abandoned if the superseding restore would be rejected. All cluster tokens used so far are
    recorded first, so that a machine that later comes back with old data is recognized.
    """
    claim = view.claim
    successor = next((q for q in view.seen.queue if q.supersedes == view.command.name and not q.done), None)
    if claim is None or not claim.is_past_point_of_no_return or successor is None:
        return None
    if (rejection := find_rejection(Restoring(seen=view.seen, queued=successor))) is not None:
        return rejection
    if unknown := sorted({claim.token, *claim.outdated} - view.seen.incarnations):
        return a.NoteIncarnation(token=unknown[0])
    return a.AbandonRestore(
        claim=claim, command=view.command, successor=successor.command.name, has_served=_has_served(view, claim)
    )


def abort_newer_data(view: Restoring) -> a.RuleResult:
    """Abort the restore if clients have written to the old cluster while the restore was being prepared.

    The restore continues if the operator accepted the loss of newer data.
    """
    claim = view.claim
    newer = describe_newer_data(view) if claim is not None and claim.committing_at is None else ""
    return (
        _build_abort_action(view, claim, "S3-newer-data", newer, hint=DISCARD_NEWER_HINT)
        if claim is not None and newer
        else None
    )


def claim_nothing_with_twins(view: Restoring) -> a.RuleResult:
    """Do not start a restore if a peer ID is duplicated, or if a member's etcd and manager are on different machines.

    The leader could not cut such a member off from clients, so it might keep accepting writes together with other
    members. A restore that has already started continues.
    """
    if view.claim is not None:
        return None
    elsewhere = (
        (
            f"the manager that claims to be {probe.name} has no data, but an etcd with that name responds at "
            f"{probe.answers_at}"
        )
        for probe in view.seen.probes
        if probe.answers_at and any(p.node.name == probe.name and p.is_blank for p in view.seen.peers)
    )
    hint = "stop the manager that has the wrong disk; the restore will then start"
    return wait_for_duplicate_peers(view.seen) or a.summarize_findings(a.Wait, "twins", elsewhere, hint=hint)


def wait_for_restore_peers(view: Restoring) -> a.RuleResult:
    """Wait to start a restore until enough usable peers respond.

    The restore also waits while so many peers are unreachable that they could form a quorum of the old cluster.
    """
    spec = view.command.spec
    if view.claim is not None or spec is None:
        return None
    if unfenceable := sorted(p.id for p in view.seen.peers if p.holds is DataDirState.DAMAGED and p.exposed):
        return a.Wait(
            code="restore-waits-for-peers",
            reason=(
                f"{', '.join(unfenceable)} cannot read its state file, so its running etcd cannot be closed to clients"
            ),
            hint="on that node, copy the file `state.previous` over `state`, or stop that etcd",
        )
    usable = select_restore_members(view.seen.peers, spec.member_count)
    required = spec.member_count
    if any(not p.is_ours for p in view.seen.peers):
        # Upstream managers cannot prepare a restore next to live data. The restore uses only the other peers, and the
        # upstream peers join as learners afterwards.
        required = min(required, max(1, sum(1 for p in view.seen.peers if p.is_ours)))
    if len(usable) < required:
        unreachable = [f"{absent.id} does not respond" for absent in view.seen.absent]
        damaged = [f"{p.id} has corrupt state: {p.problem}" for p in view.seen.peers if p.holds is DataDirState.DAMAGED]
        hints = [_CORRUPT_STATE_HINT] if damaged else []
        if unreachable or not damaged:
            hints.append(
                f"start the peers that do not respond; for machines that are permanently off: {_format_gone_hint(view)}"
            )
        return a.Wait(
            code="restore-waits-for-peers",
            reason=(
                f"{len(usable)} of {spec.member_count} peers are ready; "
                f"{'; '.join((*unreachable, *damaged)) or 'no others are known'}"
            ),
            hint="; ".join(hints),
        )
    absent_count = sum(1 for absent in view.seen.absent if absent.id not in view.queued.gone)
    # Members that are run by upstream managers keep serving the old data until the restored data is in place.
    upstream_count = sum(1 for peer in view.seen.configured_peers if not peer.is_ours)
    # Count conservatively. A member whose etcd is not running may have been removed without knowing it, which would
    # make the old cluster smaller than it appears. Learners do not count toward its quorum either.
    voter_count = sum(
        1
        for peer in view.seen.configured_peers
        if (not peer.is_ours if peer.etcd is None else not peer.etcd.is_learner)
    )
    if absent_count and absent_count + upstream_count >= quorum_size(absent_count + voter_count):
        return a.Wait(
            code="absent-peers-could-serve",
            reason=f"{absent_count} peers do not respond, and together they could still serve the old data",
            hint=f"bring the unreachable peers back; for machines that are permanently off: {_format_gone_hint(view)}",
        )
    return None


def _format_gone_hint(view: Restoring) -> str:
    return f"etcd-manager cancel-restore, then {_format_restore_command(view)} --gone NAME"


def _format_restore_command(view: Restoring) -> str:
    """Return the command line that restores this backup.

    The command uses the backup's name rather than `latest`, because the latest backup may contain the damage that the
    operator is trying to undo.
    """
    return f"etcd-manager restore-backup {view.command.backup}"


def claim_restore(view: Restoring) -> a.RuleResult:
    """Start a queued restore by claiming its command and choosing the members to restore onto.

    Current members are chosen first, and then other peers in order of ID.

    If an upstream manager runs a member of the old cluster, that cluster is backed up before the restore starts. A
    later backup is impossible, because upstream moves replaced data to its own trash directory, from which no backup
    can be taken.
    """
    spec = view.command.spec
    if view.claim is not None or spec is None:
        return None
    members = select_restore_members(view.seen.peers, spec.member_count)
    replaces, failure = identify_replaced_data(view.seen.configured_peers), view.seen.get_failure("claim_restore")
    save_first = (
        rank_backup_sources(view.seen.configured_peers)
        if replaces is None and (failure is None or not failure.damage)
        else ()
    )
    return a.ClaimRestore(
        command=view.command, members=tuple(p.id for p in members), replaces=replaces, save_first=save_first
    )


def abort_hopeless(view: Restoring) -> a.RuleResult:
    """Abort before the point of no return if a step failed permanently or too often, or a member blocks it."""
    claim = view.claim
    if claim is None or claim.committing_at is not None:
        return None
    failed = [t for t in view.seen.troubles if t.rule in _PRE_COMMIT_RULES and (t.permanent or t.count >= MAX_ATTEMPTS)]
    if failed:
        return _build_abort_action(
            view, claim, failed[0].code, failed[0].message, hint="; ".join(filter(None, (failed[0].hint, RETRY_HINT)))
        )
    damaged = [p for p in view.target_peers if p.holds is DataDirState.DAMAGED]
    if damaged:
        return _build_abort_action(view, claim, "S1-damaged-state", f"{damaged[0].id}: {damaged[0].problem}")
    is_blocked = view.missing_members or any(p.quarantined and p.exposed for p in find_old_cluster_peers(view, claim))
    preparing_ms = max((p.prepared.duration_ms for p in view.target_peers if p.prepared is not None), default=0)
    if is_blocked and view.seen.now - claim.claimed_at > PREPARE_DEADLINE + timedelta(milliseconds=preparing_ms):
        return _build_abort_action(
            view,
            claim,
            "restore-took-too-long",
            (
                f"timed out: the members were not ready {PREPARE_DEADLINE} after the restore was started; "
                f"missing members: {', '.join(view.missing_members) or 'none'}"
            ),
        )
    return None


def drop_other_preparations(view: Restoring) -> a.RuleResult:
    """Have members discard data prepared for another restore, which was aborted while they were unreachable."""
    claim = view.claim
    return find_stray_preparation(view.target_peers, expected=claim.token) if claim is not None else None


def prepare_restore(view: Restoring) -> a.RuleResult:
    """Have every member download and unpack the backup, unless it has already done so.

    This also covers a member that lost its unpacked data after the point of no return, once the other members have been
    told to switch to the restored data. If one member fails to prepare and another fails to switch, the two steps are
    retried alternately, because the quorum may depend on either member.
    """
    claim = view.claim
    if claim is None or _can_skip_stragglers(view, claim):
        return None
    swaps_first = view.seen.count_failures("commit_restore") <= view.seen.count_failures("prepare_restore")
    if claim.committing_at is not None and _find_peers_to_switch(view, claim) and swaps_first:
        return None
    unprepared = tuple(p.id for p in view.target_peers if not _has_restored_data(p, claim))
    if not unprepared:
        return None
    return a.PrepareRestore(claim=claim, peers=unprepared)


def abort_different_preparations(view: Restoring) -> a.RuleResult:
    """Abort if the members produced different data from the same backup.

    The same bytes went through the same tool, so one of the machines is faulty.
    """
    claim = view.claim
    if claim is None or claim.committing_at is not None:
        return None
    prepared = {
        p.id: p.prepared for p in view.target_peers if p.prepared is not None and p.prepared_token == claim.token
    }
    # Compare only hashes from the same version of etcd's restore tool, because versions write different metadata.
    hashes: dict[str, set[int]] = {}
    for preparation in prepared.values():
        if preparation.hash:
            hashes.setdefault(preparation.tool, set()).add(preparation.hash)
    if len({(p.revision, p.keys, p.leases) for p in prepared.values()}) <= 1 and all(
        len(tool_hashes) == 1 for tool_hashes in hashes.values()
    ):
        return None
    details = ", ".join(
        f"{peer} {p.hash:08x} at revision {p.revision} by {p.tool}" for peer, p in sorted(prepared.items())
    )
    hint = (
        "install one etcd version on all members"
        if len({p.tool for p in prepared.values()}) > 1
        else "check the disk of the member whose result differs"
    )
    return _build_abort_action(
        view,
        claim,
        "prepared-data-differs",
        f"the members produced different data from the same backup: {details}",
        hint=hint,
    )


def wait_for_missing_members(view: Restoring) -> a.RuleResult:
    """Wait until all members respond before preparing the restore.

    Each member needs the URLs of all the others, and the leader could not cut an unreachable member off from clients.
    """
    claim = view.claim
    if claim is None or claim.committing_at is not None or not view.missing_members:
        return None
    return a.Wait(
        code="restore-waits-for-peers",
        reason=f"peers not responding: {', '.join(view.missing_members)}",
        hint="start the managers of those peers; the old cluster keeps serving",
    )


def note_replaced(view: Restoring) -> a.RuleResult:
    """Update the record of which member has the newest copy of the data that the restore will replace.

    This runs while the old cluster is still up. That member may have changed since the restore started, because
    preparing takes minutes and keeps the disks busy.
    """
    claim = view.claim
    if claim is None or claim.replaces is None or claim.committing_at is not None:
        return None
    old = find_old_cluster_peers(view, claim)
    current = identify_replaced_data(old)
    if current is None or current.member == claim.replaces.member or any(p.quarantined for p in old):
        return None
    return a.NoteReplaced(claim=claim, replaces=current)


def fence_old_cluster(view: Restoring) -> a.RuleResult:
    """Cut all members of the old cluster off from clients, once the restored data is ready on every member.

    A member of the old cluster that comes back while the others are switching to the restored data is cut off too,
    because it could form a quorum with the members that have not switched yet.
    """
    claim = view.claim
    if claim is None:
        return None
    old = find_old_cluster_peers(view, claim)
    if claim.committing_at is not None:
        late = tuple(p.id for p in old if p.is_ours and p.id not in claim.members and not p.quarantined)
        should_skip = view.seen.get_failure("fence_old_cluster") is not None and _can_skip_stragglers(view, claim)
        return a.Fence(claim=claim, peers=late) if late and not should_skip else None
    open_to_clients = tuple(p.id for p in old if not p.quarantined)
    if open_to_clients:
        return a.Fence(claim=claim, peers=open_to_clients)
    exposed = [p.id for p in old if p.exposed]
    if exposed:
        return a.Wait(
            code="fencing",
            reason=f"etcd on {', '.join(exposed)} is still open to clients; its manager is restarting it",
        )
    return None


def pass_point_of_no_return(view: Restoring) -> a.RuleResult:
    """Authorize the switch to the restored data. Every step that could be tried in advance has succeeded."""
    if view.claim is None or view.claim.committing_at is not None:
        return None
    return a.PassPointOfNoReturn(claim=view.claim)


def commit_restore(view: Restoring) -> a.RuleResult:
    """Switch to the restored data on every member that has prepared it."""
    claim = view.claim
    if claim is None or _can_skip_stragglers(view, claim):
        return None
    waiting = _find_peers_to_switch(view, claim)
    return a.CommitRestore(claim=claim, peers=waiting) if waiting else None


def stop_go_members(view: Restoring) -> a.RuleResult:
    """Stop the old cluster's upstream-managed etcd members once the restored data is in place.

    They later rejoin the restored cluster as learners.
    """
    claim = view.claim
    if claim is None or claim.committing_at is None:
        return None
    old = sorted(p.id for p in view.seen.configured_peers if not p.is_ours and p.cluster_token != claim.token)
    return a.StopRemoved(peer=old[0]) if old else None


def verify_restored(view: Restoring) -> a.RuleResult:
    """Compare the restored members' hashes once they are serving, waiting a limited time for slow members.

    Even after a successful comparison, the restore finishes only while a quorum is serving the restored data. Members
    that have lost their disks since the comparison must prepare the data and switch to it again.
    """
    claim = view.claim
    if claim is None or claim.committing_at is None:
        return None
    serving = _find_serving_restored_peers(view, claim)
    waits_for_all = claim.verified_at is None and view.seen.now - claim.committing_at <= STRAGGLER_TIMEOUT
    required = len(claim.members) if waits_for_all else quorum_size(len(claim.members))
    if len(serving) < required:
        not_serving = sorted(set(claim.members) - {p.id for p in serving})
        unreachable = [absent.id for absent in view.seen.absent if absent.id in not_serving]
        reasons = "; ".join(
            (
                *(f"{p.id}: {p.problem}" for p in view.target_peers if p.problem),
                *(f"{name} does not respond" for name in unreachable),
            )
        )
        start = f"start {', '.join(unreachable)}: the restore then completes automatically" if unreachable else ""
        return a.Wait(
            code="restored-members-starting",
            reason=(
                "restored members that are not serving yet: "
                f"{', '.join(not_serving)}{' (' + reasons + ')' if reasons else ''}"
            ),
            hint=start
            if waits_for_all
            else (
                "start those members; for machines that are permanently off: "
                f"{_format_restore_command(view)} --supersede --gone NAME"
            ),
        )
    if claim.verified_at is not None:
        return None
    peers, failing = tuple(p.id for p in serving), view.seen.get_failure("verify_restored")
    if (
        failing is not None
        and not failing.damage
        and not waits_for_all
        and len(peers) > quorum_size(len(claim.members))
    ):
        # One of the serving members may be causing the comparison to fail, so each retry leaves out a different member.
        # This is safe because all members prepared identical data.
        skipped = view.seen.pick_round_robin("verify_restored", peers)
        peers = tuple(peer for peer in peers if peer != skipped)
    return a.VerifyRestored(claim=claim, peers=peers)


def fence_differing(view: Restoring) -> a.RuleResult:
    """Cut the restored members off from clients if their keys differ. An operator must then intervene."""
    claim, failure = view.claim, view.seen.get_failure("verify_restored")
    if claim is None or claim.verified_at is not None or failure is None or not failure.damage:
        return None
    open_to_clients = tuple(
        p.id for p in view.target_peers if _has_switched_to_restored_data(p, claim) and not p.quarantined
    )
    return a.Fence(claim=claim, peers=open_to_clients) if open_to_clients else None


def finish_restore(view: Restoring) -> a.RuleResult:
    """Record that the restore has completed, and request the pre-restore backup."""
    return a.FinishRestore(claim=view.claim, command=view.command) if view.claim is not None else None


def drop_preparations(view: Running) -> a.RuleResult:
    """Have the peers of a running cluster discard prepared data that no restore is going to use.

    Such data remains if a peer was unreachable when a restore was aborted, if an operator deleted the restore command,
    or if the peer has since joined as a new member. A peer refuses to prepare another restore until the data is
    discarded.
    """
    choose = partial(view.seen.pick_round_robin, "drop_preparations")
    running, others = (
        tuple(p for p in view.seen.peers if (p.cluster_token == view.token) is is_in) for is_in in (True, False)
    )
    return find_stray_preparation(running, choose=choose) or find_stray_preparation(
        others, expected=view.token, choose=choose
    )


def find_stray_preparation(
    peers: tuple[ObservedPeer, ...], *, expected: str = "", choose: Callable[[Sequence[str]], str] = min
) -> a.DropPreparation | None:
    """Return an action that discards leftover data from another restore, or None if no peer has such data.

    `expected` is the cluster token of the current restore, whose data is kept.
    """
    stray = {p.id: p.prepared_token for p in peers if p.prepared_token not in {"", expected}}
    if not stray:
        return None
    peer = choose(sorted(stray))
    return a.DropPreparation(peer=peer, token=stray[peer])


def identify_replaced_data(configured: tuple[ObservedPeer, ...]) -> ReplacedData | None:
    """Identify the cluster that a restore will replace, and the member with its newest data.

    Return None if no peer runs a cluster, or if an upstream manager runs one of its members. The raft leader is
    preferred because it has every write that it acknowledged, whereas a follower may learn of the last writes too late.
    """
    token = find_majority_token(configured) if configured else ""
    old = [p for p in configured if p.cluster_token == token]
    if not old or not all(p.is_ours for p in old):
        return None
    furthest, *others = sorted(
        old, key=lambda p: (is_raft_leader(p), p.etcd.raft_index if p.etcd else 0, p.id), reverse=True
    )
    return ReplacedData(
        token=token, member=furthest.id, etcd_version=furthest.etcd_version, others=tuple(p.id for p in others)
    )


def find_old_cluster_peers(view: Restoring, claim: RestoreClaim) -> tuple[ObservedPeer, ...]:
    """Return the peers that belong to the old cluster, which the restore replaces."""
    old = tuple(p for p in view.seen.configured_peers if p.cluster_token != claim.token)
    token = find_majority_token(old) if old else ""
    return tuple(p for p in old if p.cluster_token == token)


def _has_switched_to_restored_data(peer: ObservedPeer, claim: RestoreClaim) -> bool:
    """Return True if the peer's live data is the restored data."""
    return peer.holds is DataDirState.CLUSTER and peer.cluster_token == claim.token


def _has_restored_data(peer: ObservedPeer, claim: RestoreClaim) -> bool:
    """Return True if the peer has the restored data, whether or not it has switched to that data yet."""
    return claim.token in {peer.prepared_token, peer.swapping_in} or _has_switched_to_restored_data(peer, claim)


def _find_serving_restored_peers(view: Restoring, claim: RestoreClaim) -> tuple[ObservedPeer, ...]:
    """Return the members that are serving the restored data."""
    return tuple(p for p in view.target_peers if p.is_serving and _has_switched_to_restored_data(p, claim))


def _has_served(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if the restored cluster is known to have had quorum."""
    return claim.verified_at is not None or bool(_find_serving_restored_peers(view, claim))


def _find_peers_to_switch(view: Restoring, claim: RestoreClaim) -> tuple[str, ...]:
    """Return the members that have prepared the restored data but have not switched to it yet."""
    return tuple(
        p.id
        for p in view.target_peers
        if p.prepared_token == claim.token and not _has_switched_to_restored_data(p, claim)
    )


def _can_skip_stragglers(view: Restoring, claim: RestoreClaim) -> bool:
    """Return True if the restore should continue without the members that have not switched to the restored data.

    That is the case one minute after the point of no return, provided that a quorum is serving the restored data. The
    remaining members, reachable or not, switch later or are replaced.
    """
    if claim.committing_at is None or view.seen.now - claim.committing_at <= STRAGGLER_TIMEOUT:
        return False
    return len(_find_serving_restored_peers(view, claim)) >= quorum_size(len(claim.members))


def _build_abort_action(
    view: Restoring, claim: RestoreClaim, code: str, reason: str, *, hint: str = RETRY_HINT
) -> a.AbortRestore:
    """Build the action that aborts this restore, discards the unpacked data and reopens the members to clients.

    If the abort keeps failing, the action only marks the restore as failed, because an unfinished restore blocks
    everything else. The rules for a running cluster then do the cleanup.
    """
    keeps_failing = any(t.rule in _ABORT_RULES and t.count >= MAX_ATTEMPTS for t in view.seen.troubles)
    return a.AbortRestore(
        claim=claim,
        command=view.command,
        peers=() if keeps_failing else tuple(p.id for p in view.target_peers if p.prepared_token),
        fenced=() if keeps_failing else tuple(p.id for p in find_old_cluster_peers(view, claim) if p.quarantined),
        code=code,
        reason=reason,
        hint=hint,
    )
