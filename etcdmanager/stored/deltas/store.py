"""Read and write the deltas in a backup store, at `deltas/<lineage>/<first>-<last>.delta`.

Upstream tools ignore this directory. All methods block, like those of `Store`.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial
from operator import attrgetter

from agents.errors import AccessError, ConflictError, NotFoundError, SpecError, VerificationError
from agents.stores.concurrent import Download, read_ahead
from agents.stores.old_versions import expire_deleted
from agents.stores.protocol import ImmutableObjectError, Store, StoreEntry
from agents.values.backup_layout import DELTA_KEY, DELTAS, format_delta_key
from etcdmanager.stored.backups.formats.encryption import KeySource, decrypt_stream, encrypt_stream, no_keys
from etcdmanager.stored.backups.formats.key_sources import require_key_for_writing, require_key_source
from etcdmanager.stored.control.access_errors import raise_if_deletes_are_denied, raise_if_reads_are_denied
from etcdmanager.stored.deltas.chain import DeltaChainId, RevisionSpan, find_covering_spans
from etcdmanager.stored.deltas.segment import (
    MAX_DELTA_BYTES,
    Change,
    DeltaSegment,
    KeyFilter,
    decode_segment,
    encode_segment,
    iter_file_changes,
    join_segments,
    select_no_keys,
)

log = logging.getLogger(__name__)

#: The most bytes that an encoded change needs besides its key and value.
_MAX_CHANGE_OVERHEAD = 72
#: The size of a merged delta, which is assumed for a file that was not listed.
_USUAL_BYTES = 4 << 20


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
        self.files = DeltaFiles(self._store, self._keys)

    @property
    def url(self) -> str:
        """The URL of the deltas directory, for use in messages."""
        return self._store.url

    def list_entries(self) -> Mapping[DeltaChainId, tuple[ListedDelta, ...]]:
        """Return the stored deltas of each chain, sorted by revision. This makes one list request."""
        by_chain: dict[DeltaChainId, list[ListedDelta]] = defaultdict(list)
        parse_chain = cache(DeltaChainId.parse)
        for entry in self.files.list():
            match = DELTA_KEY.fullmatch(entry.key)
            lineage = parse_chain(match.group(1)) if match else None
            if match is not None and lineage is not None:
                span = RevisionSpan(first=int(match.group(2)), last=int(match.group(3)))
                by_chain[lineage].append(ListedDelta(span=span, size_bytes=entry.size_bytes, modified=entry.modified))
        return {
            lineage: tuple(sorted(items, key=attrgetter("span.first", "span.last")))
            for lineage, items in sorted(by_chain.items())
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
        return self.decrypt_and_decode(lineage, span, self._store.read(_object_key(lineage, span)), select)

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
        remaining = tuple(spans)
        failed = set[RevisionSpan]()
        while remaining:
            for span, read in self.read_ahead(lineage, remaining, select):
                try:
                    segment = read()
                except AccessError, NotFoundError, VerificationError:
                    failed.add(span)
                    others = set(self.list().get(lineage, ())) - failed
                    replacement = find_covering_spans(others, after=span.first - 1, until=remaining[-1].last)
                    if replacement is None:
                        raise
                    remaining = replacement
                    break
                yield segment
            else:
                return

    def read_ahead(
        self, lineage: DeltaChainId, spans: Iterable[RevisionSpan], select: KeyFilter | None
    ) -> Generator[tuple[RevisionSpan, Callable[[], DeltaSegment]]]:
        """Yield each span with a function that is like `read`, but whose download has already begun."""

        def read(span: RevisionSpan, download: Callable[[], bytes]) -> DeltaSegment:
            return self.decrypt_and_decode(lineage, span, download(), select)

        for span, download in self._download(lineage, spans):
            yield span, partial(read, span, download)

    def _download(
        self, lineage: DeltaChainId, spans: Iterable[RevisionSpan]
    ) -> Iterator[tuple[RevisionSpan, Callable[[], bytes]]]:
        return read_ahead((span, self.files.plan_download(_object_key(lineage, span))) for span in spans)

    def copy(self, lineage: DeltaChainId, span: RevisionSpan, target: DeltaStore) -> None:
        """Verify a delta and copy it unchanged to another store, unless it already exists there.

        Like a backup, a delta with an unknown key is copied without decrypting it, unless encryption is required.
        Otherwise, this raises the same errors as `read`.
        """
        key = _object_key(lineage, span)
        content = self._store.read(key)
        is_strict = self._keys().requires_encryption
        try:
            self.decrypt_and_decode(lineage, span, content, select=lambda _: False)
        except AccessError as error:
            if is_strict or error.code != "backup-key-missing":
                raise
        require_key_for_writing(target._keys)
        with suppress(ConflictError):
            target._store.create(key, content)

    def decrypt_and_decode(
        self, lineage: DeltaChainId, span: RevisionSpan, content: bytes, select: KeyFilter | None = None
    ) -> DeltaSegment:
        """Like `read`, but for a file that has already been downloaded."""
        return self._decode(lineage, span, self.files.decrypt(_object_key(lineage, span), content), select)

    def read_changes(
        self, lineage: DeltaChainId, span: RevisionSpan, content: bytes
    ) -> tuple[DeltaSegment, Iterator[Change]]:
        """Return a delta without its changes, and an iterator that verifies and yields them one at a time."""
        key = _object_key(lineage, span)
        plain = self.files.decrypt(key, content)
        header = self._decode(lineage, span, plain, select_no_keys)
        return header, iter_file_changes(plain, (span.first, span.last), where=self.files.locate(key))

    def _decode(
        self, lineage: DeltaChainId, span: RevisionSpan, plain: bytes, select: KeyFilter | None
    ) -> DeltaSegment:
        key = _object_key(lineage, span)
        segment = decode_segment(plain, where=self.files.locate(key), select=select)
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
        key = _object_key(lineage, RevisionSpan(first=segment.first, last=segment.last))
        self.files.create(key, encode_segment(segment))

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
        merged = self._write_merged(lineage, spans)
        self.verify(lineage, merged)
        self.delete(lineage, [span for span in spans if span != merged])
        return merged

    def _write_merged(self, lineage: DeltaChainId, spans: Sequence[RevisionSpan]) -> RevisionSpan:
        """Only the compressed files are held in memory. Their changes can be a hundred times as large."""
        parts = [
            self.read_changes(lineage, span, download()) for span, download in self._download(lineage, sorted(spans))
        ]
        header = join_segments([part for part, _ in parts])
        merged = RevisionSpan(first=header.first, last=header.last)
        self.files.create(_object_key(lineage, merged), encode_segment(header, changes=_join_changes(parts)))
        return merged

    def verify(self, lineage: DeltaChainId, span: RevisionSpan) -> DeltaSegment:
        """Check every change of a delta without keeping any. Raises the same errors as `read`."""
        return self.read(lineage, span, select=lambda _: False)


class DeltaFiles:
    """The files of all delta chains. All methods block."""

    def __init__(self, store: Store, keys: KeySource) -> None:
        self.store = store
        self._keys = keys
        #: The size of each file in the last listing.
        self.sizes: Mapping[str, int] = {}

    def list(self) -> Sequence[StoreEntry]:
        """Return all files."""
        entries = tuple(self.store.list())
        self.sizes = {entry.key: entry.size_bytes for entry in entries}
        return entries

    def plan_download(self, key: str) -> Download:
        """Return the download of a file for `read_ahead`."""
        return Download(self.sizes.get(key, _USUAL_BYTES), partial(self.store.read, key))

    def locate(self, key: str) -> str:
        """Return the URL of a file, for use in messages."""
        return f"{self.store.url}/{key}"

    def decrypt(self, key: str, content: bytes) -> bytes:
        """Return the plain content of a file. Raises the errors of `decrypt_stream`."""
        return b"".join(decrypt_stream([content], self._keys(), where=self.locate(key)))

    def create(self, key: str, content: bytes) -> None:
        """Encrypt and store a file, unless it exists."""
        require_key_for_writing(self._keys)
        keys = self._keys().keys
        with suppress(ConflictError):
            self.store.create(key, b"".join(encrypt_stream([content], keys[0])) if keys else content)


def _join_changes(parts: Iterable[tuple[DeltaSegment, Iterator[Change]]]) -> Iterator[Change]:
    """Yield each change of ordered deltas once. Raise SpecError if a delta with all of them could not be read."""
    last = size_bytes = 0
    for header, changes in parts:
        for change in changes:
            if change.revision > last:
                size_bytes += len(change.key) + len(change.value or b"") + _MAX_CHANGE_OVERHEAD
                yield change
        if size_bytes > MAX_DELTA_BYTES:
            raise SpecError(f"the merged delta would unpack to more than {MAX_DELTA_BYTES >> 20} MiB")
        last = max(last, header.last)


def _object_key(lineage: DeltaChainId, span: RevisionSpan) -> str:
    return format_delta_key(str(lineage), span.first, span.last)
