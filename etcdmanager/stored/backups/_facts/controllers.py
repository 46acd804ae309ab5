"""Recognize the pods of controllers by what the backup's RBAC objects allow them to change. No I/O."""

from __future__ import annotations

from enum import IntEnum
from functools import cache
from typing import Any

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.states import States

#: Ingress controllers and many applications write these, and cannot damage a declaration through them.
_HARMLESS_RESOURCES = frozenset({"events", "leases", "endpoints", "endpointslices", "certificatesigningrequests"})


class _Reach(IntEnum):
    """The rights of a subject over declarations."""

    NOTHING = 0
    CHANGE = 1
    DELETE = 2
    EVERY_NAMESPACE = 3


def is_controller(states: States, namespace: str, pod: Any, *, is_stateless: bool) -> bool:
    """Return True if the pods of a Pod or template may change the restored objects, and can all be stopped at once.

    The more a pod serves, the more rights it needs to count. A pod with a disk has data, one on the host's network
    serves its machine, and one behind a load balancer serves users. A database writes its lock in its own namespace.
    """
    spec = pod.spec
    if spec.hostNetwork or any(volume.source.persistentVolumeClaim.claimName for volume in spec.volumes):
        return False
    labels = set(pod.metadata.labels.items())
    types = {name for name, selector in states.derive(_list_services).get(namespace, ()) if selector <= labels}
    if types & {"LoadBalancer", "NodePort"}:
        return False
    reach = _find_reach(states, namespace, spec)
    if not is_stateless:
        return reach is _Reach.EVERY_NAMESPACE
    return reach >= (_Reach.DELETE if types else _Reach.CHANGE)


def may_write(states: States, namespace: str, spec: Any) -> bool:
    """Return True if the service account of pods with this spec may change declarations."""
    return _find_reach(states, namespace, spec) is not _Reach.NOTHING


def _find_reach(states: States, namespace: str, spec: Any) -> _Reach:
    user = f"system:serviceaccount:{namespace}:{spec.serviceAccountName or 'default'}"
    subjects = (user, f"system:serviceaccounts:{namespace}", "system:serviceaccounts")
    return max(states.derive(_list_reaches).get(subject, _Reach.NOTHING) for subject in subjects)


def _list_services(states: States) -> dict[str, list[tuple[str, set[tuple[str, str]]]]]:
    """Return the type and the selector of each Service, by namespace."""
    services: dict[str, list[tuple[str, set[tuple[str, str]]]]] = {}
    for service in states.backup[Kind.SERVICE].values():
        spec = service.body.spec
        if spec.selector:
            services.setdefault(service.namespace, []).append((spec.type, set(spec.selector.items())))
    return services


def _list_reaches(states: States) -> dict[str, _Reach]:
    @cache
    def judge_role(kind: Kind, name: str) -> _Reach:
        role = states.backup[kind].get(name)
        return max(map(_judge_rule, role.body.rules if role else ()), default=_Reach.NOTHING)

    reaches: dict[str, _Reach] = {}
    for binding in (*states.backup[Kind.BINDING].values(), *states.backup[Kind.CLUSTER_BINDING].values()):
        body = binding.body
        if body.roleRef.kind == "Role":
            reach = judge_role(Kind.ROLE, f"{binding.namespace}/{body.roleRef.name}")
        else:
            reach = judge_role(Kind.CLUSTER_ROLE, body.roleRef.name)
        if reach and binding.kind is Kind.CLUSTER_BINDING:
            reach = _Reach.EVERY_NAMESPACE
        for subject in body.subjects:
            account = f"system:serviceaccount:{subject.namespace or binding.namespace}:{subject.name}"
            name = account if subject.kind == "ServiceAccount" else subject.name
            reaches[name] = max(reach, reaches.get(name, _Reach.NOTHING))
    return reaches


def _judge_rule(rule: Any) -> _Reach:
    is_harmless = all(name in _HARMLESS_RESOURCES or name.endswith(("/status", "reviews")) for name in rule.resources)
    if rule.resourceNames or is_harmless:
        return _Reach.NOTHING
    if {"*", "delete", "deletecollection"}.intersection(rule.verbs):
        return _Reach.DELETE
    return _Reach.CHANGE if {"update", "patch"}.intersection(rule.verbs) else _Reach.NOTHING
