"""Find the restore path for a revision or a time. Read-only."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import MAXYEAR, MINYEAR, UTC, datetime, timedelta

from agents.errors import AccessError, AgentError, NotFoundError, SpecError, VerificationError, none_on_error
from agents.values.printed_times import is_time_of_day, parse_printed_time
from agents.values.timestamps import format_timestamp, parse_timestamp
from etcdmanager.stored.backups.storage.reader import CLOCK_SKEW_TOLERANCE
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup
from etcdmanager.stored.control.backup_name import BackupName
from etcdmanager.stored.control.restore_command import BackupPosition
from etcdmanager.stored.deltas import chain
from etcdmanager.stored.deltas.base_backups import CorruptBase, check_base_readable, iter_base_backups
from etcdmanager.stored.deltas.chain import (
    BaseBackup,
    DeltaChainId,
    RevisionSpan,
    find_restore_path,
    select_chain_backups,
)
from etcdmanager.stored.deltas.change_clock import CLOCK_CHECK_INTERVAL
from etcdmanager.stored.deltas.periods.chain_reader import ChainPosition, ChainReader, UnreadableDelta
from etcdmanager.stored.deltas.periods.find import (
    NO_REPORT,
    SNAPSHOT_START_DELAY,
    Evidence,
    Gap,
    Period,
    RecordedPeriods,
    WriterReport,
    find_periods,
)
from etcdmanager.stored.deltas.segment import DeltaSegment, RevisionTime, select_no_keys
from etcdmanager.stored.deltas.store import DeltaStore
from etcdmanager.stored.deltas.time_search import TimeSearch, is_written_after

#: Matches a revision, including one with thousands separators as shown in tables.
_REVISION = re.compile(r"[0-9]+|[0-9]{1,3}(?:[\s,_][0-9]{3})+")
#: A time of day that seems older may be a mistake for one that is still in the future, so a restore wants its date.
_MAX_UNDATED_AGE = timedelta(hours=12)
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

_Chains = Mapping[DeltaChainId, Sequence[RevisionSpan]]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePoint:
    """A restorable revision, with its restore path and the time at which it was observed."""

    path: chain.RestorePath
    at: datetime
    #: False if the point was found for a later time, and changes between `at` and that time may be missing.
    is_complete: bool = True
    #: The reason that the recorded times around the requested time may be wrong, or "" if there is none.
    doubt: str = ""
    #: The gap that separates this point from the requested time, or None if there is none.
    gap: Gap | None = None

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

    def find_by_revision(self, revision: int, *, in_chain: DeltaChainId | None = None) -> RestorePoint:
        """Return the restore point for a revision, from `in_chain` or else the newest delta chain that covers it.

        Raises:
            NotFoundError: If no chain covers it. The message lists the ranges that the newest chain covers.
        """
        unreadable: dict[ListedBackup, AccessError] = {}
        corrupt: list[CorruptBase] = []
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
        self, at: datetime, *, told: Mapping[str, object] | WriterReport | None = None, nearest: bool = False
    ) -> RestorePoint:
        """Return the restore point for the last revision that was observed at or before the time `at`.

        Unless `nearest` is true, the time must be in a restorable period (see `_periods.find`). `told` is the
        `details.deltas` section of the leader's status, without which the time after the last delta is not recorded.

        Raises:
            NotFoundError: If no revision was observed by that time, or the evidence is missing.
        """
        chains = self._deltas.list()
        lineage = self._find_chain_at(chains, at)
        spans = chains[lineage]
        unreadable: dict[ListedBackup, AccessError] = {}
        corrupt: list[CorruptBase] = []
        bases = iter_base_backups(self._backups, unreadable=unreadable, corrupt=corrupt)
        fulls = select_chain_backups(bases, lineage, chains)
        evidence = Evidence(
            chain=lineage,
            revisions=ChainReader(self._deltas, lineage, spans).revisions,
            chains=chains,
            backups=fulls,
            report=_parse_report(told),
        )
        periods, segments = self._read_periods_around(at, evidence, spans)
        period = periods.find_period(at)
        if period is None:
            _raise_first(cause for backup, cause in unreadable.items() if lineage.started_at <= backup.taken_at <= at)
            raise _describe_missing_base(lineage, periods.restorable[0].start if periods.restorable else None, at)
        search = _search_period(at, period, segments, fulls)
        path = self._find_path(search.found.revision, lineage, fulls, chains)
        gap = periods.find_gap(period.end, at) if at > period.end else None
        doubt = gap.reason if gap and gap.is_clock_step else search.doubt
        point = RestorePoint(path=path, at=search.found.at, is_complete=at <= period.end, doubt=doubt, gap=gap)
        if not point.is_complete and not nearest:
            raise _describe_unrecorded_time(at, point, gap)
        self._report_fallback(path, corrupt)
        return point

    def has_later_changes(self, backup: ListedBackup, at: datetime) -> bool:
        """Return whether the deltas show that a full backup holds changes from well after the time `at`."""
        manifest = self._backups.inspect_manifest(backup.text).manifest
        chains = self._deltas.list()
        lineage = max((each for each in chains if each.started_at <= backup.taken_at), default=None)
        if manifest is None or lineage is None or lineage.cluster_id != manifest.cluster_id:
            return False
        return self._is_written_after(manifest.revision, lineage, chains[lineage], at + SNAPSHOT_START_DELAY)

    def _report_fallback(self, path: chain.RestorePath, corrupt: Iterable[CorruptBase]) -> None:
        """Warn about the corrupt backups that are newer than the base of a path, and would have been used instead."""
        for base in corrupt:
            if base.listed.taken_at >= path.full.taken_at and base.may_be_base_of(path.lineage, path.revision):
                self._backups.corruption.report_fallback(base.listed.text, base.problem, instead=path.full.name)

    def _choose_first_backup(self, at: datetime, evidence: Evidence, spans: Sequence[RevisionSpan]) -> BaseBackup:
        """Choose a backup from which on the deltas decide about the time `at`.

        A backup that is dated just before `at` may contain later changes, because its name records only the second in
        which it started.

        Raises:
            AccessError: If the backups that lead to `at` cannot be read.
        """
        lineage = evidence.chain
        fulls = evidence.backups
        old = (full for full in fulls if at - full.taken_at >= SNAPSHOT_START_DELAY)
        first = next((full for full in old if not self._is_written_after(full.revision, lineage, spans, at)), None)
        if first is None:
            return min(fulls, key=lambda full: (full.revision, full.taken_at))
        earlier = [full for full in fulls if full.taken_at <= first.taken_at]
        return self._find_readable_path(first.revision, lineage, earlier, spans).full

    def _read_periods_around(
        self, at: datetime, evidence: Evidence, spans: Sequence[RevisionSpan]
    ) -> tuple[RecordedPeriods, list[DeltaSegment]]:
        """Return the part of the timeline that decides about the time `at`, and the deltas that it is based on."""
        if not evidence.backups:
            return RecordedPeriods(chain=evidence.chain, restorable=(), gaps=()), []
        first = self._choose_first_backup(at, evidence, spans)
        recent = (full for full in evidence.backups if first.taken_at <= full.taken_at <= at)
        unusable = {full.name for full in recent if check_base_readable(self._backups, full) is not None}
        after = ChainPosition(revision=first.revision - 1)
        deltas: list[DeltaSegment | UnreadableDelta] = []
        is_end = True
        reader = ChainReader(self._deltas, evidence.chain, spans)
        for delta in reader.read(after=after.revision, until=None, select=select_no_keys):
            deltas.append(delta)
            # A collector may notice a wrong clock only at its next check.
            if isinstance(delta, DeltaSegment) and any(m.at - at > CLOCK_CHECK_INTERVAL for m in delta.moments[-1:]):
                is_end = False
                break
        periods = find_periods(replace(evidence, unusable=unusable), deltas, after=after, is_end=is_end)
        return periods, [delta for delta in deltas if isinstance(delta, DeltaSegment)]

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
        except AccessError, NotFoundError, VerificationError:
            return None  # A restore that needs this delta reports the error.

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
        except AccessError, NotFoundError:
            if chain.is_superseded(lineage, chains):
                raise
            return path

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


def _search_period(
    at: datetime, period: Period, segments: Iterable[DeltaSegment], fulls: Iterable[BaseBackup]
) -> TimeSearch:
    """Find the last revision at or before `at` that the deltas lead to from the start of a period."""
    search = TimeSearch(at=at, found=RevisionTime(at=period.start, revision=period.first_revision))
    reached = period.first_revision
    for segment in segments:
        if segment.first <= reached + 1 <= segment.last:
            reached = segment.last
            search.add(segment)
    for full in sorted(fulls, key=lambda full: full.taken_at):
        # With the writer's report, a period can include backups whose last heartbeats are in no delta yet.
        is_current = full.revision == search.found.revision or reached < full.revision <= period.last_revision
        if is_current and search.found.at <= full.taken_at <= at:
            search.found = RevisionTime(at=full.taken_at, revision=full.revision)
    return search


def _describe_missing_base(lineage: DeltaChainId, first: datetime | None, at: datetime) -> NotFoundError:
    reason = (
        f"the first full backup of delta chain {lineage} has the data of {format_timestamp(first)}"
        if first
        else f"delta chain {lineage} has no full backup"
    )
    return NotFoundError(f"cannot restore to {format_timestamp(at)}: {reason}", code="time-not-covered")


def _describe_unrecorded_time(at: datetime, nearest: RestorePoint, gap: Gap | None) -> AgentError:
    hint = _format_nearest_hint(nearest.at, nearest.path.revision)
    if gap is not None and gap.error is not None:
        gap.error.hint = "; or ".join(filter(None, (gap.error.hint, hint)))
        return gap.error
    if gap is None or not gap.overlaps(at, at):
        problem = f"no usable full backup leads to {format_timestamp(at)}" + (f": {gap.reason}" if gap else "")
    elif gap.is_clock_step:
        problem = f"cannot find the revision of {format_timestamp(at)}: {gap.reason}"
        hint = f"{_REVISION_HINT}; or {hint}"
    else:
        period = f"between {format_timestamp(gap.start or nearest.at)} and {format_timestamp(at)}"
        problem = f"the deltas after {nearest.path.full.name} do not record what changed {period}: {gap.reason}"
    return NotFoundError(problem, code="time-not-covered", hint=hint)


def _raise_first(errors: Iterable[AccessError]) -> None:
    for error in errors:
        raise error


def _format_nearest_hint(seen: datetime, revision: int) -> str:
    return f"--nearest restores the data as of {format_timestamp(seen)} (revision {revision})"


def parse_restore_point(text: str, *, now: datetime, option: str = "--at", assume_utc: bool = False) -> int | datetime:
    """Parse a revision (18202994), a timestamp (2026-08-22T02:47:30Z) or an age (15m, 15m ago).

    The times that date, systemd and Go print are timestamps too. A backup's name stands for the time in it, so a caller
    that can use the backup itself must check for a name first (see `_typed_points`).

    A time of day (02:50Z) is its most recent occurrence. With `assume_utc`, a time without a zone is in UTC. Restores
    do not assume that, because a wrong guess would discard hours of data. `option` is used in messages.

    Raises:
        SpecError: For any other text.
    """
    from agents.values.durations import parse_human_duration

    plain = text.strip()
    # etcd revisions are 64-bit integers, which have fewer than 20 digits.
    if _REVISION.fullmatch(plain) and len(digits := re.sub(r"\D", "", plain)) < 20:
        return int(digits)
    if is_time_of_day(plain) and not assume_utc:
        _require_certain_day(plain, option, now)
    if (name := BackupName.parse(plain.removesuffix("/"))) is not None and "Z-" in name.text:
        return name.taken_at
    if (timestamp := _parse_any_timestamp(plain.removesuffix("/"), option, now, assume_utc=assume_utc)) is not None:
        return timestamp
    try:
        return now.astimezone(UTC) - parse_human_duration(_AGO.sub("", plain))
    except (SpecError, OverflowError) as error:
        expected = "a timestamp (2026-08-22T02:47:30Z), an age (15m) or a revision (18202994)"
        expected = f"a UTC time of day (02:50), {expected}" if assume_utc else expected
        raise SpecError(f"invalid {option} value: expected {expected}, found {text[:60]!r}", code="usage") from error


def _require_certain_day(text: str, option: str, now: datetime) -> None:
    """Raise SpecError unless a time of day has a zone and is recent."""
    last = _parse_any_timestamp(text, option, now, assume_utc=True) or now
    has_zone = none_on_error(ValueError, lambda: parse_printed_time(text, now=now)) is not None
    if not has_zone or now - last > _MAX_UNDATED_AGE:
        raise SpecError(
            f"{option} {text} has no date: use a full UTC timestamp, such as {option} {format_timestamp(last)}",
            code="usage",
        )


def _parse_any_timestamp(text: str, option: str, now: datetime, *, assume_utc: bool) -> datetime | None:
    """Return None if the text does not look like a timestamp. Raise SpecError if it is an invalid one."""
    is_iso = _DATE.match(text) is not None
    try:
        printed = parse_printed_time(text, now=now, assume_utc=assume_utc)
    except ValueError as error:
        # An ISO time without a zone may be in UTC, and otherwise gets a more helpful error below.
        if not is_iso or text[-1].isalpha():
            hint = "use a UTC timestamp or an offset, such as 2026-08-22T02:47:30Z or 2026-08-22T04:47:30+02:00"
            raise SpecError(f"invalid {option} value {text[:80]!r}: {error}", code="usage", hint=hint) from error
        printed = None
    return printed or (_parse_date_time(text, option, assume_utc=assume_utc) if is_iso else None)


def _parse_date_time(text: str, option: str, *, assume_utc: bool) -> datetime:
    """Parse an ISO 8601 date and time, of which parts may be missing. Raise SpecError if the zone is unknown."""
    try:
        return parse_timestamp(text, where=option)
    except SpecError as error:
        bare = _UTC.sub("", text)
        try:
            parsed = datetime.fromisoformat(_OFFSET.sub(r"\1", bare))
            if parsed.tzinfo is not None:
                return parsed.astimezone(UTC)
        except ValueError, OverflowError:
            raise error from None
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


def _parse_report(told: Mapping[str, object] | WriterReport | None) -> WriterReport:
    if told is None or isinstance(told, WriterReport):
        return told or NO_REPORT
    at = told.get("currentAt")
    if not isinstance(at, str):
        return NO_REPORT
    return WriterReport(
        chain=DeltaChainId.parse(str(told.get("lineage"))),
        revision=int(str(told.get("writtenRevision", 0))),
        at=parse_timestamp(at, where="currentAt"),
    )
