"""Whether all members hold the same keys: HashKV of all at one revision, on every version of etcd, by the clock and at each change.

    odd member, or etcd's alarm CORRUPT ──told──▶ an operator replaces the member ──compared anew, all equal──▶ the alarm is cleared

Nothing is deleted by itself: which of them is right, and whether what the odd one alone has is wanted, only an operator can say.
etcd's own checks (features.hash_checks) stop a member before it serves wrong data.
"""

from __future__ import annotations

from datetime import timedelta

from etcdmanager.config.spec import agent_name
from etcdmanager.etcd.answers import Alarm, RaisedAlarm
from etcdmanager.leader.actions import Answer, CompareHashes, Disarm, Remark
from etcdmanager.leader.maintenance import HashComparison
from etcdmanager.leader.rules.membership import free_peers
from etcdmanager.leader.view import Running

#: After a change of leader: it costs each member a read of its database, so not at each flap of the lock.
_FIRST_AFTER = timedelta(minutes=5)
#: Where members differ, or raise the alarm, it is soon looked again.
_AGAIN_AFTER = timedelta(minutes=5)
#: An alarm is cleared by a comparison of just now; where that failed or is older, they are compared again first.
_JUST_COMPARED = timedelta(minutes=1)
_NO_TWO_AGREE = "no two agree: keep all data directories, and restore a backup"


def report_difference(view: Running) -> Answer:
    """Tell of members that hold other keys than the rest, until a comparison finds them equal again."""
    found = view.seen.maintenance.hashes
    if found is None or not found.odd:
        return None
    odd = ", ".join(found.odd)
    if found.follows_versions:
        return Remark(
            code="members-differ-by-version",
            reason=f"at revision {found.revision} {odd} holds other keys than the rest, as their versions differ",
            hint="the next compaction may end it, if only their way of compacting differs; it is compared again",
        )
    right = [h.peer for h in found.hashes if h.peer not in found.odd]
    hint = (
        f"{way_to_replace(view, found.odd[0])}; what differs: etcd-manager backup-now --member {found.odd[0]}, "
        f"then --member {right[0]}, and etcd-manager diff of the two"
        if right
        else _NO_TWO_AGREE
    )
    return Remark(code="members-differ", reason=f"at revision {found.revision} {odd} holds other keys than the rest", hint=hint)


def way_to_replace(view: Running, name: str) -> str:
    """Return how a member gets new data: from an empty peer that stands by, else by emptying its own disk."""
    peer = view.seen.peer(name)
    if peer is not None and peer.is_blank:
        return f"wait: {name} has an empty disk, and is replaced a minute after it last served"
    if free_peers(view):
        return f"etcd-manager replace-member {name}"
    return (
        f"give {name} an empty member: on that machine stop {agent_name(view.seen.cluster_name)} and its etcd, "
        "move data and state* into another directory, start it (docs/incidents.md has the commands)"
    )


def report_corrupt_alarm(view: Running) -> Answer:
    """Tell of etcd's alarm CORRUPT, which stops all writes: whom it is about, what our own comparison says, and the next step."""
    alarms = _corrupt(view)
    if not alarms:
        return None
    names = {m.id: m.name or f"{m.id:x}" for m in view.seen.members or ()}
    who = ", ".join(f"{a.about(names)}{'' if a.member_id in names or not a.member_id else ' (not listed any more)'}" for a in alarms)
    found = view.seen.maintenance.hashes
    if found is None:
        said = "the members' keys were not compared yet"
    elif found.odd:
        said = f"by our comparison {', '.join(found.odd)} is odd"
    else:
        said = f"by our comparison at {found.at:%H:%M:%S}Z {', '.join(h.peer for h in found.hashes)} hold the same keys"
    if view.seen.maintenance.odd_left:
        said += "; a member that was odd is not listed any more"
    return Remark(code="etcd-corrupt", reason=f"etcd raised CORRUPT for {who} and takes no writes; {said}", hint=_way_out(view))


def disarm_corrupt(view: Running) -> Answer:
    """Clear CORRUPT once the members with other data have left, and all that are listed were compared just now and are equal.

    Nothing is left then that the alarm protects anybody from, and etcd raises it again where its own checks find more.
    """
    alarms, found = _corrupt(view), view.seen.maintenance.hashes
    if not alarms or found is None or not _culprits_left(view):
        return None
    return Disarm(alarms=alarms) if _all_are_equal(view, found) and view.seen.now - found.at <= _JUST_COMPARED else None


def _corrupt(view: Running) -> tuple[RaisedAlarm, ...]:
    return tuple(alarm for alarm in view.seen.alarms if alarm.alarm is Alarm.CORRUPT)


def _culprits_left(view: Running) -> bool:
    """Return whether a minority that was odd, or that the alarm names, left the list; as many as the rest might have been right."""
    members = {m.id for m in view.seen.members or ()}
    named = {alarm.member_id for alarm in _corrupt(view)}
    left = view.seen.maintenance.odd_left or (named if 0 not in named else frozenset[int]())
    return bool(left) and members.isdisjoint(left) and 2 * len(left) < len(members)


def _all_are_equal(view: Running, found: HashComparison) -> bool:
    return found.equal and found.is_of([m.id for m in view.seen.members or ()])


def _way_out(view: Running) -> str:
    """Return the next step out of CORRUPT."""
    found = view.seen.maintenance.hashes
    if found is not None and found.odd:
        return way_to_replace(view, found.odd[0]) if len(found.odd) < len(found.hashes) else _NO_TWO_AGREE
    if _culprits_left(view):
        return "it is cleared by itself once all members serve and were compared"
    if found is not None and _all_are_equal(view, found):
        return "all members hold the same keys: etcdctl alarm disarm (docs/incidents.md has its options)"
    return "wait until all members serve and were compared; this then names the one to replace"


def compare_hashes(view: Running) -> Answer:
    """Have the keys compared once an interval while all members serve; sooner where something is wrong, at once where others are listed."""
    members = view.seen.members
    if members is None or len(view.healthy) < 2 or len(view.healthy) < len(members):
        return None
    found, since, now = view.seen.maintenance.hashes, view.seen.maintenance.since, view.seen.now
    every = view.seen.maintenance.policy.compare_hashes_every
    if found is not None and not found.is_of([m.id for m in members]):
        due = now
    elif found is not None:
        is_doubtful = not found.equal or any(a.alarm is Alarm.CORRUPT for a in view.seen.alarms)
        due = found.at + (min(_AGAIN_AFTER, every) if is_doubtful else every)
    elif since is None:
        return None
    else:
        due = since + min(_FIRST_AFTER, every)
    return CompareHashes(peers=tuple(sorted(p.id for p in view.healthy))) if now >= due else None
