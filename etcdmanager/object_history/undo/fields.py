"""Compare the versions of an object field by field, and revert one edit with a three-way merge. No I/O.

A field that is null differs from one that is absent, because a custom resource can store null.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from agents.codec.documents import try_parse_json_object
from agents.kube.differences import ListItem, Steps
from etcdmanager.object_history.objects.formatting import LAST_APPLIED, encode_like_server
from etcdmanager.object_history.undelete.model import Document, get_field
from etcdmanager.object_history.undelete.planning.differences import extract_content

#: The value of a field that does not exist.
ABSENT: Any = object()

#: The fields that identify the items of Kubernetes' lists. A volume can be mounted twice, and a port needs no name, so
#: `name` is not the first choice. A list without such a key is one field.
_MERGE_KEYS = (
    *(("mountPath",), ("devicePath",), ("containerPort", "protocol"), ("port", "protocol")),
    *(("uid",), ("name",), ("ip",), ("topologyKey", "whenUnsatisfiable")),
)
_METADATA_LISTS = ("finalizers", "ownerReferences")
_FINALIZERS = ("metadata", "finalizers")


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """A field with two different values, either of which can be `ABSENT`."""

    path: Steps
    old: Any
    new: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Conflict:
    """A field that has neither the value from before a change, nor the value that the change gave it."""

    path: Steps
    before: Any
    after: Any
    live: Any


def revert_edit(before: Document, after: Document, live: Document) -> tuple[Document, list[Conflict]]:
    """Return the live object without the edit that led from `before` to `after`. Conflicting fields are left alone."""
    conflicts: list[Conflict] = []
    current = read_content(live)
    content = _merge(read_content(before), read_content(after), current, (), conflicts)
    unlisted = {
        name: value
        for name, value in (live["metadata"].get("annotations") or {}).items()
        if name not in current["metadata"].get("annotations", {}) and name != LAST_APPLIED
    }
    if applied := _revert_last_applied(before, after, live):
        unlisted[LAST_APPLIED] = applied
    metadata = {name: value for name, value in live["metadata"].items() if name not in current["metadata"]}
    metadata |= content["metadata"]
    metadata["annotations"] = content["metadata"].get("annotations", {}) | unlisted
    others = {name: value for name, value in live.items() if name not in current}
    return others | content | {"metadata": metadata}, conflicts


def list_fields(old: Document, new: Document) -> list[Field]:
    """Return the fields in which the content of two versions differs."""
    return list(_compare(read_content(old), read_content(new), ()))


def read_content(document: Document) -> Document:
    """Return the parts of an object that a person can change."""
    content = extract_content(document)
    content["metadata"] |= {name: items for name in _METADATA_LISTS if (items := document["metadata"].get(name))}
    # `operation` requests one sync of an Argo CD Application.
    return {name: value for name, value in content.items() if name not in {"apiVersion", "kind", "operation"}}


def _revert_last_applied(*versions: Document) -> str:
    """Return the record of `kubectl apply`, from which the next apply learns which fields to remove, or ""."""
    texts = [get_field(each, "metadata", "annotations", LAST_APPLIED) or "" for each in versions]
    before, after, live = texts
    if live == after:
        return before
    manifests = [try_parse_json_object(each.encode()) for each in texts]
    if before == after or None in manifests:
        return live
    return encode_like_server(_merge(manifests[0], manifests[1], manifests[2], (), [])).decode() + "\n"


def _compare(old: Any, new: Any, path: Steps) -> Iterator[Field]:
    if old == new:
        return
    if parts := _split(path, old, new):
        first, second = parts.versions
        for name in {**first, **second}:
            yield from _compare(first.get(name, ABSENT), second.get(name, ABSENT), (*path, parts.make_step(name)))
        if parts.is_list and _order(first, second) != _order(second, first):
            yield Field(path=path, old=old, new=new)
    else:
        yield Field(path=path, old=old, new=new)


def _merge(before: Any, after: Any, live: Any, path: Steps, conflicts: list[Conflict]) -> Any:
    if before in (after, live):
        return live
    if live == after:
        return before
    parts = _split(path, before, after, live)
    if parts is None or parts.was_reordered_again:
        conflicts.append(Conflict(path=path, before=before, after=after, live=live))
        return live
    old, new, current = parts.versions
    merged = {}
    for name in {**current, **old, **new}:
        values = [each.get(name, ABSENT) for each in parts.versions]
        if (value := _merge(values[0], values[1], values[2], (*path, parts.make_step(name)), conflicts)) is not ABSENT:
            merged[name] = value
    if not merged and (before is ABSENT or live is ABSENT):
        return ABSENT
    return _arrange_items(merged, old, new, current) if parts.is_list else merged


def _arrange_items(merged: Document, old: Document, new: Document, current: Document) -> list[Any]:
    """The order matters, for example for init containers, and for variables that refer to each other."""
    order = _order(current, merged)
    if _order(old, new, current) != _order(new, old, current):
        moved = iter(_order(old, order))
        order = [next(moved) if name in old else name for name in order]
    position = 0
    for name in _order(old, merged):
        if name not in order:
            order.insert(position, name)
        position = order.index(name) + 1
    return [merged[name] for name in order]


def _order(names: Any, *others: Any) -> list[str]:
    """Return those of the names that all others have too."""
    return [name for name in names if all(name in other for other in others)]


@dataclass(frozen=True, slots=True)
class _Parts:
    """The entries of a map, or the items of a list by their keys, in each version."""

    versions: Sequence[dict[str, Any]]
    is_list: bool

    @property
    def was_reordered_again(self) -> bool:
        old, new, current = (_order(each, *self.versions) for each in self.versions)
        return self.is_list and old != new and current not in (old, new)

    def make_step(self, name: str) -> str | ListItem:
        if not self.is_list:
            return name
        item = next(each[name] for each in self.versions if name in each)
        return ListItem(name, item if isinstance(item, dict) else {})


def _split(path: Steps, *values: Any) -> _Parts | None:
    """Return the parts of the values, or None if they count as one field. An item is added or removed as a whole."""
    present = [each for each in values if each is not ABSENT]
    if not any(present) or (path and isinstance(path[-1], ListItem) and len(present) < len(values)):
        return None
    if all(isinstance(each, dict) for each in present):
        return _Parts([{} if each is ABSENT else each for each in values], is_list=False)
    if not all(isinstance(each, list) for each in present):
        return None
    lists: list[Any] = [[] if each is ABSENT else each for each in values]
    if path == _FINALIZERS:
        return _Parts([{item: item for item in each} for each in lists], is_list=True)
    for names in _MERGE_KEYS:
        if all(isinstance(item, dict) and names[0] in item for each in lists for item in each):
            keyed = [{_format_key(item, names): item for item in each} for each in lists]
            if list(map(len, keyed)) == list(map(len, lists)):
                return _Parts(keyed, is_list=True)
    return None


def _format_key(item: Document, names: Sequence[str]) -> str:
    values = (item[name] for name in names if name in item)
    return "/".join(each if isinstance(each, str) else json.dumps(each) for each in values)
