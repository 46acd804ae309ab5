"""In-memory state that the leader keeps between reconcile passes.

The state is discarded at every election, so it must not hold anything that the next leader needs. Everything that must
survive is in the control store, in etcd or on the members' disks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from agents.errors import AccessError, AgentError, NotFoundError, RefusedError, SpecError, VerificationError
from etcdmanager.daemon.election.lock_record import LockRecord
from etcdmanager.daemon.leader.actions import Action, ClaimRestore, Defragment
from etcdmanager.daemon.leader.state.health import compute_inherited_downtime
from etcdmanager.daemon.leader.state.histories import OutvotedPeers
from etcdmanager.daemon.leader.state.maintenance import MAX_DEFRAGMENT_BACKOFF, MaintenanceState, shift_time
from etcdmanager.daemon.leader.state.running_backup import RunningBackup
from etcdmanager.daemon.leader.state.view import AbsentPeer, ClusterView, ObservedBackup, RepeatedFailure
from etcdmanager.stored.control.member_health import UnhealthyMembers
from etcdmanager.stored.control.restore_records import KeepProgress

#: Errors for which a retry with the same input fails in the same way.
_PERMANENT_ERRORS = (SpecError, RefusedError, NotFoundError, VerificationError, AccessError)

#: Maximum age of the cached backup listing. The leader's own backups and deletions invalidate the cache immediately.
BACKUP_LISTING_TTL = timedelta(minutes=1)
#: The same limit for a view that no action is based on. It is longer than the default backup interval, so an idle
#: leader normally lists the backups only before and after it takes one.
_IDLE_BACKUP_LISTING_TTL = timedelta(minutes=20)

#: Maximum time for a new backup to appear in a store listing. Most stores list it immediately, and reachable Swift
#: replicas do so within seconds.
MAX_LISTING_DELAY = timedelta(minutes=1)

#: If observations fail for longer than this, the leader restarts its count of member downtime. A machine can reboot in
#: that time, so a member may have recovered and failed again unobserved. With a much shorter value, a store that fails
#: often would keep a dead member from being replaced.
MAX_OBSERVATION_GAP = timedelta(seconds=30)


def clear_failures_after_success(
    troubles: Mapping[str, RepeatedFailure], rule: str, action: Action
) -> dict[str, RepeatedFailure]:
    """Return the recorded failures, by rule, that remain after a rule's action has succeeded. No I/O.

    A success clears only a failure of the same action type, because one rule can return several types. For example, a
    successful backup or hash comparison before an upgrade does not show that a member now accepts the new version.

    Starting a restore clears all failures. Otherwise a failure of the previous restore, perhaps due to a corrupt
    backup, could cause the new restore to be aborted or to start without a backup of the old cluster.
    """
    if isinstance(action, ClaimRestore):
        return {}
    return {
        name: failure
        for name, failure in troubles.items()
        if name != rule or failure.action not in {None, type(action)}
    }


@dataclass(slots=True, kw_only=True)
class LeaderMemory:
    """The mutable state of one leadership term, owned by the leader loop."""

    troubles: dict[str, RepeatedFailure] = field(default_factory=dict)
    #: Time at which each member stopped serving, by etcd member ID.
    unhealthy: dict[int, datetime] = field(default_factory=dict)
    #: The last time at which each member's etcd responded to a direct probe although its manager did not report it as
    #: serving, by etcd member ID. The two can disagree if a duplicate manager on another machine uses the member's
    #: name.
    answered_itself: dict[int, datetime] = field(default_factory=dict)
    #: IDs of the members that responded to a direct probe in the last observation.
    answering: frozenset[int] = frozenset()
    #: Downtime of each member under previous leaders, by etcd member ID. It is None until it has been read from the
    #: store, and is emptied once it has been added to this leader's own downtime count.
    watched: Mapping[int, timedelta] | None = None
    #: Time of the first failed observation since member health was last known, or None if no observation has failed
    #: since then.
    blind_since: datetime | None = None
    #: The record of unhealthy members that is currently in the control store.
    kept: UnhealthyMembers | None = None
    #: The lock record from before this leadership started.
    former: LockRecord | None = None
    absent: dict[str, AbsentPeer] = field(default_factory=dict)
    #: The peers whose data recently differed from that of a larger side.
    outvoted: OutvotedPeers = field(default_factory=dict)
    #: Sum of all jumps of the system clock during this leadership. Timestamps that were recorded before a jump must be
    #: adjusted by this amount.
    clock_set_by: timedelta = timedelta()
    #: Local time of each backup taken by this leader, by backup name. Backups that are no longer in the store are
    #: removed.
    taken: dict[str, datetime] = field(default_factory=dict)
    #: True while a backup is running.
    is_backing_up: bool = False
    #: The progress of that backup, or None if it has just started or reports no progress.
    running_backup: RunningBackup | None = None
    #: IDs of the requests that this leader has responded to, and names of the restore commands that it saw finish. The
    #: store may list them for a little longer, or forever if it does not allow deletion.
    answered: set[str] = field(default_factory=set)
    #: True if the last reconcile pass found nothing to do, and the loop has not been woken since.
    is_idle: bool = False
    #: True if the last view may contain outdated contents of the store. The leader must not act on such a view.
    is_view_cached: bool = False
    backups: tuple[ObservedBackup, ...] = ()
    #: Completion time of the newest backup, by the store's clock.
    stored_at: datetime | None = None
    backups_seen: datetime | None = None
    #: The result of the last search for expired backups. It is valid until the next search is due.
    expired: tuple[str, ...] = ()
    #: The time of the next search, or None if it is due now.
    search_at: datetime | None = None
    #: The backups that queued restores need. A deletion that is already running skips them.
    backups_in_use: frozenset[str] = frozenset()
    #: The local time at which each restore passed its point of no return, by cluster token.
    held_since: dict[str, datetime] = field(default_factory=dict)
    #: The state of this leader's attempts to keep objects, by cluster token. It takes precedence over the claim, which
    #: shows a crash if the store has failed since an attempt began.
    keep_progress: dict[str, KeepProgress] = field(default_factory=dict)
    #: Pairs of a restore's cluster token and a member that was asked to defragment for it. A slow defragmentation makes
    #: the verification fail, and its repetition must not start another one.
    shrunk: set[tuple[str, str]] = field(default_factory=set)
    #: State used by the version change and maintenance rules.
    maintenance: MaintenanceState = field(default_factory=MaintenanceState)

    def apply_clock_step(self, by: timedelta) -> None:
        """Shift all remembered times after a jump of the system clock, so that elapsed times stay correct."""
        self.clock_set_by += by
        self.troubles = {rule: replace(t, since=t.since + by, last=t.last + by) for rule, t in self.troubles.items()}
        self.unhealthy = {member: since + by for member, since in self.unhealthy.items()}
        self.answered_itself = {member: at + by for member, at in self.answered_itself.items()}
        self.absent = {peer: replace(absent, since=absent.since + by) for peer, absent in self.absent.items()}
        self.outvoted = {key: replace(record, at=record.at + by) for key, record in self.outvoted.items()}
        self.taken = {name: at + by for name, at in self.taken.items()}
        self.held_since = {token: at + by for token, at in self.held_since.items()}
        self.blind_since = shift_time(self.blind_since, by)
        self.is_idle = False
        self.search_at = None
        self.invalidate_backup_listing()
        self.maintenance = self.maintenance.shift_times(by)

    def record_failure(
        self, rule: str, error: AgentError, now: datetime, action: Action | None = None
    ) -> RepeatedFailure:
        """Record that a rule's action failed, and return the rule's updated failure record."""
        before = self.troubles.get(rule)
        failure = RepeatedFailure(
            rule=rule,
            code=error.code,
            message=str(error),
            permanent=isinstance(error, _PERMANENT_ERRORS),
            damage=isinstance(error, VerificationError),
            since=before.since if before else now,
            last=now,
            count=(before.count if before else 0) + 1,
            hint=error.hint,
            action=type(action) if action is not None else None,
        )
        self.troubles[rule] = failure
        return failure

    def record_success(self, rule: str, action: Action) -> None:
        """Clear the failure record of a rule whose action succeeded."""
        self.troubles = clear_failures_after_success(self.troubles, rule, action)

    def expire_stale_failures(self, rule: str, now: datetime) -> None:
        """Drop the failures of other rules that have not recurred for five minutes and are presumed resolved.

        A failed defragmentation is kept for longer than its backoff.
        """
        for name, failure in list(self.troubles.items()):
            lifetime = 2 * MAX_DEFRAGMENT_BACKOFF if failure.action is Defragment else timedelta(minutes=5)
            if name != rule and now - failure.last > lifetime:
                del self.troubles[name]

    def record_failed_observation(self, now: datetime) -> None:
        """Record that the cluster could not be observed."""
        self.blind_since = self.blind_since or now

    def record_member_health(self, serving: Iterable[int], listed: Iterable[int], now: datetime) -> None:
        """Update the time since which each listed member has not been serving.

        The first observation includes the downtime that previous leaders recorded. After a long series of failed
        observations, downtime is counted from zero again.
        """
        watched = self.watched or {}
        self.watched = {}
        if self.blind_since is not None and now - self.blind_since > MAX_OBSERVATION_GAP:
            watched = {}
            self.unhealthy = {}
        self.blind_since = None
        self.unhealthy = {
            i: self.unhealthy.get(i, now - watched.get(i, timedelta())) for i in set(listed) - set(serving)
        }

    def record_probe_responses(self, answering: Iterable[int], now: datetime) -> None:
        """Record which members responded to a direct probe in this observation.

        A member that responded in the previous observation is assumed to have been up until now, because nothing showed
        it to be down in between.
        """
        responding = frozenset(answering)
        self.answered_itself.update(dict.fromkeys(responding | self.answering, now))
        self.answering = responding

    def get_unresponsive_since(self) -> dict[int, datetime]:
        """Return the time since which each unhealthy member has neither served nor responded to a direct probe."""
        return {member: max(since, self.answered_itself.get(member, since)) for member, since in self.unhealthy.items()}

    def get_currently_unresponsive(self) -> dict[int, datetime]:
        """Return the time since which each member has been unresponsive, for the next leader to continue from.

        Members that responded to the latest probe are omitted, because a member that is still running elsewhere must
        not accumulate downtime.
        """
        return {
            member: since for member, since in self.get_unresponsive_since().items() if member not in self.answering
        }

    def inherit_health_record(self, kept: UnhealthyMembers | None) -> None:
        """Load the member downtime that previous leaders observed, so that the count continues from there."""
        self.kept = kept
        self.watched = compute_inherited_downtime(kept, self.former)

    def record_peer_absent(self, peer_id: str, reason: str, now: datetime) -> AbsentPeer:
        """Record that a peer does not respond, keeping the time of the first failure and the latest reason."""
        before = self.absent.get(peer_id)
        self.absent[peer_id] = AbsentPeer(id=peer_id, since=before.since if before else now, reason=reason)
        return self.absent[peer_id]

    def record_peer_present(self, peer_id: str) -> None:
        """Clear the absence record of a peer that responds again."""
        self.absent.pop(peer_id, None)

    def measure_hold(self, view: ClusterView, me: str) -> timedelta:
        """Return the time since the running restore passed its point of no return, or zero if it has not.

        A new leader continues the count. Another machine's clock may lag, so the count then starts no earlier than the
        restart of the local member `me` on the quarantine port. Without a local etcd, the count starts again.
        """
        claim = next((queued.claim for queued in view.queue if queued.claim and not queued.done), None)
        if claim is None or claim.committing_at is None:
            return timedelta()
        fenced_at = next((peer.started_at for peer in view.peers if peer.id == me and peer.started_at), view.now)
        since = claim.committing_at if claim.holder == me else max(claim.committing_at, fenced_at)
        return view.now - self.held_since.setdefault(claim.token, min(view.now, since))

    def record_backup(self, name: str, now: datetime) -> None:
        """Record the local time of a backup, regardless of the time in its name, and invalidate the cached listing."""
        self.taken[name] = now
        self.invalidate_backup_listing()

    def forget_unlisted_backups(self, names: Collection[str], now: datetime) -> None:
        """Forget the backups that are missing from the store listing, except those too recent to be listed yet."""
        self.taken = {name: at for name, at in self.taken.items() if name in names or now - at < MAX_LISTING_DELAY}

    def is_search_due(self, now: datetime) -> bool:
        """Return True if `expired` is outdated."""
        return self.search_at is None or now >= self.search_at

    def invalidate_backup_listing(self) -> None:
        """Make the next observation list the backups again."""
        self.backups_seen = None

    def is_backup_listing_fresh(self, now: datetime) -> bool:
        """Return True if the cached backup listing is recent and lacks no backup that should be listed by now."""
        listed = {backup.name for backup in self.backups}
        is_overdue = any(name not in listed and now - at >= MAX_LISTING_DELAY for name, at in self.taken.items())
        lifetime = _IDLE_BACKUP_LISTING_TTL if self.is_view_cached else BACKUP_LISTING_TTL
        return self.backups_seen is not None and now - self.backups_seen < lifetime and not is_overdue
