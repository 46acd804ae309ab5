"""One machine's view of a simulated store, which can be unavailable, full or stale, or lose responses."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import cast

from agents.errors import AccessError, ConflictError, NotFoundError, TransientError
from agents.stores.protocol import StoreEntry, VersionedBlob
from agents.values.backup_layout import CONTROL
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup
from etcdmanager.stored.control.cluster_creation import ClusterFormation
from etcdmanager.stored.control.store import ControlStore, ControlStoreView, VersionedDocument

#: Maximum age of the data that a lagging replica of the store returns.
MAX_STALENESS = timedelta(seconds=10)


@dataclass(slots=True)
class SimulatedBucket:
    """The store's contents, shared by all clients. `now` is the store's clock, which is always correct."""

    now: Callable[[], datetime]
    blobs: dict[str, tuple[bytes, str, datetime]] = field(default_factory=dict)
    versions: int = 0
    #: Listings cached since the last change, by prefix.
    listed: dict[tuple[str, int], tuple[StoreEntry, ...]] = field(default_factory=dict)
    #: Cached reads for `CachingBackupStore` and `CachingControlStore`, each cleared when its part of the store changes.
    known: tuple[dict[str, object], dict[str, object]] = field(default_factory=lambda: ({}, {}))
    #: True if all deletes are denied, as with object lock.
    keeps_all: bool = False
    #: Called with the key before a blob is deleted.
    on_delete: Callable[[str], None] = lambda _: None
    #: Called with the key after a blob is written.
    on_write: Callable[[str], None] = lambda _: None
    #: The time and contents of the snapshot that stale reads are served from.
    past: tuple[datetime, dict[str, tuple[bytes, str, datetime]]] | None = None

    def put(self, key: str, content: bytes) -> str:
        self._record_change(key)
        version = str(self.versions)
        self.blobs[key] = (content, version, self.now())
        self.on_write(key)
        return version

    def delete(self, key: str) -> None:
        self.on_delete(key)
        self._record_change(key)
        del self.blobs[key]

    def clear(self) -> None:
        """Delete all objects."""
        self.blobs.clear()
        self.past = None
        for key in ("", f"{CONTROL}/"):
            self._record_change(key)

    def get_stale_contents(self) -> dict[str, tuple[bytes, str, datetime]]:
        """Return the contents of a lagging replica, which are at most `MAX_STALENESS` old."""
        now = self.now()
        if self.past is None or now - self.past[0] > MAX_STALENESS:
            self.past = now, dict(self.blobs)
        return self.past[1]

    def _record_change(self, key: str) -> None:
        self.versions += 1
        self.listed.clear()
        self.known[key.startswith(f"{CONTROL}/")].clear()


class SimulatedStore:
    """A `Store` with injectable faults.

    `trouble` is called before each request and returns the fault: "" for none, "away", "full", "stale", or "lost" for a
    lost response.
    """

    def __init__(
        self,
        bucket: SimulatedBucket,
        trouble: Callable[[], str],
        prefix: str = "",
        *,
        is_well: Callable[[], bool] = lambda: True,
    ) -> None:
        self._bucket = bucket
        self._trouble = trouble
        self._prefix = prefix
        self._is_well = is_well
        self.url = f"sim://{prefix}".rstrip("/")

    def read(self, key: str) -> bytes:
        return self.read_versioned(key).content

    def read_versioned(self, key: str) -> VersionedBlob:
        content, version, _ = self._get_blob(key)
        return VersionedBlob(content=content, version=version)

    def stream(self, key: str) -> Iterator[bytes]:
        return iter([self.read(key)])

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        self._apply_write(
            lambda: self._bucket.put(self._prefix + key, content if isinstance(content, bytes) else b"".join(content))
        )

    def create(self, key: str, content: bytes) -> str:
        def act() -> str:
            if self._prefix + key in self._bucket.blobs:
                raise ConflictError(f"{key} exists already", code="store-conflict")
            return self._bucket.put(self._prefix + key, content)

        return self._apply_write(act)

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        def act() -> str:
            found = self._bucket.blobs.get(self._prefix + key)
            if found is None or found[1] != version:
                raise ConflictError(f"{key} was changed since it was read", code="store-conflict")
            return self._bucket.put(self._prefix + key, content)

        return self._apply_write(act)

    def exists(self, key: str) -> bool:
        return self._prefix + key in self._get_visible_blobs()

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        blobs = self._get_visible_blobs()
        below = self._prefix + (f"{prefix}/" if prefix else "")
        own = len(self._prefix)
        listed = self._bucket.listed.get((below, own)) if blobs is self._bucket.blobs else None
        if listed is None:
            found = sorted((key, blob) for key, blob in blobs.items() if key.startswith(below))
            listed = tuple(StoreEntry(key=key[own:], size_bytes=len(blob[0]), modified=blob[2]) for key, blob in found)
            if blobs is self._bucket.blobs:
                self._bucket.listed[below, own] = listed
        return listed

    def delete(self, key: str) -> None:
        def act() -> str:
            if self._bucket.keeps_all:
                raise AccessError(f"{key} may not be deleted", code="store-access")
            if self._prefix + key in self._bucket.blobs:
                self._bucket.delete(self._prefix + key)
            return ""

        self._apply_write(act)

    def expire(self, key: str) -> None:
        self.delete(key)

    def now(self) -> datetime:
        """Return the time on the store's clock."""
        return self._bucket.now()

    def child(self, prefix: str) -> SimulatedStore:
        return SimulatedStore(self._bucket, self._trouble, f"{self._prefix}{prefix}/", is_well=self._is_well)

    def read_cached[T](self, what: str, read: Callable[[], T], *, is_control: bool) -> T:
        """Return the result of `read`, cached until the next write. The cache is bypassed during store faults."""
        if not self._is_well():
            return read()
        known = self._bucket.known[is_control]
        if what not in known:
            known[what] = read()
        return cast("T", known[what])

    def _get_blob(self, key: str) -> tuple[bytes, str, datetime]:
        found = self._get_visible_blobs().get(self._prefix + key)
        if found is None:
            raise NotFoundError(f"{key} does not exist")
        return found

    def _get_visible_blobs(self) -> dict[str, tuple[bytes, str, datetime]]:
        """Return the contents that a read sees under the current fault."""
        trouble = self._trouble()
        if trouble in {"away", "lost"}:
            raise TransientError("the store does not respond", code="store-away")
        return self._bucket.get_stale_contents() if trouble == "stale" else self._bucket.blobs

    def _apply_write(self, act: Callable[[], str]) -> str:
        """Apply a write unless the store is unavailable or full. If the response is lost, the write still applies."""
        trouble = self._trouble()
        if trouble in {"away", "full"}:
            raise TransientError(f"the store is {trouble}", code=f"store-{trouble}")
        done = act()
        if trouble == "lost":
            raise TransientError("the store's response was lost", code="store-away")
        return done


class CachingControlStore(ControlStore):
    """A control store that rereads its documents only after a write."""

    def __init__(self, store: SimulatedStore) -> None:
        super().__init__(store)
        self._simulated = store

    def observe(self) -> ControlStoreView:
        """Return the store's contents, dated now, as if the leader lock had just been renewed in the store."""
        found = self._simulated.read_cached("control", super().observe, is_control=True)
        return replace(found, written_at=self._simulated.now())

    def read_spec(self) -> ClusterSpec | None:
        return self._simulated.read_cached("spec", super().read_spec, is_control=True)

    def is_created(self) -> bool:
        return self._simulated.read_cached("created", super().is_created, is_control=True)

    def read_formation(self) -> VersionedDocument[ClusterFormation] | None:
        return self._simulated.read_cached("formation", super().read_formation, is_control=True)


class CachingBackupStore(BackupStore):
    """A backup store that rereads listings and manifests only after a write."""

    def __init__(self, store: SimulatedStore) -> None:
        super().__init__(store)
        self._simulated = store

    def _parse_listing(self, entries: Iterable[StoreEntry]) -> tuple[ListedBackup, ...]:
        return self._simulated.read_cached(
            "backups", lambda: super(CachingBackupStore, self)._parse_listing(entries), is_control=False
        )

    def read_manifest(self, name: str) -> BackupManifest | None:
        return self._simulated.read_cached(
            name, lambda: super(CachingBackupStore, self).read_manifest(name), is_control=False
        )

    def find_orphans(self) -> tuple[str, ...]:
        return self._simulated.read_cached("orphans", super().find_orphans, is_control=False)
