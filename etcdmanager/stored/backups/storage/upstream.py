"""Recognize the backups of a cluster whose leader is upstream's Go etcd-manager. No I/O.

Upstream's leader holds no lock and publishes no status, so its backups are the only sign of it in the store. They have
no manifest. A leader takes one as soon as it is elected, and then one per backup interval (`maybeBackup` in upstream's
pkg/controller/controller.go).

Only the times in names and documents are compared, because copying a store changes its modification times.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import pairwise

from etcdmanager.stored.backups.storage.listing import ListedBackup
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX, BackupName

#: kops' default for `backupInterval`.
_DEFAULT_INTERVAL = timedelta(minutes=15)
#: Time allowed for taking a large backup.
_BACKUP_DURATION = timedelta(minutes=10)
#: An upstream member also writes no manifest when a migrated leader requests the backup. It names the backup after the
#: snapshot has finished and by its own clock, so the name can be later than that leader's last sign of life.
_HANDOVER_MARGIN = timedelta(minutes=5)
#: Retention thins out backups that are older than an hour, so only the last few show the interval.
_BACKUPS_FOR_INTERVAL = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamBackups:
    """The backups that were taken since upstream etcd-manager became the leader, oldest first. Never empty."""

    listed: tuple[ListedBackup, ...]

    @property
    def newest(self) -> ListedBackup:
        """The most recent backup."""
        return self.listed[-1]

    @property
    def interval(self) -> timedelta:
        """An estimate of the backup interval. It is at least the default, because each election adds a backup."""
        gaps = [later.taken_at - earlier.taken_at for earlier, later in pairwise(self.listed[-_BACKUPS_FOR_INTERVAL:])]
        if not gaps[1:]:
            return _DEFAULT_INTERVAL
        median = sorted(gaps)[(len(gaps) - 1) // 2]  # Every manager loads this module, and `statistics` is large.
        return max(median, _DEFAULT_INTERVAL)

    def age(self, now: datetime) -> timedelta:
        """Return the age of the newest backup."""
        return max(now - self.newest.taken_at, timedelta())

    def is_overdue(self, now: datetime) -> bool:
        """Return whether two backups in a row are missing."""
        return self.age(now) > 2 * self.interval + _BACKUP_DURATION


def find_upstream_expiry(backup: ListedBackup, listed: Sequence[ListedBackup]) -> datetime | None:
    """Return the time from which upstream's default retention may delete a backup, or None if it never does.

    Upstream ignores pins and queued restores (pkg/backupcontroller/cleanup.go).
    """
    # Upstream trusts the time in a name, so the times that are corrected for a wrong clock do not apply.
    if (name := BackupName.parse(backup.text)) is None:
        return None
    taken_at = name.taken_at
    names = filter(None, (BackupName.parse(each.text) for each in listed))
    previous = max((each.taken_at for each in names if each.taken_at < taken_at), default=None)
    if previous is None or previous.date() != taken_at.date():
        return taken_at + timedelta(days=2 * 365)
    return taken_at + (timedelta(hours=1) if previous.hour == taken_at.hour else timedelta(days=7))


def select_upstream_backups(listed: Sequence[ListedBackup], *, led_until: datetime | None) -> UpstreamBackups | None:
    """Return the backups taken well after `led_until`, or None unless upstream took at least one of them.

    `listed` is sorted oldest first. `led_until` is the last time at which one of this project's managers was known to
    be the leader, or None if none ever was. Imported, renamed and incomplete backups show nothing about the leader.
    """
    later = tuple(
        backup
        for backup in listed
        if backup.name is not None and backup.size_bytes and not backup.text.endswith(IMPORTED_SUFFIX)
        if led_until is None or backup.taken_at > led_until + _HANDOVER_MARGIN
    )
    return None if all(backup.has_manifest for backup in later) else UpstreamBackups(listed=later)
