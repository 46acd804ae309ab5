"""Recognize the pods of controllers by what the backup's RBAC objects allow them to change. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.states import States

_WRITING_VERBS = frozenset({"*", "update", "patch", "delete", "deletecollection"})
#: Ingress controllers and many applications write these, and cannot damage a declaration through them.
_HARMLESS_RESOURCES = frozenset({"events", "leases", "endpoints", "endpointslices", "certificatesigningrequests"})


def is_controller(states: States, namespace: str, pod: Any, *, is_stateless: bool) -> bool:
    """Return True if the pods of a Pod or template may change the restored objects, and can all be stopped at once.

    A pod with a disk has data, one on the host's network serves its machine, and one behind a load balancer serves
    users. The members of a database write their locks, but only in their own namespace.
    """
    spec = pod.spec
    if spec.hostNetwork or any(volume.source.persistentVolumeClaim.claimName for volume in spec.volumes):
        return False
    labels = set(pod.metadata.labels.items())
    is_exposed = any(selector <= labels for selector in states.derive(_list_exposed).get(namespace, ()))
    return not is_exposed and may_write(states, namespace, spec, everywhere=not is_stateless)


def may_write(states: States, namespace: str, spec: Any, *, everywhere: bool = False) -> bool:
    """Return True if the service account of pods with this spec may change declarations."""
    user = f"system:serviceaccount:{namespace}:{spec.serviceAccountName or 'default'}"
    subjects = {user, f"system:serviceaccounts:{namespace}", "system:serviceaccounts"}
    kinds = (Kind.CLUSTER_BINDING,) if everywhere else (Kind.CLUSTER_BINDING, Kind.BINDING)
    grants = states.derive(_list_grants)
    return any((kind, subject) in grants for kind in kinds for subject in subjects)


def _list_exposed(states: States) -> dict[str, list[set[tuple[str, str]]]]:
    """Return the selectors of the Services that receive requests from outside the cluster, by namespace."""
    selectors: dict[str, list[set[tuple[str, str]]]] = {}
    for service in states.backup[Kind.SERVICE].values():
        spec = service.body.spec
        if spec.type in {"LoadBalancer", "NodePort"} and spec.selector:
            selectors.setdefault(service.namespace, []).append(set(spec.selector.items()))
    return selectors


def _list_grants(states: States) -> frozenset[tuple[Kind, str]]:
    return frozenset(_iter_grants(states))


def _iter_grants(states: States) -> Iterator[tuple[Kind, str]]:
    """Yield the kind and the subject of each binding that allows writes."""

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
                yield binding.kind, account if subject.kind == "ServiceAccount" else subject.name


def _allows_writes(rule: Any) -> bool:
    if rule.resourceNames or _WRITING_VERBS.isdisjoint(rule.verbs):
        return False
    return any(not (name in _HARMLESS_RESOURCES or name.endswith(("/status", "reviews"))) for name in rule.resources)
