"""How long members did not serve while somebody watched: what one leader hands to the next. Pure.

A member is replaced after it did not serve for so long. A new leader that began to count anew would never replace one where leaders
change more often than that; one that believed another machine's clock might replace one that was away for a second. So only
durations are handed over, each of which *one* machine measured by its own clock while it led:

    leader of epoch 7    since ──────────────── last renewal of its lock        counted
    nobody leads                                                                not counted: nobody saw
    leader of epoch 8                                  first look ── now        counted on from there

A leader whose looks fail for long counts anew (`memory.UNSEEN_FOR`).
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta

from etcdmanager.control.unhealthy import UnhealthyMembers
from etcdmanager.leadership.claim import LockRecord

#: While a member does not serve, that is written down again so often: eight times more seldom than the lock.
WRITTEN_EVERY = timedelta(seconds=30)
#: Where a leader seems to have watched for longer since, it could not look or could not write, or its clock was set just before it ended.
_BELIEVED = 2 * WRITTEN_EVERY


def watched_for(kept: UnhealthyMembers | None, former: LockRecord | None) -> dict[int, timedelta]:
    """Return for how long each member did not serve under the leaders before; nothing for one that begins in the future.

    Args:
        kept: what the last leader wrote that saw any.
        former: the lock as it was before we took it. Its last renewal tells until when that leader watched, where it wrote `kept`, too,
            and where that is to be believed.
    """
    if kept is None:
        return {}
    until = kept.written_at
    if former is not None and former.epoch == kept.epoch and former.renewed_at - until < _BELIEVED:
        until = max(until, former.renewed_at)
    return {member_id: until - since for member_id, since in kept.since if since < until}


def since_when(unhealthy: Mapping[int, datetime], watched: Mapping[int, timedelta], member_id: int, now: datetime) -> datetime:
    """Return since when, by our clock, a member that does not serve now is taken not to have served."""
    return unhealthy.get(member_id, now - watched.get(member_id, timedelta()))


def to_keep(
    unhealthy: Mapping[int, datetime], kept: UnhealthyMembers | None, *, by: str, epoch: int, now: datetime
) -> UnhealthyMembers | None:
    """Return what the store shall say in place of `kept`; None where that says it already, and is not old."""
    since = tuple(sorted(unhealthy.items()))
    if kept is None or not kept.since:
        changed = bool(since)
    else:
        changed = (kept.since, kept.epoch) != (since, epoch) or now - kept.written_at >= WRITTEN_EVERY
    return UnhealthyMembers(by=by, epoch=epoch, written_at=now, since=since) if changed else None
