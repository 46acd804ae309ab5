"""Search the recorded history for a deletion, and read the objects as they were just before it began."""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path

from agents.errors import NotFoundError, SpecError
from agents.values.timestamps import format_second, format_timestamp
from etcdmanager.object_history.objects.names import REGISTRY, ObjectKey, ObjectSelector, parse_object_key
from etcdmanager.object_history.objects.writes import is_deletion
from etcdmanager.object_history.timeline.model import Bound, HistoryGap, KeyState, TimelinePoint
from etcdmanager.object_history.timeline.timeline import Timeline
from etcdmanager.object_history.undelete.deletions import (
    NEARBY,
    Deletion,
    Deletions,
    choose_deletions,
    choose_last_command,
    group_by_command,
    is_noteworthy,
)
from etcdmanager.object_history.undelete.incidents import DeletedObjects, describe_incidents
from etcdmanager.object_history.undelete.model import (
    Candidate,
    Document,
    Role,
    container_keys,
    sort_key,
)
from etcdmanager.object_history.undelete.scope import Scope
from etcdmanager.object_history.undelete.search.collector import CandidateCollector, SearchResult
from etcdmanager.object_history.undelete.search.history import DecodedValues, HistoryReader, read_last_values
from etcdmanager.object_history.undelete.search.period import is_no_heartbeat
from etcdmanager.stored.backups.formats.keyspace import StoredValue
from etcdmanager.stored.deltas.segment import select_no_keys

#: Most deletions are recent, so the search reads older deltas only if it has to. None is the whole history.
_SEARCH_PERIODS = (*(timedelta(minutes=each) for each in (15, 30, 60)), timedelta(days=1), timedelta(days=4), None)


class HistorySearch:
    """Finds the candidates for one command. All methods block."""

    def __init__(
        self,
        timeline: Timeline,
        decode: Callable[[Sequence[StoredValue]], list[Document]],
        *,
        scratch: Path,
        excluded: Sequence[ObjectSelector] = (),
        report_progress: Callable[[str], None] = lambda _: None,
        reads_releases: bool = False,
    ) -> None:
        self._report_progress = report_progress
        self._timeline = timeline
        self._scratch = scratch
        self._decoded = DecodedValues(decode)
        self._reader = HistoryReader(timeline, self._decoded, scratch=scratch, excluded=excluded)
        self._reader.reads_releases = reads_releases
        self._before_widening: Callable[[], None] = lambda: None

    def observe(self, on_examine: Callable[[Collection[ObjectKey]], None], before_widening: Callable[[], None]) -> None:
        """Report the objects whose later changes matter, and each turn to a longer period. Either call may raise."""
        self._reader.on_examine = on_examine
        self._before_widening = before_widening

    def find(
        self, scope: Scope, *, at: TimelinePoint | None, since: Bound, now: datetime, until: Bound = None
    ) -> SearchResult:
        """Return the objects as they were `at` a point, before their deletions `since` a time, or before the last one.

        Deletions that began after `until` are not undone.

        Raises:
            NotFoundError: If the history has no such objects or deletions.
        """
        self._report_progress("searching the history")
        # The history is read several times, and may grow in between.
        self._reader.until = self._reader.extent.last_revision if until is None else until

        def search() -> SearchResult:
            if at is not None:
                is_by_key = scope.selectors and not scope.needs_content
                return self.read_at(scope.selectors, at) if is_by_key else self._read_matching(scope, at)
            if since is None and not scope.needs_content:
                return self.read_before_deletion(scope.selectors, now=now)
            return self._find_last_command(scope, now) if since is None else self._find_in_period(scope, since, until)

        result = self._timeline._indexed.repeat_after_damage(search)  # noqa: SLF001
        doubts = (self._timeline.check_time(each) for each in (since, until) if isinstance(each, datetime))
        result.gaps += dict.fromkeys(filter(None, doubts))
        result.pinned_options = self._pin(result, at=at, since=since)
        # Times decide which deletions are in the period, and which belong to the same command.
        result.gaps += [
            gap
            for gap in self._reader.undated.values()
            if any(gap.first_revision <= each.revision <= gap.last_revision for each in result.deletions)
        ]
        return result

    def read_at(self, selectors: Sequence[ObjectSelector], point: TimelinePoint) -> SearchResult:
        """Return the selected objects and their dependents as they were at `point`.

        Raises:
            NotFoundError: If a selector matches no object at that time.
        """
        with self._timeline.open_state(point, scratch=self._scratch) as state:
            roots: dict[ObjectKey, Role] = {}
            for selector in selectors:
                stored = (key for prefix in selector.prefixes for key in state.keys(prefix) if selector.matches(key))
                if not (keys := [key for key in map(parse_object_key, stored) if key]):
                    raise _make_absent_error(str(selector), point, selector.suggestion)
                _add_roots(roots, selector, keys)
            return self._collect_at(point, state, roots)

    def read_before_deletion(self, selectors: Sequence[ObjectSelector], *, now: datetime) -> SearchResult:
        """Return the selected objects and their dependents as they were before their latest deletion began.

        Raises:
            NotFoundError: If the history does not have the beginning of such a deletion.
        """
        for period in _SEARCH_PERIODS:
            gaps: list[HistoryGap] = []
            start = now - period if period else None
            deletions, _ = self._reader.read_deletions(start, Scope(selectors=selectors), gaps)
            chosen = {selector: choose_deletions(deletions, selector) for selector in selectors}
            if all(chosen.values()) and (result := self._read_before(chosen, deletions, is_last_try=period is None)):
                return result
            self._before_widening()
        missing = next((selector for selector in selectors if not chosen[selector]), None)
        problem = (
            f"found no deletion of {missing} in the recorded history{missing.suggestion}"
            if missing
            else "the history does not have the beginning of the deletion"
        )
        raise _make_not_found_error(problem, gaps)

    def _pin(self, result: SearchResult, *, at: TimelinePoint | None, since: Bound) -> tuple[str, ...]:
        """Return the time options as revisions. An age would move on, and an open end would take new deletions."""
        extent = self._reader.extent
        until = self._reader.until
        options = {"--at": at and extent.pin(at), "--since": since, "--until": until}
        starts = [each.start for each in result.deletions]
        # An uninstall can begin before the period, which must not grow because of that.
        if starts and not (isinstance(since, datetime) and starts[0].time < since):
            for name, point in (("--since", starts[0]), ("--until", starts[-1])):
                if isinstance(options[name], datetime):
                    options[name] = extent.pin(point)
        return tuple(
            word
            for name, value in options.items()
            if value
            for word in (name, format_timestamp(value) if isinstance(value, datetime) else str(value))
        )

    def _find_last_command(self, scope: Scope, now: datetime) -> SearchResult:
        for start in (now - period if period else None for period in _SEARCH_PERIODS):
            gaps: list[HistoryGap] = []
            deletions, uninstalls = self._reader.read_deletions(start, scope, gaps)
            roles, chosen = self._reader.select_deleted(scope, deletions)
            chosen = choose_last_command(chosen, [each for each in uninstalls if each.key in roles])
            # A command that began before the period has been seen only in part.
            if chosen and not (start and any(each.time < start + NEARBY for each in chosen)):
                return self._read_deleted(SearchResult(), chosen, roles, deletions)
            self._before_widening()
        raise _make_not_found_error(f"found no deletion of {scope} in the recorded history", gaps)

    def _find_in_period(self, scope: Scope, since: datetime | int, until: Bound) -> SearchResult:
        gaps: list[HistoryGap] = []
        deletions, uninstalls = self._reader.read_deletions(since, scope, gaps)
        if gaps and until is not None:  # A later gap hides no deletion of the period.
            items = self._timeline.changes(since=since, until=until, select=select_no_keys)
            gaps = [each for each in items if isinstance(each, HistoryGap) and each.loses_changes]
        self._report_progress("reading the deleted objects")
        roles, selected = self._reader.select_deleted(scope, deletions)
        deleted = DeletedObjects(
            deletions=selected,
            documents=self._reader.read_documents(selected, deletions),
            uninstalls=uninstalls,
            requested={
                each.key for each in selected if roles[each.key] is Role.NAMED or (scope.release and not each.is_pruned)
            },
        )
        causes = deleted.find_causes()
        routine = sorted((each.key for each in selected if each not in causes), key=sort_key)
        if not causes:
            exception = f", except routine ones such as {routine[0]}, which are undone only by name" if routine else ""
            problem = f"found no deletion of {scope} in that period{exception}"
            raise _make_not_found_error(problem, [*self._reader.undated.values(), *gaps])
        result = SearchResult(gaps=gaps, is_uncertain=any(gap.is_fault for gap in gaps))
        self._read_deleted(result, list(causes), roles, deletions)
        result.incidents = describe_incidents(deleted, scope, self._reader.extent)
        result.routine = [key for key in routine if key not in result.candidates and key not in result.excluded]
        result.nearby -= set(routine)
        return result

    def _read_deleted(
        self, result: SearchResult, chosen: Sequence[Deletion], roles: Mapping[ObjectKey, Role], deletions: Deletions
    ) -> SearchResult:
        """Add each object to `result` as it was before the first deletion that led to its own."""
        result.earlier = [
            each for deletion in chosen for each in deletions[deletion.key][:-1] if is_noteworthy(each.key)
        ]
        with closing(self._replay(result, chosen)) as commands:
            for collector, command, state in commands:
                if group := [each for each in command if not _is_taken(result.candidates.get(each.key))]:
                    values = read_last_values(group, deletions, state)
                    collector.add(state, {key: roles[key] for key in values}, values, group)
        return result

    def _read_matching(self, scope: Scope, point: TimelinePoint) -> SearchResult:
        with self._timeline.open_state(point, scratch=self._scratch) as state:
            keys = (key for key in map(parse_object_key, state.keys(REGISTRY)) if key and scope.may_contain(key))
            values = {key: state.get(key.etcd_key) for key in keys if not self._reader.is_excluded(key)}
            if not (roots := self._reader.choose_roles(scope, values)):
                raise _make_absent_error(str(scope), point)
            return self._collect_at(point, state, roots)

    def _read_before(
        self, chosen: Mapping[ObjectSelector, Sequence[Deletion]], deletions: Deletions, *, is_last_try: bool
    ) -> SearchResult | None:
        """Return None if a deletion began before the period that `deletions` covers."""
        roots: dict[ObjectKey, Role] = {}
        for selector, found in chosen.items():
            _add_roots(roots, selector, [deletion.key for deletion in found])
        result = SearchResult()
        result.earlier = [each for key, role in roots.items() if role is Role.NAMED for each in deletions[key][:-1]]
        unique = {each.key: each for found in chosen.values() for each in found}
        with closing(self._replay(result, unique.values())) as commands:
            for collector, command, state in commands:
                present = read_last_values(command, deletions, state)
                containers = {key.etcd_key for each in command for key in container_keys(each.key)}
                if not present or any(is_deletion(stored.value) for stored in present.values()):
                    return None
                if not is_last_try and any(is_deletion(state.get(key).value) for key in containers if key in state):
                    return None
                collector.add(state, {key: roots[key] for key in present}, present, command)
        return result

    def _replay(
        self, result: SearchResult, chosen: Collection[Deletion]
    ) -> Generator[tuple[CandidateCollector, Sequence[Deletion], KeyState]]:
        """Yield the deletions of each command with the state before it. One state is advanced through all of them."""
        done = 0
        for run in self._reader.split_at_gaps(chosen):
            commands = group_by_command(run)
            point = self._reader.find_point_before(run[0])
            revisions = [each[0].revision - 1 for each in commands]
            collector = CandidateCollector(self._reader, self._decoded, result, point, [each.key for each in run])
            with self._timeline.open_state(point, scratch=self._scratch, select=is_no_heartbeat) as base:
                states = self._timeline.replay(base, run[0].chain, revisions, select=collector.is_in_scope)
                for command, (state, changed) in zip(commands, states, strict=True):
                    self._report_progress(f"reading the objects of deletion {done + 1} of {len(chosen)}")
                    collector.index.stale |= changed
                    yield collector, command, state
                    done += len(command)
                collector.finish(base)

    def _collect_at(self, point: TimelinePoint, state: KeyState, roots: Mapping[ObjectKey, Role]) -> SearchResult:
        result = SearchResult(gaps=[point.gap] if point.gap else [])
        result.is_uncertain = point.gap is not None and point.gap.omits_known_changes
        collector = CandidateCollector(self._reader, self._decoded, result, point, roots)
        collector.add(state, roots, {}, ())
        collector.finish(state)
        return result


def _make_not_found_error(problem: str, gaps: Sequence[HistoryGap]) -> NotFoundError:
    return NotFoundError(
        problem + "".join(f"; {gap}" for gap in sorted(gaps, key=lambda gap: gap.is_fault)[-3:]),
        code="deletion-not-found",
        hint=(
            "etcd-manager log --deleted lists the recorded deletions; if the history does not have this one, add "
            "--at TIME with a time at which the object existed; to undo an edit, add --at TIME --replace"
        ),
    )


def _make_absent_error(subject: str, point: TimelinePoint, suggestion: str = "") -> NotFoundError:
    return NotFoundError(
        f"{subject} did not exist at {format_second(point.time)}{suggestion}",
        code="key-not-found",
        hint="omit --at to use the last moment before the deletion",
    )


def _is_taken(candidate: Candidate | None) -> bool:
    """Return True if an earlier deletion explains the latest deletion of a candidate."""
    return candidate is not None and candidate.role is not Role.PREREQUISITE and candidate.deleted_again_at is None


def _add_roots(roots: dict[ObjectKey, Role], selector: ObjectSelector, keys: Sequence[ObjectKey]) -> None:
    if selector.name and len(keys) > 1:
        found = ", ".join(sorted(f"{key} in namespace {key.namespace}" for key in keys))
        raise SpecError(f"{selector} is ambiguous: found {found}", code="usage", hint="add --namespace NAMESPACE")
    for key in keys:
        roots[key] = Role.NAMED if selector.name else roots.get(key, Role.MATCHED)
