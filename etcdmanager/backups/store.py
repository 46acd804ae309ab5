"""List, read, add and delete the backups in a backup store.

A backup exists once its metadata exists. Data without metadata is an orphan left by an interrupted backup. Orphans are
never listed and are deleted after a day. The control store in `control/` is managed elsewhere. All methods block, like
those of `Store`.
"""

from __future__ import annotations

import difflib
import hashlib
import logging
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from agents.errors import (
    AccessError,
    AgentError,
    NotFoundError,
    RefusedError,
    SpecError,
    TransientError,
    VerificationError,
)
from agents.stores.protocol import Store, StoreEntry, require_readable
from etcdmanager.backups.encryption import KeySource, decrypt_stream, no_keys, require_key_source
from etcdmanager.backups.manifest import MANIFEST, BackupManifest, parse_manifest, render_manifest
from etcdmanager.backups.meta import KEEP, META, SNAPSHOT, BackupMeta, parse_meta, parse_pin, render_meta, render_pin
from etcdmanager.backups.retention import RetentionPolicy, find_expired_backups
from etcdmanager.control.access_errors import raise_if_deletes_are_denied, raise_if_reads_are_denied
from etcdmanager.control.backup_name import IMPORTED_SUFFIX, BackupName, require_valid_name
from etcdmanager.control.store import CONTROL, LOCK_KEY
from etcdmanager.control.url_hints import hint_for_empty_store

log = logging.getLogger(__name__)

#: A timestamp from a machine is treated as wrong if it is ahead of the backup store's clock by more than this.
MAX_CLOCK_SKEW = timedelta(hours=1)
#: If the local clock is behind the store's clock by at least this much, the store's time is used. The margin exists
#: because the leader lock is written every four seconds, and a listing may show an older version of it.
CLOCK_SKEW_TOLERANCE = timedelta(seconds=20)
#: Age at which data without metadata is deleted. The largest backup (8 GiB at 10 MB/s) takes only 15 minutes.
ORPHAN_AFTER = timedelta(days=1)
#: After a backup fails to be deleted, retention skips it for this long. Otherwise undeletable (locked) backups would
#: fill every batch of deletions.
_RETRY_DELETE_AFTER = timedelta(days=1)
#: The number of most recent verified backups that are protected from deletion (safety rule S6).
_LAST_VERIFIED = 3
#: Number of manifests to read concurrently. They are small objects, and a bucket returns each in about 20 ms.
MANIFEST_READ_CONCURRENCY = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedBackup:
    """A backup as it appears in a store listing, before any of its documents are read."""

    text: str
    #: The parsed name, with its time corrected by `correct_timestamp`. None if the name does not parse, but the backup
    #: is still usable.
    name: BackupName | None
    #: Compressed size. 0 if the snapshot is missing, in which case the backup cannot be restored.
    size_bytes: int
    has_manifest: bool
    #: True if the backup has a pin file, which exempts it from deletion by retention.
    kept: bool
    modified: datetime
    #: True if the time in the name was in the future when the store received the backup, which means that a clock was
    #: wrong.
    dated_ahead: bool = False
    #: The timestamp from the backup's metadata, used if the backup's name contains no timestamp. None if the metadata
    #: has no timestamp either.
    told_at: datetime | None = None
    #: True if this is the first full backup of a delta chain. The deltas between this backup and the next full backup
    #: cannot be restored without it.
    begins_life: bool = False

    @property
    def taken_at(self) -> datetime:
        """The time at which the backup was taken, according to its name or metadata.

        A time far ahead of the store's own timestamp for the backup is replaced with that timestamp.
        """
        return self.name.taken_at if self.name else self.told_at or self.modified


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupInspection:
    """The manifest of a backup, and which of its objects cannot be read."""

    #: None if the manifest is missing, invalid or unreadable.
    manifest: BackupManifest | None = None
    #: The error from reading the manifest. The backup can still be restored, but it does not count as verified.
    manifest_error: AccessError | None = None
    #: The error from reading the metadata or the snapshot. The backup cannot be restored until that is fixed.
    data_error: AccessError | None = None

    @property
    def error(self) -> AccessError | None:
        """The more serious of the two errors, or None if every object is readable."""
        return self.data_error or self.manifest_error


class BackupStore:
    """The backups in one store. `keys` supplies the encryption keys, and by default snapshots are not encrypted."""

    def __init__(self, store: Store, *, keys: KeySource = no_keys) -> None:
        self.store = store
        self.keys = require_key_source(keys)
        #: Cache for `_read_metadata_time`, keyed by backup name and modification time, because managers list the store
        #: repeatedly.
        self._metadata_times: dict[tuple[str, datetime], datetime | None] = {}
        #: Keys of the unreadable objects that were already logged.
        self._logged: set[str] = set()
        #: Time of the last failed deletion, by backup name.
        self._undeletable: dict[str, datetime] = {}
        #: Encryption key IDs that were still missing after the keys were reloaded, each paired with the IDs that were
        #: available at that time. This cache avoids repeated requests to a key service.
        self._missing_keys: set[tuple[str, tuple[str, ...]]] = set()

    @property
    def url(self) -> str:
        """The URL of the store, for use in messages."""
        return self.store.url

    def read_lock_write_time(self) -> datetime | None:
        """Return the store's modification time of the leader lock file, or None if there is no such file.

        While a manager is the leader, this time is a few seconds ago, so it approximates the store's clock. Other
        objects are not used, because they may be dated in the future if the store's clock was once ahead.
        """
        return next(
            (entry.modified for entry in self.store.list(CONTROL) if entry.key == f"{CONTROL}/{LOCK_KEY}"), None
        )

    def correct_local_time(self, now: datetime) -> datetime:
        """Return the local time `now`, or the store's time if the local clock is significantly behind it."""
        stored = self.read_lock_write_time()
        return now if stored is None or stored - now < CLOCK_SKEW_TOLERANCE else stored

    def list(self) -> tuple[ListedBackup, ...]:
        """Return all backups, oldest first by `ListedBackup.taken_at`.

        This makes one list request. Metadata is read only for backups whose names do not parse, and is then cached.
        """
        return self._parse_listing(self.store.list())

    def _parse_listing(self, entries: Iterable[StoreEntry]) -> tuple[ListedBackup, ...]:
        entries = tuple(entries)
        backups = [
            _build_listed_backup(text, files) for text, files in _group_by_directory(entries).items() if META in files
        ]
        dated = (
            backup if backup.name else replace(backup, told_at=self._read_metadata_time(backup)) for backup in backups
        )
        ordered = sorted(dated, key=lambda backup: (backup.taken_at, backup.text))
        complete = [backup for backup in ordered if backup.size_bytes and backup.has_manifest]
        chain_bases = {
            next((backup for backup in complete if backup.taken_at >= chain_start), None)
            for chain_start in _iter_chain_start_times(entries)
        }
        return tuple(replace(backup, begins_life=True) if backup in chain_bases else backup for backup in ordered)

    def _read_metadata_time(self, backup: ListedBackup) -> datetime | None:
        """Return the timestamp from a backup's metadata, for a backup whose name contains no timestamp.

        The file's modification time is unsuitable, because for a manually copied backup it shows the time of the copy,
        not the age of the data.
        """
        key = (backup.text, backup.modified)
        if key not in self._metadata_times:
            try:
                taken_at = self.read_meta(backup.text).taken_at
            except TransientError:
                return None
            except AgentError:  # Even a denied read of one backup must not prevent listing the others.
                taken_at = None
            self._metadata_times[key] = correct_timestamp(taken_at, stored=backup.modified) if taken_at else None
        return self._metadata_times[key]

    def read_meta(self, name: str) -> BackupMeta:
        """Read the upstream-compatible metadata of a backup.

        Raises:
            NotFoundError: If the backup does not exist.
            VerificationError: If the metadata is invalid.
        """
        key = f"{require_valid_name(name)}/{META}"
        content = self.store.read(key)
        try:
            return parse_meta(content, where=f"{self.url}/{key}")
        except SpecError as error:
            hint = "this backup cannot be restored by any tool; choose another one (list-backups)"
            raise VerificationError(
                f"the metadata of backup {name} is corrupt: {error}", code="backup-meta-damaged", hint=hint
            ) from error

    def read_manifest(self, name: str) -> BackupManifest | None:
        """Return the manifest of a backup, or None if it is missing, invalid or unreadable.

        A backup is usable without a manifest.
        """
        return self.inspect_manifest(name).manifest

    def inspect_manifest(self, name: str) -> BackupInspection:
        """Read only the manifest of a backup. Raise AccessError if the whole store denies reads."""
        key = f"{require_valid_name(name)}/{MANIFEST}"
        try:
            return BackupInspection(manifest=parse_manifest(self.store.read(key), where=f"{self.url}/{key}"))
        except (NotFoundError, SpecError):
            return BackupInspection()
        except AccessError as error:
            self._handle_unreadable_object(key, error)
            return BackupInspection(manifest_error=error)

    def inspect(self, backup: ListedBackup) -> BackupInspection:
        """Read the manifest of a backup and check that its other objects are readable.

        Raises:
            AccessError: If the whole store denies reads.
        """
        inspection = self.inspect_manifest(backup.text) if backup.has_manifest else BackupInspection()
        if not backup.size_bytes:
            return inspection
        return replace(
            inspection,
            data_error=self.check_readable(
                backup.text, key_id=inspection.manifest.encryption_key if inspection.manifest else ""
            ),
        )

    def check_readable(self, name: str, *, key_id: str = "") -> AccessError | None:
        """Return the error that makes a backup's metadata or snapshot unreadable, or None if both are readable.

        `key_id` is the encryption key recorded in the backup's manifest.
        """
        for key in (f"{require_valid_name(name)}/{SNAPSHOT}", f"{name}/{META}"):
            try:
                require_readable(self.store, key)
            except (NotFoundError, SpecError):  # Missing and empty objects are reported by listing and verification.
                continue
            except AccessError as error:
                self._handle_unreadable_object(key, error)
                return error
        if key_id and self._is_key_missing(key_id):
            message = f"backup {name} is encrypted with key {key_id}, which is not among the configured keys"
            return AccessError(
                message, code="backup-key-missing", hint="add that key to the key file, or choose another backup"
            )
        return None

    def _is_key_missing(self, key_id: str) -> bool:
        """Return whether keys are configured and `key_id` is not among them.

        If no keys are configured, the caller cannot know that a key was lost, so the result is False.
        """
        try:
            keys = self.keys()
            lookup = (key_id, tuple(key.id for key in keys.keys))
            if keys.keys and lookup not in self._missing_keys and keys.find(key_id) is None:
                self._missing_keys.add(lookup)
        except AgentError:  # An unavailable key source does not mean that this backup's key is lost.
            return False
        return lookup in self._missing_keys

    def _handle_unreadable_object(self, key: str, error: AccessError) -> None:
        """Log an unreadable object once, or raise the error if the whole store denies reads."""
        raise_if_reads_are_denied(self.store, error)
        if key not in self._logged:
            # Warn only for the first object, because a lifecycle rule can archive hundreds at once. list-backups shows
            # them all.
            log.log(logging.DEBUG if self._logged else logging.WARNING, "cannot read a backup object: %s", error)
            self._logged.add(key)

    def read_manifest_if_verified(self, backup: ListedBackup) -> BackupManifest | None:
        """Return the manifest if the backup is verified, readable and unchanged in size, and None otherwise.

        The size is checked because a manifest can outlive its snapshot if a bucket lifecycle rule or an operator
        deletes objects by size or name.
        """
        inspection = self._inspect_if_verified(backup)
        return None if inspection.error else inspection.manifest

    def _inspect_if_verified(self, backup: ListedBackup) -> BackupInspection:
        """Inspect a backup only if it is verified. For an unverified backup, return a result without a manifest.

        Skipping unverified backups saves the store requests that check whether their metadata and snapshot are
        readable.
        """
        inspection = (
            self.inspect_manifest(backup.text) if backup.has_manifest and backup.size_bytes else BackupInspection()
        )
        if inspection.manifest is None or not is_verified_and_intact(backup, inspection.manifest):
            return replace(inspection, manifest=None)
        return replace(
            inspection, data_error=self.check_readable(backup.text, key_id=inspection.manifest.encryption_key)
        )

    def stream_snapshot(self, name: str) -> Iterator[bytes]:
        """Yield the stored snapshot, still compressed and possibly encrypted. Raise NotFoundError if it is missing."""
        return self.store.stream(f"{require_valid_name(name)}/{SNAPSHOT}")

    def decrypt_snapshot(self, name: str, stored: Iterable[bytes]) -> Iterator[bytes]:
        """Decrypt a stored snapshot if it is encrypted, and yield the compressed data.

        Raises:
            AccessError: If its key is not available.
            VerificationError: If the data was modified.
        """
        return decrypt_stream(stored, self.keys(), where=f"backup {name}")

    def write_snapshot(self, name: str, pieces: Iterable[bytes]) -> None:
        """Store a compressed snapshot, which the caller must already have encrypted if required.

        The backup is not listed until `commit` is called.
        """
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
        self.store.write(f"{require_valid_name(name)}/{KEEP}", render_pin(until))

    def read_pin_expiry(self, name: str) -> datetime | None:
        """Return the time at which a pin expires, or None if it never does.

        An invalid or unreadable pin also returns None, so that the backup is kept.
        """
        key = f"{require_valid_name(name)}/{KEEP}"
        try:
            return parse_pin(self.store.read(key), where=f"{self.url}/{key}")
        except (NotFoundError, SpecError):
            return None
        except AccessError as error:
            self._handle_unreadable_object(key, error)
            return None

    def _is_pinned(self, name: str, now: datetime) -> bool:
        """Return whether a backup's pin is still in effect. The backup must have a pin file."""
        until = self.read_pin_expiry(name)
        return until is None or now < until

    def unpin(self, name: str) -> None:
        """Remove the pin of a backup, so that the retention policy applies again."""
        self.store.delete(f"{require_valid_name(name)}/{KEEP}")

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
            return self._discard_unless_pinned(name, now)
        except AccessError as error:
            raise_if_deletes_are_denied(self.store, error)
            log.warning("cannot delete expired backup %s, will retry in a day: %s", name, error)
            self._undeletable[name] = now
            return False

    def _is_deletion_postponed(self, name: str, now: datetime) -> bool:
        return name in self._undeletable and now - self._undeletable[name] < _RETRY_DELETE_AFTER

    def _discard_unless_pinned(self, name: str, now: datetime) -> bool:
        if self.discard_orphan(name):
            return True
        if self.store.exists(f"{require_valid_name(name)}/{KEEP}") and self._is_pinned(name, now):
            return False
        self.discard(name)
        log.info("deleted backup %s in %s: expired under the retention policy", name, self.url)
        return True

    def discard(self, name: str) -> None:
        """Delete all objects of a backup without safety checks, for example after an interrupted backup."""
        entries = self.store.list(require_valid_name(name))
        for entry in sorted(entries, key=lambda entry: not entry.key.endswith(f"/{META}")):
            self.store.expire(entry.key)

    def require_not_last_verified(self, name: str) -> None:
        """Raise RefusedError if `name` is one of the last verified backups, or is unreadable and may be one of them."""
        verified, unreadable = self._find_verified_and_unreadable(self.list(), _LAST_VERIFIED)
        if name in {kept.text for kept in unreadable}:
            raise RefusedError(
                (
                    f"cannot delete backup {name}: it is unreadable and may be one of the last {_LAST_VERIFIED} "
                    "verified backups"
                ),
                code="S6-last-verified-backups",
                hint=f"the backup can be deleted once {_LAST_VERIFIED} newer backups are verified",
            )
        if name in {kept.text for kept in verified}:
            raise RefusedError(
                f"{name} is one of the last {_LAST_VERIFIED} verified backups; these are never deleted",
                code="S6-last-verified-backups",
            )

    def find_newest_verified(self, listed: Sequence[ListedBackup], *, at_most: int) -> tuple[ListedBackup, ...]:
        """Return up to `at_most` verified backups from `listed`, newest first.

        Manifests are read only until enough backups have been found.
        """
        return self._find_verified_and_unreadable(listed, at_most)[0]

    def _find_verified_and_unreadable(
        self, listed: Sequence[ListedBackup], at_most: int
    ) -> tuple[tuple[ListedBackup, ...], tuple[ListedBackup, ...]]:
        """Return the newest verified backups, and the unreadable backups that are new enough to be among them."""
        verified: list[ListedBackup] = []
        unreadable: list[ListedBackup] = []
        for backup in reversed(listed):
            if len(verified) == at_most:
                break
            inspection = self._inspect_if_verified(backup)
            if inspection.error is not None:
                unreadable.append(backup)
            elif inspection.manifest is not None:
                verified.append(backup)
        return tuple(verified), tuple(unreadable)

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
        pinned = [b.text for b in listed if b.kept and self._is_pinned(b.text, now)]
        needed = [b.text for b in listed if b.begins_life or self._is_deletion_postponed(b.text, now)]
        needed += [b.text for b in unreadable]
        return tuple(
            name.text
            for name in find_expired_backups(names, now, keep, verified=good, protected=[*pinned, *needed, *protected])
        )

    def find_orphans(self) -> tuple[str, ...]:
        """Return the names of interrupted backups (data without metadata) that are over a day old, oldest first.

        Ages are measured against the most recent write in the store, so a wrong local clock cannot make a backup in
        progress look like an orphan. Directories that contain unknown files, or whose names are not backup names, are
        ignored.
        """
        entries = self.store.list()
        newest = max((entry.modified for entry in entries), default=datetime.min.replace(tzinfo=UTC))
        return tuple(
            name
            for name, files in sorted(_group_by_directory(entries).items())
            if BackupName.parse(name) is not None
            and _is_orphan(files)
            and newest - max(f.modified for f in files.values()) > ORPHAN_AFTER
            if not self._is_deletion_postponed(name, newest)
        )

    def discard_orphan(self, name: str) -> bool:
        """Delete an orphan that `find_orphans` returned. Return False and do nothing if it is no longer an orphan."""
        files = {entry.key.rpartition("/")[2]: entry for entry in self.store.list(require_valid_name(name))}
        if not _is_orphan(files):
            return False
        self.discard(name)
        log.info(
            "deleted the leftovers of interrupted backup %s: %d bytes",
            name,
            sum(file.size_bytes for file in files.values()),
        )
        return True

    def resolve(self, wanted: str, listed: Sequence[ListedBackup] | None = None) -> ListedBackup:
        """Find the backup that an operator refers to by name, `latest` or `oldest`.

        A pasted name may have surrounding quotes, may be prefixed with all or the end of the store's URL, and may refer
        to the backup's directory or its snapshot file. If `listed` is None, the store is listed.

        Raises:
            NotFoundError: If no single backup matches. The message suggests the closest names.
        """
        listed = self.list() if listed is None else listed
        if not listed:
            raise NotFoundError(
                f"no backups found in {self.url}", code="backup-not-found", hint=hint_for_empty_store(self.store)
            )
        typed = wanted.strip(_PASTE_NOISE).removeprefix("file://").rstrip("/").removesuffix(f"/{SNAPSHOT}")
        location, _, name = typed.rpartition("/")
        if location and not f"/{self.url.removeprefix('file://')}".endswith(f"/{location}"):
            name = typed
        return self.find_latest(listed) if name.lower() in _LATEST else match_backup_name(name, listed, where=self.url)

    def find_latest(self, listed: Sequence[ListedBackup]) -> ListedBackup:
        """Return the backup with the newest data from `listed`, which must be sorted oldest first.

        Manifests are read only if the timestamps are ambiguous. Two kinds of backup are chosen only as a last resort.
        The first is a backup with metadata but no data, as left by an interrupted copy or a bucket lifecycle rule. The
        second is an imported snapshot, because its data may be of any age.
        """
        candidates = [backup for backup in listed if backup.size_bytes] or listed
        candidates = [backup for backup in candidates if not backup.text.endswith(IMPORTED_SUFFIX)] or candidates
        possibly_newer = find_possibly_newer_backups(candidates)
        return (
            choose_highest_revision(
                [(backup, self.read_manifest(backup.text)) for backup in (*possibly_newer, candidates[-1])]
            )
            if possibly_newer
            else candidates[-1]
        )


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
            (
                f"checksum mismatch in {backups.url}: wrote {size_bytes} bytes of backup {name}, "
                f"but read back {stored.size_bytes} bytes with different content"
            ),
            code="backup-stored-differs",
        )


def is_verified_and_intact(backup: ListedBackup, manifest: BackupManifest) -> bool:
    """Return whether a backup passed verification and its stored size still matches the manifest."""
    return manifest.is_verified and 0 < backup.size_bytes == manifest.gz_size_bytes


def correct_timestamp(told: datetime, *, stored: datetime) -> datetime:
    """Return a machine's timestamp, or the store's timestamp if the machine's is far ahead of it.

    `told` is the time according to the machine, and `stored` is the time according to the store.
    """
    return told if told <= stored + MAX_CLOCK_SKEW else stored


#: Maximum number of earlier-dated backups whose manifests are read to find the backup with the newest data. Manifests
#: are small. This limit is enough even if a wrong clock misdated a series of backups, because the newest backup of that
#: series still has one of the latest dates.
_MAX_NEWER_CANDIDATES = 8


def find_possibly_newer_backups(listed: Sequence[ListedBackup]) -> tuple[ListedBackup, ...]:
    """Return the backups that may hold newer data than the backup with the latest date.

    `listed` must be sorted oldest first. Call its last entry B. Another backup qualifies if it reached the store after
    B was taken, or if B's date comes from a wrong clock.
    """
    last = listed[-1]
    return tuple(backup for backup in listed[:-1] if last.dated_ahead or backup.modified > last.taken_at)[
        -_MAX_NEWER_CANDIDATES:
    ]


def choose_highest_revision(known: Sequence[tuple[ListedBackup, BackupManifest | None]]) -> ListedBackup:
    """Return the backup with the highest revision among those with the same etcd cluster ID as the last entry.

    `known` lists backups with their manifests. If revisions cannot be compared, return the last backup in the list.
    """
    last, last_manifest = known[-1]
    if last_manifest is None:
        return last
    comparable = [
        (manifest.revision, backup)
        for backup, manifest in reversed(known)
        if manifest is not None and manifest.is_from_cluster_id(last_manifest.cluster_id)
    ]
    return max(comparable, key=lambda pair: pair[0], default=(0, last))[1]


#: Characters that are often copied along with a name from JSON, a shell or a chat message.
_PASTE_NOISE = " \t\r\n,'\"`"
#: The aliases that an operator can type for the latest backup. "l" is included because `list-backups` marks that backup
#: with the letter "L".
_LATEST = ("latest", "l")
#: A row number from list-backups. It is not accepted as a name, because the numbers shift with every new backup.
_ROW_NUMBER = re.compile(r"\d{1,3}")


def match_backup_name(wanted: str, listed: Sequence[ListedBackup], *, where: str) -> ListedBackup:
    """Return the backup that matches a name, a unique prefix, `latest` or `oldest`. `listed` must not be empty."""
    if wanted.lower() in {"latest", "oldest"}:
        return listed[-1 if wanted.lower() == "latest" else 0]
    if _ROW_NUMBER.fullmatch(wanted):
        hint = (
            f"the backup in that row of list-backups is currently {listed[-1 - int(wanted)].text}"
            if int(wanted) < len(listed)
            else "for the backup names, see etcd-manager list-backups"
        )
        raise NotFoundError(
            f"{wanted} is a row number, not a backup name, and row numbers change with each new backup",
            code="backup-not-found",
            hint=hint,
        )
    exact = [backup for backup in listed if backup.text == require_valid_name(wanted)]
    matches = exact or [backup for backup in listed if backup.text.startswith(wanted)]
    if len(matches) == 1:
        return matches[0]
    names = [backup.text for backup in listed]
    near = [backup.text for backup in matches[:3]] or difflib.get_close_matches(wanted, names, n=3, cutoff=0.0)
    problem = "is ambiguous" if matches else "does not exist"
    raise NotFoundError(
        f"backup {wanted!r} {problem} in {where}; the closest matches are {', '.join(near)}", code="backup-not-found"
    )


def _group_by_directory(entries: Iterable[StoreEntry]) -> dict[str, dict[str, StoreEntry]]:
    """Map each top-level directory in the store to its files, keyed by file name."""
    directories: dict[str, dict[str, StoreEntry]] = {}
    for entry in entries:
        directory, _, file = entry.key.rpartition("/")
        if directory and "/" not in directory:
            directories.setdefault(directory, {})[file] = entry
    return directories


def _iter_chain_start_times(entries: Iterable[StoreEntry]) -> Iterator[datetime]:
    """Yield the start time of each delta chain, parsed from `deltas/<cluster>-<time>/` (see `etcdmanager.deltas`)."""
    for chain_name in {
        parts[1] for entry in entries if len(parts := entry.key.split("/", 2)) == 3 and parts[0] == "deltas"
    }:
        with suppress(ValueError):
            yield datetime.strptime(chain_name.partition("-")[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)


def _is_orphan(files: Collection[str]) -> bool:
    """Return whether these are the files of a backup that was interrupted before its metadata was written."""
    return bool(files) and set(files) <= {SNAPSHOT, MANIFEST, KEEP}


def _build_listed_backup(text: str, files: dict[str, StoreEntry]) -> ListedBackup:
    data, named, modified = files.get(SNAPSHOT), BackupName.parse(text), files[META].modified
    taken_at = correct_timestamp(named.taken_at, stored=modified) if named else modified
    return ListedBackup(
        text=text,
        name=replace(named, taken_at=taken_at) if named else None,
        size_bytes=data.size_bytes if data else 0,
        has_manifest=MANIFEST in files,
        kept=KEEP in files,
        modified=modified,
        dated_ahead=named is not None and named.taken_at != taken_at,
    )
