"""Find the restore path for a revision or a time, and list the restorable windows of a store. Read-only."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import MAXYEAR, MINYEAR, UTC, datetime, timedelta
from itertools import dropwhile

from agents.errors import AccessError, NotFoundError, SpecError, VerificationError
from agents.values.timestamps import format_timestamp, parse_timestamp
from etcdmanager.stored.backups.storage.reader import CLOCK_SKEW_TOLERANCE
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup
from etcdmanager.stored.control.backup_name import BackupName
from etcdmanager.stored.control.restore_command import BackupPosition
from etcdmanager.stored.deltas import chain
from etcdmanager.stored.deltas._time_search import TimeSearch, is_written_after
from etcdmanager.stored.deltas.base_backups import _CorruptBase, check_base_readable, iter_base_backups
from etcdmanager.stored.deltas.chain import (
    BaseBackup,
    DeltaChainId,
    RevisionSpan,
    find_restore_path,
    last_reachable_revision,
    select_chain_backups,
)
from etcdmanager.stored.deltas.segment import DeltaSegment, RevisionTime, select_no_keys
from etcdmanager.stored.deltas.store import DeltaStore

#: Matches a revision, including one with thousands separators as shown in tables.
_REVISION = re.compile(r"[0-9]+|[0-9]{1,3}(?:[\s,_][0-9]{3})+")
_HOUR = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:\.(\d{1,6}))?)?\s*(?:Z|UTC|GMT)?", re.IGNORECASE)
_DATE = re.compile(r"\d+[-/]")
_UTC = re.compile(r"\s*(?:UTC|GMT)$", re.IGNORECASE)
_OFFSET = re.compile(r"\s+([+-]\d\d:?\d\d)$")
#: Hint for a store that has full backups but no deltas.
_NO_DELTAS_HINT = (
    "to see the full backups, run `etcd-manager list-backups`; to restore the last full backup before a given time, "
    "use `restore-backup auto --at TIME`"
)
_REVISION_HINT = "for an exact point, find the revision with `etcd-manager log` and use --before REVISION"
_AGO = re.compile(r"\s*\bago$", re.IGNORECASE)
#: Maximum delay on a busy machine between the time in a backup's name and the start of etcd's snapshot.
_SNAPSHOT_START_DELAY = timedelta(seconds=3)

_Chains = Mapping[DeltaChainId, Sequence[RevisionSpan]]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorableWindow:
    """A range of revisions that can be restored without a gap."""

    lineage: DeltaChainId
    first: BaseBackup
    last_revision: int
    #: The latest time at which `last_revision` is known to have been current. None if the delta or backup cannot be
    #: read.
    until: datetime | None
    #: The reason that `until` is unknown, such as corruption or a missing encryption key. Empty if there is no problem.
    problem: str = ""
    #: The object that `problem` refers to, for use in messages.
    problem_with: str = "the newest delta"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePoint:
    """A restorable revision, with its restore path and the time at which it was observed."""

    path: chain.RestorePath
    at: datetime
    #: False if the point was found for a later time, and changes between `at` and that time may be missing.
    is_complete: bool = True
    #: The reason that the recorded times around the requested time may be wrong, or "" if there is none.
    doubt: str = ""

    @property
    def warnings(self) -> tuple[str, ...]:
        """The ways in which this point may differ from the requested time. Commands must show them."""
        missing = f"this is the nearest earlier point; changes after {format_timestamp(self.at)} may be missing"
        doubts = (f"the time is approximate: {self.doubt}; {_REVISION_HINT}",) if self.doubt else ()
        return doubts if self.is_complete else (missing, *doubts)

    @property
    def end(self) -> BackupPosition:
        """The revision and cluster ID at which a backup of this point ends."""
        return BackupPosition(revision=self.path.revision, cluster_id=self.path.lineage.cluster_id)


class RestorePointFinder:
    """Finds the restorable points in time of one backup store. All methods block."""

    def __init__(self, backups: BackupStore) -> None:
        self._backups = backups
        self._deltas = DeltaStore(backups.store, backups.keys)

    def list_windows(self) -> tuple[RestorableWindow, ...]:
        """Return the restorable windows, newest first. A delta chain with gaps has several windows."""
        lineages = self._deltas.list()
        fulls = sorted(iter_base_backups(self._backups), key=lambda full: (full.revision, full.taken_at))
        all_windows: list[RestorableWindow] = []
        for lineage, spans in sorted(lineages.items(), reverse=True):
            chain_bases = select_chain_backups(fulls, lineage, lineages)
            windows: list[RestorableWindow] = []
            blocked: list[RestorableWindow] = []
            for full in chain_bases:
                last = last_reachable_revision(spans, after=full.revision)
                # Full backups are retained longer than deltas, so many old backups have no deltas after them. List such
                # a backup as a restorable window only if it is the newest backup of its chain.
                if (last > full.revision or full is chain_bases[-1]) and (
                    not windows or full.revision > windows[-1].last_revision
                ):
                    if self._may_follow_rollback(full, lineage, lineages):
                        continue
                    if (error := check_base_readable(self._backups, full)) is not None:
                        blocked = [
                            RestorableWindow(
                                lineage=lineage,
                                first=full,
                                last_revision=last,
                                until=None,
                                problem=str(error),
                                problem_with="the base backup",
                            )
                        ]
                        continue
                    # If a later backup has the same revision, nothing was written in between, so the window extends to
                    # that backup's time.
                    known = max(
                        (other.taken_at for other in chain_bases if other.revision == last), default=full.taken_at
                    )
                    windows.append(self._build_window(lineage, spans, full, last, known))
            all_windows += reversed(windows or blocked)
        return tuple(all_windows)

    def find_by_revision(self, revision: int, *, in_chain: DeltaChainId | None = None) -> RestorePoint:
        """Return the restore point for a revision, from `in_chain` or else the newest delta chain that covers it.

        Raises:
            NotFoundError: If no chain covers it. The message lists the ranges that the newest chain covers.
        """
        unreadable: dict[ListedBackup, AccessError] = {}
        corrupt: list[_CorruptBase] = []
        fulls = tuple(iter_base_backups(self._backups, unreadable=unreadable, corrupt=corrupt))
        newest: NotFoundError | None = None
        chains = self._deltas.list()
        for lineage, spans in sorted(chains.items(), reverse=True):
            if in_chain not in {None, lineage}:
                continue
            try:
                path = self._find_path(revision, lineage, select_chain_backups(fulls, lineage, chains), chains)
            except NotFoundError as error:
                if any(span.first <= revision <= span.last for span in spans):
                    # If an unreadable backup may belong to this chain, raise its error instead of trying an earlier
                    # chain, in which the same revision number refers to different data.
                    _raise_first(cause for backup, cause in unreadable.items() if backup.taken_at >= lineage.started_at)
                    # The same applies to a corrupt backup.
                    if bad := next((base for base in corrupt if base.may_be_base_of(lineage, revision)), None):
                        message = f"{error}; backup {bad.listed.text} is corrupt ({bad.problem})"
                        raise NotFoundError(message, code=error.code, hint=error.hint) from error
                newest = newest or error
            else:
                self._report_fallback(path, corrupt)
                return RestorePoint(path=path, at=self._first_observed_at(path))
        raise newest or self._no_deltas_error("")

    def find_before_revision(self, revision: int) -> RestorePoint:
        """Return the restore point just before a revision, in the newest delta chain that recorded the revision.

        Raises:
            NotFoundError: If no chain recorded the revision, or the one before it cannot be restored.
        """
        chains = self._deltas.list()
        if not chains:
            raise self._no_deltas_error("")
        recorded = [lineage for lineage, spans in chains.items() if any(s.first <= revision <= s.last for s in spans)]
        if not recorded:
            raise NotFoundError(
                f"revision {revision} is not in any delta in {self._deltas.url}",
                code="revision-not-covered",
                hint="to see the recorded changes and their revisions, run: etcd-manager log",
            )
        return self.find_by_revision(revision - 1, in_chain=max(recorded))

    def find_by_time(
        self, at: datetime, *, told: Mapping[str, object] | None = None, nearest: bool = False
    ) -> RestorePoint:
        """Return the restore point for the last revision that was observed at or before the time `at`.

        Unless `nearest` is true, there must be evidence that no further change happened between that revision and `at`.
        The evidence can be a later delta or full backup in an unbroken chain, or the `details.deltas` section of the
        leader's status, which is passed in the argument `told`. A delta does not count as evidence if its changes
        arrived late or the clock stepped, because their times are unknown.

        Raises:
            NotFoundError: If no revision was observed by that time, or the evidence is missing.
        """
        chains = self._deltas.list()
        lineage = self._find_chain_at(chains, at)
        spans = chains[lineage]
        unreadable: dict[ListedBackup, AccessError] = {}
        corrupt: list[_CorruptBase] = []
        bases = iter_base_backups(self._backups, unreadable=unreadable, corrupt=corrupt)
        fulls = select_chain_backups(bases, lineage, chains)
        fulls = list(dropwhile(lambda full: self._may_follow_rollback(full, lineage, chains), fulls))
        before = [full for full in fulls if full.taken_at <= at]
        if not before:
            _raise_first(cause for backup, cause in unreadable.items() if lineage.started_at <= backup.taken_at <= at)
            first = min((full.taken_at for full in fulls), default=None)
            reason = (
                f"the first full backup of delta chain {lineage} was taken at {format_timestamp(first)}"
                if first
                else f"delta chain {lineage} has no full backup"
            )
            raise NotFoundError(f"cannot restore to {format_timestamp(at)}: {reason}", code="time-not-covered")
        before = self._drop_misdated(before, lineage, spans, at)
        newest, base = before[0], self._choose_base_backup(before, lineage, spans, at)
        # A later backup limits the revision at `at`, unless that backup was already out of date when it was taken.
        later = sorted((full for full in fulls if full.taken_at > at), key=lambda full: full.revision)
        after = next((full.revision for full in later if not self._is_behind_deltas(full, lineage, spans)), None)
        search = TimeSearch(at=at, found=RevisionTime(at=base.taken_at, revision=base.revision))
        error = self._run_search(search, lineage, spans)
        revision, seen = search.found.revision, search.found.at
        if after == revision or search.is_past:
            complete = after == revision or not search.is_next_undated
        else:
            # An unreadable delta may hold changes that the operator wants to restore.
            if error is not None and not nearest and seen < at:
                error.hint = "; or ".join(filter(None, (error.hint, _format_nearest_hint(seen, revision))))
                raise error
            is_at_end = revision >= max(span.last for span in spans)
            complete = is_at_end and _reported_current_time(told or {}, lineage) >= at
        if search.is_ambiguous and not nearest:
            raise NotFoundError(
                f"cannot find the revision of {format_timestamp(at)}: {search.doubt}",
                code="time-not-covered",
                hint=f"{_REVISION_HINT}; or {_format_nearest_hint(seen, revision)}",
            )
        if revision == newest.revision:
            seen = max(seen, newest.taken_at)
        if seen < at and not complete and not nearest:
            raise NotFoundError(
                (
                    f"the deltas after {base.name} do not record what changed between {format_timestamp(seen)} and "
                    f"{format_timestamp(at)}"
                ),
                code="time-not-covered",
                hint=_format_nearest_hint(seen, revision),
            )
        path = self._find_path(revision, lineage, fulls, chains)
        self._report_fallback(path, corrupt)
        return RestorePoint(path=path, at=seen, is_complete=complete or seen >= at, doubt=search.doubt)

    def has_later_changes(self, backup: ListedBackup, at: datetime) -> bool:
        """Return whether the deltas show that a full backup holds changes from well after the time `at`."""
        manifest = self._backups.inspect_manifest(backup.text).manifest
        chains = self._deltas.list()
        lineage = max((each for each in chains if each.started_at <= backup.taken_at), default=None)
        if manifest is None or lineage is None or lineage.cluster_id != manifest.cluster_id:
            return False
        return self._is_written_after(manifest.revision, lineage, chains[lineage], at + _SNAPSHOT_START_DELAY)

    def _report_fallback(self, path: chain.RestorePath, corrupt: Iterable[_CorruptBase]) -> None:
        """Warn about the corrupt backups that are newer than the base of a path, and would have been used instead."""
        for base in corrupt:
            if base.listed.taken_at >= path.full.taken_at and base.may_be_base_of(path.lineage, path.revision):
                self._backups.corruption.report_fallback(base.listed.text, base.problem, instead=path.full.name)

    def _drop_misdated(
        self, before: list[BaseBackup], lineage: DeltaChainId, spans: Sequence[RevisionSpan], at: datetime
    ) -> list[BaseBackup]:
        """Drop the backups with changes from well after `at`. A slow store or clock makes their names too early."""
        limit = at + _SNAPSHOT_START_DELAY
        kept = list(dropwhile(lambda full: self._is_written_after(full.revision, lineage, spans, limit), before))
        if not kept:
            raise NotFoundError(
                f"cannot restore to {format_timestamp(at)}: the first backup, {before[-1].name}, has later changes",
                code="time-not-covered",
                hint="choose a later time, or restore that backup by its name",
            )
        return kept

    def _choose_base_backup(
        self, before: Sequence[BaseBackup], lineage: DeltaChainId, spans: Sequence[RevisionSpan], at: datetime
    ) -> BaseBackup:
        """Choose the full backup from which to search the deltas for time `at`.

        `before` lists the backups dated at or before `at`, newest first. The newest backup may contain changes from
        just after `at`, because its name records only the second in which it started. An earlier backup is therefore
        preferred if deltas cover all revisions between the two backups.
        """
        old = (full for full in before if at - full.taken_at >= _SNAPSHOT_START_DELAY)
        base = next((full for full in old if not self._is_written_after(full.revision, lineage, spans, at)), before[-1])
        return base if last_reachable_revision(spans, after=base.revision) >= before[0].revision else before[0]

    def _is_written_after(
        self, revision: int, lineage: DeltaChainId, spans: Sequence[RevisionSpan], at: datetime
    ) -> bool:
        segment = self._read_times(revision, lineage, spans)
        return segment is not None and is_written_after(segment, revision, at)

    def _read_times(self, revision: int, lineage: DeltaChainId, spans: Sequence[RevisionSpan]) -> DeltaSegment | None:
        """Return the header of the delta that has a revision, or None if no such delta can be read."""
        covering = chain.find_covering_spans(spans, after=revision - 1, until=revision) or ()
        try:
            segments = self._deltas.read_consecutive(lineage, covering, select=select_no_keys)
            return next((segment for segment in segments if segment.last >= revision), None)
        except (AccessError, NotFoundError, VerificationError):
            return None  # A restore that needs this delta reports the error.

    def _run_search(
        self, search: TimeSearch, lineage: DeltaChainId, spans: Sequence[RevisionSpan]
    ) -> AccessError | VerificationError | None:
        """Pass deltas to a search, and return the error if an unreadable delta ends it."""
        start = search.found.revision
        needed = chain.find_covering_spans(spans, after=start, until=last_reachable_revision(spans, after=start))
        try:
            for segment in self._deltas.read_consecutive(lineage, needed or (), select=select_no_keys):
                search.add(segment)
                if search.is_finished:
                    break
        except (AccessError, VerificationError) as error:
            return error
        return None

    def _find_path(
        self, revision: int, lineage: DeltaChainId, fulls: Sequence[BaseBackup], chains: _Chains
    ) -> chain.RestorePath:
        """Return the shortest readable restore path, avoiding full backups that may belong to another history.

        A backup that is behind the deltas is used only if there is no other, and no sign of a rollback.
        """
        path = self._find_readable_path(revision, lineage, fulls, chains[lineage])
        if not self._is_behind_deltas(path.full, lineage, chains[lineage]):
            return path
        try:
            return self._find_path(revision, lineage, [full for full in fulls if full != path.full], chains)
        except (AccessError, NotFoundError):
            if chain.is_superseded(lineage, chains):
                raise
            return path

    def _may_follow_rollback(self, full: BaseBackup, lineage: DeltaChainId, chains: _Chains) -> bool:
        """Return whether a backup that is dated within a chain may hold the history of the next chain.

        After a volume is rolled back, a backup can be taken before the collector starts a new chain. Such a backup is
        behind the deltas of its time. So is one from a lagging member, but that does not cause a new chain.
        """
        return chain.is_superseded(lineage, chains) and self._is_behind_deltas(full, lineage, chains[lineage])

    def _is_behind_deltas(self, full: BaseBackup, lineage: DeltaChainId, spans: Sequence[RevisionSpan]) -> bool:
        """Return whether a later revision than the backup's had been observed before the backup was taken."""
        if (segment := self._read_times(full.revision + 1, lineage, spans)) is None:
            return False
        # A small skew is corrected in the times of changes, but not in the names of backups.
        skew = max((abs(fault.offset_seconds) for fault in segment.clock_faults), default=0)
        taken_at = full.taken_at - timedelta(seconds=min(skew, CLOCK_SKEW_TOLERANCE.total_seconds()))
        return any(moment.revision > full.revision and moment.at < taken_at for moment in segment.moments)

    def _find_readable_path(
        self, revision: int, lineage: DeltaChainId, fulls: Sequence[BaseBackup], spans: Sequence[RevisionSpan]
    ) -> chain.RestorePath:
        """Return the shortest restore path that starts from a readable full backup.

        Raises:
            AccessError: If only unreadable backups cover the revision.
        """
        path = find_restore_path(revision, lineage, fulls, spans)
        while (error := check_base_readable(self._backups, path.full)) is not None:
            fulls = [full for full in fulls if full != path.full]
            try:
                path = find_restore_path(revision, lineage, fulls, spans)
            except NotFoundError:
                raise error from None
        return path

    def is_revision_ambiguous(self, point: RestorePoint) -> bool:
        """Return whether a later delta chain has the same revision number, so that the number alone is ambiguous."""
        later = (spans for lineage, spans in self._deltas.list().items() if lineage > point.path.lineage)
        return any(span.first <= point.path.revision <= span.last for spans in later for span in spans)

    def _find_chain_at(self, chains: Iterable[DeltaChainId], at: datetime) -> DeltaChainId:
        chain_id = max((lineage for lineage in chains if lineage.started_at <= at), default=None)
        if chain_id is None:
            raise self._no_deltas_error(f" from {format_timestamp(at)} or earlier")
        return chain_id

    def _no_deltas_error(self, when: str) -> NotFoundError:
        return NotFoundError(f"{self._deltas.url} holds no deltas{when}", code="no-deltas", hint=_NO_DELTAS_HINT)

    def _build_window(
        self, lineage: DeltaChainId, spans: Sequence[RevisionSpan], full: BaseBackup, last: int, known: datetime
    ) -> RestorableWindow:
        path = chain.RestorePath(
            lineage=lineage,
            full=full,
            spans=chain.find_covering_spans(spans, after=full.revision, until=last) or (),
            revision=last,
        )
        try:
            return RestorableWindow(
                lineage=lineage, first=full, last_revision=last, until=max(self._first_observed_at(path), known)
            )
        except (AccessError, NotFoundError, VerificationError) as error:
            # Return the window despite the error, because operators need the listing most when something is wrong.
            return RestorableWindow(lineage=lineage, first=full, last_revision=last, until=None, problem=str(error))

    def _first_observed_at(self, path: chain.RestorePath) -> datetime:
        """Return the time at which the path's revision was first observed."""
        if not path.spans:
            return path.full.taken_at
        moments = (
            moment
            for segment in self._deltas.read_consecutive(path.lineage, path.spans[-1:], select=select_no_keys)
            for moment in segment.moments
        )
        return next((moment.at for moment in moments if moment.revision >= path.revision), path.full.taken_at)


def _raise_first(errors: Iterable[AccessError]) -> None:
    for error in errors:
        raise error


def _format_nearest_hint(seen: datetime, revision: int) -> str:
    return f"--nearest restores the data as of {format_timestamp(seen)} (revision {revision})"


def parse_restore_point(text: str, *, now: datetime, option: str = "--at", assume_utc: bool = False) -> int | datetime:
    """Parse a revision (18202994), a timestamp (2026-08-22T02:47:30Z) or an age (15m, 15m ago).

    A backup's name (2026-08-22T02:47:30Z-000009) stands for the time in it.

    With `assume_utc`, a time without a zone is in UTC, and a time of day (02:50) is its most recent occurrence.
    Restores do not assume that, because a wrong guess would discard hours of data. `option` is used in messages.

    Raises:
        SpecError: For any other text.
    """
    from agents.values.durations import parse_human_duration

    plain = text.strip()
    # etcd revisions are 64-bit integers, which have fewer than 20 digits.
    if _REVISION.fullmatch(plain) and len(digits := re.sub(r"\D", "", plain)) < 20:
        return int(digits)
    if (hour := _HOUR.fullmatch(plain)) is not None:
        moment = now.astimezone(UTC).replace(
            hour=int(hour[1]),
            minute=int(hour[2]),
            second=int(hour[3] or 0),
            microsecond=int((hour[4] or "").ljust(6, "0")),
        )
        last = moment if moment <= now else moment - timedelta(days=1)
        if assume_utc:
            return last
        raise SpecError(
            f"{option} {plain} has no date: use a full UTC timestamp, such as {option} {format_timestamp(last)}",
            code="usage",
        )
    if (name := BackupName.parse(plain.removesuffix("/"))) is not None:
        return name.taken_at
    if _DATE.match(plain):
        return _parse_date_time(plain, option, assume_utc=assume_utc)
    try:
        return now.astimezone(UTC) - parse_human_duration(_AGO.sub("", plain))
    except (SpecError, OverflowError) as error:
        expected = "a timestamp (2026-08-22T02:47:30Z), an age (15m) or a revision (18202994)"
        expected = f"a UTC time of day (02:50), {expected}" if assume_utc else expected
        raise SpecError(f"invalid {option} value: expected {expected}, found {text[:60]!r}", code="usage") from error


def _parse_date_time(text: str, option: str, *, assume_utc: bool) -> datetime:
    """Parse a date and time, including the formats of `date` and Go logs. Raise SpecError if the zone is unknown."""
    try:
        return parse_timestamp(text, where=option)
    except SpecError as error:
        bare = _UTC.sub("", text)
        try:
            parsed = datetime.fromisoformat(_OFFSET.sub(r"\1", bare))
        except ValueError:
            raise error from None
        if parsed.tzinfo is not None:
            return parsed.astimezone(UTC)
        if assume_utc:
            return parsed.replace(tzinfo=UTC)
        if ":" not in bare:
            raise
        if bare != text:
            return parsed.replace(tzinfo=UTC)
        suggestion = format_timestamp(parsed.replace(tzinfo=UTC))
        local = parsed.astimezone() if MINYEAR < parsed.year < MAXYEAR else parsed  # The conversion can overflow.
        raise SpecError(
            f"{option} {text} has no time zone: use a UTC timestamp, such as {option} {suggestion}",
            code="usage",
            hint=f"if you meant local time, use {option} {local.isoformat()}" if local.utcoffset() else "",
        ) from error


def _reported_current_time(reported: Mapping[str, object], lineage: DeltaChainId) -> datetime:
    """Return the time up to which the chain's deltas are complete, according to the leader's status.

    Return the Unix epoch if the status does not include that time.
    """
    at = reported.get("currentAt")
    if reported.get("lineage") != str(lineage) or not isinstance(at, str):
        return datetime.fromtimestamp(0, UTC)
    return parse_timestamp(at, where="currentAt")
