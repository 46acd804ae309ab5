"""The inputs of a rule, and the rules that need no knowledge of a kind. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects

#: The objects of a cluster at one time. Every kind has an entry.
State = Mapping[Kind, Objects]


@dataclass(frozen=True, slots=True, kw_only=True)
class States:
    """The versions from which a rule chooses."""

    backup: State
    #: The cluster just before the restore, or the last state that is known.
    latest: State
    #: The last version of objects that were deleted since the backup, as far as the history has one.
    final: State
    #: The objects after the restore. A kind whose rule has not run yet has the backup's objects.
    result: State
    now: datetime

    def select_latest(self, kind: Kind) -> Objects:
        """Return the latest objects, except those whose namespace the backup lacks.

        The API server rejects updates in a missing namespace, so such an object could never finish its deletion.
        """
        namespaces = {"", *self.backup[Kind.NAMESPACE]}
        return {name: one for name, one in self.latest[kind].items() if one.namespace in namespaces}

    def find_last_version(self, kind: Kind, old: KubeObject) -> KubeObject | None:
        """Return the newest version of an object of the backup, or None if no later version is known."""
        versions = (state[kind].get(old.name) for state in (self.latest, self.final))
        return next((one for one in versions if one is not None and one.uid == old.uid), None)

    def has_result(self, kind: Kind, name: str, uid: str) -> bool:
        """Return True if this very object exists after the restore. The name is enough for an opaque object."""
        one = self.result[kind].get(name)
        return one is not None and (one.is_opaque or one.uid == uid)


def rewind(states: States, kind: Kind) -> Objects:
    """Use the backup's objects."""
    return states.backup[kind]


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
        if not old.is_terminating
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
