"""What a leader remembers between rounds, and nothing that a successor would need: it is forgotten at every election.

Everything that must survive is in the control store, in etcd or on the members' disks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from agents.errors import AccessError, AgentError, NotFoundError, RefusedError, SpecError, VerificationError
from etcdmanager.control.unhealthy import UnhealthyMembers
from etcdmanager.leader.actions import Action, ClaimRestore
from etcdmanager.leader.health import since_when, watched_for
from etcdmanager.leader.maintenance import Maintenance, moved
from etcdmanager.leader.view import Absent, Backup, Trouble
from etcdmanager.leadership.claim import LockRecord

#: For these a second attempt with the same input gives the same answer.
_PERMANENT = (SpecError, RefusedError, NotFoundError, VerificationError, AccessError)

#: How old the leader's picture of the backup store may be; its own backups and deletions refresh it at once.
BACKUPS_FRESH = timedelta(minutes=1)

#: How long a store may take to list a backup. Most do it at once; replicas of Swift that answer do it within seconds.
LISTED_WITHIN = timedelta(minutes=1)

#: Where all looks failed for longer, a member may have served meanwhile, and be away anew: a machine is back from a reboot in that time.
#: Much shorter, and a store that often fails would keep a dead member listed.
UNSEEN_FOR = timedelta(seconds=30)


def troubles_after(troubles: Mapping[str, Trouble], rule: str, action: Action) -> dict[str, Trouble]:
    """Return the troubles, by rule, that are left once a rule's action worked. Pure.

    A rule may do several things: that a backup or a comparison before it works does not mean that a member now takes the new version.
    None is left once a restore is claimed: what failed for the last one, of a damaged backup perhaps, must not have this one given up, nor
    begun without its backup of the old cluster.
    """
    if isinstance(action, ClaimRestore):
        return {}
    return {name: trouble for name, trouble in troubles.items() if name != rule or trouble.action not in {None, type(action)}}


@dataclass(slots=True, kw_only=True)
class Memory:
    """The mutable part of a leadership; owned by the leader's loop."""

    troubles: dict[str, Trouble] = field(default_factory=dict)
    #: etcd member id -> since when it does not serve.
    unhealthy: dict[int, datetime] = field(default_factory=dict)
    #: etcd member id -> until when it answered itself, though its manager does not show it serving: another one may have its name.
    answered_itself: dict[int, datetime] = field(default_factory=dict)
    #: Those that did so at the last look.
    answering: frozenset[int] = frozenset()
    #: For how long members did not serve under the leaders before, until it is counted once; None: not read yet.
    watched: Mapping[int, timedelta] | None = None
    #: Since when no look told who serves, because one failed; None where none has since.
    blind_since: datetime | None = None
    #: What the store says of members that do not serve.
    kept: UnhealthyMembers | None = None
    #: The lock as it was before this leadership.
    former: LockRecord | None = None
    absent: dict[str, Absent] = field(default_factory=dict)
    #: By how much our clock was set in this leadership, all in all: what was read from it before is to be moved by that.
    clock_set_by: timedelta = timedelta()
    #: When this leadership took backups, by our clock, by their names; without those that the store has no more.
    taken: dict[str, datetime] = field(default_factory=dict)
    #: Whether one is being taken.
    is_backing_up: bool = False
    #: The requests that this leadership answered, by their ids, and the restores that it saw ended, by their commands'. A store may list
    #: them for a moment longer, or for ever where nothing may be deleted.
    answered: set[str] = field(default_factory=set)
    last_cleanup: datetime | None = None
    backups: tuple[Backup, ...] = ()
    #: When the newest backup was completed, by the store's clock.
    stored_at: datetime | None = None
    expired: tuple[str, ...] = ()
    backups_seen: datetime | None = None
    #: What version changes and maintenance go by.
    maintenance: Maintenance = field(default_factory=Maintenance)

    def clock_was_set(self, by: timedelta) -> None:
        """Move all remembered times along with our clock, so that what is counted from them is neither longer nor shorter for it."""
        self.clock_set_by += by
        self.troubles = {rule: replace(t, since=t.since + by, last=t.last + by) for rule, t in self.troubles.items()}
        self.unhealthy = {member: since + by for member, since in self.unhealthy.items()}
        self.answered_itself = {member: at + by for member, at in self.answered_itself.items()}
        self.absent = {peer: replace(absent, since=absent.since + by) for peer, absent in self.absent.items()}
        self.taken = {name: at + by for name, at in self.taken.items()}
        self.last_cleanup, self.blind_since = moved(self.last_cleanup, by), moved(self.blind_since, by)
        self.backups_changed()
        self.maintenance = self.maintenance.moved(by)

    def failed(self, rule: str, error: AgentError, now: datetime, action: Action | None = None) -> Trouble:
        """Remember that a rule's action failed, and return the whole trouble."""
        before = self.troubles.get(rule)
        trouble = Trouble(
            rule=rule,
            code=error.code,
            message=str(error),
            permanent=isinstance(error, _PERMANENT),
            damage=isinstance(error, VerificationError),
            since=before.since if before else now,
            last=now,
            count=(before.count if before else 0) + 1,
            hint=error.hint,
            action=type(action) if action is not None else None,
        )
        self.troubles[rule] = trouble
        return trouble

    def succeeded(self, rule: str, action: Action) -> None:
        """Forget the trouble of a rule whose action worked."""
        self.troubles = troubles_after(self.troubles, rule, action)

    def forget_moot(self, rule: str, now: datetime) -> None:
        """Forget the troubles of other rules that were not met again for a while: what they were about went away."""
        for name, trouble in list(self.troubles.items()):
            if name != rule and now - trouble.last > timedelta(minutes=5):
                del self.troubles[name]

    def look_failed(self, now: datetime) -> None:
        """Note that nothing was seen."""
        self.blind_since = self.blind_since or now

    def note_health(self, serving: Iterable[int], listed: Iterable[int], now: datetime) -> None:
        """Keep for each listed member since when it does not serve; a first sighting counts on from what the leaders before saw.

        After looks that failed for long, counting begins anew.
        """
        watched, self.watched = self.watched or {}, {}
        if self.blind_since is not None and now - self.blind_since > UNSEEN_FOR:
            watched, self.unhealthy = {}, {}
        self.blind_since = None
        self.unhealthy = {i: since_when(self.unhealthy, watched, i, now) for i in set(listed) - set(serving)}

    def note_answers(self, answering: Iterable[int], now: datetime) -> None:
        """Note who answered itself at this look. Who did so at the last one may have until now: no look found it silent."""
        found = frozenset(answering)
        self.answered_itself.update(dict.fromkeys(found | self.answering, now))
        self.answering = found

    def silent_since(self) -> dict[int, datetime]:
        """Return since when each member neither serves nor answers itself."""
        return {member: max(since, self.answered_itself.get(member, since)) for member, since in self.unhealthy.items()}

    def silent_now(self) -> dict[int, datetime]:
        """Return the same of those that did not answer at the last look, for the next leader: one that lives elsewhere misses nothing."""
        return {member: since for member, since in self.silent_since().items() if member not in self.answering}

    def take_over(self, kept: UnhealthyMembers | None) -> None:
        """Count on from what the leaders before saw of members that do not serve."""
        self.kept, self.watched = kept, watched_for(kept, self.former)

    def note_absence(self, peer_id: str, reason: str, now: datetime) -> Absent:
        """Keep since when a peer does not answer, with the latest reason."""
        before = self.absent.get(peer_id)
        self.absent[peer_id] = Absent(id=peer_id, since=before.since if before else now, reason=reason)
        return self.absent[peer_id]

    def note_presence(self, peer_id: str) -> None:
        """Forget a peer's absence."""
        self.absent.pop(peer_id, None)

    def backup_taken(self, name: str, now: datetime) -> None:
        """Remember that a backup was taken, whatever its name says of the time; the store says what became of it."""
        self.taken[name] = now
        self.backups_changed()

    def backups_listed(self, names: Collection[str], now: datetime) -> None:
        """Forget the backups that the store does not have; one of just now may be missing from a listing that is a moment old."""
        self.taken = {name: at for name, at in self.taken.items() if name in names or now - at < LISTED_WITHIN}

    def backups_changed(self) -> None:
        """Have the backups listed again at the next look."""
        self.backups_seen = None

    def backups_are_fresh(self, now: datetime) -> bool:
        """Return whether the last listing still counts; not once a backup of ours that it lacks should be there."""
        listed = {backup.name for backup in self.backups}
        is_overdue = any(name not in listed and now - at >= LISTED_WITHIN for name, at in self.taken.items())
        return self.backups_seen is not None and now - self.backups_seen < BACKUPS_FRESH and not is_overdue
