"""Predict the users' edits that survive a restore, with the rules that the leader will apply. No I/O."""

from __future__ import annotations

from datetime import datetime

from etcdmanager.operations.recovery.kubernetes._inventory import EDITABLE_KINDS, Inventory
from etcdmanager.stored.backups._facts.edits import find_edits
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.merge import apply_table
from etcdmanager.stored.backups._facts.objects import KubeObject, make_opaque
from etcdmanager.stored.backups._facts.states import State


def find_surviving_edits(backup: Inventory, current: Inventory, now: datetime) -> tuple[str, ...]:
    """Return one line for each object that a user has edited since the backup, and that a restore keeps."""
    old = _build_state(backup)
    kept = apply_table(old, _build_state(current), {kind: {} for kind in Kind}, now=now)
    return tuple(line for kind in EDITABLE_KINDS.values() for line in find_edits(kind, old[kind], kept[kind]))


def _build_state(inventory: Inventory) -> State:
    state: dict[Kind, dict[str, KubeObject]] = {kind: {} for kind in Kind}
    for ours, kind in EDITABLE_KINDS.items():
        state[kind] = {
            name: KubeObject(name=name, body=one.body) for name, one in inventory[ours].items() if one.body is not None
        }
    namespaces = {one.namespace for objects in state.values() for one in objects.values()}
    state[Kind.NAMESPACE] = {name: make_opaque(Kind.NAMESPACE, name, b"") for name in namespaces}
    return state
