"""The inputs of a rule, and the rules that need no knowledge of a kind. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Any, cast

from etcdmanager.stored.backups.kept_objects.lifting import KeptProtection
from etcdmanager.stored.backups.kept_objects.objects import KubeObject, Objects
from etcdmanager.stored.backups.kubernetes.kinds import Kind

#: The objects of a cluster at one time. Every kind has an entry.
State = Mapping[Kind, Objects]


@dataclass(frozen=True, kw_only=True, eq=False)
class States:
    """The versions from which a rule chooses. An unchanged object is identical in `backup` and `latest`."""

    backup: State
    #: The cluster just before the restore, or the last state that is known.
    latest: State
    #: The last version of objects that were deleted since the backup, as far as the history has one.
    final: State
    #: The objects after the restore. A kind whose rule has not run yet has the backup's declarations.
    result: dict[Kind, Objects]
    now: datetime
    #: The objects that the operator must know about, by the IDs in docs/reference/etcd-manager.md.
    findings: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    #: The field managers that hold locks. Their marks on pods, such as a role, are not edits.
    lock_holders: set[str] = field(default_factory=set)
    protections: list[KeptProtection] = field(default_factory=list)
    _derived: dict[object, Any] = field(default_factory=dict)

    def derive[Value](self, compute: Callable[[States], Value]) -> Value:
        """Return the result of a function of the backup and the latest state, which is computed only once."""
        if compute not in self._derived:
            self._derived[compute] = compute(self)
        return cast("Value", self._derived[compute])

    def select_latest(self, kind: Kind) -> Objects:
        """Return the latest objects, except those whose namespace or type the backup lacks.

        The API server rejects updates of such an object, so it could never finish its deletion.
        """
        if kind.definition in self.latest[Kind.DEFINITION] and kind.definition not in self.backup[Kind.DEFINITION]:
            return {}
        namespaces = {"", *self.backup[Kind.NAMESPACE]}
        return {name: one for name, one in self.latest[kind].items() if name.rpartition("/")[0] in namespaces}

    def iter_later(self, kind: Kind, objects: Objects) -> Iterator[KubeObject]:
        """Yield those of `objects` that differ from the backup."""
        backup = self.backup[kind]
        return (one for name, one in objects.items() if one is not backup.get(name))

    def find_last_version(self, kind: Kind, old: KubeObject) -> KubeObject | None:
        """Return the newest version of an object of the backup, or None if no later version is known."""
        versions = (state[kind].get(old.name) for state in (self.latest, self.final))
        return next((one for one in versions if one is not None and one.uid == old.uid), None)

    def is_newer(self, one: KubeObject) -> bool:
        """Return True if an object was created after the backup."""
        old = self.backup[one.kind].get(one.name)
        return old is None or old.uid != one.uid

    @cached_property
    def custom_types(self) -> Mapping[str, set[str]]:
        """The plural names in each API group that the backup or the latest state defines."""
        groups = defaultdict(set)
        for name in {*self.backup[Kind.DEFINITION], *self.latest[Kind.DEFINITION]}:
            plural, _, group = name.partition(".")
            groups[group].add(plural)
        return dict(groups)


def keep_declared(states: States, kind: Kind) -> Objects:
    """Use the backup's declarations."""
    return states.result[kind]


def keep_latest(states: States, kind: Kind) -> Objects:
    """Use exactly the latest objects."""
    return states.select_latest(kind)


def keep_unless_wiped(states: States, kind: Kind) -> Objects:
    """Use exactly the latest objects, or the backup's if all were deleted, for example with their definition."""
    return states.select_latest(kind) or states.backup[kind]


def keep_and_undelete(states: States, kind: Kind) -> Objects:
    """Use the latest objects, and bring back those that were deleted since the backup or are being deleted."""
    latest = states.select_latest(kind)
    undeleted = {
        name: old
        for name, old in states.backup[kind].items()
        if latest.get(name) is not old
        and not old.is_terminating
        and (name not in latest or (latest[name].is_terminating and latest[name].uid == old.uid))
    }
    return {**latest, **undeleted}


def keep_and_refill_namespaces(states: States, kind: Kind) -> Objects:
    """Use exactly the latest objects, but the backup's in a namespace that was deleted since."""
    namespaces = states.latest[Kind.NAMESPACE]
    refilled = {name: old for name, old in states.backup[kind].items() if old.namespace not in namespaces}
    return {**states.select_latest(kind), **refilled}


def drop_deleted(states: States, kind: Kind) -> Objects:
    """Use the backup's objects, except those that were deleted since."""
    return {name: old for name, old in states.backup[kind].items() if name in states.latest[kind]}
