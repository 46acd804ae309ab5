"""Backups of a running cluster: on time, on request, after a restore; from whom; and no more of them than wanted."""

from __future__ import annotations

from datetime import datetime, timedelta

from etcdmanager.control.backup_request import PRE_RESTORE, BackupRequest
from etcdmanager.control.replaced_data import ReplacedData
from etcdmanager.leader.actions import Answer, DeleteBackups, RefuseBackup, Remark, TakeBackup
from etcdmanager.leader.backup_figures import BackupFigures
from etcdmanager.leader.rules.quarantine import is_raft_leader
from etcdmanager.leader.view import Peer, Running
from etcdmanager.member.trash import bare_token

#: The deltas ask for a full backup of the new cluster within seconds of a restore; where there are none, it is thought of here.
AFTER_RESTORE = timedelta(seconds=30)
#: Each attempt copies a whole database on a member that serves. With the pauses between them, these outlast a store that is away for a
#: minute; after that the trash keeps the data, and an operator has `etcd-manager trash`.
REPLACED_ATTEMPTS = 6
#: Each costs some requests to the store, and nothing else is done meanwhile. A shorter retention may end thousands at once.
DELETED_AT_ONCE = 50


def report_backups_from_the_future(view: Running) -> Answer:
    """Tell of backups that a wrong clock named lately."""
    wrong = view.seen.from_the_future
    if not wrong:
        return None
    return Remark(
        code="backup-from-the-future",
        reason=f"{len(wrong)} backups have names from the future, the last {wrong[-1].name}: some machine's clock is, or was, wrong",
        hint="look at the clocks; latest is the newest data all the same",
    )


def backup_on_request(view: Running) -> Answer:
    """Answer all waiting requests with one backup; those for a certain member, and for replaced data, are other rules'."""
    requests = tuple(r for r in view.seen.requests if not r.member and r.replaced is None)
    if not requests or not view.etcd_has_quorum:
        return None
    label = next((r.label for r in requests if r.label), "")
    return TakeBackup(peers=healthy_sources(view), why=label or "request", requests=requests)


def back_up_replaced_data(view: Running) -> Answer:
    """Make a backup of what a restore replaced, by which it can be undone; whoever had most of it is asked first.

    The restored cluster serves meanwhile. Until then, and where it fails, the trash has it: `etcd-manager trash`.
    """
    answers = [_backup_of_replaced(view, r, r.replaced) for r in view.seen.requests if r.replaced is not None]
    return next((answer for answer in answers if not isinstance(answer, Remark)), next(iter(answers), None))


def _backup_of_replaced(view: Running, request: BackupRequest, replaced: ReplacedData) -> TakeBackup | RefuseBackup | Remark:
    """Return who is asked for it: those who ran it to its end. Who left before then has less, which will do only where no other has any."""
    trouble = view.seen.trouble("back_up_replaced_data")
    if trouble is not None and (trouble.permanent or trouble.count >= REPLACED_ATTEMPTS):
        return RefuseBackup(request=request, code=trouble.code, reason=trouble.message)
    ran_it = (replaced.member, *replaced.others)
    keepers = sorted(p.id for p in view.seen.peers if keeps(p, replaced.token))
    whole = tuple(peer for peer in ran_it if peer in keepers)
    away = [absent.id for absent in view.seen.absent if absent.id in ran_it or not keepers]
    if away and not whole:
        return Remark(
            code="replaced-data-away",
            reason=f"what the last restore replaced may lie at {', '.join(away)}; its backup waits for them",
            hint="start them; or see what other nodes keep of it: etcd-manager trash",
        )
    if keepers:
        is_last = view.seen.failures("back_up_replaced_data") == REPLACED_ATTEMPTS - 1
        return TakeBackup(peers=whole or tuple(keepers), why=PRE_RESTORE, requests=(request,), is_last_attempt=is_last)
    return RefuseBackup(request=request, code="replaced-data-gone", reason=f"no member keeps data of cluster {replaced.token} any more")


def keeps(peer: Peer, token: str) -> bool:
    """Return whether a peer of ours has data of that incarnation in its trash."""
    return peer.is_ours and any(token in {name, bare_token(name)} for name in peer.trash)


def backup_of_member(view: Running) -> Answer:
    """Back a certain member up, quorum or not: what it has may be all that is left (recover-from-member).

    Who does not answer, or whose etcd is about to start, is waited for; who is no member is not. Without a quorum no etcd ever ends its
    start: then it is the member's data directory that is backed up, after all that can be had from etcds.
    """
    from_disk = None
    for request in view.seen.requests:
        if not request.member:
            continue
        peer = view.seen.peer(request.member)
        if peer is None and view.seen.absence(request.member) is not None:
            continue
        if peer is None or peer not in view.peers:
            reason = f"{request.member} is no member of this cluster, and there is nothing of it to back up"
            return RefuseBackup(request=request, code="member-does-not-serve", reason=reason)
        backup = TakeBackup(peers=(peer.id,), why=request.label or "request", requests=(request,))
        if peer.etcd is not None:
            return backup
        if peer.is_ours and not view.etcd_has_quorum:
            from_disk = from_disk or backup
    return from_disk


def backup_after_restore(view: Running) -> Answer:
    """Back up a restored cluster that has no backup of its own yet: until it has, what is written now is in none.

    Which backups are its own they say themselves, by etcd's id of the cluster, which a restore changes: one of a life before may come into
    the store much later, out of a spool. Clocks decide only where a backup says nothing (Go's), and how long the deltas are waited for.
    Where no receipt says that there was a restore, somebody may have deleted its command before it was written.
    """
    restored = view.seen.restored_at
    is_new = restored is not None and view.seen.now - restored < AFTER_RESTORE
    if is_new or not view.etcd_has_quorum or _has_own_backup(view, restored):
        return None
    return TakeBackup(peers=healthy_sources(view), why="post-restore")


def _has_own_backup(view: Running, restored: datetime | None) -> bool:
    backups, stored = view.seen.maintenance.backups, view.seen.stored_at
    if any(is_of_this_life(view, found) for found in (backups.newest, backups.verified)):
        return True
    silent = backups.newest is None or not backups.newest.cluster_id
    return silent and (restored is None or (stored is not None and stored >= restored))


def is_of_this_life(view: Running, backup: BackupFigures | None) -> bool:
    """Return whether a backup is one of the cluster that lives, and not of what it was before a restore."""
    return backup is not None and backup.cluster_id in {p.etcd.cluster_id for p in view.healthy if p.etcd is not None}


def periodic_backup(view: Running) -> Answer:
    """Back up when the newest backup in the store is older than the interval.

    The store is the memory: a new leader does not back up at once, as that of kops' etcd-manager does, and
    nothing shifts the schedule.
    """
    if not view.etcd_has_quorum:
        return None
    newest = view.seen.backed_up_at
    if newest is not None and view.seen.now - newest < view.seen.policy.interval:
        return None
    return TakeBackup(peers=healthy_sources(view), why="schedule")


def delete_expired_backups(view: Running) -> Answer:
    """Delete what retention no longer asks for, at most once per cleanup interval, and only while the cluster is well.

    Without quorum no new backup can be taken, so none is deleted either.
    """
    last = view.seen.last_cleanup
    if not view.seen.expired_backups or not view.has_quorum:
        return None
    if last is not None and view.seen.now - last < view.seen.policy.cleanup_interval:
        return None
    return DeleteBackups(names=view.seen.expired_backups[:DELETED_AT_ONCE])


def healthy_sources(view: Running) -> tuple[str, ...]:
    """Return the members to take a backup from, the best first. One whose keys differ from the others' is left out, unless all were."""
    found = view.seen.maintenance.hashes
    odd = found.odd if found is not None else ()
    return backup_sources(tuple(p for p in view.healthy if p.id not in odd) or view.healthy)


def backup_sources(peers: tuple[Peer, ...]) -> tuple[str, ...]:
    """Return who can be asked for a backup, in order: ours before Go's, raft followers before the leader, the furthest ahead first."""
    serving = [p for p in peers if p.serves]
    ordered = sorted(serving, key=lambda p: (not p.is_ours, is_raft_leader(p), -(p.etcd.raft_index if p.etcd else 0), p.id))
    return tuple(p.id for p in ordered)
