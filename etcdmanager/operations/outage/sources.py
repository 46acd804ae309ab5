"""Rank the copies of a cluster's data from which it can be recovered. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import IntEnum

from agents.values.counts import count_of
from etcdmanager.operations.outage.members import Member, parse_id
from etcdmanager.peering.reports import OUTDATED_DATABASE

#: The name of the newest backup with its deltas, which is the `restore-backup` option that selects them.
LATEST = "--at latest"


class Location(IntEnum):
    """Where a copy is kept. Of two equal copies, the earlier location is preferred."""

    MEMBER = 0
    STORE = 1
    TRASH = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A copy of the data. A revision or cluster ID that is unknown is 0."""

    location: Location
    #: A member, the arguments of `restore-backup`, or a directory in the trash of `machine`.
    name: str
    machine: str = ""
    description: str
    revision: int = 0
    #: The log entries after `revision`, each of which may be another revision.
    later_entries: int = 0
    #: If `revision` is unknown, the highest revision of the copies that are known to be no newer.
    min_revision: int = 0
    cluster_id: int = 0
    #: The last raft index of a full backup or a member, or 0 if it is unknown.
    raft_index: int = 0
    #: The time of a copy in the store.
    at: datetime | None = None
    #: False for data that a restore has replaced, that is known to differ, or that belongs to another history.
    is_current: bool = True
    #: True if this backup, or another file on this member's disk, is damaged. An equal copy is then the safer one.
    is_suspect: bool = False

    @property
    def last_revision(self) -> int:
        """The revision by which the copy is compared with others."""
        return max(self.revision + self.later_entries, self.min_revision)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFacts:
    """What the backup store adds to the leader's report."""

    sources: tuple[Source, ...] = ()
    #: The newest state from before a rollback that is still reported, or None.
    abandoned: Source | None = None
    #: The revision that etcd served when that rollback was detected.
    rolled_back_to: int = 0
    #: The cluster tokens that have used the store.
    tokens: frozenset[str] = frozenset()
    #: The members at the time of the newest backup, and those from before a rollback.
    member_names: tuple[str, ...] = ()
    running_managers: frozenset[str] = frozenset()
    was_restored_recently: bool = False
    #: The full backup from which `--at latest` starts, which may be in the secondary store. None if it is in `sources`.
    latest_base: Source | None = None
    #: True if `--at latest` cannot restore the last recorded writes. The next field has the fix, or "".
    is_latest_incomplete: bool = False
    latest_repair: str = ""
    #: The reason why the store could not be read, or "".
    error: str = ""


def rank_sources(members: Sequence[Member], store: StoreFacts, *, divergent: Collection[str] = ()) -> list[Source]:
    """Return all usable copies, least loss first."""
    stored, candidates = _choose_history(members, store)
    bases = [*stored, *filter(None, [store.latest_base])]
    copies = {m.name: copy for m in members if m.has_readable_data and (copy := _build_source(m, members, bases))}
    readable = [member for member in members if member.name in copies]
    stored_ids = {source.cluster_id for source in stored if source.is_current} - {0}
    candidates = [member for member in candidates if member in readable]
    own = [m for m in candidates if not store.tokens or m.evidence.token in {"", *store.tokens}]
    # Without a state file there is no token, so only the cluster ID can show whose data it is.
    known_ids = stored_ids | {m.cluster_id for m in own if m.status.holds != "damaged"}
    own = [m for m in own if m.cluster_id in known_ids or not known_ids]
    # Revisions are comparable only within one cluster ID. The store shows which ID the cluster had, if it has any.
    recorded = [m for m in candidates if m.cluster_id in stored_ids]
    main_ids = stored_ids
    if not recorded:
        main_ids = {m.cluster_id for m in own if not m.evidence.side} or {m.cluster_id for m in own}
    current = [m for m in (*recorded, *own) if m.cluster_id in {0, *main_ids} and m.name not in divergent]
    trash = (
        Source(
            location=Location.TRASH,
            name=entry.name,
            machine=member.name,
            description=f"in the trash of {member.name}",
            revision=entry.revision,
            cluster_id=parse_id(entry.cluster_id),
            is_current=parse_id(entry.cluster_id) in stored_ids | main_ids,
        )
        for member in members
        for entry in member.inspection.trash
    )
    for member in readable:
        if member not in current:
            description = f"{copies[member.name].description}; its history differs"
            copies[member.name] = replace(copies[member.name], is_current=False, description=description)
    sources = (*copies.values(), *stored, *trash)
    return sorted((_bound_unknown_revision(source, sources) for source in sources), key=_rank)


def is_undoing_rollback(members: Sequence[Member], store: StoreFacts) -> bool:
    """Return whether the advice is for the history that a rollback abandoned, instead of the one served since.

    While a member serves, `data-rolled-back` advises the former. The way out of an outage is to what clients last saw,
    unless they have written nothing since the rollback was detected.
    """
    if store.abandoned is None:
        return False
    revisions = (
        *(m.revision for m in members if m.revision or (m.has_readable_data and not m.inspection.database_damage)),
        *(s.revision for s in store.sources if not _is_abandoned(s, store) and not s.is_suspect),
    )
    is_unchanged = all(0 < revision <= store.rolled_back_to for revision in revisions)
    return is_unchanged or any(member.status.serves for member in members)


def _is_abandoned(source: Source, store: StoreFacts) -> bool:
    until = store.abandoned.at if store.abandoned else None
    return source.at is not None and until is not None and source.at <= until


def _choose_history(members: Sequence[Member], store: StoreFacts) -> tuple[list[Source], list[Member]]:
    """Return the store's sources, of which those of one history stay current, and the members of that history.

    etcd reuses revision numbers after a rollback, so a revision cannot decide between the two histories.
    """
    abandoned = store.abandoned
    if abandoned is None:
        return list(store.sources), list(members)
    others = [source for source in store.sources if source.name != abandoned.name]
    earlier = [s for s in others if _is_abandoned(s, store)]
    later = [s for s in others if s not in earlier]
    before = [abandoned, *(replace(s, description=f"{s.description}, from before the rollback") for s in earlier)]
    if is_undoing_rollback(members, store):
        holders = [member for member in members if member.evidence.has_abandoned_writes]
        return [*before, *(replace(s, is_current=False) for s in later)], holders
    return [*later, *(replace(s, is_current=False) for s in before)], list(members)


def list_fallbacks(ranked: Sequence[Source], failed: str) -> list[Source]:
    """Return the sources to try after one has failed.

    Better sources are assumed to have been tried, except that a failed member never skips a better copy in the store.
    """
    position = next((at for at, source in enumerate(ranked) if source.name == failed), None)
    if position is None:
        return list(ranked)
    is_member = ranked[position].location is Location.MEMBER
    better = [source for source in ranked[:position] if is_member and source.location is Location.STORE]
    return [*better, *ranked[position + 1 :]]


def _build_source(member: Member, members: Sequence[Member], stored: Sequence[Source]) -> Source | None:
    """Return the member's copy, or None if it has only a log that adds nothing to the other copies."""
    if member.status.revision:
        description = "etcd is responding"
    elif not member.revision:
        description = "has data on disk, but etcd is not responding"
    elif member.inspection.log_damage or member.inspection.database_damage:
        description = "only its database is usable"
    else:
        description = "its database opens"
    source = Source(
        location=Location.MEMBER,
        name=member.name,
        description=description,
        revision=member.revision,
        later_entries=member.inspection.unapplied_entries,
        cluster_id=member.cluster_id,
        raft_index=member.inspection.last_index,
        is_suspect=bool(member.inspection.log_damage or member.inspection.database_damage),
    )
    if not member.inspection.database_damage:
        return source
    peers = [m for m in members if m.cluster_id == member.cluster_id and m.evidence.side == member.evidence.side]
    if any(peer.status.serves for peer in peers):
        return None
    database = replace(source, raft_index=0) if member.inspection.database_damage == OUTDATED_DATABASE else None
    return _bound_replay(source, member.inspection.replay_start, peers, stored) or database


def _bound_replay(source: Source, start: int, peers: Sequence[Member], stored: Sequence[Source]) -> Source | None:
    """Return the revisions that a replay of the log can reach. Each entry is at most one revision."""
    backups = [s for s in stored if s.cluster_id == source.cluster_id and s.revision and s.raft_index]
    base = max(backups, key=lambda backup: (backup.is_current, backup.raft_index), default=None)
    if base is None and start == 0:
        base = Source(location=Location.STORE, name="an empty database", description="", revision=1)
    if base is None or not start <= base.raft_index <= source.raft_index:
        return None
    # Many entries change no key, so a member with a database gives a closer bound than the backup does.
    positions = [(base.revision, base.raft_index)] + [
        (peer.revision + peer.inspection.unapplied_entries, peer.inspection.last_index)
        for peer in peers
        if peer.revision and peer.inspection.last_index and not peer.inspection.database_damage
    ]
    last = min(revision + max(0, source.raft_index - index) for revision, index in positions)
    description = (
        f"its log continues {base.name} with {count_of(source.raft_index - base.raft_index, 'entry', 'entries')}"
    )
    return replace(source, description=description, revision=base.revision, later_entries=max(0, last - base.revision))


def _bound_unknown_revision(source: Source, sources: Sequence[Source]) -> Source:
    """Place a backup of unknown revision before every copy that is older by its time or its raft index."""
    if source.revision or source.at is None or source.is_suspect:
        return source
    others = [other for other in sources if other.is_current == source.is_current]
    earlier = (other.last_revision for other in others if other.at is not None and other.at <= source.at)
    behind = (
        other.last_revision + 1
        for other in others
        if other.cluster_id == source.cluster_id and 0 < other.raft_index < source.raft_index
    )
    return replace(source, min_revision=max((*earlier, *behind), default=0))


def _rank(source: Source) -> tuple[bool, bool, int, bool, Location, bool]:
    # A member of unknown revision may be the newest. The recovery compares it with the store before it restores.
    is_unknown_member = source.location is Location.MEMBER and not source.revision
    position = (not source.is_current, not is_unknown_member, -source.last_revision)
    return (*position, source.is_suspect, source.location, bool(source.revision))
