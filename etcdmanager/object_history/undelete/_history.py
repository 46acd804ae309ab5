"""Read deletions and the versions of objects from the recorded changes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from etcdmanager.backups.formats.keyspace import StoredValue
from etcdmanager.object_history.objects.names import ObjectKey, ObjectSelector, parse_object_key
from etcdmanager.object_history.timeline.model import Bound, GapKind, HistoryGap, KeyState, TimedChange, TimelinePoint
from etcdmanager.object_history.timeline.timeline import Timeline
from etcdmanager.object_history.undelete._decoding import DecodedValues
from etcdmanager.object_history.undelete._deletions import (
    UNINSTALL_DURATION,
    Deletion,
    Deletions,
    find_deletions,
    list_latest_deletions,
)
from etcdmanager.object_history.undelete._helm import find_uninstalls, include_uninstalls, parse_record_key
from etcdmanager.object_history.undelete._versions import LaterVersions, build_stored_value
from etcdmanager.object_history.undelete.model import (
    Candidate,
    Document,
    Role,
    get_uid,
)
from etcdmanager.object_history.undelete.scope import Scope, is_excluded


class HistoryReader:
    """Reads the history for one command, and decodes each value at most once. All methods block."""

    def __init__(
        self, timeline: Timeline, decoded: DecodedValues, *, scratch: Path, excluded: Sequence[ObjectSelector]
    ) -> None:
        self._timeline, self._decoded, self._scratch, self._excluded = timeline, decoded, scratch, excluded
        #: The ranges of revisions that were recorded late, among the changes that have been read, by first revision.
        self.undated: dict[int, HistoryGap] = {}

    def read_changes(
        self, since: Bound, select: Callable[[bytes], bool], gaps: list[HistoryGap]
    ) -> Iterator[TimedChange]:
        """Yield the changes to the selected keys, and add the gaps between them to `gaps`."""
        for item in self._timeline.changes(since=since, until=None, select=select):
            if isinstance(item, TimedChange):
                yield item
            elif not item.loses_changes:
                self.undated.setdefault(item.first_revision, item)
            elif item not in gaps and (since is None or item.kind is not GapKind.BEFORE_HISTORY):
                gaps.append(item)

    def read_deletions(
        self, since: Bound, is_selected: Callable[[ObjectKey], bool], gaps: list[HistoryGap]
    ) -> tuple[Deletions, Collection[Deletion]]:
        """Return the deletions of selected objects and of all containers, and the Helm uninstalls among them."""
        record_writes: dict[bytes, TimedChange] = {}

        def is_kept(etcd_key: bytes) -> bool:
            return (key := parse_object_key(etcd_key)) is not None and is_selected(key)

        def is_relevant(key: bytes) -> bool:
            return key.startswith((b"/registry/namespaces/", b"/registry/apiextensions.k8s.io/")) or is_kept(key)

        def iter_changes() -> Iterator[TimedChange]:
            for change in self.read_changes(since, is_relevant, gaps):
                if (key := parse_object_key(change.key)) and parse_record_key(key) and not self.is_excluded(key):
                    record_writes.setdefault(change.key, replace(change, value=None))
                yield change

        deletions = find_deletions(iter_changes(), keep_value=is_kept)
        if not record_writes:
            return deletions, ()
        start = min(each.time for each in record_writes.values()) - UNINSTALL_DURATION
        changes = [
            (key, each)
            for each in self.read_changes(start, record_writes.__contains__, [])
            if (key := parse_object_key(each.key))
        ]
        values = [build_stored_value(key, each.value or b"", each.revision) for key, each in changes]
        self._decoded.load(each for each in values if each.value)
        uninstalls = find_uninstalls(
            (*change, self._decoded.documents.get(value)) for change, value in zip(changes, values, strict=True)
        )
        # An uninstall that had ended when the period began is not part of it.
        uninstalls = {key: each for key, each in uninstalls.items() if key in deletions or each.end_revision is None}
        return include_uninstalls(deletions, uninstalls), uninstalls.values()

    def select_deleted(self, scope: Scope, deletions: Deletions) -> tuple[dict[ObjectKey, Role], Sequence[Deletion]]:
        """Return the roles and the latest deletions of the deleted objects that `scope` selects."""
        latest = list_latest_deletions(deletions, scope.may_contain)
        values: dict[ObjectKey, StoredValue] = {}
        for chain in {each.chain for each in latest}:
            in_chain = [each for each in latest if each.chain == chain]
            # An object that was not written during the period has the value that it had before the first deletion.
            point = self.find_point_before(min(in_chain, key=lambda each: each.position))
            with self._timeline.open_state(point, scratch=self._scratch) as state:
                values |= read_last_values(in_chain, deletions, state)
        excluded = {key: values.pop(key) for key in list(values) if self.is_excluded(key)}
        roles = self.choose_roles(scope, values)
        roles |= dict.fromkeys(() if scope.needs_content else excluded, Role.MATCHED)
        return roles, [each for each in latest if each.key in roles]

    def choose_roles(self, scope: Scope, values: Mapping[ObjectKey, StoredValue]) -> dict[ObjectKey, Role]:
        """Return the selected objects. An unreadable object may be one of them, so it is included."""
        values = {key: stored for key, stored in values.items() if scope.may_contain(key, stored.value)}
        self._decoded.load(values.values())
        documents = {key: self._decoded.documents.get(stored) for key, stored in values.items()}
        roles = {key: scope.choose_role(key, each) if each else Role.MATCHED for key, each in documents.items()}
        return {key: role for key, role in roles.items() if role}

    def add_later_versions(
        self, documents: Mapping[ObjectKey, Document], versions: LaterVersions, gaps: Sequence[HistoryGap]
    ) -> dict[ObjectKey, Candidate]:
        """Return a candidate for each object, with the versions that it had later."""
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

    def find_point_before(self, deletion: Deletion) -> TimelinePoint:
        """Return the last state that a deletion had not affected."""
        return self._timeline.at_revision(deletion.revision - 1, deletion.chain)

    def is_excluded(self, key: ObjectKey) -> bool:
        """Return True if the operator has excluded an object."""
        return is_excluded(key, self._excluded)


def read_last_values(chosen: Sequence[Deletion], deletions: Deletions, state: KeyState) -> dict[ObjectKey, StoredValue]:
    """Return the known values of objects before their deletions began. They can be newer than `state`."""
    values = {}
    for deletion in chosen:
        key = deletion.key
        if deletion.last_value is None and key.etcd_key in state:
            values[key] = state.get(key.etcd_key)
        # The second value is from after the deletion of the object's namespace or CRD began.
        elif value := deletion.last_value or deletions[key][-1].last_value:
            values[key] = build_stored_value(key, value, deletion.revision - 1)
    return values
