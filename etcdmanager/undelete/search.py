"""Search the recorded history for a deletion, and read the objects as they were just before it began."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path

from agents.errors import AgentError, NotFoundError, SpecError
from etcdmanager.backups.keyspace import StoredValue
from etcdmanager.objects.metadata import read_metadata
from etcdmanager.objects.names import ObjectKey, ObjectSelector, parse_object_key
from etcdmanager.timeline.model import GapKind, HistoryGap, KeyState, TimedChange, TimelinePoint
from etcdmanager.timeline.timeline import Timeline
from etcdmanager.undelete._decoding import DecodedValues
from etcdmanager.undelete._snapshot import Snapshot, build_scope
from etcdmanager.undelete._versions import LaterVersions, build_stored_value
from etcdmanager.undelete.deletions import (
    NEARBY,
    Deletion,
    Deletions,
    choose_deletions,
    find_deletions,
    find_nearby_deletions,
    find_repeated_deletions,
    group_by_command,
)
from etcdmanager.undelete.model import (
    CLAIMS,
    NAMESPACES,
    Candidate,
    Document,
    Role,
    container_keys,
    find_counterpart,
    format_time,
    get_uid,
)

#: Most deletions are recent, so the search reads older deltas only if it has to. None is the whole history.
_SEARCH_PERIODS = (timedelta(hours=1), timedelta(days=1), None)
#: The UID of this namespace identifies a cluster, because the API server refuses to delete it.
CLUSTER_IDENTITY = ObjectKey(NAMESPACES, "", "", "kube-system")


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


class HistorySearch:
    """Finds the candidates for one command. All methods block."""

    def __init__(
        self, timeline: Timeline, decode: Callable[[Sequence[StoredValue]], list[Document]], *, scratch: Path
    ) -> None:
        self._timeline, self._decoded, self._scratch = timeline, DecodedValues(decode), scratch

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
                    raise NotFoundError(
                        f"{selector} did not exist at {format_time(point.time)}{selector.suggestion}",
                        code="key-not-found",
                        hint="omit --at to use the last moment before the deletion",
                    )
                _add_roots(roots, selector, keys)
            self._collect(result, point, state, roots, {})
        return result

    def read_before_deletion(self, selectors: Sequence[ObjectSelector], *, now: datetime) -> SearchResult:
        """Return the selected objects and their dependents as they were before their latest deletion began.

        Raises:
            NotFoundError: If the history does not have the beginning of such a deletion.
        """

        def is_selected(key: bytes) -> bool:
            return any(selector.matches(key) for selector in selectors)

        def is_relevant(key: bytes) -> bool:
            return key.startswith((b"/registry/namespaces/", b"/registry/apiextensions.k8s.io/")) or is_selected(key)

        for period in _SEARCH_PERIODS:
            gaps: list[HistoryGap] = []
            changes = self._read_changes(now - period if period else None, is_relevant, gaps)
            deletions = find_deletions(changes, keep_value=is_selected)
            chosen = {selector: choose_deletions(deletions, selector) for selector in selectors}
            if all(chosen.values()) and (result := self._read_before(chosen, deletions, is_last_try=period is None)):
                return result
        missing = next((selector for selector in selectors if not chosen[selector]), None)
        problem = (
            f"found no deletion of {missing} in the recorded history{missing.suggestion}"
            if missing
            else "the history does not have the beginning of the deletion"
        )
        raise NotFoundError(
            problem + "".join(f"; {gap}" for gap in gaps[-2:]),
            code="deletion-not-found",
            hint=(
                "etcd-manager log --deleted lists the recorded deletions; "
                "if the history does not have this one, add --at TIME with a time at which the object existed"
            ),
        )

    def read_cluster_uid(self, *, now: datetime) -> str:
        """Return the latest recorded UID of `CLUSTER_IDENTITY`, or "" if it is unknown. Nothing is decoded."""
        with self._timeline.open_state(self._timeline.resolve("latest", now=now), scratch=self._scratch) as state:
            return _read_cluster_uid(state)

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
            point = self._timeline.at_revision(group[0].revision - 1, group[0].chain)
            with self._timeline.open_state(point, scratch=self._scratch) as state:
                values = {each.key: _read_last_value(each, state) for each in group}
                present = {key: value for key, value in values.items() if value is not None}
                containers = {each.etcd_key for key in values for each in container_keys(key) if each.etcd_key in state}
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
        changes = self._read_changes(point.time - NEARBY, build_scope(roots), result.gaps)
        deletions = find_deletions(versions.observe(changes), keep_value=lambda _: False)
        roles = snapshot.find_roles(roots, deletions)
        documents, errors = snapshot.read(roles)
        result.unreadable |= _describe_unreadable(roles, errors)
        candidates = self._add_later_versions(documents, versions, result.gaps)
        claims = {key: find_counterpart(each) for key, each in candidates.items() if key.qualified_resource == CLAIMS}
        volumes = self._add_later_versions(snapshot.read(filter(None, claims.values()))[0], versions, result.gaps)

        named = [key for key, role in roots.items() if role is Role.NAMED]
        repeated = find_repeated_deletions(
            deletions, after_revision=state.revision, named=named, old_uids=set(map(get_uid, documents.values()))
        )
        first_times = _find_first_deletion_times(deletions, state.revision)
        began = min((first_times[key] for key in named if key in first_times), default=None)
        for key, candidate in candidates.items():
            role, volume = roles[key], claims.get(key)
            is_earlier = role is Role.DEPENDENT and began is not None and first_times.get(key, began) < began
            if role is not Role.PREREQUISITE or key not in result.candidates:
                result.candidates[key] = replace(
                    candidate,
                    role=role,
                    deleted_again_at=repeated.get(key),
                    volume=volumes[volume].last if volume and volume in volumes else None,
                    notes=(f"was deleted separately, at {format_time(first_times[key])}",) if is_earlier else (),
                )
        result.points.append(point)
        result.nearby |= find_nearby_deletions(deletions, began or point.time)
        result.nearby -= result.candidates.keys() | result.unreadable.keys()
        result.cluster_uid = _read_cluster_uid(state) or result.cluster_uid

    def _add_later_versions(
        self, documents: Mapping[ObjectKey, Document], versions: LaterVersions, gaps: Sequence[HistoryGap]
    ) -> dict[ObjectKey, Candidate]:
        values = {key: versions.list_values(key, get_uid(document)) for key, document in documents.items()}
        self._decoded.load(value for each in values.values() for value in each)
        candidates = {}
        for key, document in documents.items():
            uid, decoded = get_uid(document), [self._decoded.documents.get(value) for value in values[key]]
            candidates[key] = Candidate(
                key=key,
                document=document,
                later=tuple(each for each in decoded if each and get_uid(each) == uid),
                is_last_known=all(decoded) and versions.is_complete(key, uid, gaps),
            )
        return candidates

    def _read_changes(
        self, since: datetime | None, select: Callable[[bytes], bool], gaps: list[HistoryGap]
    ) -> Iterator[TimedChange]:
        for item in self._timeline.changes(since=since, until=None, select=select):
            if isinstance(item, TimedChange):
                yield item
            elif item.loses_changes and item not in gaps and (since is None or item.kind is not GapKind.BEFORE_HISTORY):
                gaps.append(item)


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


def _add_roots(roots: dict[ObjectKey, Role], selector: ObjectSelector, keys: Sequence[ObjectKey]) -> None:
    if selector.name and len(keys) > 1:
        found = ", ".join(sorted(f"{key} in namespace {key.namespace}" for key in keys))
        raise SpecError(f"{selector} is ambiguous: found {found}", code="usage", hint="add --namespace NAMESPACE")
    for key in keys:
        roots[key] = Role.NAMED if selector.name else roots.get(key, Role.MATCHED)


def _read_last_value(deletion: Deletion, state: KeyState) -> StoredValue | None:
    """Return an object's value before its own deletion, which can be newer than `state`, or None if it is unknown."""
    key = deletion.key.etcd_key
    if deletion.last_value is None:
        return state.get(key) if key in state else None
    return build_stored_value(deletion.key, deletion.last_value, deletion.revision - 1)


def _find_first_deletion_times(deletions: Deletions, after_revision: int) -> dict[ObjectKey, datetime]:
    return {
        key: min(times)
        for key, found in deletions.items()
        if (times := [each.time for each in found if each.revision > after_revision])
    }


def _is_terminating(stored: StoredValue) -> bool:
    return (metadata := read_metadata(stored.value)) is not None and metadata.deletion_time is not None
