"""Find the objects that Kubernetes deletes together with a given object. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._kinds import handler_for


@dataclass(frozen=True, slots=True, kw_only=True)
class Ownership:
    """The UID of an object and the UIDs of its owners."""

    uid: str
    owner_uids: tuple[str, ...] = ()


def find_cascade(roots: Iterable[ObjectKey], objects: Mapping[ObjectKey, Ownership]) -> set[ObjectKey]:
    """Return the roots and all objects that they own or contain, directly or indirectly."""
    keys_by_uid = {ownership.uid: key for key, ownership in objects.items()}
    children: defaultdict[ObjectKey, list[ObjectKey]] = defaultdict(list)
    for key, ownership in objects.items():
        parents = [
            *handler_for(key).list_parents(key),
            *(keys_by_uid[uid] for uid in ownership.owner_uids if uid in keys_by_uid),
        ]
        for parent in parents:
            children[parent].append(key)
    found: set[ObjectKey] = set()
    pending = list(roots)
    while pending:
        if (key := pending.pop()) not in found:
            found.add(key)
            pending += children[key]
    return found


def strip_ordinal(key: ObjectKey) -> ObjectKey | None:
    """Return a key without the suffix `-ORDINAL` of its name, or None if the name has no such suffix."""
    prefix, _, ordinal = key.name.rpartition("-")
    return replace(key, name=prefix) if ordinal.isdecimal() else None
