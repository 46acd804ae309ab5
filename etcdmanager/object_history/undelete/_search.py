"""Search the recorded history for a deletion, and read the objects as they were just before it began."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path

from agents.errors import AgentError, NotFoundError, SpecError
from etcdmanager.backups.formats.keyspace import StoredValue
from etcdmanager.object_history.objects.metadata import read_metadata
from etcdmanager.object_history.objects.names import REGISTRY, ObjectKey, ObjectSelector, parse_object_key
from etcdmanager.object_history.timeline.model import Bound, HistoryGap, KeyState, TimelinePoint
from etcdmanager.object_history.timeline.timeline import Timeline
from etcdmanager.object_history.undelete._decoding import DecodedValues
from etcdmanager.object_history.undelete._deletions import (
    NEARBY,
    Deletion,
    Deletions,
    choose_deletions,
    choose_last_command,
    find_deletions,
    find_nearby_deletions,
    find_repeated_deletions,
    group_by_command,
)
from etcdmanager.object_history.undelete._history import HistoryReader, read_last_values
from etcdmanager.object_history.undelete._kinds import handler_for
from etcdmanager.object_history.undelete._snapshot import Snapshot, build_scope
from etcdmanager.object_history.undelete._versions import LaterVersions
from etcdmanager.object_history.undelete.model import (
    Candidate,
    Document,
    Role,
    container_keys,
    format_time,
    get_uid,
    is_terminating,
    namespace_key,
)
from etcdmanager.object_history.undelete.scope import Scope

#: Most deletions are recent, so the search reads older deltas only if it has to. None is the whole history.
_SEARCH_PERIODS = (timedelta(hours=1), timedelta(days=1), None)
#: The UID of this namespace identifies a cluster, because the API server refuses to delete it.
CLUSTER_IDENTITY = namespace_key("kube-system")


@dataclass(kw_only=True)
class SearchResult:
    """The objects that a deletion took, and what the operator should know about the search."""

    candidates: dict[ObjectKey, Candidate] = field(default_factory=dict)
    #: The states from which the candidates were read. Objects that were deleted at different times need several.
    points: list[TimelinePoint] = field(default_factory=list)
    #: The deletions that are undone. Empty if the operator chose the time.
    deletions: list[Deletion] = field(default_factory=list)
    #: The deletions of the named objects before the ones that are undone.
    earlier: list[Deletion] = field(default_factory=list)
    #: Objects that were deleted at about the same time, but are not candidates.
    nearby: set[ObjectKey] = field(default_factory=set)
    gaps: list[HistoryGap] = field(default_factory=list)
    #: Objects that the deletion took, but that cannot be decoded, with the reason.
    unreadable: dict[ObjectKey, str] = field(default_factory=dict)
    #: The UID of `CLUSTER_IDENTITY`, or "" if it is unknown.
    cluster_uid: str = ""
    #: The revision at which the first of the deletions and the `nearby` ones began, or 0 if none are nearby.
    nearby_revision: int = 0
    #: The objects that would be candidates if the operator had not excluded them.
    excluded: set[ObjectKey] = field(default_factory=set)
    #: A value of --since that selects the same deletions at any later time, or 0 if no period was given.
    first_revision: int = 0
    #: True if the history has a gap in the given period.
    may_lack_deletions: bool = False


class HistorySearch:
    """Finds the candidates for one command. All methods block."""

    def __init__(
        self,
        timeline: Timeline,
        decode: Callable[[Sequence[StoredValue]], list[Document]],
        *,
        scratch: Path,
        excluded: Sequence[ObjectSelector] = (),
    ) -> None:
        self._timeline, self._scratch, self._decoded = timeline, scratch, DecodedValues(decode)
        self._reader = HistoryReader(timeline, self._decoded, scratch=scratch, excluded=excluded)

    def find(self, scope: Scope, *, at: TimelinePoint | None, since: Bound, now: datetime) -> SearchResult:
        """Return the objects as they were `at` a point, before their deletions `since` a time, or before the last one.

        Raises:
            NotFoundError: If the history has no such objects or deletions.
        """
        if at is not None:
            return self._read_matching(scope, at) if scope.needs_content else self.read_at(scope.selectors, at)
        if since is None and not scope.needs_content:
            result = self.read_before_deletion(scope.selectors, now=now)
        else:
            result = self._find_incident(scope, since, now)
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
        result = SearchResult(gaps=[point.gap] if point.gap else [])
        with self._timeline.open_state(point, scratch=self._scratch) as state:
            roots: dict[ObjectKey, Role] = {}
            for selector in selectors:
                stored = (key for prefix in selector.prefixes for key in state.keys(prefix) if selector.matches(key))
                if not (keys := [key for key in map(parse_object_key, stored) if key]):
                    raise _make_absent_error(str(selector), point, selector.suggestion)
                _add_roots(roots, selector, keys)
            self._collect(result, point, state, roots, {})
        return result

    def read_before_deletion(self, selectors: Sequence[ObjectSelector], *, now: datetime) -> SearchResult:
        """Return the selected objects and their dependents as they were before their latest deletion began.

        Raises:
            NotFoundError: If the history does not have the beginning of such a deletion.
        """
        for period in _SEARCH_PERIODS:
            gaps: list[HistoryGap] = []
            start = now - period if period else None
            deletions, _ = self._reader.read_deletions(start, Scope(selectors=selectors).may_contain, gaps)
            chosen = {selector: choose_deletions(deletions, selector) for selector in selectors}
            if all(chosen.values()) and (result := self._read_before(chosen, deletions, is_last_try=period is None)):
                return result
        missing = next((selector for selector in selectors if not chosen[selector]), None)
        problem = (
            f"found no deletion of {missing} in the recorded history{missing.suggestion}"
            if missing
            else "the history does not have the beginning of the deletion"
        )
        raise _make_not_found_error(problem, gaps)

    def read_cluster_uid(self, *, now: datetime) -> str:
        """Return the latest recorded UID of `CLUSTER_IDENTITY`, or "" if it is unknown. Nothing is decoded."""
        with self._timeline.open_state(self._timeline.resolve("latest", now=now), scratch=self._scratch) as state:
            return _read_cluster_uid(state)

    def _find_incident(self, scope: Scope, since: Bound, now: datetime) -> SearchResult:
        doubt = self._timeline.check_time(since) if isinstance(since, datetime) else None
        starts = [since] if since is not None else [now - period if period else None for period in _SEARCH_PERIODS]
        for start in starts:
            result = SearchResult(gaps=[doubt] if doubt else [])
            deletions, uninstalls = self._reader.read_deletions(start, scope.may_contain, result.gaps)
            roles, chosen = self._reader.select_deleted(scope, deletions)
            if since is None:
                chosen = choose_last_command(chosen, [each for each in uninstalls if each.key in roles])
                # A command that began before the period has been seen only in part.
                if isinstance(start, datetime) and any(each.time < start + NEARBY for each in chosen):
                    continue
            if chosen:
                result.may_lack_deletions = since is not None and any(gap.loses_changes for gap in result.gaps)
                result.first_revision = 0 if since is None else min(chosen, key=lambda each: each.position).revision
                self._read_incident(result, chosen, roles, deletions)
                return result
        raise _make_not_found_error(
            f"found no deletion of {scope} in {'the recorded history' if since is None else 'that period'}", result.gaps
        )

    def _read_matching(self, scope: Scope, point: TimelinePoint) -> SearchResult:
        result = SearchResult(gaps=[point.gap] if point.gap else [])
        with self._timeline.open_state(point, scratch=self._scratch) as state:
            keys = (key for key in map(parse_object_key, state.keys(REGISTRY)) if key and scope.may_contain(key))
            values = {key: state.get(key.etcd_key) for key in keys if not self._reader.is_excluded(key)}
            if not (roots := self._reader.choose_roles(scope, values)):
                raise _make_absent_error(str(scope), point)
            self._collect(result, point, state, roots, {})
        return result

    def _read_incident(
        self, result: SearchResult, chosen: Sequence[Deletion], roles: Mapping[ObjectKey, Role], deletions: Deletions
    ) -> None:
        """Add each object to `result` as it was before the first deletion that led to its own."""
        result.earlier = [each for deletion in chosen for each in deletions[deletion.key][:-1]]
        for command in group_by_command(chosen):
            taken = {key for key, each in result.candidates.items() if _is_taken(each)}
            if group := [each for each in command if each.key not in taken]:
                point = self._reader.find_point_before(group[0])
                with self._timeline.open_state(point, scratch=self._scratch) as state:
                    values = read_last_values(group, deletions, state)
                    result.deletions += group
                    self._collect(result, point, state, {key: roles[key] for key in values}, values)

    def _read_before(
        self, chosen: Mapping[ObjectSelector, Sequence[Deletion]], deletions: Deletions, *, is_last_try: bool
    ) -> SearchResult | None:
        """Return None if a deletion began before the period that `deletions` covers."""
        roots: dict[ObjectKey, Role] = {}
        for selector, found in chosen.items():
            _add_roots(roots, selector, [deletion.key for deletion in found])
        result = SearchResult()
        result.earlier = [each for key, role in roots.items() if role is Role.NAMED for each in deletions[key][:-1]]
        for group in group_by_command({each.key: each for found in chosen.values() for each in found}.values()):
            point = self._reader.find_point_before(group[0])
            with self._timeline.open_state(point, scratch=self._scratch) as state:
                present = read_last_values(group, deletions, state)
                containers = {
                    key.etcd_key for each in group for key in container_keys(each.key) if key.etcd_key in state
                }
                if not present or any(_is_terminating(value) for value in present.values()):
                    return None
                if not is_last_try and any(_is_terminating(state.get(key)) for key in containers):
                    return None
                result.deletions += group
                self._collect(result, point, state, {key: roots[key] for key in present}, present)
        return result

    def _collect(
        self,
        result: SearchResult,
        point: TimelinePoint,
        state: KeyState,
        roots: Mapping[ObjectKey, Role],
        newer_values: Mapping[ObjectKey, StoredValue],
    ) -> None:
        """Add the roots, their dependents and their prerequisites to `result`."""
        versions, snapshot = LaterVersions(point), Snapshot(state, newer_values, self._decoded)
        changes = self._reader.read_changes(point.time - NEARBY, _widen_scope(build_scope(roots)), result.gaps)
        deletions = find_deletions(versions.observe(changes), keep_value=lambda _: False)
        is_unrecorded = point.chain is None  # After a full backup without deltas, any object may have been deleted.
        roles = snapshot.find_roles(
            roots, lambda key: (is_unrecorded or key in roots or key in deletions) and not self._reader.is_excluded(key)
        )
        result.excluded |= set(filter(self._reader.is_excluded, roles))
        roles = {key: role for key, role in roles.items() if key not in result.excluded}
        documents, errors = snapshot.read(roles)
        result.unreadable |= _describe_unreadable(roles, errors)
        candidates = self._reader.add_later_versions(documents, versions, result.gaps)
        claims = {key: handler_for(key).find_volume(each.last_intact) for key, each in candidates.items()}
        volumes = self._reader.add_later_versions(
            snapshot.read(filter(None, claims.values()))[0], versions, result.gaps
        )

        named = [key for key, role in roots.items() if role is Role.NAMED]
        repeated = find_repeated_deletions(
            deletions, after_revision=state.revision, named=named, old_uids=set(map(get_uid, documents.values()))
        )
        # With --at, a named object can have come back before, and have done its work then.
        repeated |= {
            key: last.time
            for key in named
            for last in deletions.get(key, ())[-1:]
            if last.create_revision > state.revision
        }
        first_times = _find_first_deletion_times(deletions, state.revision)
        began = min((first_times[key] for key in named if key in first_times), default=None)
        for key, candidate in candidates.items():
            role, volume = roles[key], claims.get(key)
            is_earlier = role is Role.DEPENDENT and began is not None and first_times.get(key, began) < began
            if key not in result.candidates or not (role is Role.PREREQUISITE or is_terminating(candidate.document)):
                result.candidates[key] = replace(
                    candidate,
                    role=role,
                    revision=max(state.revision, newer_values[key].mod_revision if key in newer_values else 0),
                    deleted_again_at=None if key in newer_values else repeated.get(key),
                    volume=volumes[volume].last if volume and volume in volumes else None,
                    notes=(f"was deleted separately, at {format_time(first_times[key])}",) if is_earlier else (),
                )
        result.points.append(point)
        _add_nearby(result, deletions, roots, began or point.time)
        result.cluster_uid = _read_cluster_uid(state) or _decode_cluster_uid(snapshot) or result.cluster_uid


def _make_not_found_error(problem: str, gaps: Sequence[HistoryGap]) -> NotFoundError:
    return NotFoundError(
        problem + "".join(f"; {gap}" for gap in gaps[-2:]),
        code="deletion-not-found",
        hint=(
            "etcd-manager log --deleted lists the recorded deletions; if the history does not have this one, add "
            "--at TIME with a time at which the object existed; to undo an edit, add --at TIME --replace"
        ),
    )


def _make_absent_error(subject: str, point: TimelinePoint, suggestion: str = "") -> NotFoundError:
    return NotFoundError(
        f"{subject} did not exist at {format_time(point.time)}{suggestion}",
        code="key-not-found",
        hint="omit --at to use the last moment before the deletion",
    )


def _is_taken(candidate: Candidate) -> bool:
    """Return True if an earlier deletion explains the latest deletion of a candidate."""
    return candidate.role is not Role.PREREQUISITE and candidate.deleted_again_at is None


def _widen_scope(is_in_scope: Callable[[bytes], bool]) -> Callable[[bytes], bool]:
    """Add the keys that can be nearby deletions. A GitOps tool deletes objects in any namespace."""

    def is_selected(etcd_key: bytes) -> bool:
        if (key := parse_object_key(etcd_key)) is None or handler_for(key).is_transient:
            return False
        return not handler_for(key).is_usually_generated or is_in_scope(etcd_key)

    return is_selected


def _add_nearby(result: SearchResult, deletions: Deletions, roots: Collection[ObjectKey], began: datetime) -> None:
    """Add the other deletions around those of the roots, whose finalizers may have been at work for a long time."""
    own = [each for key in roots for each in deletions.get(key, ()) if each.time >= began]
    ended = max((each.end_time or each.time for each in own), default=began)
    nearby = find_nearby_deletions(deletions, began, ended)
    result.nearby = (result.nearby | nearby) - {*result.candidates, *result.unreadable, *result.excluded}
    revisions = [each.revision for each in own] + [deletions[key][-1].revision for key in nearby]
    result.nearby_revision = min(filter(None, (result.nearby_revision, *revisions)), default=0)


def _describe_unreadable(
    roles: Mapping[ObjectKey, Role], errors: Mapping[ObjectKey, AgentError]
) -> dict[ObjectKey, str]:
    """Return the errors of the candidates as text. Raise the error of an object that the command cannot do without."""
    for key, error in errors.items():
        if roles.get(key) in {Role.NAMED, Role.PREREQUISITE}:
            raise error
    return {key: str(error) for key, error in errors.items() if key in roles}


def _read_cluster_uid(state: KeyState) -> str:
    key = CLUSTER_IDENTITY.etcd_key
    return identity.uid if key in state and (identity := read_metadata(state.get(key).value)) else ""


def _decode_cluster_uid(snapshot: Snapshot) -> str:
    """Return the UID if Namespaces are encrypted at rest. If it is unreadable, raise instead of skipping the check."""
    documents, errors = snapshot.read([CLUSTER_IDENTITY])
    if errors:
        raise errors[CLUSTER_IDENTITY]
    return get_uid(documents[CLUSTER_IDENTITY]) if documents else ""


def _add_roots(roots: dict[ObjectKey, Role], selector: ObjectSelector, keys: Sequence[ObjectKey]) -> None:
    if selector.name and len(keys) > 1:
        found = ", ".join(sorted(f"{key} in namespace {key.namespace}" for key in keys))
        raise SpecError(f"{selector} is ambiguous: found {found}", code="usage", hint="add --namespace NAMESPACE")
    for key in keys:
        roots[key] = Role.NAMED if selector.name else roots.get(key, Role.MATCHED)


def _find_first_deletion_times(deletions: Deletions, after_revision: int) -> dict[ObjectKey, datetime]:
    return {
        key: min(times)
        for key, found in deletions.items()
        if (times := [each.time for each in found if each.revision > after_revision])
    }


def _is_terminating(stored: StoredValue) -> bool:
    return (metadata := read_metadata(stored.value)) is not None and metadata.deletion_time is not None
