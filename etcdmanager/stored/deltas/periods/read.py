"""Read the evidence from which `find_periods` builds the timeline of a whole store.

The evidence is the deltas, the full backups, and what the manager or recorder last reported about its deltas in its
status document and its lock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from heapq import merge

from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.codec.fields import OffsetTime
from agents.errors import AccessError, NotFoundError, SpecError
from agents.stores.concurrent import map_requests
from agents.stores.protocol import Store
from agents.values.backup_layout import CONTROL, LOCK_KEY, STATUS_KEY
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.member_health import LOCK_EXPIRY_GRACE, STALE_AFTER
from etcdmanager.stored.control.recorder import RECORDER_AGENT
from etcdmanager.stored.control.restore_command import BackupPosition
from etcdmanager.stored.deltas.base_backups import check_base_readable, iter_base_backups
from etcdmanager.stored.deltas.chain import (
    BaseBackup,
    DeltaChainId,
    RevisionSpan,
    group_contiguous_spans,
    select_chain_backups,
)
from etcdmanager.stored.deltas.periods.chain_reader import ChainPosition, ChainReader, UnreadableDelta
from etcdmanager.stored.deltas.periods.find import NO_REPORT, Evidence, RecordedPeriods, WriterReport, find_periods
from etcdmanager.stored.deltas.segment import DeltaSegment, select_no_keys
from etcdmanager.stored.deltas.store import DeltaStore, ListedDelta

#: Limits a listing to about a second of CPU time. A store holds a week of deltas, which can be gigabytes.
_MAX_READ_BYTES = 8 << 20


def read_periods(
    backups: BackupStore,
    report: WriterReport = NO_REPORT,
    *,
    after: BackupPosition | None = None,
    max_bytes: int = _MAX_READ_BYTES,
) -> list[StoredChain]:
    """Return the timeline of each chain, newest first, or only those of one cluster from the position `after` on.

    Without `after`, the newest deltas are read up to `max_bytes`, and of the others only those next to a missing one.
    """
    deltas = DeltaStore(backups.store, backups.keys)
    chains = deltas.list_entries()
    fulls = list(iter_base_backups(backups)) if chains else []
    start = ChainPosition(revision=after.revision if after else 0)
    result = []
    for chain, listed in sorted(chains.items(), reverse=True):
        if after is not None and after.cluster_id != chain.cluster_id:
            continue
        own = [full for full in select_chain_backups(fulls, chain, chains) if full.revision >= start.revision]
        spans = [delta.span for delta in listed]
        unread = [] if after else _choose_unread(listed, max_bytes)
        max_bytes -= sum(delta.size_bytes for delta in listed)
        revisions = ChainReader(deltas, chain, spans).revisions
        unusable = _check_bases(backups, own, revisions)
        names = {full.name for full in unusable}
        evidence = Evidence(chain=chain, revisions=revisions, chains=chains, backups=own, unusable=names, report=report)
        periods = find_periods(evidence, _read_deltas(deltas, chain, spans, unread, start.revision), after=start)
        last_unread = max((span.last for span in unread), default=0)
        result.append(StoredChain(periods=periods, revisions=revisions, unusable=unusable, unread_revision=last_unread))
    return result


def read_writer_report(store: Store) -> WriterReport:
    """Return the report, or `NO_REPORT`. A copy of a store has none, and a reader may lack access to it."""
    if (status := _read_document(store, STATUS_KEY, _Status)) is None:
        return NO_REPORT
    deltas = status.details.deltas
    chain = DeltaChainId.parse(deltas.lineage) if deltas.current_at else None
    at = deltas.current_at or status.updated
    now = datetime.now(UTC)
    is_recorder = status.agent == RECORDER_AGENT
    lock = _read_document(store, LOCK_KEY, _Lock) if is_recorder else None
    has_exited = lock is not None and (not lock.holder or now - lock.expires_at > LOCK_EXPIRY_GRACE)
    reason = f"no {'recorder' if is_recorder else 'manager'} has reported that it records changes since then"
    return WriterReport(
        chain=chain,
        revision=deltas.written_revision if chain else 0,
        at=at,
        stopped=reason if has_exited or now - at > STALE_AFTER else "",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredChain:
    """The timeline of a chain, and what limited the reading."""

    periods: RecordedPeriods
    revisions: RevisionSpan
    #: The full backups that cannot be read, oldest first.
    unusable: Mapping[BaseBackup, AccessError]
    #: The last revision of the deltas that were not read, or 0 if all were.
    unread_revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class _Deltas:
    lineage: str = ""
    written_revision: int = 0
    current_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Details:
    deltas: _Deltas = field(default_factory=_Deltas)


def _choose_unread(listed: Sequence[ListedDelta], max_bytes: int) -> list[RevisionSpan]:
    """Return the deltas beyond the limit, except those at which a period may start or end."""
    groups = group_contiguous_spans([delta.span for delta in listed], at_most=len(listed))
    edges = {span for group in groups for span in (group[0], max(group, key=lambda span: span.last))}
    unread = []
    for delta in reversed(listed):
        max_bytes -= delta.size_bytes
        if max_bytes < 0 and delta.span not in edges:
            unread.append(delta.span)
    return sorted(unread)


def _read_deltas(
    deltas: DeltaStore, chain: DeltaChainId, spans: Collection[RevisionSpan], unread: Sequence[RevisionSpan], after: int
) -> Iterator[DeltaSegment | UnreadableDelta | RevisionSpan]:
    def get_first(delta: DeltaSegment | UnreadableDelta | RevisionSpan) -> int:
        return delta.span.first if isinstance(delta, UnreadableDelta) else delta.first

    reader = ChainReader(deltas, chain, set(spans) - set(unread))
    return merge(reader.read(after=after, until=None, select=select_no_keys), unread, key=get_first)


def _check_bases(
    backups: BackupStore, fulls: Sequence[BaseBackup], revisions: RevisionSpan
) -> dict[BaseBackup, AccessError]:
    """Return the unreadable backups, among those that can start a period. Most old backups have no deltas."""
    counts = Counter(full.revision for full in fulls)
    wanted = [full for full in reversed(fulls) if full.revision >= revisions.first - 1 or counts[full.revision] > 1]
    errors = map_requests(partial(check_base_readable, backups), wanted, backups.url)
    return {full: error for full, error in zip(wanted, errors, strict=True) if error is not None}


def _read_document[Document](store: Store, key: str, kind: type[Document]) -> Document | None:
    try:
        return decode(kind, load_json(store.child(CONTROL).read(key), where=key), where=key).value
    except AccessError, NotFoundError, SpecError:
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Status:
    """The fields that matter here. `daemon.status.model` has all of them, and never renames one."""

    updated: datetime
    agent: str = ""
    details: _Details = field(default_factory=_Details)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Lock:
    holder: str = ""
    expires_at: OffsetTime
