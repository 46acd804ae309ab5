"""Rules that manage free space in the members' databases and on their disks.

    quota reached (NOSPACE: no writes)   ─▶ compact ▸ defragment, one member at a time ▸ disarm
    file more than half empty            ─▶ defragment, one member at a time, at most once a day each
    80% of the quota, or a full disk     ─▶ report

The NOSPACE alarm is disarmed only once all responding members have free space. A member that returns with a full
database raises it again, and is then defragmented too.

A member serves no requests while it is defragmented, which takes about a second per 100 MB. Followers therefore go
first, and the raft leader goes last, after handing over the leadership. A member is never defragmented if its disk has
no space for the copy that etcd writes. While another member is unavailable, a defragmentation suspends the quorum, so
it runs only if NOSPACE already blocks all writes.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

from agents.values.durations import format_age
from agents.values.sizes import format_size
from etcdmanager.config.spec import manager_unit_name
from etcdmanager.daemon.leader.actions import Compact, Defragment, Disarm, Notice, RuleResult, summarize_findings
from etcdmanager.daemon.leader.rules.stalls import find_stalled_peers
from etcdmanager.daemon.leader.rules.versions import sort_by_restart_order
from etcdmanager.daemon.leader.rules.versions_gates import PendingRestart, check_all_members_serving, check_no_learner
from etcdmanager.daemon.leader.state.view import ObservedPeer, Running
from etcdmanager.etcd.disk_space import (
    NO_ROOM_TO_DEFRAGMENT,
    SpaceNeed,
    SpaceShortage,
    find_shortage,
    need_restore_reserve,
    need_to_defragment,
)
from etcdmanager.etcd.responses import Alarm

#: Lower bound for the free space that a restore needs. Even a small cluster needs 200 MB for its log, regardless of the
#: database's size.
_MIN_RESTORE_SPACE_BYTES = 256 << 20
#: Fraction of the quota at which the operator is warned.
_QUOTA_WARNING_FRACTION = 0.8
#: Free space required below the quota before the alarm is cleared: a tenth of the quota, and at least enough for
#: several requests of the maximum size. etcd raises the alarm for the first request that would not fit, so a small
#: database can be well below its quota at that point (22 of 25 MB was observed).
_QUOTA_HEADROOM_FRACTION = 0.1
_QUOTA_HEADROOM_BYTES = 16 << 20
#: If no more space can be freed, this much of a small quota is enough. Clients must write to remove finalizers.
_LAST_HEADROOM_FRACTION = 0.2
#: Each compaction is followed by a defragmentation of every member, and expiring leases keep adding revisions.
_MAX_COMPACTION_GAP = timedelta(minutes=1)
#: While the NOSPACE alarm is raised, a member is defragmented only if less than this fraction of its database file is
#: in use. A smaller gain is not worth the interruption.
_NOSPACE_DEFRAGMENT_THRESHOLD = 0.9
#: Minimum time between two defragmentations of one member. It prevents a stale status, read before a defragmentation,
#: from triggering another one.
_MIN_DEFRAGMENT_GAP = timedelta(seconds=10)


def report_quota(view: Running) -> RuleResult:
    """Report members whose keys fill most of their quota. Defragmentation would not help them."""
    full = (
        f"{p.id}: {format_size(_get_db_bytes_in_use(p))} of {format_size(p.etcd.quota_bytes)}"
        for p in view.peers
        if p.etcd is not None
        and p.etcd.quota_bytes
        and _get_db_bytes_in_use(p) >= _QUOTA_WARNING_FRACTION * p.etcd.quota_bytes
    )
    hint = f"delete keys that are not needed, or {_format_quota_hint(view)}"
    return summarize_findings(
        Notice, "quota-nearly-reached", full, say="the database is nearly at its quota: {}", hint=hint
    )


def report_disk_room(view: Running) -> RuleResult:
    """Report disks that have too little free space for a restore (safety rule S10)."""
    return summarize_findings(
        Notice,
        "S10-disk-nearly-full",
        (
            f"{p.id}: {format_size(short.free_bytes)} free, a restore would need {format_size(short.need.total_bytes)}"
            for p in view.peers
            if (short := find_shortage(_need_for_restore(p), p.disk_free_bytes))
        ),
        hint=(
            "grow the volume, or move the oldest directories in data-trashcan/ to another disk; do not delete them, "
            "because they may be the only way to undo a restore"
        ),
    )


def relieve_nospace(view: Running) -> RuleResult:
    """Free up space while etcd's NOSPACE alarm blocks writes, and disarm the alarm only once there is enough."""
    raised = tuple(a for a in view.seen.alarms if a.alarm is Alarm.NOSPACE)
    if not raised:
        return None
    serving = [p for p in view.peers if p.etcd is not None and p not in find_stalled_peers(view)]
    if all(_has_quota_headroom(p) for p in serving):
        return Disarm(alarms=raised)
    maintenance = view.seen.maintenance
    now = view.seen.now
    revision = maintenance.find_compactable_revision(now)
    gap = min(_MAX_COMPACTION_GAP, 2 * maintenance.policy.compact_older_than)
    is_due = maintenance.compacted_on is None or now - maintenance.compacted_on >= gap
    if maintenance.policy.may_compact and is_due and revision > maintenance.compacted_at:
        return Compact(revision=revision)
    done = dict(maintenance.defragmented)
    large = tuple(
        p
        for p in serving
        if not _has_quota_headroom(p)
        and (
            _get_db_bytes_in_use(p) < _NOSPACE_DEFRAGMENT_THRESHOLD * _get_db_size(p)
            or _needs_defragment_after_compaction(done.get(p.id), maintenance.compacted_on)
        )
        and (p.id not in done or now - done[p.id] > _MIN_DEFRAGMENT_GAP)
    )
    result = plan_defragmentation(view, large) if large else None
    if not isinstance(result, Defragment) and all(has_room_for_writes(p) for p in serving):
        return Disarm(alarms=raised)
    return result or _report_nospace(view)


def _report_nospace(view: Running) -> Notice:
    maintenance = view.seen.maintenance
    hint = f"delete keys, or {_format_quota_hint(view)}; the alarm is then cleared automatically"
    last = maintenance.final_compaction_at
    if not maintenance.policy.may_compact:
        explanation = "automatic compaction is disabled, and the remaining space is in use"
    elif last is None:
        explanation = "all eligible revisions have been compacted, and the remaining space is in use"
    else:
        age = format_age(maintenance.policy.compact_older_than)
        explanation = f"revisions are compacted once they are {age} old, the last of them at {last:%H:%M:%S}Z"
        hint = f"that compaction frees the space of deleted and overwritten keys; if the alarm persists: {hint}"
    return Notice(
        code="etcd-nospace", reason=f"etcd has reached its storage quota and rejects writes; {explanation}", hint=hint
    )


def _format_quota_hint(view: Running) -> str:
    """Return the steps that double the quota. Each manager restarts its etcd once it has the new setting."""
    quota = max((p.etcd.quota_bytes or p.etcd.db_size_bytes for p in view.peers if p.etcd is not None), default=0)
    return (
        f"set ETCD_QUOTA_BACKEND_BYTES={2 * quota} in the manager's env on each machine (with kops: in "
        "etcdClusters[].manager.env, then kops update cluster --yes and nodeup apply --accept-stored-config) and run "
        f"systemctl restart {manager_unit_name(view.seen.cluster_name)}"
    )


def defragment(view: Running) -> RuleResult:
    """Defragment the next member whose database file is mostly unused space.

    A member that does not report its free space is left alone. Its manager is upstream's, which never defragments.
    """
    maintenance = view.seen.maintenance
    now = view.seen.now
    policy = maintenance.policy
    done = dict(maintenance.defragmented)
    if view.seen.alarms or any(now - at < policy.defragment_gap for at in done.values()):
        return None
    fragmented = tuple(
        p
        for p in view.peers
        if p.etcd is not None
        and p.disk_free_bytes is not None
        and _get_db_size(p) >= policy.defragment_from_bytes
        and _get_db_bytes_in_use(p) < policy.defragment_below * _get_db_size(p)
        and (p.id not in done or now - done[p.id] >= policy.defragment_every)
    )
    return plan_defragmentation(view, fragmented) if fragmented else None


def plan_defragmentation(view: Running, peers: tuple[ObservedPeer, ...], *, request: str = "") -> RuleResult:
    """Return an action that defragments the next of `peers`, or a notice that explains what blocks it.

    `request` is the ID of the operator's request, if there is one. Members without enough disk space are skipped.
    """
    shortages = {p.id: shortage for p in peers if (shortage := _find_shortage_to_defragment(p))}
    fitting = tuple(p for p in peers if p.id not in shortages)
    if shortages and not fitting:
        reason = "; ".join(shortage.describe(name) for name, shortage in shortages.items())
        return Notice(code=NO_ROOM_TO_DEFRAGMENT, reason=reason, hint=shortages[peers[0].id].need.hint)
    maintenance = view.seen.maintenance
    now = view.seen.now
    is_new = maintenance.since is None or now - maintenance.since < maintenance.policy.defragment_after
    if is_new and any(p.work is None for p in view.seen.peers):
        return Notice(
            code="defragmentation-waits",
            reason=(
                "the new leader is waiting before it defragments, in case the previous leader started a "
                "defragmentation that is still running"
            ),
        )
    peer = sort_by_restart_order(fitting)[0]
    rejects_writes = any(raised.alarm is Alarm.NOSPACE for raised in view.seen.alarms)
    for gate in () if rejects_writes else (check_no_learner, check_all_members_serving):
        blocker = gate(view, PendingRestart(peer=peer))
        if isinstance(blocker, Notice):
            return Notice(code="defragmentation-waits", reason=blocker.reason)
    return Defragment(peer=peer.id, request=request)


def _find_shortage_to_defragment(peer: ObservedPeer) -> SpaceShortage | None:
    need = need_to_defragment(db_size_bytes=_get_db_size(peer), in_use_bytes=_get_db_bytes_in_use(peer))
    return find_shortage(need, peer.disk_free_bytes)


def _need_for_restore(peer: ObservedPeer) -> SpaceNeed:
    need = need_restore_reserve(_get_db_size(peer))
    return replace(need, reserve_bytes=max(need.reserve_bytes, _MIN_RESTORE_SPACE_BYTES - need.written_bytes))


def _get_db_size(peer: ObservedPeer) -> int:
    return peer.etcd.db_size_bytes if peer.etcd is not None else 0


def _get_db_bytes_in_use(peer: ObservedPeer) -> int:
    """Return the number of database bytes in use, or the whole file size if etcd does not report it."""
    return (peer.etcd.db_in_use_bytes or peer.etcd.db_size_bytes) if peer.etcd is not None else 0


def _needs_defragment_after_compaction(defragmented: datetime | None, compacted: datetime | None) -> bool:
    """Return True if the member has not been defragmented since the leader's last compaction.

    The reported size in use cannot show whether a defragmentation would help. etcd counts the space freed by a
    compaction as in use until the next write, and at the quota there are no writes (observed with 3.4.23).
    """
    return compacted is not None and (defragmented is None or defragmented < compacted)


def _has_quota_headroom(peer: ObservedPeer) -> bool:
    """Return True if the database is far enough below its quota to accept writes for a while."""
    quota = _get_quota(peer)
    return quota - _get_db_size(peer) >= max(_QUOTA_HEADROOM_FRACTION * quota, min(_QUOTA_HEADROOM_BYTES, quota / 2))


def has_room_for_writes(peer: ObservedPeer) -> bool:
    """Return True if the next requests would not raise the alarm again."""
    quota = _get_quota(peer)
    return quota - _get_db_size(peer) >= min(_QUOTA_HEADROOM_BYTES, _LAST_HEADROOM_FRACTION * quota)


def _get_quota(peer: ObservedPeer) -> int:
    """Return the quota. If it is unknown, assume that the database has reached it."""
    return (peer.etcd.quota_bytes if peer.etcd is not None else 0) or _get_db_size(peer)
