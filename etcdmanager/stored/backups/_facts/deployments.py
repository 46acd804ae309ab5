"""The rule for ReplicaSets, which record the version that the running pods of a Deployment have. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import States


def keep_serving_replica_sets(states: States, kind: Kind) -> Objects:
    """Rewind ReplicaSets, except those of a Deployment whose later version is serving.

    Its controller then rolls back with the Deployment's strategy. With rewound ReplicaSets, all later pods would stop
    at once, before any earlier one is ready.
    """
    backup = states.backup[kind]
    latest = states.select_latest(kind)
    # A paused Deployment would never roll back.
    active = {one.uid for one in states.backup[Kind.DEPLOYMENT].values() if not one.body.spec.paused}
    serving = {_get_owner(one) for one in latest.values() if _serves_later_version(one, backup.get(one.name))}
    being_deleted = {_get_owner(one) for one in latest.values() if one.is_terminating}
    rolling_back = (active & serving) - being_deleted - {""}
    return {
        **{name: old for name, old in backup.items() if _get_owner(old) not in rolling_back},
        **{name: new for name, new in latest.items() if _get_owner(new) in rolling_back},
    }


def _serves_later_version(new: KubeObject, old: KubeObject | None) -> bool:
    is_wanted_by_backup = old is not None and old.uid == new.uid and old.body.spec.replicas > 0
    return new.body.status.readyReplicas > 0 and not is_wanted_by_backup


def _get_owner(replica_set: KubeObject) -> str:
    return str(replica_set.controller.uid) if replica_set.controller else ""
