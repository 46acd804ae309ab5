"""Tell the work of controllers from other deletions, and group those into incidents. No I/O.

etcd does not record who deleted an object. The evidence is the object's owner: if the owner was deleted too, the object
went with it, and if the owner stayed, its controller no longer needed the object.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._deletions import (
    SAME_COMMAND,
    UNINSTALL_DURATION,
    Deletion,
    group_by_command,
    is_noteworthy,
)
from etcdmanager.object_history.undelete._helm import find_release, parse_record_key
from etcdmanager.object_history.undelete._kinds import handler_for
from etcdmanager.object_history.undelete.model import Document, container_keys, get_field


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """The deletions of one command, and those that followed from them. Both lists are sorted by their beginning."""

    #: The deletions that no other deletion explains.
    roots: Sequence[Deletion]
    deletions: Sequence[Deletion]
    #: The namespace and the name of the Helm release that was uninstalled, or None for any other incident.
    release: tuple[str, str] | None = None

    @property
    def namespaces(self) -> list[str]:
        """The namespaces that lost objects."""
        return sorted({each.key.namespace for each in self.deletions} - {""})


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedObjects:
    """The latest deletion of each selected name, and the evidence about its cause."""

    deletions: Sequence[Deletion]
    #: The objects before their deletions. Only their metadata is used. Unreadable objects are absent.
    documents: Mapping[ObjectKey, Document]
    uninstalls: Collection[Deletion] = ()
    #: The objects that the operator asked for by name or by release. Their deletions are never routine.
    requested: Collection[ObjectKey] = field(default_factory=set)

    def began_earlier(self, key: ObjectKey) -> bool:
        """Return True if an object was already terminating when the period began."""
        return bool(get_field(self.documents.get(key), "metadata", "deletionTimestamp"))

    def find_causes(self) -> dict[ObjectKey, Deletion]:
        """Return the deletion that led to each deletion, which may be itself. The work of controllers is omitted."""
        by_key = {each.key: each for each in self.deletions}
        by_uid = {get_field(self.documents.get(each.key), "metadata", "uid"): each for each in self.deletions}

        def find_parent(child: Deletion) -> Deletion | None:
            containers = (by_key[key] for key in container_keys(child.key) if key in by_key)
            owners = (by_uid[uid] for uid in self._list_owner_uids(child.key) if uid in by_uid)
            parents = [each for each in containers if each.position == child.position or was_under_way(each, child)]
            parents += (each for each in owners if each.time <= child.time + SAME_COMMAND or was_under_way(each, child))
            return parents[0] if parents else None

        def was_under_way(parent: Deletion, child: Deletion) -> bool:
            return self.began_earlier(parent.key) and child.revision <= (parent.end_revision or child.revision)

        causes = {}
        for deletion in self.deletions:
            path = [deletion]
            while (parent := find_parent(path[-1])) and parent not in path:  # Owner references can form a cycle.
                path.append(parent)
            root = path[-1]
            is_owned = self._list_owner_uids(root.key) and not (parent or root.is_contained)
            if root.key in self.requested or not (is_owned or root.is_pruned):
                causes[deletion.key] = root
            elif deletion.key in self.requested:
                causes[deletion.key] = deletion
        return causes

    def find_incidents(self) -> list[Incident]:
        """Return the incidents, oldest first. Deletions that are in none of them are routine."""
        causes = self.find_causes()
        effects: defaultdict[ObjectKey, list[Deletion]] = defaultdict(list)
        for each in self.deletions:
            if each.key in causes:
                effects[causes[each.key].key].append(each)
        marks = {self._find_release(each.key): each for each in _sort(self.uninstalls)}
        separate: defaultdict[ObjectKey, list[Deletion]] = defaultdict(list)
        others = []
        for root in _sort(each for each in self.deletions if each.key in effects):
            if (mark := marks.get(self._find_release(root.key))) and _is_part_of_uninstall(root, mark):
                separate[mark.key].append(root)
            elif self.began_earlier(root.key):
                separate[root.key].append(root)
            elif is_noteworthy(root.key) or (handler_for(root.key).may_be_handwritten and root.key in self.documents):
                others.append(root)
        incidents = (
            Incident(
                roots=roots,
                deletions=_sort(each for root in roots for each in effects[root.key]),
                release=self._find_uninstalled_release(roots),
            )
            for roots in (*separate.values(), *_group_roots(others))
            if any(is_noteworthy(each.key) or each.key in self.requested for each in roots)
        )
        return sorted(incidents, key=lambda each: each.deletions[0].position)

    def _list_owner_uids(self, key: ObjectKey) -> list[str]:
        return [each["uid"] for each in get_field(self.documents.get(key), "metadata", "ownerReferences") or ()]

    def _find_release(self, key: ObjectKey) -> tuple[str, str]:
        return find_release(key, self.documents.get(key) or {"metadata": {}})

    def _find_uninstalled_release(self, roots: Sequence[Deletion]) -> tuple[str, str] | None:
        """An encrypted record does not show Helm's marks, but an uninstall deletes it after the release's objects."""
        known = [each.key for each in roots if each.key in self.documents and is_noteworthy(each.key)]
        records = [each.key for each in roots if parse_record_key(each.key)]
        releases = set(map(self._find_release, known + records))
        return releases.pop() if records and known and len(releases) == 1 else None


def count_types(deletions: Iterable[Deletion]) -> dict[str, int]:
    """Return the number of deletions of each type, the most frequent first."""
    return dict(Counter(sorted(each.key.qualified_resource for each in deletions)).most_common())


def _is_part_of_uninstall(deletion: Deletion, mark: Deletion) -> bool:
    end = mark.end_time + SAME_COMMAND if mark.end_time else mark.time + UNINSTALL_DURATION
    return mark.position <= deletion.position and deletion.time <= end


def _group_roots(roots: Sequence[Deletion]) -> Iterable[Sequence[Deletion]]:
    """Group sorted deletions by command. Jobs and Pods expire all the time, so they never link two commands."""
    commands = group_by_command(each for each in roots if is_noteworthy(each.key))
    minor = [each for each in reversed(roots) if not is_noteworthy(each.key)]
    for command in commands:
        members = list(command)
        while minor and minor[-1].time < command[0].time - SAME_COMMAND:
            yield [minor.pop()]
        while minor and minor[-1].time <= command[-1].time + SAME_COMMAND:
            members.append(minor.pop())
        yield _sort(members)
    yield from ([each] for each in minor)


def _sort(deletions: Iterable[Deletion]) -> list[Deletion]:
    return sorted(deletions, key=lambda each: each.position)
