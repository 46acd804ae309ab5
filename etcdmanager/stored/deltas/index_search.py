"""Read only those deltas that have the keys of a search. One command's searches share what they have learned."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import NamedTuple

from agents.errors import AccessError, AgentError, VerificationError
from agents.stores.concurrent import Download, read_ahead
from agents.values.backup_layout import format_delta_key, format_index_key
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan
from etcdmanager.stored.deltas.index import (
    DeltaIndex,
    Milestones,
    build_index,
    decode_index,
    find_needed_updates,
    get_prefixes,
    has_selected_key,
    thin_moments,
)
from etcdmanager.stored.deltas.segment import DeltaSegment, KeyFilter, select_no_keys
from etcdmanager.stored.deltas.store import DeltaStore

log = logging.getLogger(__name__)

#: Neighboring deltas have mostly the same keys, so a filter's answers are remembered for this many.
_REMEMBERED_KEYS = 1 << 16
#: Fewer deltas are read before a message about them could be.
_MIN_REPORTED_DELTAS = 50


class _Choice(NamedTuple):
    span: RevisionSpan
    delta_index: DeltaIndex | None
    select: KeyFilter
    #: The selected keys without a milestone that are needed, or None for all of them.
    updates: set[bytes] | None
    is_read: bool


class IndexedDeltas:
    """The deltas of a store, with the indexes that were downloaded, or built while reading. All methods block."""

    def __init__(self, backups: BackupStore) -> None:
        self.deltas = deltas = DeltaStore(backups.store, backups.keys)
        self.report_progress: Callable[[str], None] = lambda _: None
        self._files = deltas.files
        #: By the key of the delta. None if its stored index is of no use.
        self._indexes: dict[str, DeltaIndex | None] = {}
        self._times: dict[str, DeltaSegment] = {}
        #: The number of deltas that have an index, but turned out to be unreadable.
        self._damaged = 0

    def read(
        self, chain: DeltaChainId, spans: Sequence[RevisionSpan], *, after: int, select: KeyFilter
    ) -> Generator[tuple[RevisionSpan, Callable[[], DeltaSegment]]]:
        """Yield each span with a function that reads it. A delta that is not needed has few times and no changes."""
        for number, (choice, download) in enumerate(read_ahead(self._plan(chain, spans, after, select))):
            self._report(number, len(spans))
            yield choice.span, partial(self._decode, chain, choice, download)

    def read_times(self, chain: DeltaChainId, span: RevisionSpan) -> DeltaSegment:
        """Return the thinned header of a delta. Raises the errors of `DeltaStore.read`."""
        key = _format_key(chain, span)
        if key not in self._times:
            _, index = next(self._iter_indexes(chain, [span]))
            times = index.times if index else self.deltas.read(chain, span, select=select_no_keys)
            self._times[key] = thin_moments(times)
        return self._times[key]

    def measure(self, after: tuple[DeltaChainId, int] | None) -> tuple[int, int]:
        """Return the size of the deltas after a revision that have a stored index, and that of the others."""
        sizes = [0, 0]
        for chain, listed in self.deltas.list_entries().items():
            for delta in listed:
                if after is None or (chain, delta.span.last) > after:
                    sizes[format_index_key(_format_key(chain, delta.span)) not in self._files.sizes] += delta.size_bytes
        return sizes[0], sizes[1]

    def repeat_after_damage[Result](self, search: Callable[[], Result]) -> Result:
        """Run a search of several passes until all of them have seen the same unreadable deltas."""
        while True:
            known = self._damaged
            try:
                result = search()
            except AgentError:
                if self._damaged == known:
                    raise
            else:
                if self._damaged == known:
                    return result

    def _report(self, done: int, total: int) -> None:
        if total >= _MIN_REPORTED_DELTAS:
            self.report_progress(f"searching the history: {done} of {total} deltas")

    def _plan(
        self, chain: DeltaChainId, spans: Sequence[RevisionSpan], after: int, select: KeyFilter
    ) -> Iterator[tuple[_Choice, Download | None]]:
        indexes = self._iter_indexes(chain, spans)
        remembered = lru_cache(_REMEMBERED_KEYS)(select)
        prefixes = get_prefixes(select)
        needed = {}
        if isinstance(select, Milestones):
            listed = list(indexes)
            needed = find_needed_updates(listed, replace(select, select=remembered), prefixes)
            indexes = iter(listed)
        for span, index in indexes:
            updates = needed.pop(span) if (is_thinned := span in needed) else None
            is_needed = (
                updates is not None if is_thinned else not index or has_selected_key(index, remembered, prefixes)
            )
            # If deltas overlap, the index may lack the first time that counts.
            choice = _Choice(span, index, remembered, updates, is_read=is_needed or span.first <= after)
            yield choice, self._files.plan_download(_format_key(chain, span)) if choice.is_read else None
            after = span.last

    def _iter_indexes(
        self, chain: DeltaChainId, spans: Sequence[RevisionSpan]
    ) -> Iterator[tuple[RevisionSpan, DeltaIndex | None]]:
        def plan(span: RevisionSpan) -> tuple[tuple[RevisionSpan, str, bool], Download | None]:
            key = _format_key(chain, span)
            is_needed = key not in self._indexes and format_index_key(key) in self._files.sizes
            return (span, key, is_needed), self._files.plan_download(format_index_key(key)) if is_needed else None

        for number, ((span, key, is_needed), download) in enumerate(read_ahead(map(plan, spans))):
            if is_needed:
                self._report(number, len(spans))
                self._indexes[key] = self._decode_index(chain, span, download)
            yield span, self._indexes.get(key)

    def _decode_index(
        self, chain: DeltaChainId, span: RevisionSpan, download: Callable[[], bytes]
    ) -> DeltaIndex | None:
        key = _format_key(chain, span)
        index_key = format_index_key(key)
        try:
            index = decode_index(self._files.decrypt(index_key, download()), where=self._files.locate(index_key))
        except AgentError as error:
            log.debug("reading a delta without its index: %s", error)
            return None
        found = (index.times.cluster_id, index.times.first, index.times.last, index.delta_bytes)
        return index if found == (chain.cluster_id, span.first, span.last, self._files.sizes.get(key)) else None

    def _decode(self, chain: DeltaChainId, choice: _Choice, download: Callable[[], bytes]) -> DeltaSegment:
        span, index, select, updates, is_read = choice
        if index and not is_read:
            return index.times
        if index and updates is not None:
            select = updates.union(filter(select, index.read_keys()[0])).__contains__
        keys = set[bytes]()

        def observe(etcd_key: bytes) -> bool:
            keys.add(etcd_key)
            return select(etcd_key)

        key = _format_key(chain, span)
        try:
            segment = self.deltas.decrypt_and_decode(chain, span, download(), select if index else observe)
        except AccessError, VerificationError:
            self._damaged += index is not None
            self._indexes[key] = None
            raise
        self._indexes[key] = index or build_index(segment, 0, keys)
        return segment


def _format_key(chain: DeltaChainId, span: RevisionSpan) -> str:
    return format_delta_key(str(chain), span.first, span.last)
