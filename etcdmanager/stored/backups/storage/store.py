"""Add, pin and delete the backups in a backup store. `reader` has the methods that only read.

A backup exists once its metadata exists. Data without metadata is an orphan left by an interrupted backup. Orphans are
never listed and are deleted after a day. In a versioned bucket, a backup with a file behind a delete marker may still
be undeleted, so it is not an orphan and its versions are never destroyed.

The control store in `control/` is managed elsewhere. All methods block, like those of `Store`.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta

from agents.errors import AccessError, NotFoundError, RefusedError, SpecError, TransientError, none_on_error
from agents.stores.concurrent import MAX_CHANGES, map_requests
from agents.stores.old_versions import delete_with_versions, expire_deleted, find_undoable_deletion
from agents.stores.protocol import ImmutableObjectError, Store, StoreEntry
from agents.values.backup_layout import KEEP, MANIFEST, META, SNAPSHOT
from etcdmanager.stored.backups.formats.encryption import KeySource, no_keys
from etcdmanager.stored.backups.formats.key_sources import require_key_for_writing
from etcdmanager.stored.backups.formats.manifest import BackupManifest, BackupMeta, Pin, render_manifest, render_meta
from etcdmanager.stored.backups.storage.corruption import CorruptionLog
from etcdmanager.stored.backups.storage.listing import MAX_CLOCK_SKEW, group_by_directory
from etcdmanager.stored.backups.storage.listing import ListedBackup as ListedBackup  # noqa: PLC0414 - the result type of `list`
from etcdmanager.stored.backups.storage.reader import BackupReader
from etcdmanager.stored.backups.storage.retention import RetentionPolicy, find_expired_backups, select_first_of_periods
from etcdmanager.stored.control.access_errors import raise_if_deletes_are_denied
from etcdmanager.stored.control.backup_name import BackupName, require_valid_name
from etcdmanager.stored.control.protojson import parse_protojson, render_protojson
from etcdmanager.stored.control.rollback_record import ROLLBACK_PATH, read_open_rollback

log = logging.getLogger(__name__)

#: Age at which data without metadata is deleted. The largest backup (8 GiB at 10 MB/s) takes only 15 minutes.
_ORPHAN_AFTER = timedelta(days=1)
#: After a backup fails to be deleted, retention skips it for this long. Otherwise undeletable (locked) backups would
#: fill every batch of deletions.
_RETRY_DELETE_AFTER = timedelta(days=1)
#: Time for which retention leaves a backup alone after one of its files was hidden, because that file may be its pin.
#: The time is limited because `unpin` also leaves a hidden pin, in releases up to 0.3.0 and under S3 Object Lock.
_UNDELETE_PERIOD = timedelta(days=7)
#: The number of most recent verified backups that are protected from deletion (safety rule S6).
_LAST_VERIFIED = 3


class BackupStore(BackupReader):
    """The backups in one store. `keys` supplies the encryption keys, and by default snapshots are not encrypted."""

    def __init__(self, store: Store, *, keys: KeySource = no_keys, corruption: CorruptionLog | None = None) -> None:
        super().__init__(store, keys=keys, corruption=corruption)
        #: Time of the last failed deletion, by backup name.
        self._undeletable: dict[str, datetime] = {}
        #: The last result of `find_orphans`. A copy may complete one of them before it is deleted.
        self._orphans: tuple[str, ...] = ()

    def write_snapshot(self, name: str, pieces: bytes | Iterable[bytes]) -> None:
        """Store a compressed snapshot, which the caller must already have encrypted if required.

        The backup is not listed until `commit` is called.
        """
        require_key_for_writing(self.keys)
        self.store.write(f"{require_valid_name(name)}/{SNAPSHOT}", pieces)

    def commit(self, name: str, meta: BackupMeta, manifest: BackupManifest) -> None:
        """Complete a backup by writing its manifest and then its metadata file, which makes the backup visible."""
        self.write_manifest(name, manifest)
        self.store.write(f"{require_valid_name(name)}/{META}", render_meta(meta))

    def write_manifest(self, name: str, manifest: BackupManifest) -> None:
        """Write or replace the manifest of a backup."""
        self.store.write(f"{require_valid_name(name)}/{MANIFEST}", render_manifest(manifest))

    def pin(self, name: str, *, until: datetime | None = None) -> None:
        """Exempt a backup from retention until `until`, or indefinitely. Raise NotFoundError if it does not exist."""
        self.read_meta(name)
        self.store.write(f"{require_valid_name(name)}/{KEEP}", render_protojson(Pin(until=until)))
        # Retention deletes the metadata before its last check for a pin, so one side always notices the other.
        if not self.store.exists(f"{name}/{META}"):
            self.unpin(name)
            raise NotFoundError(f"cannot pin backup {name}: it is being deleted", code="store-not-found")

    def read_pin(self, name: str) -> Pin:
        """Return the pin of a backup that is listed as kept. A missing one never expires, so the backup stays."""
        return self.find_pin(name) or Pin(until=None)

    def find_pin(self, name: str) -> Pin | None:
        """Return a backup's pin, or None. An invalid or unreadable one never expires, so that the backup is kept."""
        key = f"{require_valid_name(name)}/{KEEP}"
        try:
            return parse_protojson(Pin, self.store.read(key), where=f"{self.url}/{key}")
        except NotFoundError:
            return None
        except SpecError:
            return Pin(until=None)
        except AccessError as error:
            self._handle_unreadable_object(key, error)
            return Pin(until=None)

    def unpin(self, name: str) -> None:
        """Remove the pin of a backup, so that the retention policy applies again."""
        delete_with_versions(self.store, f"{require_valid_name(name)}/{KEEP}")

    def delete(self, name: str) -> None:
        """Delete a backup, removing the metadata first so that a partially deleted backup is never listed.

        Raises:
            RefusedError: If it is one of the last verified backups (rule S6).
        """
        self.require_not_last_verified(name)
        self.discard(name)

    def discard_expired(self, name: str, now: datetime) -> bool:
        """Delete a backup that `find_expired` or `find_orphans` just returned, and return whether it was deleted.

        A backup that was pinned in the meantime is kept. A backup that cannot be deleted is logged and skipped.

        This method does not check again whether the backup is one of the last verified backups (rule S6). Those two
        methods never return such a backup, and the check would list the whole store for every deletion.

        Raises:
            AccessError: If the store denies all deletions.
        """
        try:
            return self.discard_unless_pinned(name, now)
        except ImmutableObjectError as error:
            # Every expired backup gets here until it is old enough, so only the first one is worth reporting.
            level = logging.DEBUG if self._undeletable else logging.INFO
            log.log(level, "the bucket's retention policy keeps expired backups such as %s: %s", name, error)
            self._undeletable[name] = now
            return False
        except AccessError as error:
            raise_if_deletes_are_denied(self.store, error)
            log.warning("cannot delete expired backup %s, will retry in a day: %s", name, error)
            self._undeletable[name] = now
            return False

    def _is_deletion_postponed(self, name: str, now: datetime) -> bool:
        return name in self._undeletable and now - self._undeletable[name] < _RETRY_DELETE_AFTER

    def discard_unless_pinned(self, name: str, now: datetime, on_gone: Callable[[str], None] = lambda _: None) -> bool:
        """Delete an expired backup, unless it has a pin or a recently hidden file. Return whether it was deleted.

        `on_gone` gets the name as soon as the backup is no longer listed, because deleting its data may take long.
        """
        files = self._list_files(name)
        if META not in files or name in self._orphans:
            return self._discard_orphan(name, files)
        if KEEP in files and _is_in_effect(self.find_pin(name), now):
            return False
        hidden_at = find_undoable_deletion(self.store, name)
        if hidden_at is not None and now - hidden_at < _UNDELETE_PERIOD:
            log.info("keeping expired backup %s for now: one of its files was deleted and may be undeleted", name)
            self._undeletable[name] = now
            return False
        try:
            # A backup whose metadata is unreadable cannot be pinned.
            meta = none_on_error(AccessError, lambda: self.store.read(f"{name}/{META}"))
        except NotFoundError:
            return False
        self.store.delete(f"{name}/{META}")
        is_deleted = False
        try:
            if meta is not None and _is_in_effect(self.find_pin(name), now):
                return False
            if hidden_at is None:
                expire_deleted(self.store, [f"{name}/{META}"])
            is_deleted = True
        finally:
            if meta is not None and not is_deleted:
                self.store.write(f"{name}/{META}", meta)
        on_gone(name)
        self._delete_files(name, files.keys() - {META}, keep_versions=hidden_at is not None)
        log.info("deleted backup %s in %s: expired under the retention policy", name, self.url)
        return True

    def discard(self, name: str) -> None:
        """Delete all objects of a backup without safety checks, for example after an interrupted backup.

        If one of its files is hidden, the versions are kept. That file may be the pin, or the proof of a verification.
        """
        has_hidden_file = bool(find_undoable_deletion(self.store, require_valid_name(name)))
        self._delete_files(name, self._list_files(name), keep_versions=has_hidden_file)

    def _list_files(self, name: str) -> dict[str, StoreEntry]:
        return {entry.key.removeprefix(f"{name}/"): entry for entry in self.store.list(require_valid_name(name))}

    def _delete_files(self, name: str, files: Iterable[str], *, keep_versions: bool) -> None:
        remove = self.store.delete if keep_versions else self.store.expire
        # Without the metadata and the pin, whatever an interruption leaves behind is an orphan.
        for file in sorted(files, key=lambda file: (file != META, file != KEEP, file)):
            remove(f"{name}/{file}")

    def require_not_last_verified(self, name: str) -> None:
        """Raise RefusedError if `name` is one of the last verified backups, or is unreadable and may be one of them."""
        verified, unreadable = self._find_verified_and_unreadable(self.list(), _LAST_VERIFIED)
        if name in {kept.text for kept in unreadable}:
            raise RefusedError(
                f"cannot delete backup {name}: it is unreadable and may be one of the last {_LAST_VERIFIED} "
                "verified backups",
                code="S6-last-verified-backups",
                hint=f"the backup can be deleted once {_LAST_VERIFIED} newer backups are verified",
            )
        if name in {kept.text for kept in verified}:
            raise RefusedError(
                f"{name} is one of the last {_LAST_VERIFIED} verified backups; these are never deleted",
                code="S6-last-verified-backups",
            )

    def find_expired(self, now: datetime, keep: RetentionPolicy, *, protected: Iterable[str] = ()) -> tuple[str, ...]:
        """Return the names of the backups that retention would delete now, oldest first.

        Pinned backups and those in `protected` are excluded. A local clock that is far ahead would expire nearly every
        backup, so `now` is capped relative to the most recent write in the store. While managers are running, that
        write is the leader lock, which is a few seconds old.
        """
        entries = self.store.list()
        now = min(now, max((entry.modified for entry in entries), default=now) + MAX_CLOCK_SKEW)
        listed = self._parse_listing(entries)
        names = [backup.name for backup in listed if backup.name is not None]
        if not find_expired_backups(names, now, keep):
            return ()
        verified, unreadable = self._find_verified_and_unreadable(listed, keep.keep_verified)
        good = [backup.name for backup in verified if backup.name is not None]
        kept = [backup.text for backup in listed if backup.kept]
        pins = map_requests(self.read_pin, kept, self.url)
        pinned = [name for name, pin in zip(kept, pins, strict=True) if _is_in_effect(pin, now)]
        needed = [b.text for b in listed if b.begins_life or self._is_deletion_postponed(b.text, now)]
        needed += [b.text for b in unreadable]
        # Another thread may have listed the store since, so `read_listed_rollback` is not reliable here.
        if any(entry.key == ROLLBACK_PATH for entry in entries) and (
            rollback := read_open_rollback(self.store, now=now)
        ):
            needed.append(rollback.backup)
        # Names do not show which of several backups from the same second is the newest, but the listing does.
        needed += [names[-1].text]
        by_name = {backup.name: backup for backup in listed}
        likely = select_first_of_periods(names, now, keep)
        intact = dict(
            zip(likely, map_requests(self._is_intact, map(by_name.__getitem__, likely), self.url), strict=True)
        )
        expired = find_expired_backups(
            names,
            now,
            keep,
            verified=good,
            protected=[*pinned, *needed, *protected],
            is_intact=lambda name: intact[name] if name in intact else self._is_intact(by_name[name]),
        )
        return tuple(name.text for name in expired)

    def _is_intact(self, backup: ListedBackup) -> bool:
        """Return whether a backup has a snapshot, and its manifest, if it has one, shows no sign of damage."""
        manifest = self.read_manifest(backup.text) if backup.has_manifest and backup.size_bytes else None
        if self.describe_corruption(backup, manifest):
            return False
        return manifest is None or manifest.is_verified or not manifest.checks

    def find_orphans(self) -> tuple[str, ...]:
        """Return the names of interrupted backups (data without metadata) that are over a day old, oldest first.

        Ages are measured against the most recent write in the store, so a wrong local clock cannot make a backup in
        progress look like an orphan. Directories that contain a pin, unknown files or hidden files, or whose names are
        not backup names, are ignored.
        """
        entries = self.store.list()
        newest = max((entry.modified for entry in entries), default=datetime.min.replace(tzinfo=UTC))
        self._orphans = tuple(
            name
            for name, files in sorted(group_by_directory(entries).items())
            if BackupName.parse(name) is not None
            and _is_orphan(files)
            and newest - max(f.modified for f in files.values()) > _ORPHAN_AFTER
            if not self._is_deletion_postponed(name, newest) and not find_undoable_deletion(self.store, name)
        )
        return self._orphans

    def _discard_orphan(self, name: str, files: Mapping[str, StoreEntry]) -> bool:
        if not _is_orphan(files) or find_undoable_deletion(self.store, name):
            return False
        self._delete_files(name, files, keep_versions=False)
        size_bytes = sum(file.size_bytes for file in files.values())
        log.info("deleted the leftovers of interrupted backup %s: %d bytes", name, size_bytes)
        return True

    def apply_retention(self, now: datetime, keep: RetentionPolicy) -> None:
        """Delete the orphans and the expired backups."""
        names = (*self.find_orphans(), *self.find_expired(now, keep))
        list(map_requests(lambda name: self.discard_expired(name, now), names, self.url, limit=MAX_CHANGES))


class HashingStream:
    """A byte stream that records the size and SHA-256 of the data that passes through it."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = pieces
        self._digest = hashlib.sha256()
        self.size_bytes = 0

    def __iter__(self) -> Iterator[bytes]:
        for piece in self._pieces:
            self._digest.update(piece)
            self.size_bytes += len(piece)
            yield piece

    def sha256(self) -> str:
        """Return the hexadecimal SHA-256 of the data read so far."""
        return self._digest.hexdigest()


def verify_stored_snapshot(
    backups: BackupStore,
    name: str,
    *,
    sha256: str,
    size_bytes: int,
    on_progress: Callable[[int], None] = lambda _: None,
) -> None:
    """Read a snapshot back from the store, and raise TransientError if it differs from what was written.

    `on_progress` receives the number of bytes read, and may raise to end the read.
    """
    stored = HashingStream(backups.stream_snapshot(name))
    for _ in stored:
        on_progress(stored.size_bytes)
    if stored.sha256() != sha256:
        raise TransientError(
            f"checksum mismatch in {backups.url}: wrote {size_bytes} bytes of backup {name}, "
            f"but read back {stored.size_bytes} bytes with different content",
            code="backup-stored-differs",
        )


def _is_in_effect(pin: Pin | None, now: datetime) -> bool:
    return pin is not None and (pin.until is None or now < pin.until)


def _is_orphan(files: Collection[str]) -> bool:
    """Return whether these are the files of a backup that was interrupted before its metadata was written."""
    return bool(files) and set(files) <= {SNAPSHOT, MANIFEST}
