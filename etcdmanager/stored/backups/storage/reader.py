"""List, read and inspect the backups in a backup store. All methods block, like those of `Store`.

The only write is the record that a backup is corrupt.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from agents.errors import AccessError, AgentError, NotFoundError, SpecError, TransientError, VerificationError
from agents.stores.concurrent import map_requests
from agents.stores.objects import stream_start
from agents.stores.protocol import Store, StoreEntry, require_readable
from agents.values.backup_layout import CONTROL, LOCK_KEY, MANIFEST, META, SNAPSHOT, STATUS_KEY
from etcdmanager.stored.backups.formats.encryption import (
    MAGIC,
    NOT_ENCRYPTED,
    KeySource,
    decrypt_stream,
    no_keys,
    require_encrypted,
)
from etcdmanager.stored.backups.formats.key_sources import is_encryption_required, require_key_source
from etcdmanager.stored.backups.formats.manifest import (
    BackupManifest,
    BackupMeta,
    VerificationRecord,
    parse_manifest,
    parse_meta,
    render_manifest,
)
from etcdmanager.stored.backups.storage.corruption import CorruptBackupError, CorruptionLog
from etcdmanager.stored.backups.storage.listing import (
    ListedBackup,
    build_listed_backup,
    correct_timestamp,
    group_by_directory,
    is_verified_and_intact,
    iter_chain_start_times,
)
from etcdmanager.stored.backups.storage.selection import (
    LATEST_ALIASES,
    choose_highest_revision,
    clean_backup_name,
    find_possibly_newer_backups,
    match_backup_name,
)
from etcdmanager.stored.control.access_errors import raise_if_reads_are_denied
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX, require_valid_name
from etcdmanager.stored.control.backup_request import REASON_PRE_RESTORE
from etcdmanager.stored.control.backup_store import hint_for_empty_store
from etcdmanager.stored.control.member_health import parse_diverged_members
from etcdmanager.stored.control.rollback_record import ROLLBACK_PATH, Rollback, read_open_rollback

log = logging.getLogger(__name__)


#: If the local clock is behind the store's clock by at least this much, the store's time is used. The margin keeps
#: rounded modification times and small offsets from changing any timestamp.
CLOCK_SKEW_TOLERANCE = timedelta(seconds=20)
#: A leader rewrites its status more often than this (`control.staleness.STALE_AFTER`).
_MAX_STATUS_AGE = timedelta(minutes=3)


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


class BackupReader:
    """Read access to one store's backups. `keys` supplies the encryption keys, if there are any."""

    def __init__(self, store: Store, *, keys: KeySource = no_keys, corruption: CorruptionLog | None = None) -> None:
        self.store = store
        self.corruption = corruption or CorruptionLog()
        self.keys = require_key_source(keys)
        #: Cache for `_read_metadata_time`, keyed by backup name and modification time, because managers list the store
        #: repeatedly.
        self._metadata_times: dict[tuple[str, datetime], datetime | None] = {}
        #: Cache for `_read_revision`, with the same kind of key.
        self._revisions: dict[tuple[str, datetime], int] = {}
        #: Keys of the unreadable objects that were already logged.
        self._logged: set[str] = set()
        #: Encryption key IDs that were still missing after the keys were reloaded, each paired with the IDs that were
        #: available at that time. This cache avoids repeated requests to a key service.
        self._missing_keys: set[tuple[str, tuple[str, ...]]] = set()
        #: Whether the last listing had the record of a rollback. This saves a request in all other stores.
        self._has_rollback_record = False
        #: The members that the last listing marked as diverged.
        self._diverged_members = frozenset[int]()

    @property
    def url(self) -> str:
        """The URL of the store, for use in messages."""
        return self.store.url

    @property
    def requires_encryption(self) -> bool:
        """True if unencrypted backups are refused. Manifests are not authenticated, so they then prove nothing."""
        return is_encryption_required(self.keys)

    def read_lock_write_time(self) -> datetime | None:
        """Return the store's modification time of the leader lock file, or None if there is no such file.

        The result is not the store's current time. A leader rewrites the lock about every 75 seconds.
        """
        return self._list_control_times().get(LOCK_KEY)

    def _list_control_times(self) -> dict[str, datetime]:
        return {entry.key.removeprefix(f"{CONTROL}/"): entry.modified for entry in self.store.list(CONTROL)}

    def correct_local_time(self, now: datetime) -> datetime:
        """Return the local time `now`, or the time of the leader's last write if the local clock is well behind it.

        That write may be 70 seconds old, so a smaller offset can go unnoticed. Only the lock and the status are used.
        Other objects are rarely rewritten, so they stay dated in the future if the store's clock was once ahead.
        """
        times = self._list_control_times()
        stored = _select_last_write(lock=times.get(LOCK_KEY), status=times.get(STATUS_KEY))
        return now if stored is None or stored - now < CLOCK_SKEW_TOLERANCE else stored

    def list(self) -> tuple[ListedBackup, ...]:
        """Return all backups, oldest first by `ListedBackup.taken_at`.

        Backups from the same second are ordered by revision, and then by upload time. A restore raises the revision, so
        the replaced data comes before the restored data.

        This makes one list request. Metadata is read only for backups whose names do not parse, and manifests only for
        backups from the same second. Both results are cached.
        """
        return self._parse_listing(self.store.list())

    def _parse_listing(self, entries: Sequence[StoreEntry]) -> tuple[ListedBackup, ...]:
        self._diverged_members = parse_diverged_members(entry.key for entry in entries)
        self._has_rollback_record = any(entry.key == ROLLBACK_PATH for entry in entries)
        backups = [
            build_listed_backup(text, files) for text, files in group_by_directory(entries).items() if META in files
        ]
        dated = (
            backup if backup.name else replace(backup, told_at=self._read_metadata_time(backup)) for backup in backups
        )
        ordered = self._sort_oldest_first(tuple(dated))
        complete = [backup for backup in ordered if backup.size_bytes and backup.has_manifest]
        chain_bases = {
            next((backup for backup in complete if backup.taken_at >= chain_start), None)
            for chain_start in iter_chain_start_times(entries)
        }
        return tuple(replace(backup, begins_life=True) if backup in chain_bases else backup for backup in ordered)

    def _sort_oldest_first(self, backups: Sequence[ListedBackup]) -> Sequence[ListedBackup]:
        counts = Counter(backup.taken_at for backup in backups)

        def position(backup: ListedBackup) -> tuple[datetime, int, datetime, str]:
            revision = self._read_revision(backup) if counts[backup.taken_at] > 1 else 0
            # Copying changes upload times, so they may only order backups that are known to have the same revision.
            return backup.taken_at, revision, backup.modified if revision else backup.taken_at, backup.text

        return sorted(backups, key=position)

    def _read_revision(self, backup: ListedBackup) -> int:
        """Return the revision in a backup's manifest, or 0 if it is unknown."""
        key = (backup.text, backup.modified)
        if backup.has_manifest and key not in self._revisions:
            try:
                manifest = self.read_manifest(backup.text)
            except TransientError:
                return 0
            except AgentError:  # A store that denies reads can still be listed.
                manifest = None
            self._revisions[key] = manifest.revision if manifest else 0
        return self._revisions.get(key, 0)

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
        return self.read_or_record_corruption(name, lambda: self._read_meta(name))

    def _read_meta(self, name: str) -> BackupMeta:
        key = f"{require_valid_name(name)}/{META}"
        content = self.store.read(key)
        try:
            return parse_meta(content, where=f"{self.url}/{key}")
        except SpecError as error:
            hint = "this backup cannot be restored by any tool; choose another one (list-backups)"
            raise VerificationError(
                f"the metadata of backup {name} is corrupt: {error}", code="backup-meta-damaged", hint=hint
            ) from error

    def read_or_record_corruption[Result](self, name: str, read: Callable[[], Result]) -> Result:
        """Call a function that reads and checks a backup, and record the backup as corrupt if it fails twice.

        One failure is not proof, because the data may have been damaged on its way from the store.

        Raises:
            CorruptBackupError: If the backup is corrupt.
        """
        try:
            return read()
        except VerificationError as error:
            if isinstance(error, CorruptBackupError) or error.code == NOT_ENCRYPTED:
                raise
            if self._read_corruption(name):
                raise CorruptBackupError(name, error) from error
            log.info("reading backup %s again to confirm that it is corrupt: %s", name, error)
        try:
            return read()
        except VerificationError as error:
            self._record_corruption(name, error)
            raise CorruptBackupError(name, error) from error

    def _record_corruption(self, name: str, error: VerificationError) -> None:
        """Record corruption in the backup's manifest, or else remember it in this process."""
        problem = str(error).removeprefix(f"backup {name}: ")
        self.corruption.add(name, problem)
        # Listings show a missing snapshot. Retention may also be deleting the backup, whose manifest must not return.
        if error.code == "backup-without-data":
            return
        check = VerificationRecord(checked_at=datetime.now(UTC), kind="light", problem=problem)
        try:
            if (manifest := self.read_manifest(name)) is not None and self.corruption.may_record():
                self.store.write(f"{name}/{MANIFEST}", render_manifest(manifest.with_verification_record(check)))
                self.corruption.discard(name)
        except AgentError as failure:
            log.warning(
                "cannot record that backup %s is corrupt, so later commands will read it again: %s", name, failure
            )

    def _read_corruption(self, name: str) -> str:
        """Return the corruption that an earlier read of a backup found, or "" if there is none."""
        manifest = self.read_manifest(name)
        return self.corruption.get(name) or (manifest.corruption if manifest else "")

    def describe_corruption(self, backup: ListedBackup, manifest: BackupManifest | None) -> str:
        """Like `_read_corruption`, but without I/O, and including a snapshot that is missing or has the wrong size."""
        return self.corruption.get(backup.text) or _describe_damage(backup, manifest)

    def _find_first_intact(self, candidates: Iterable[ListedBackup]) -> ListedBackup | None:
        """Return the first backup that no read has found corrupt, and warn about those before it."""
        skipped: dict[str, str] = {}
        for backup in candidates:
            if problem := self._read_corruption(backup.text):
                skipped[backup.text] = problem
                continue
            for name, reason in skipped.items():
                self.corruption.report_fallback(name, reason, instead=backup.text)
            return backup
        return None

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
        except NotFoundError, SpecError:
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
        key_id = inspection.manifest.encryption_key if inspection.manifest else ""
        return replace(inspection, data_error=self.check_readable(backup.text, key_id=key_id))

    def check_readable(self, name: str, *, key_id: str = "") -> AccessError | None:
        """Return the error that makes a backup's metadata or snapshot unreadable, or None if both are readable.

        `key_id` is the encryption key recorded in the backup's manifest. If encryption is required, an unencrypted
        snapshot is unreadable, whatever its manifest records.
        """
        for key in (f"{require_valid_name(name)}/{SNAPSHOT}", f"{name}/{META}"):
            try:
                if self.requires_encryption and key.endswith(SNAPSHOT):
                    require_encrypted(stream_start(self.store, key, len(MAGIC)), where=f"backup {name}")
                else:
                    require_readable(self.store, key)
            except VerificationError as error:
                return AccessError(str(error), code=error.code, hint=error.hint)
            except NotFoundError, SpecError:  # Missing and empty objects are reported by listing and verification.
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
        """Inspect a backup only if it is verified. For an unverified backup, return a result without a manifest."""
        inspection = (
            self.inspect_manifest(backup.text) if backup.has_manifest and backup.size_bytes else BackupInspection()
        )
        if (
            inspection.manifest is None
            or not is_verified_and_intact(backup, inspection.manifest)
            or self.corruption.get(backup.text)
        ):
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
            VerificationError: If the data was modified, or is unencrypted although encryption is required.
        """
        return decrypt_stream(stored, self.keys(), where=f"backup {name}")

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

    def resolve(self, wanted: str, listed: Sequence[ListedBackup] | None = None) -> ListedBackup:
        """Find the backup that an operator refers to by name, `latest`, `oldest` or `pre-restore`.

        A pasted name may have surrounding quotes, may be prefixed with all or the end of the store's URL, and may refer
        to the backup's directory or its snapshot file. If `listed` is None, the store is listed. `latest` skips the
        backups that were found to be corrupt, unless there is no other.

        Raises:
            NotFoundError: If no single backup matches. The message suggests the closest names.
        """
        listed = self.list() if listed is None else listed
        if not listed:
            raise NotFoundError(
                f"no backups found in {self.url}", code="backup-not-found", hint=hint_for_empty_store(self.store)
            )
        name = clean_backup_name(wanted, store_url=self.url)
        if name == REASON_PRE_RESTORE and not any(backup.text.startswith(name) for backup in listed):
            return self._find_last_pre_restore(listed)
        if name.lower() not in LATEST_ALIASES:
            return match_backup_name(name, listed, where=self.url)
        self._warn_if_rolled_back()
        return self._find_first_intact(self._iter_latest_first(listed)) or self.find_latest(listed)

    def _find_last_pre_restore(self, listed: Sequence[ListedBackup]) -> ListedBackup:
        for backup in reversed(listed):
            manifest = self.read_manifest(backup.text) if backup.kept else None
            if manifest is not None and manifest.reason == REASON_PRE_RESTORE:
                return backup
        raise NotFoundError(f"no pre-restore backup found in {self.url}", code="backup-not-found")

    def read_listed_rollback(self, now: datetime) -> Rollback | None:
        """Return the open rollback, or None if the last listing showed no record of one."""
        return read_open_rollback(self.store, now=now) if self._has_rollback_record else None

    def _warn_if_rolled_back(self) -> None:
        """Warn that `latest` may not be the newest data. The store must have been listed."""
        if rollback := self.read_listed_rollback(datetime.now(UTC)):
            selection = " ".join(rollback.selection)
            self.corruption.warn_once(f"{rollback}; `latest` may lack those writes, which `{selection}` selects")

    def _iter_latest_first(self, listed: Sequence[ListedBackup]) -> Iterator[ListedBackup]:
        """Yield the backups that `latest` can refer to, starting with the newest data."""
        remaining = _select_latest_candidates(listed)
        while remaining:
            latest = self.find_latest(remaining)
            yield latest
            remaining = [backup for backup in remaining if backup is not latest]

    def find_latest(self, listed: Sequence[ListedBackup]) -> ListedBackup:
        """Return the backup with the newest data from `listed`, which must be sorted oldest first.

        Manifests are read only if the timestamps are ambiguous. Two kinds of backup are chosen only as a last resort.
        The first is a backup with metadata but no data, as left by an interrupted copy or a bucket lifecycle rule. The
        second is an imported snapshot, because its data may be of any age.
        """
        candidates = _select_latest_candidates(listed)
        possibly_newer = find_possibly_newer_backups(candidates)
        if not possibly_newer:
            return candidates[-1]
        compared = (*possibly_newer, candidates[-1])
        return choose_highest_revision(
            list(map_requests(lambda b: (b, self.read_manifest(b.text)), compared, self.url))
        )


def _select_latest_candidates(listed: Sequence[ListedBackup]) -> Sequence[ListedBackup]:
    candidates = [backup for backup in listed if backup.size_bytes] or listed
    return [backup for backup in candidates if not backup.text.endswith(IMPORTED_SUFFIX)] or candidates


def _select_last_write(*, lock: datetime | None, status: datetime | None) -> datetime | None:
    """Return the later modification time, unless it is that of a lock that may be dated in the future."""
    if lock is None or status is None:
        return lock or status
    return lock if status < lock <= status + _MAX_STATUS_AGE else status


def _describe_damage(backup: ListedBackup, manifest: BackupManifest | None) -> str:
    """Return the damage that a backup's listing and manifest show, or "" if they show none."""
    if not backup.size_bytes:
        return "its snapshot is missing or empty"
    if manifest is None:
        return ""
    if manifest.gz_size_bytes != backup.size_bytes:
        return f"its snapshot has {backup.size_bytes} bytes, but its manifest records {manifest.gz_size_bytes}"
    return manifest.corruption
