"""Decide which peers of one cluster token share a history, and whose data the leader may discard. No I/O.

A token names a data directory, not its contents. `etcdutl snapshot restore`, `etcd --force-new-cluster` and a disk
snapshot can each put another cluster into that directory. Only positive evidence separates two peers.

A peer's data may be discarded once its own cluster has removed it. A member list that lacks the peer is no proof. The
list may come from a member that was restored by hand, forced into a new cluster or rolled back, and empty members that
have joined since merely repeat it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcdmanager.daemon.leader.state.view import DataDirState, ObservedPeer, Running, find_majority_token
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.peering.health import is_healthy

#: A side that was outvoted cannot take the place of the larger one for this long. One slow response or raft election
#: of the larger side would otherwise make the leader back up the other data, and judge requests by its member list.
OUTVOTED_FOR = timedelta(minutes=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outvoted:
    """The evidence that separated a peer's data from that of a larger side, and when the leader last saw it."""

    reason: str
    at: datetime


#: The keys are a peer's ID, cluster token, cluster ID and member ID, so that a record does not apply to new data.
type OutvotedPeers = Mapping[tuple[str, str, int, int], Outvoted]


def mark_other_histories(
    peers: Sequence[ObservedPeer], earlier: OutvotedPeers, now: datetime
) -> tuple[tuple[ObservedPeer, ...], OutvotedPeers]:
    """Set `other_history` on the peers that disagree with the first side, and return the records for the next call.

    That side is only the one that the leader observes and backs up. The choice authorizes no change to another side.
    """
    configured = tuple(p for p in peers if p.holds is DataDirState.CLUSTER)
    token = find_majority_token(configured)
    sides = find_sides([p for p in configured if p.cluster_token == token])
    outvoted = {key: record for key, record in earlier.items() if now - record.at < OUTVOTED_FOR}
    first = next((side for side in sides if any(_identify_data(p) not in outvoted for p in side)), [])
    reasons: dict[str, str] = {}
    for side in (side for side in sides if side is not first):
        for peer in side:
            reasons[peer.id] = _find_conflict_with_side(peer, first) if first else outvoted[_identify_data(peer)].reason
            if first is sides[0] and len(first) > len(side):
                outvoted[_identify_data(peer)] = Outvoted(reason=reasons[peer.id], at=now)
    return tuple(replace(p, other_history=reasons[p.id]) if p.id in reasons else p for p in peers), outvoted


def find_sides(peers: Sequence[ObservedPeer]) -> list[list[ObservedPeer]]:
    """Group the peers whose identity is known. The first side is the largest of those that can serve."""
    sides: list[list[ObservedPeer]] = []
    for peer in sorted(peers, key=lambda p: (p.etcd is None, p.id)):
        if not all(get_identity(peer)) or (peer.data is not None and peer.data.find_other_owner(peer.node.name)):
            continue
        side = next((side for side in sides if not _find_conflict_with_side(peer, side)), None)
        if side is None:
            sides.append([peer])
        else:
            side.append(peer)
    return sorted(sides, key=_rank_side)


def get_identity(peer: ObservedPeer) -> tuple[int, int]:
    """Return the cluster ID and member ID of a peer's data, or zeros if they are unknown."""
    source = peer.etcd or peer.data
    return (0, 0) if source is None else (source.cluster_id, source.member_id)


def get_revision(peer: ObservedPeer) -> int:
    """Return the revision of a peer's data, or 0 if it is unknown."""
    source = peer.etcd or peer.data
    return 0 if source is None else source.revision


def is_removal_proven(view: Running, peer: ObservedPeer) -> bool:
    """Return True if a quorum of the cluster that the peer's data belongs to has removed that member."""
    listed = {member.id for member in view.seen.members or ()}
    member_id = get_identity(peer)[1] or peer.last_listed_id
    if not listed or not member_id or member_id in listed or peer.other_history:
        return False
    # A member cannot be ahead of the cluster that removed it, unless that cluster went back in time.
    if get_revision(peer) > max(map(get_revision, view.healthy_peers), default=0):
        return False
    records = [p.data for p in view.healthy_peers if p.data is not None]
    if member_id in view.seen.maintenance.removed_ids or any(member_id in r.requested_removals for r in records):
        return True
    if peer.data is None:
        return False
    # The log's entry is purged after some hours. --force-new-cluster leaves only one of the earlier members.
    survivors = listed & {member.id for member in peer.data.members}
    is_recorded = len(survivors) > 1 and any(member_id in r.removed_ids for r in records)
    return is_recorded or member_id in peer.data.requested_removals


def _identify_data(peer: ObservedPeer) -> tuple[str, str, int, int]:
    return (peer.id, peer.cluster_token, *get_identity(peer))


def _rank_side(side: Sequence[ObservedPeer]) -> tuple[bool, bool, int, int]:
    listed = max(len(p.data.members) if p.data else 0 for p in side)
    # A side that is only starting or electing a leader keeps its place.
    starting = sum(p.exits < 2 and p.hold is None for p in side)
    can_serve = any(is_healthy(p.etcd) for p in side) or starting >= quorum_size(listed or 1)
    return (all(p.other_history for p in side), not can_serve, -len(side), -listed)


def _find_conflict_with_side(peer: ObservedPeer, side: Sequence[ObservedPeer]) -> str:
    return next(filter(None, (_find_conflict(peer, other) or _find_conflict(other, peer) for other in side)), "")


def _find_conflict(peer: ObservedPeer, other: ObservedPeer) -> str:
    cluster_id, member_id = get_identity(peer)
    other_cluster_id, other_member_id = get_identity(other)
    if cluster_id != other_cluster_id:
        return f"{peer.id} has cluster ID {cluster_id:x}, but {other.id} has {other_cluster_id:x}"
    if member_id == other_member_id:
        return f"{peer.id} and {other.id} both have member ID {member_id:x}"
    leader, other_leader = (p.etcd.leader_id if p.etcd else 0 for p in (peer, other))
    if leader and leader == other_leader:
        return ""
    if peer.data is not None and other_member_id in peer.data.forced_removals:
        return f"the log of {peer.id} drops {other.id} without a quorum's consent, as --force-new-cluster does"
    if peer.etcd is None or other.etcd is None or leader != member_id or not other_leader:
        return ""
    known = {*(member.id for member in peer.data.members), *peer.data.removed_ids} if peer.data else set()
    # One cluster has at most one raft leader in each term, and that leader is in its member list.
    is_rival = other_leader == other_member_id and peer.etcd.raft_term == other.etcd.raft_term
    is_unknown = member_id in known and other_leader not in known
    return f"{peer.id} and {other.id} follow raft leaders of separate clusters" if is_rival or is_unknown else ""
