"""Find the deletions of a cluster in the history of its objects. No I/O.

A bucket records only the deletions of single objects. The deletion of a cluster is recognized by its anchors, which are
objects that nothing else deletes. It lasts until an anchor is written again, so it includes the second attempt after an
interruption, and whatever running managers wrote in between. A secret, key, addon or instance group that was deleted on
its own in that time is no part of it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from posixpath import dirname

from agents.values.backup_layout import META
from agents.values.object_versions import Availability, ObjectVersion
from etcdmanager.operations.recover_state.layout import (
    ADDONS,
    BACKUPS,
    CHANNEL,
    COMPLETED_SPEC,
    CONFIG,
    PKI,
    SECRETS,
    find_anchors,
    find_backup_directories,
    is_control_anchor,
    is_deleted_first,
    is_key_material,
)
from etcdmanager.stored.backups.storage.deleted import find_deletions_of_newest_backup

#: The versions of each key, oldest first.
History = Mapping[str, Sequence[ObjectVersion]]

NEVER = datetime.max.replace(tzinfo=UTC)
#: A tool deletes many objects a second, but S3 and Azure report whole seconds.
_MAX_GAP = timedelta(seconds=1)
#: The longest pause in a deletion that is known to be in progress.
_MAX_PAUSE = timedelta(minutes=1)
_INSTANT = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Deletion:
    """The period in which a cluster, or only its backups, were deleted."""

    started_at: datetime
    #: NEVER if the cluster has not been written since.
    ended_at: datetime
    #: The keys and times of the deletions in this period that are separate from it.
    separate: frozenset[tuple[str, datetime]] = frozenset()

    def includes(self, version: ObjectVersion) -> bool:
        """Return whether this deletion removed a version."""
        ended = version.ended_at
        is_in_period = ended is not None and self.started_at <= ended <= self.ended_at
        return version.is_deleted and is_in_period and (version.key, ended) not in self.separate

    def overlaps(self, other: Deletion) -> bool:
        """Return whether two periods have a moment in common."""
        return self.started_at <= other.ended_at and other.started_at <= self.ended_at


def find_deletions(history: History) -> tuple[Deletion, ...]:
    """Return the deletions, oldest first."""
    deleted = _list_deleted(history)
    of_state = _group(_find_deleted_anchors(deleted, history), history, deleted)
    backup_anchors = [
        *(version for version in deleted if is_control_anchor(version.key)),
        *find_deletions_of_newest_backup(v for key in history if key.startswith(BACKUPS) for v in history[key]),
    ]
    separate = [version for version in backup_anchors if not any(found.includes(version) for found in of_state)]
    of_backups = _group(sorted(separate, key=_get_end), history, deleted)
    found = sorted((*of_state, *of_backups), key=lambda deletion: deletion.started_at)
    return tuple(
        replace(deletion, ended_at=min(deletion.ended_at, following.started_at - _INSTANT)) if following else deletion
        for deletion, following in zip(found, [*found[1:], None], strict=False)
    )


def choose_deletion(history: History, deletions: Sequence[Deletion], at: datetime | None) -> Deletion | None:
    """Return the last deletion, or the first one that was not over at `at`, starting at that time.

    `at` selects all later deletions of kops' objects too, unless it is the time of one of `deletions` or of a backup's.
    """
    deleted = _list_deleted(history)
    if at is None:
        return _omit_separate(deletions[-1], deleted, history) if deletions else None
    begun = [deletion for deletion in deletions if deletion.started_at >= at or deletion.ended_at > at]
    chosen = Deletion(started_at=at, ended_at=begun[0].ended_at if begun else NEVER)
    times = {_get_end(version) for version in deleted if version.key.startswith(BACKUPS)}
    times -= {_get_end(version) for version in deleted if not version.key.startswith(BACKUPS)}
    times |= {deletion.started_at for deletion in deletions}
    is_exact = any(timedelta() <= time - at < _MAX_GAP for time in times)
    return _omit_separate(chosen, deleted, history) if is_exact else chosen


def include_first_steps(deletion: Deletion, deletions: Sequence[Deletion]) -> Deletion:
    """Return `deletion` with the start of one of `deletions` that had only just begun at that time."""
    earliest = deletion.started_at - _MAX_PAUSE
    starts = [found.started_at for found in deletions if found.overlaps(deletion) and found.started_at >= earliest]
    return replace(deletion, started_at=min([deletion.started_at, *starts]))


def find_start_of_last_series(versions: Iterable[ObjectVersion], *, before: datetime) -> datetime | None:
    """Return when the last series of deletions before that time began, or None if no version can be brought back."""
    ends = [_get_end(v) for v in versions if v.is_deleted and v.availability is not Availability.GONE]
    earlier = [end for end in ends if end < before]
    last = max(earlier, default=NEVER)
    return min((end for end in earlier if last - end <= _MAX_PAUSE), default=None)


def assume_deletion_times(history: History, creations: Sequence[datetime]) -> History:
    """Date the deletions that Azure does not record, just after the last write of the cluster that they belong to.

    `creations` are the times at which the name was reused for another cluster, in order.
    """
    last_writes: dict[int, datetime] = {}
    for version in (version for versions in history.values() for version in versions):
        number = bisect_right(creations, version.written_at)
        last_writes[number] = max(version.written_at, last_writes.get(number, version.written_at))

    def date(version: ObjectVersion, following: ObjectVersion | None) -> ObjectVersion:
        if version.is_current or version.ended_at is not None:
            return version
        number = bisect_right(creations, version.written_at)
        if following is not None and bisect_right(creations, following.written_at) == number:
            return replace(version, ended_at=following.written_at)
        return replace(version, ended_at=last_writes[number] + _INSTANT, is_deleted=True)

    return {key: list(map(date, versions, [*versions[1:], None], strict=False)) for key, versions in history.items()}


def _list_deleted(history: History) -> list[ObjectVersion]:
    return sorted((v for versions in history.values() for v in versions if v.is_deleted), key=_get_end)


def _split_into_series(deleted: Iterable[ObjectVersion]) -> list[list[ObjectVersion]]:
    """Split ordered deletions at every pause that is too long for one command."""
    series: list[list[ObjectVersion]] = []
    for version in deleted:
        if not series or _get_end(version) - _get_end(series[-1][-1]) > _MAX_PAUSE:
            series.append([])
        series[-1].append(version)
    return series


def _omit_separate(deletion: Deletion, deleted: Sequence[ObjectVersion], history: History) -> Deletion:
    """Leave out kops' objects that went in a series without an anchor. Once `config` is gone, kops deletes no more."""
    included = [version for version in deleted if deletion.includes(version) and not version.key.startswith(BACKUPS)]
    anchors = set(_find_deleted_anchors(deleted, history))
    config_end = min((_get_end(version) for version in included if version.key == CONFIG), default=NEVER)
    separate = (
        (version.key, _get_end(version))
        for series in _split_into_series(included)
        if anchors.isdisjoint(series) and _get_end(series[0]) < config_end
        for version in series
    )
    return replace(deletion, separate=frozenset(separate))


def _find_deleted_anchors(deleted: Sequence[ObjectVersion], history: History) -> list[ObjectVersion]:
    """Return the anchors, and the standard secrets and CAs with which a deletion began, however long it then paused.

    Keys that were rotated are followed by a new version of those keys or of the spec, before the next anchor.
    """
    keys = find_anchors(history)
    anchors = [version for version in deleted if version.key in keys]
    specs = [version for key in (CONFIG, COMPLETED_SPEC) for version in history.get(key, ())]
    early = []
    for version in (version for store in (SECRETS, PKI) for version in _find_emptying(store, deleted, history)):
        end = _get_end(version)
        until = min((_get_end(anchor) for anchor in anchors if _get_end(anchor) >= end), default=NEVER)
        if not any(end < other.written_at <= until for other in (*specs, *history[version.key])):
            early.append(version)
    return sorted((*anchors, *early), key=_get_end)


def _find_emptying(store: str, deleted: Sequence[ObjectVersion], history: History) -> Iterator[ObjectVersion]:
    """Yield the standard keys of each series that deleted all of them from a store. An operator deletes single ones."""
    standard = {key for key in history if key.startswith(store) and is_deleted_first(key)}
    for series in _split_into_series(version for version in deleted if version.key.startswith(store)):
        end = _get_end(series[-1])
        is_emptied = not any(v.written_at <= end < _get_end(v) for key in standard for v in history[key])
        count = sum(version.key in standard or store == SECRETS for version in series)
        if (is_emptied and count > 1) or _is_partly_undeleted(history):
            yield from (version for version in series if version.key in standard)


def _is_partly_undeleted(history: History) -> bool:
    """Return whether a recovery stopped in its last stages. Azure then shows the other keys as never deleted."""
    config = history.get(CONFIG, ())[-1:]
    channel = history.get(CHANNEL, ())
    is_forgotten = bool(channel) and not any(version.is_deleted for version in channel)
    return is_forgotten and any(version.availability is Availability.SOFT_DELETED for version in config)


def _group(anchors: Iterable[ObjectVersion], history: History, deleted: Sequence[ObjectVersion]) -> list[Deletion]:
    """Return one deletion for each series of deleted anchors during which none of them was written again."""
    groups: list[tuple[list[ObjectVersion], datetime]] = []
    for anchor in anchors:
        versions = history[anchor.key]
        later = versions[versions.index(anchor) + 1 :]
        rewritten_at = later[0].written_at if later else NEVER
        if anchor.key.endswith(META):  # A backup's name is not used again, although the store is.
            rewritten_at = _get_end(anchor)
        # Running managers rewrite their anchors while the deletion is still in progress.
        is_same = bool(groups) and (
            _get_end(anchor) <= groups[-1][1]
            or (anchor.key.startswith(BACKUPS) and _get_end(anchor) - _get_end(groups[-1][0][-1]) <= _MAX_PAUSE)
        )
        members, until = groups.pop() if is_same else ([], NEVER)
        groups.append(([*members, anchor], min(until, rewritten_at)))
    return [_extend(members, until, deleted) for members, until in groups]


def _extend(anchors: Sequence[ObjectVersion], rewritten_at: datetime, deleted: Sequence[ObjectVersion]) -> Deletion:
    """Return the period of the uninterrupted series of deletions around the anchors."""
    start = _get_end(anchors[0])
    end = _get_end(anchors[-1])
    # In kops' order, nothing that can also be deleted on its own precedes the addons, so the start is exact.
    first = min((_get_end(anchor) for anchor in anchors if not is_key_material(anchor.key)), default=start)
    is_ordered = any(v.key.startswith(ADDONS) and start - _MAX_PAUSE <= _get_end(v) <= first for v in deleted)
    backups = find_backup_directories(version.key for version in deleted)
    for version in reversed(deleted):
        is_part = is_deleted_first(version.key) or not is_ordered
        # Older backups precede the anchors of a backup store. If retention deleted one, it only does so again.
        gap = _MAX_PAUSE if dirname(version.key) in backups else _MAX_GAP
        if is_part and timedelta() < start - _get_end(version) <= gap:
            start = _get_end(version)
    for version in deleted:
        if version.written_at < start and timedelta() < _get_end(version) - end <= _MAX_PAUSE:
            end = _get_end(version)
    return Deletion(started_at=start, ended_at=max(end, rewritten_at))


def _get_end(version: ObjectVersion) -> datetime:
    return version.ended_at or NEVER
