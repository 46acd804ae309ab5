"""Interpret the listing of a backup store as backups."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from agents.stores.protocol import StoreEntry
from agents.values.backup_layout import CHAIN_TIME_FORMAT, DELTAS, KEEP, MANIFEST, META, SNAPSHOT
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.control.backup_name import BackupName

#: A timestamp from a machine is treated as wrong if it is ahead of the backup store's clock by more than this.
MAX_CLOCK_SKEW = timedelta(hours=1)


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


def is_verified_and_intact(backup: ListedBackup, manifest: BackupManifest) -> bool:
    """Return whether a backup passed verification and its stored size still matches the manifest."""
    return manifest.is_verified and 0 < backup.size_bytes == manifest.gz_size_bytes


def correct_timestamp(told: datetime, *, stored: datetime) -> datetime:
    """Return a machine's timestamp, or the store's timestamp if the machine's is far ahead of it.

    `told` is the time according to the machine, and `stored` is the time according to the store.
    """
    return told if told <= stored + MAX_CLOCK_SKEW else stored


def group_by_directory(entries: Iterable[StoreEntry]) -> dict[str, dict[str, StoreEntry]]:
    """Map each top-level directory in the store to its files, keyed by file name."""
    directories: dict[str, dict[str, StoreEntry]] = {}
    for entry in entries:
        directory, _, file = entry.key.rpartition("/")
        if directory and "/" not in directory:
            directories.setdefault(directory, {})[file] = entry
    return directories


def iter_chain_start_times(entries: Iterable[StoreEntry]) -> Iterator[datetime]:
    """Yield the start time of each delta chain, parsed from `deltas/<cluster>-<time>/`."""
    for chain_name in {
        parts[1] for entry in entries if len(parts := entry.key.split("/", 2)) == 3 and parts[0] == DELTAS
    }:
        with suppress(ValueError):
            yield datetime.strptime(chain_name.partition("-")[2], CHAIN_TIME_FORMAT).replace(tzinfo=UTC)


def build_listed_backup(text: str, files: dict[str, StoreEntry]) -> ListedBackup:
    """Describe the backup named `text` from the files in its directory, which must include the metadata."""
    data = files.get(SNAPSHOT)
    named = BackupName.parse(text)
    modified = files[META].modified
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
