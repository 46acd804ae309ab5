"""Read a backup store together with the backups and deltas that only its secondary store has intact."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import cast

from agents.errors import AccessError, NotFoundError, RefusedError, VerificationError
from agents.stores.concurrent import map_requests
from agents.stores.protocol import Store, StoreEntry, require_readable
from agents.values.backup_layout import COPY_OF, DELTAS, KEEP, MANIFEST, META, SNAPSHOT, format_delta_key
from etcdmanager.stored.backups.storage.skipped_backups import read_position
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.deltas.store import DeltaStore

#: The metadata comes last, because it makes a backup visible. Without its pin, a backup would count as unpinned.
_BACKUP_FILES = (SNAPSHOT, MANIFEST, KEEP, META)


def combine_stores(primary: Store, secondary: Store, *, damaged: frozenset[str] = frozenset()) -> Store:
    """Return a store that reads missing backups and deltas from `secondary`, or `primary` itself if none are missing.

    `damaged` has the names of the backups and the keys of the deltas that count as missing too.

    Raises:
        RefusedError: If `secondary` has the copies of another store.
    """
    if (owner := _read_owner(secondary)) not in {None, primary.url}:
        raise RefusedError(f"it has the copies of {owner}", code="copy-store-of-another")
    present = {entry.key for entry in primary.list()}
    borrowed = {}
    for entry in secondary.list():
        directory, _, file = entry.key.partition("/")
        if directory == DELTAS:
            is_missing = entry.key not in present or entry.key in damaged
        else:
            is_missing = file in _BACKUP_FILES and (f"{directory}/{META}" not in present or directory in damaged)
        if is_missing:
            borrowed[entry.key] = entry
    return cast("Store", _CombinedStore(primary, secondary, borrowed)) if borrowed else primary


def list_copied_cluster_ids(primary: Store, secondary: Store) -> frozenset[int]:
    """Return the ID of the etcd cluster whose backup `primary`'s leader copied last, or nothing if it copied none."""
    if _read_owner(secondary) != primary.url:
        return frozenset()
    copies = BackupStore(secondary)
    return frozenset(read_position(copies, backup).cluster_id for backup in copies.list()[-1:])


def find_damaged_objects(backups: BackupStore, *, after_revision: int) -> frozenset[str]:
    """Return the backups that are known to be unusable, and the unreadable deltas of the newest chain."""
    damaged = set()
    listed = backups.list()
    for backup, inspection in zip(listed, map_requests(backups.inspect, listed, backups.url), strict=True):
        manifest = inspection.manifest
        # The copy of a diverged member's backup has the same wrong values, but may lack the finding.
        if manifest is not None and manifest.divergence:
            continue
        if inspection.error or backups.describe_corruption(backup, manifest):
            damaged.add(backup.text)
    deltas = DeltaStore(backups.store, backups.keys)
    for chain, spans in sorted(deltas.list().items())[-1:]:
        for span, read in deltas.read_ahead(chain, (s for s in spans if s.last > after_revision), lambda _: False):
            try:
                read()
            except AccessError, NotFoundError, VerificationError:
                damaged.add(f"{DELTAS}/{format_delta_key(str(chain), span.first, span.last)}")
    return frozenset(damaged)


def copy_borrowed_backup(combined: Store, name: str) -> None:
    """Copy a backup that is read from the secondary store to the primary one, from which the members restore it."""
    if isinstance(combined, _CombinedStore):
        for key in (f"{name}/{file}" for file in _BACKUP_FILES):
            if key in combined.borrowed:
                combined.primary.write(key, combined.stream(key))


def _read_owner(secondary: Store) -> str | None:
    """Return the URL of the store whose leader copies to `secondary`, or None if no leader has claimed it."""
    try:
        return str(json.loads(secondary.read(COPY_OF))["copyOf"])
    except NotFoundError, ValueError, KeyError:
        return None


@dataclass(frozen=True, slots=True)
class _CombinedStore:
    """A `Store` that writes only to `primary`."""

    primary: Store
    secondary: Store
    #: The objects that are read from `secondary`, by key.
    borrowed: Mapping[str, StoreEntry]

    def __getattr__(self, name: str) -> object:
        return getattr(self.primary, name)

    def read(self, key: str) -> bytes:
        return self._select(key).read(key)

    def stream(self, key: str) -> Iterator[bytes]:
        return self._select(key).stream(key)

    def peek(self, key: str) -> None:
        require_readable(self._select(key), key)

    def exists(self, key: str) -> bool:
        return self._select(key).exists(key)

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        entries = {entry.key: entry for entry in self.primary.list(prefix)}
        entries |= {key: entry for key, entry in self.borrowed.items() if not prefix or key.startswith(f"{prefix}/")}
        return tuple(entries[key] for key in sorted(entries))

    def child(self, prefix: str) -> object:
        below = (entry for key, entry in self.borrowed.items() if key.startswith(f"{prefix}/"))
        borrowed = {entry.key: entry for entry in (replace(e, key=e.key.removeprefix(f"{prefix}/")) for e in below)}
        primary = self.primary.child(prefix)
        return _CombinedStore(primary, self.secondary.child(prefix), borrowed) if borrowed else primary

    def unwrap(self) -> object:
        """Keep ranged reads from bypassing this store."""
        return self

    def _select(self, key: str) -> Store:
        return self.secondary if key in self.borrowed else self.primary
