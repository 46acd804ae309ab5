"""Read and write the deltas in a backup store, at `deltas/<lineage>/<first>-<last>.delta`.

Upstream tools ignore this directory. All methods block, like those of `Store`.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from agents.errors import AccessError, ConflictError, NotFoundError, VerificationError
from agents.stores.old_versions import expire_deleted
from agents.stores.protocol import ImmutableObjectError, Store
from agents.values.backup_layout import DELTA_KEY, DELTAS, format_delta_key
from etcdmanager.stored.backups.formats.encryption import decrypt_stream, encrypt_stream
from etcdmanager.stored.backups.formats.encryption_keys import KeySource, no_keys
from etcdmanager.stored.backups.formats.key_sources import require_key_for_writing, require_key_source
from etcdmanager.stored.control.access_errors import raise_if_deletes_are_denied, raise_if_reads_are_denied
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan, find_covering_spans
from etcdmanager.stored.deltas.segment import DeltaSegment, KeyFilter, decode_segment, encode_segment, join_segments

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedDelta:
    """A delta as it appears in a store listing."""

    span: RevisionSpan
    size_bytes: int
    modified: datetime


class DeltaStore:
    """The deltas in one backup store. `keys` supplies the encryption keys."""

    def __init__(self, backup_store: Store, keys: KeySource = no_keys) -> None:
        self._backup_store = backup_store
        self._store = backup_store.child(DELTAS)
        self._keys = require_key_source(keys)

    @property
    def url(self) -> str:
        """The URL of the deltas directory, for use in messages."""
        return self._store.url

    def list_entries(self) -> Mapping[DeltaChainId, tuple[ListedDelta, ...]]:
        """Return the stored deltas of each chain, sorted by revision. This makes one list request."""
        by_chain: dict[DeltaChainId, list[ListedDelta]] = defaultdict(list)
        for entry in self._store.list():
            match = DELTA_KEY.fullmatch(entry.key)
            lineage = DeltaChainId.parse(match.group(1)) if match else None
            if match is not None and lineage is not None:
                span = RevisionSpan(first=int(match.group(2)), last=int(match.group(3)))
                by_chain[lineage].append(ListedDelta(span=span, size_bytes=entry.size_bytes, modified=entry.modified))
        return {
            lineage: tuple(sorted(items, key=lambda item: item.span)) for lineage, items in sorted(by_chain.items())
        }

    def list(self) -> Mapping[DeltaChainId, tuple[RevisionSpan, ...]]:
        """Return the revision spans of each chain, sorted. This makes one list request."""
        return {lineage: tuple(item.span for item in items) for lineage, items in self.list_entries().items()}

    def read(self, lineage: DeltaChainId, span: RevisionSpan, *, select: KeyFilter | None = None) -> DeltaSegment:
        """Read and verify one delta, keeping only the changes to keys that pass `select`.

        Raises:
            NotFoundError: If the delta does not exist.
            VerificationError: If it is corrupt, does not match its name, or lacks the required encryption.
            AccessError: If its encryption key is not available.
        """
        return self._decrypt_and_decode(lineage, span, self._store.read(_object_key(lineage, span)), select)

    def is_unreadable(self, lineage: DeltaChainId, span: RevisionSpan) -> bool:
        """Return whether access to this particular delta is denied.

        Raises:
            AccessError: If the whole store or the key source denies access.
        """
        self._keys()
        try:
            self.read(lineage, span)
        except AccessError as error:
            raise_if_reads_are_denied(self._backup_store, error)
            return True
        return False

    def read_consecutive(
        self, lineage: DeltaChainId, spans: Iterable[RevisionSpan], *, select: KeyFilter | None = None
    ) -> Iterator[DeltaSegment]:
        """Yield consecutive deltas in order.

        If a delta was merged into a larger one after it was listed, the merged delta is read instead. An unreadable
        delta is likewise replaced by other deltas that cover its revisions, if there are any. Raises the same errors as
        `read`.
        """
        remaining = deque(spans)
        failed = set[RevisionSpan]()
        while remaining:
            try:
                segment = self.read(lineage, remaining[0], select=select)
            except (AccessError, NotFoundError, VerificationError):
                failed.add(remaining[0])
                replacement = find_covering_spans(
                    set(self.list().get(lineage, ())) - failed, after=remaining[0].first - 1, until=remaining[-1].last
                )
                if replacement is None:
                    raise
                remaining = deque(replacement)
                continue
            remaining.popleft()
            yield segment

    def copy(self, lineage: DeltaChainId, span: RevisionSpan, target: DeltaStore) -> None:
        """Verify a delta and copy it unchanged to another store, unless it already exists there.

        Like a backup, a delta with an unknown key is copied without decrypting it, unless encryption is required.
        Otherwise, this raises the same errors as `read`.
        """
        key = _object_key(lineage, span)
        content = self._store.read(key)
        is_strict = self._keys().requires_encryption
        try:
            self._decrypt_and_decode(lineage, span, content)
        except AccessError as error:
            if is_strict or error.code != "backup-key-missing":
                raise
        with suppress(ConflictError):
            target._store.create(key, content)

    def _decrypt_and_decode(
        self, lineage: DeltaChainId, span: RevisionSpan, content: bytes, select: KeyFilter | None = None
    ) -> DeltaSegment:
        key = _object_key(lineage, span)
        where = f"{self.url}/{key}"
        segment = decode_segment(
            b"".join(decrypt_stream([content], self._keys(), where=where)), where=where, select=select
        )
        if (segment.cluster_id, segment.first, segment.last) != (lineage.cluster_id, span.first, span.last):
            raise VerificationError(
                (
                    f"{self.url}/{key} does not match its name: it holds revisions {segment.first} to {segment.last} "
                    f"of cluster {segment.cluster_id:x}"
                ),
                code="delta-name",
            )
        return segment

    def write(self, lineage: DeltaChainId, segment: DeltaSegment) -> None:
        """Store a delta. An existing delta with the same name holds the same changes and is not overwritten."""
        require_key_for_writing(self._keys)
        keys = self._keys().keys
        content = encode_segment(segment)
        with suppress(ConflictError):
            key = _object_key(lineage, RevisionSpan(first=segment.first, last=segment.last))
            self._store.create(key, b"".join(encrypt_stream([content], keys[0])) if keys else content)

    def delete(self, lineage: DeltaChainId, spans: Sequence[RevisionSpan], *, keep_versions: bool = False) -> None:
        """Delete deltas and by default their object versions, logging and skipping any that cannot be deleted.

        Raises:
            AccessError: If the store denies all deletions.
            ImmutableObjectError: If a retention policy protects a delta. Newer deltas are then not tried.
        """
        deleted: list[str] = []
        for span in spans:
            key = _object_key(lineage, span)
            try:
                self._store.delete(key)
            except ImmutableObjectError:
                raise
            except AccessError as error:
                raise_if_deletes_are_denied(self._store, error)
                log.warning(
                    "cannot delete the delta for revisions %d to %d of chain %s: %s",
                    span.first,
                    span.last,
                    lineage,
                    error,
                )
            else:
                deleted.append(key)
        if not keep_versions:
            expire_deleted(self._store, deleted)

    def merge(self, lineage: DeltaChainId, spans: Sequence[RevisionSpan]) -> RevisionSpan:
        """Replace several consecutive deltas with one merged delta.

        The originals are deleted last and deltas may overlap, so an interruption loses no revisions.
        """
        segment = join_segments([self.read(lineage, span) for span in spans])
        merged = RevisionSpan(first=segment.first, last=segment.last)
        self.write(lineage, segment)
        self.read(lineage, merged)
        self.delete(lineage, [span for span in spans if span != merged])
        return merged


def _object_key(lineage: DeltaChainId, span: RevisionSpan) -> str:
    return format_delta_key(str(lineage), span.first, span.last)
