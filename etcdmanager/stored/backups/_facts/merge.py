"""Apply the table to a backup and the latest state. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from etcdmanager.peering._kept import KeptCount, KeptObjects
from etcdmanager.stored.backups._facts.edits import EDITED_KINDS, find_edits, find_pods_awaiting_deletion
from etcdmanager.stored.backups._facts.jobs import SUSPENDED_ANNOTATION, is_finished
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import (
    Cipher,
    KubeObject,
    Objects,
    decode_object,
    encode_object,
    make_opaque,
)
from etcdmanager.stored.backups._facts.states import State, States
from etcdmanager.stored.backups._facts.table import KEPT_KINDS, TABLE, Row
from etcdmanager.stored.backups._facts.volumes import RETAINED_ANNOTATION

#: Values in etcd by key, for each kind.
Values = Mapping[Kind, Mapping[bytes, bytes]]
#: The summary is part of documents that every reconcile pass reads.
_MAX_NAMES = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Merged:
    """The outcome of the rules."""

    #: All values of `KEPT_KINDS` after the restore.
    values: Mapping[bytes, bytes]
    summary: KeptObjects


def decode_backup(values: Values, cipher: Cipher) -> State:
    """Decode the backup's values. A corrupt one is restored as it is."""
    state: dict[Kind, dict[str, KubeObject]] = {kind: {} for kind in Kind}
    for kind in Kind:
        for key, value in values.get(kind, {}).items():
            name = kind.get_name(key)
            state[kind][name] = _decode(kind, key, value, cipher) or make_opaque(kind, name, value)
    return state


def decode_later(values: Values, backup: State, cipher: Cipher) -> State:
    """Decode later values. A corrupt one may be the reason for the restore, so the backup's version replaces it."""
    state: dict[Kind, dict[str, KubeObject]] = {kind: {} for kind in Kind}
    for kind in Kind:
        for key, value in values.get(kind, {}).items():
            old = backup[kind].get(kind.get_name(key))
            is_unchanged = old is not None and old.value == value
            if one := old if is_unchanged else _decode(kind, key, value, cipher) or old:
                state[kind][one.name] = one
    return state


def decode_final(history: Mapping[bytes, Sequence[bytes]], backup: State, cipher: Cipher) -> State:
    """Return each object as it was before its deletion began. `history` has each key's values, oldest first."""
    state: dict[Kind, dict[str, KubeObject]] = {kind: {} for kind in Kind}
    for key, values in history.items():
        kind = next(kind for kind in Kind if key.startswith(kind.prefix))
        old = backup[kind][kind.get_name(key)]
        decoded = (decode_object(kind, key, value, cipher) for value in values)
        versions = [one for one in decoded if one is not None and one.uid == old.uid]
        if versions:
            state[kind][old.name] = next((one for one in reversed(versions) if not one.is_terminating), versions[0])
        elif not values:
            state[kind][old.name] = old
    return state


def list_history_keys(backup: State, latest: State) -> set[bytes]:
    """Return the keys of the deleted or recreated objects whose last version can change the outcome."""
    replaced_claims = (claim for name, claim in backup[Kind.CLAIM].items() if name in latest[Kind.CLAIM])
    names = {
        Kind.JOB: {name for name, job in backup[Kind.JOB].items() if not is_finished(job)},
        Kind.POD: {name for name, pod in backup[Kind.POD].items() if pod.controller is None and not pod.is_opaque},
        Kind.CRON_JOB: set(backup[Kind.CRON_JOB]),
        Kind.VOLUME: {claim.body.spec.volumeName for claim in replaced_claims} & backup[Kind.VOLUME].keys(),
    }
    return {
        kind.get_key(name)
        for kind in names
        for name in names[kind]
        if name not in latest[kind] or latest[kind][name].uid != backup[kind][name].uid
    }


def apply_table(backup: State, latest: State, final: State, *, now: datetime) -> State:
    """Return the objects after the restore. `States` describes the arguments."""
    result = dict(backup)
    states = States(backup=backup, latest=latest, final=final, result=result, now=now)
    for row in TABLE:
        rule = row.rule_by_name if row.rule_by_name and _is_opaque(row, backup, latest) else row.rule
        for kind in row.kinds:
            result[kind] = rule(states, kind)
    return result


def merge(backup: State, latest: State, final: State, cipher: Cipher, *, now: datetime) -> Merged:
    """Return the values to store, and a summary of how they differ from the backup."""
    result = apply_table(backup, latest, final, now=now)
    values = {
        kind.get_key(name): encode_object(kind, one, cipher)
        for kind in KEPT_KINDS
        for name, one in result[kind].items()
    }
    counts = (KeptCount(noun=row.noun, count=_count_changes(row, backup, result)) for row in TABLE)
    edits = [line for kind in EDITED_KINDS for line in find_edits(kind, backup[kind], result[kind])]
    summary = KeptObjects(
        counts=tuple(one for one in counts if one.count),
        opaque=tuple(row.noun for row in TABLE if row.rule_by_name and _is_opaque(row, backup, latest)),
        edits=_limit([*edits, *find_pods_awaiting_deletion(backup, result)]),
        retained=_list_marked(result[Kind.VOLUME], RETAINED_ANNOTATION),
        suspended=_list_marked(result[Kind.JOB], SUSPENDED_ANNOTATION),
    )
    return Merged(values=values, summary=summary)


def keep_nothing(backup: Values) -> Merged:
    """Return the outcome for a backup that is itself the latest known state."""
    values = {key: value for kind in KEPT_KINDS for key, value in backup[kind].items()}
    return Merged(values=values, summary=KeptObjects(source="the backup, because no later state is known"))


def _decode(kind: Kind, key: bytes, value: bytes, cipher: Cipher) -> KubeObject | None:
    # Definitions are large, and only their names matter.
    if kind is Kind.DEFINITION:
        return make_opaque(kind, kind.get_name(key), b"")
    return decode_object(kind, key, value, cipher)


def _is_opaque(row: Row, *states: State) -> bool:
    kinds = (*row.kinds, *row.reads)
    return any(one.is_opaque for state in states for kind in kinds for one in state[kind].values())


def _count_changes(row: Row, backup: State, result: State) -> int:
    return sum(
        backup[kind].get(name) is not result[kind].get(name)
        for kind in row.kinds
        for name in backup[kind].keys() | result[kind].keys()
    )


def _list_marked(objects: Objects, annotation: str) -> tuple[str, ...]:
    edited = (one for one in objects.values() if one.is_edited)
    return _limit(sorted(one.name for one in edited if annotation in one.body.metadata.annotations))


def _limit(lines: Iterable[str]) -> tuple[str, ...]:
    found = tuple(lines)
    return found if len(found) <= _MAX_NAMES else (*found[:_MAX_NAMES], f"{len(found) - _MAX_NAMES} more")
