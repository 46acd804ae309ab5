"""Recognize the pods of controllers by what the backup's RBAC objects allow them to change. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.states import States

_WRITING_VERBS = frozenset({"*", "create", "update", "patch", "delete", "deletecollection"})
#: Ingress controllers and many applications write these, and cannot damage a declaration through them.
_HARMLESS_RESOURCES = frozenset({"events", "leases", "endpoints", "endpointslices", "certificatesigningrequests"})


def is_controller(states: States, namespace: str, spec: Any) -> bool:
    """Return True if pods with this spec may change the restored objects, and can all be stopped at once.

    A pod with a disk has data, and one on the host's network serves its machine. Patroni and the network plugins are
    such pods, so they are replaced gradually although they write objects.
    """
    has_disk = any(volume.source.persistentVolumeClaim.claimName for volume in spec.volumes)
    return not (has_disk or spec.hostNetwork) and may_write(states, namespace, spec)


def may_write(states: States, namespace: str, spec: Any) -> bool:
    """Return True if the service account of pods with this spec may change declarations."""
    user = f"system:serviceaccount:{namespace}:{spec.serviceAccountName or 'default'}"
    subjects = {user, f"system:serviceaccounts:{namespace}", "system:serviceaccounts"}
    return not states.derive(_list_writing_subjects).isdisjoint(subjects)


def _list_writing_subjects(states: States) -> frozenset[str]:
    return frozenset(_iter_writing_subjects(states))


def _iter_writing_subjects(states: States) -> Iterator[str]:
    @cache
    def is_writing(kind: Kind, name: str) -> bool:
        role = states.backup[kind].get(name)
        return role is not None and any(map(_allows_writes, role.body.rules))

    for binding in (*states.backup[Kind.BINDING].values(), *states.backup[Kind.CLUSTER_BINDING].values()):
        body = binding.body
        if body.roleRef.kind == "Role":
            role = (Kind.ROLE, f"{binding.namespace}/{body.roleRef.name}")
        else:
            role = (Kind.CLUSTER_ROLE, body.roleRef.name)
        if is_writing(*role):
            for subject in body.subjects:
                account = f"system:serviceaccount:{subject.namespace or binding.namespace}:{subject.name}"
                yield account if subject.kind == "ServiceAccount" else subject.name


def _allows_writes(rule: Any) -> bool:
    if rule.resourceNames or _WRITING_VERBS.isdisjoint(rule.verbs):
        return False
    return any(not (name in _HARMLESS_RESOURCES or name.endswith(("/status", "reviews"))) for name in rule.resources)
