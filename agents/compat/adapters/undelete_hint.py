"""Released functions that handle one deletion at a time. Incidents and `DependentIndex` have replaced them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from etcdmanager.object_history.objects.names import ObjectKey, parse_object_key
from etcdmanager.object_history.objects.writes import WriteAction, is_deletion, is_routine
from etcdmanager.object_history.timeline.model import ChangeKind, HistoryGap, TimedChange
from etcdmanager.object_history.undelete._helm.releases import parse_record_key
from etcdmanager.object_history.undelete._internal.deletions import Deletion, group_by_command
from etcdmanager.object_history.undelete._internal.dependents import DependentIndex, Ownership
from etcdmanager.object_history.undelete.model import container_keys
from etcdmanager.operations.backup_queries.change_log import ChangeOutput, stream_changes
from etcdmanager.operations.backup_queries.change_range import ChangeRange

#: The deletion of a namespace or a CRD explains the deletion of its objects.
_DELETION_RANKS = {"namespaces": 2, "customresourcedefinitions": 1}


class DeletionTracker:
    """Tracks the objects that are deleted or being deleted, do not exist again, and are not left to controllers."""

    def __init__(self) -> None:
        #: In the order in which the deletions began.
        self._deleted: dict[ObjectKey, None] = {}

    def record(self, name: ObjectKey, action: WriteAction) -> None:
        """Record the next write."""
        # A provisioner deletes a volume after it has erased the disk, so a volume is never suggested.
        if is_routine(name) or name.qualified_resource == "persistentvolumes":
            return
        if action.is_deletion:
            self._deleted[name] = None
        else:
            self._deleted.pop(name, None)

    def __contains__(self, name: ObjectKey) -> bool:
        return name in self._deleted

    @property
    def most_significant(self) -> ObjectKey | None:
        """The newest of the deletions that a user most likely wants to reverse, or None if there is no deletion."""
        return max(reversed(self._deleted), key=lambda name: _DELETION_RANKS.get(name.resource, 0), default=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Suggestion:
    """The arguments that undo one command."""

    #: The most significant of the deleted objects.
    key: ObjectKey
    #: A phrase for what comes back.
    subject: str
    arguments: tuple[str, ...]


class UndeleteSuggester:
    """Follows the writes of a log. Use a new instance after a gap, during which objects may have come back."""

    def __init__(self) -> None:
        self._tracker = DeletionTracker()
        self._deletions: dict[ObjectKey, Deletion] = {}
        #: The Helm records that were written and still exist.
        self._records: set[ObjectKey] = set()

    def record(self, key: ObjectKey, action: WriteAction, change: TimedChange) -> None:
        """Record the next write."""
        self._tracker.record(key, action)
        if key in self._tracker:
            deletion = Deletion(key=key, revision=change.revision, time=change.time, chain=change.chain)
            self._deletions.setdefault(key, deletion)
            self._records.discard(key)
            return
        self._deletions.pop(key, None)
        if parse_record_key(key):
            self._records.add(key)

    def suggest(self, *, namespace: str, may_widen: bool) -> Suggestion | None:
        """Return None if nothing is missing. `may_widen` allows --since, which selects all types in `namespace`."""
        if (key := self._tracker.most_significant) is None:
            return None
        command = next(each for each in group_by_command(self._deletions.values()) if self._deletions[key] in each)
        others = [each.key for each in command if each.key != key and key not in container_keys(each.key)]
        # The log does not show which objects belong to a release. Those of other namespaces usually do not.
        is_wider = may_widen and any(each.namespace not in {"", key.namespace} for each in others)
        if self._ends_uninstall(key, others) and not is_wider:
            release = parse_record_key(key)
            arguments: tuple[str, ...] = ("--release", release, "--namespace", key.namespace)
            return Suggestion(key=key, subject=f"the Helm release {release}", arguments=arguments)
        if may_widen and others:
            arguments = ("--since", str(command[0].revision), *_select_namespace(namespace))
            return Suggestion(key=key, subject=f"{key} and the objects deleted with it", arguments=arguments)
        return Suggestion(key=key, subject=str(key), arguments=(str(key), *_select_namespace(key.namespace)))

    def _ends_uninstall(self, key: ObjectKey, others: Sequence[ObjectKey]) -> bool:
        """An uninstall ends with the records of one release. An upgrade deletes an old record too, but adds one."""
        releases = _list_releases([key, *others])
        return bool(parse_record_key(key)) and len(releases) == 1 and not releases & _list_releases(self._records)


def _list_releases(keys: Collection[ObjectKey]) -> set[tuple[str, str]]:
    return {(key.namespace, release) for key in keys if (release := parse_record_key(key))}


def _select_namespace(namespace: str) -> tuple[str, ...]:
    return ("--namespace", namespace) if namespace else ()


def write_changes(
    items: Iterable[TimedChange | HistoryGap], output: ChangeOutput, differ: Any, *, only_deletions: bool
) -> tuple[TimedChange | None, UndeleteSuggester]:
    """Write the changes and gaps. Return the first change that was written, and the deletions since the last gap."""
    suggesters = [UndeleteSuggester()]

    def observe(item: TimedChange | HistoryGap) -> TimedChange | HistoryGap:
        if isinstance(item, HistoryGap):
            suggesters.extend([UndeleteSuggester()] if item.loses_changes else [])
        elif key := parse_object_key(item.key):
            suggesters[-1].record(key, WriteAction.DELETED if is_deletion(item.value) else WriteAction.UPDATED, item)
        return item

    return stream_changes(map(observe, items), output, differ, only_deletions=only_deletions).first, suggesters[-1]


def may_have_returned(deleted: ObjectKey, changes: ChangeRange) -> bool:
    """Return True if the object was created again after --until, or if a gap after --until could hide that."""
    if changes.until is None:
        return False
    key = deleted.etcd_key
    later = changes.timeline.changes(since=changes.until, until=None, select=lambda other: other == key)
    return any(
        item.loses_changes if isinstance(item, HistoryGap) else item.kind is ChangeKind.CREATED for item in later
    )


def find_cascade(roots: Iterable[ObjectKey], objects: Mapping[ObjectKey, Ownership]) -> set[ObjectKey]:
    """Return the roots and all objects that they own or contain, directly or indirectly."""
    index = DependentIndex()
    for key, ownership in objects.items():
        index.update(key, ownership)
    return index.find_cascade(roots)
