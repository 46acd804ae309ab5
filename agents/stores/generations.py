"""Let small documents be replaced and deleted in a bucket whose retention policy forbids both.

Each change creates the document's next generation as a new object. Only one client
can create that object, so conditional writes remain atomic. Old generations are deleted once the policy allows it.

Generations are used only if the store contains a marker object, which is created when the bucket first refuses a
change. The marker is permanent, so all clients agree on where a document is, even if the policy is removed.

Generation N of the document `key` is the object `key.gen-N`, and the object `key` itself is generation 0. A generation
holds the document followed by a newline, or is empty if the document was deleted (a tombstone).
"""

from __future__ import annotations

import logging
import math
import re
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta

from agents.errors import AgentError, ConflictError, NotFoundError, TransientError, none_on_error
from agents.stores.keys import check_key, check_prefix, join_key
from agents.stores.protocol import ImmutableObjectError, Store, StoreEntry, VersionedBlob, require_readable
from agents.waiting import no_delays, retry

#: Time for which a generation is kept after it was superseded. Readers find the newest generation by counting up from
#: the last one that they listed, so no generation may disappear while such a listing is still in use.
_KEEP_SUPERSEDED = timedelta(hours=1)

_NAME = re.compile(r"(.+)\.gen-([0-9]{8,})")

log = logging.getLogger(__name__)
#: Interval between two reads of a missing marker. A listing or a refused change reveals the policy sooner.
_MARKER_INTERVAL = timedelta(minutes=5)
#: Time for which a listing is used to find generations. It must be well below `_KEEP_SUPERSEDED`.
_LISTING_LIFETIME = _KEEP_SUPERSEDED / 6
#: Maximum number of old generations that are deleted after one listing, so that the listing is not delayed for long.
_DELETIONS_PER_LISTING = 16
#: Pause after a failed deletion. The oldest object is deleted first, so newer ones would fail too.
_DELETION_BACKOFF = timedelta(minutes=10)
#: An attempt fails only if another client has just changed the same document.
_MAX_ATTEMPTS = 64
_MARKER_CONTENT = b"This bucket has a retention policy. The current version of NAME is the highest NAME.gen-NUMBER.\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class NewestGeneration:
    """The highest generation of a document."""

    number: int
    #: True if another tool, such as kops, has overwritten generation 0 since. Generation 0 is then the current one.
    is_outdated: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedListing:
    """A listing in which each document's generations are reduced to the current one."""

    #: The existing blobs under their own keys, sorted by key.
    entries: tuple[StoreEntry, ...]
    #: The documents that have generations above 0.
    newest: Mapping[str, NewestGeneration]
    #: The objects that are no longer needed, oldest first. Delete them in this order and stop at the first failure, so
    #: that a tombstone outlives the generations that it hides.
    garbage: tuple[str, ...]


def _format_generation_key(key: str, number: int) -> str:
    """Return the key of the object that holds one generation of a document."""
    return f"{key}.gen-{number:08d}" if number else key


def _resolve_listing(listed: Iterable[StoreEntry]) -> ResolvedListing:
    """Reduce a listing to the current generations. Ages are measured against the newest object in it."""
    listed = tuple(listed)
    entries: dict[str, StoreEntry] = {}
    generations: dict[str, dict[int, StoreEntry]] = defaultdict(dict)
    for entry in listed:
        if match := _NAME.fullmatch(entry.key):
            generations[match[1]][int(match[2])] = entry
        else:
            entries[entry.key] = entry
    if not generations:
        return ResolvedListing(entries=listed, newest={}, garbage=())

    settled_before = max(entry.modified for entry in listed) - _KEEP_SUPERSEDED
    newest: dict[str, NewestGeneration] = {}
    garbage: list[StoreEntry] = []
    for key, by_number in generations.items():
        number = max(by_number)
        original = entries.get(key)
        last = by_number[number]
        is_outdated = original is not None and original.modified > last.modified
        newest[key] = NewestGeneration(number=number, is_outdated=is_outdated)
        # Generation 0 is kept while the document exists, because other tools read it.
        garbage += (
            entry
            for older, entry in by_number.items()
            if older < number and by_number.get(older + 1, last).modified < settled_before
        )
        if is_outdated:
            continue
        if last.size_bytes:
            entries[key] = replace(last, key=key, size_bytes=last.size_bytes - 1)
            continue
        entries.pop(key, None)
        if last.modified < settled_before:
            garbage += [last] if original is None else [original, last]
    return ResolvedListing(
        entries=tuple(entries[key] for key in sorted(entries)),
        newest=newest,
        garbage=tuple(entry.key for entry in sorted(garbage, key=lambda entry: (entry.modified, entry.key))),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class GenerationLayout:
    """The keys of a store that use generations."""

    #: The key of the marker. Only a refused change in the marker's directory creates it, because a hold on a single
    #: object elsewhere is not a policy of the bucket.
    marker: str
    #: Returns True for the keys of small documents that may be replaced or deleted.
    is_document: Callable[[str], bool]
    #: Returns True for documents that start at generation 1, so that tools that ignore tombstones never see them.
    is_hidden: Callable[[str], bool] = lambda _: False


@dataclass(slots=True, kw_only=True)
class _Cache:
    """The state that a store shares with its child stores. Times are values of the store's `elapsed` clock."""

    is_enabled: bool = False
    marker_read_at: float = -math.inf
    #: True once this client has created a generation. A client that only reads never deletes old generations.
    has_written: bool = False
    deletion_failed_at: float = -math.inf
    listed_at: dict[str, float] = field(default_factory=dict)
    newest: dict[str, NewestGeneration] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)


@dataclass(frozen=True, slots=True)
class GenerationStore:
    """A Store that keeps documents as generations if the bucket has a retention policy, and is transparent if not."""

    _root: Store
    _layout: GenerationLayout
    _elapsed: Callable[[], float] = time.monotonic
    _prefix: str = ""
    _cache: _Cache = field(default_factory=_Cache)

    @property
    def url(self) -> str:
        """The store's URL, without a trailing slash."""
        return self.unwrap().url

    @property
    def is_enabled(self) -> bool:
        """Whether this client has found or created the marker. This sends no request."""
        return self._cache.is_enabled

    def unwrap(self) -> Store:
        """Return the underlying store, in which generations are ordinary blobs."""
        return self._root.child(self._prefix) if self._prefix else self._root

    def detect(self) -> bool:
        """Return True if the store has the marker. A missing marker is cached for a few minutes."""
        cache = self._cache
        now = self._elapsed()
        if not cache.is_enabled and now - cache.marker_read_at >= _MARKER_INTERVAL.total_seconds():
            if self._root.exists(self._layout.marker):
                cache.is_enabled = True
            cache.marker_read_at = now
        return cache.is_enabled

    def enable(self) -> None:
        """Create the marker, so that all clients use generations from now on."""
        with suppress(ConflictError):
            self._root.create(self._layout.marker, _MARKER_CONTENT)
            log.info("%s has a retention policy, so changed documents are stored under new names", self._root.url)
        self._cache.is_enabled = True

    def read(self, key: str) -> bytes:
        """Return a whole blob."""
        return self.read_versioned(key).content

    def read_versioned(self, key: str) -> VersionedBlob:
        """Return a whole blob and its version."""
        path = self._get_path(key)
        if not self._has_generations(path):
            return self._root.read_versioned(path)
        _, blob = self._read_current(path)
        if blob is None:
            raise NotFoundError(f"{self.url}/{key} does not exist", code="store-not-found")
        return blob

    def stream(self, key: str) -> Iterator[bytes]:
        """Yield a blob in chunks."""
        path = self._get_path(key)
        return filter(None, [self.read(key)]) if self._has_generations(path) else self._root.stream(path)

    def peek(self, key: str) -> None:
        """Raise the error that reading the blob would raise."""
        path = self._get_path(key)
        if self._has_generations(path):
            self.read(key)
        else:
            require_readable(self._root, path)

    def exists(self, key: str) -> bool:
        """Return True if the blob exists."""
        path = self._get_path(key)
        return self._read_current(path)[1] is not None if self._has_generations(path) else self._root.exists(path)

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        """Return all blobs below the directory `prefix`, each with the size and time of its current generation."""
        entries = self._list_current(join_key(self._prefix, check_prefix(prefix)))
        if not self._prefix:
            return entries
        return tuple(replace(entry, key=entry.key[len(self._prefix) + 1 :]) for entry in entries)

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        """Create or replace a blob."""
        path = self._get_path(key)
        if not self._layout.is_document(path):
            self._root.write(path, content)
            return
        document = content if isinstance(content, bytes) else b"".join(content)
        self._change(path, lambda: self._root.write(path, document), lambda: self._overwrite(path, document))

    def create(self, key: str, content: bytes) -> str:
        """Create a blob that must not exist yet, and return its version."""
        path = self._get_path(key)
        return self._change(path, lambda: self._root.create(path, content), lambda: self._swap(path, content, None))

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        """Replace a blob if it is still at `version`, and return the new version."""
        path = self._get_path(key)
        return self._change(
            path,
            lambda: self._root.replace_if_unchanged(path, content, version),
            lambda: self._swap(path, content, version),
        )

    def delete(self, key: str) -> None:
        """Delete a blob if it exists."""
        path = self._get_path(key)
        self._change(path, lambda: self._root.delete(path), lambda: self._overwrite(path, None))

    def expire(self, key: str) -> None:
        """Permanently delete a blob. A document that has several generations is removed later, with its tombstone."""
        path = self._get_path(key)
        if self._has_generations(path) and self._read_current(path)[0]:
            self._overwrite(path, None)
        else:
            self._root.expire(path)

    def child(self, prefix: str) -> GenerationStore:
        """Return the store below `prefix`."""
        return replace(self, _prefix=self._get_path(prefix))

    def _get_path(self, key: str) -> str:
        return join_key(self._prefix, check_key(key))

    def _has_generations(self, path: str) -> bool:
        return self._layout.is_document(path) and self.detect()

    def _change[Result](self, path: str, in_place: Callable[[], Result], as_generation: Callable[[], Result]) -> Result:
        """Change a blob in place, or by adding a generation if the bucket has, or turns out to have, a policy."""
        if not self._has_generations(path):
            try:
                return in_place()
            except ImmutableObjectError:
                if not self._layout.is_document(path) or not _is_below(path, self._layout.marker.rpartition("/")[0]):
                    raise
            self.enable()
        return as_generation()

    def _swap(self, path: str, content: bytes, version: str | None) -> str:
        """Add a generation if the document is at `version`, or if it does not exist and `version` is None."""
        number, current = self._read_current(path)
        if (None if current is None else current.version) != version:
            problem = "already exists" if version is None else "was changed or deleted since it was read"
            raise ConflictError(f"{self._root.url}/{path} {problem}", code="store-conflict")
        return self._create_next(path, content, number, current)

    def _overwrite(self, path: str, content: bytes | None) -> None:
        """Add a generation unconditionally. If `content` is None, add a tombstone unless the document is missing."""

        def write() -> None:
            number, current = self._read_current(path)
            if content is not None or current is not None:
                self._create_next(path, content, number, current)

        try:
            retry(write, on=ConflictError, delays=no_delays(attempts=_MAX_ATTEMPTS))
        except ConflictError as error:
            raise TransientError(
                f"cannot write {self._root.url}/{path}: too many concurrent writes", code="store-transient"
            ) from error

    def _create_next(self, path: str, content: bytes | None, number: int, current: VersionedBlob | None) -> str:
        if content is not None and number == 0 and current is None and not self._layout.is_hidden(path):
            return self._root.create(path, content)
        stored = b"" if content is None else content + b"\n"
        version = self._root.create(_format_generation_key(path, number + 1), stored)
        self._remember(path, number + 1)
        self._cache.has_written = True
        return version

    def _read_current(self, path: str) -> tuple[int, VersionedBlob | None]:
        """Return a document's highest generation number, and its content or None if it does not exist."""
        directory = path.rpartition("/")[0]
        if not self._is_listed(path):
            self._list_current(directory)
        for _ in range(_MAX_ATTEMPTS):
            known = self._cache.newest.get(path, NewestGeneration(number=0))
            number = known.number
            blob = None
            while (later := self._read_generation(path, number + 1)) is not None:
                number = number + 1
                blob = later
            if blob is None and (number == 0 or known.is_outdated):
                return number, self._read_generation(path, 0)
            if blob := blob or self._read_generation(path, number):
                self._remember(path, number)
                return number, replace(blob, content=blob.content[:-1]) if blob.content else None
            self._list_current(directory)  # The generation was deleted after it was listed.
        raise TransientError(f"{self._root.url}/{path} is listed but cannot be read", code="store-transient")

    def _read_generation(self, path: str, number: int) -> VersionedBlob | None:
        return none_on_error(NotFoundError, lambda: self._root.read_versioned(_format_generation_key(path, number)))

    def _remember(self, path: str, number: int) -> None:
        with self._cache.lock:
            self._cache.newest[path] = NewestGeneration(number=number)

    def _is_listed(self, path: str) -> bool:
        oldest = self._elapsed() - _LISTING_LIFETIME.total_seconds()
        return any(at > oldest and _is_below(path, directory) for directory, at in self._cache.listed_at.items())

    def _list_current(self, directory: str) -> tuple[StoreEntry, ...]:
        """List a directory, cache the generation numbers, and delete a few old generations."""
        cache = self._cache
        started = self._elapsed()
        listing = _resolve_listing(self._root.list(directory))
        if any(entry.key == self._layout.marker for entry in listing.entries):
            cache.is_enabled = True
        if not cache.is_enabled:
            return listing.entries
        oldest = started - _LISTING_LIFETIME.total_seconds()
        with cache.lock:
            elsewhere = {path: newest for path, newest in cache.newest.items() if not _is_below(path, directory)}
            cache.newest = {**elsewhere, **listing.newest}
            cache.listed_at = {name: at for name, at in cache.listed_at.items() if at > oldest} | {directory: started}
        if cache.has_written and started - cache.deletion_failed_at >= _DELETION_BACKOFF.total_seconds():
            try:
                for path in listing.garbage[:_DELETIONS_PER_LISTING]:
                    self._root.delete(path)
            except AgentError as error:
                log.debug("cannot delete old generations yet: %s", error)
                cache.deletion_failed_at = started
        return listing.entries


def _is_below(path: str, directory: str) -> bool:
    return not directory or path.startswith(f"{directory}/")
