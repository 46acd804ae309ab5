"""Follow owner references, as the garbage collector will after the restore. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import States

_OWNER_KINDS = {
    ("v1", "Node"): Kind.NODE,
    ("batch/v1", "Job"): Kind.JOB,
    ("apps/v1", "StatefulSet"): Kind.STATEFUL_SET,
    ("apps/v1", "ReplicaSet"): Kind.REPLICA_SET,
    ("apps/v1", "DaemonSet"): Kind.DAEMON_SET,
}


def follow_pods(states: States, kind: Kind) -> Objects:
    """Rewind a kind, except that an object which a Pod owns exists exactly if that Pod does.

    If the backup has the object without such an owner, its version wins. A StatefulSet that is scaled down hands its
    claim to the pod, so that both are deleted.
    """
    versions = (states.backup[kind], states.select_latest(kind))
    owned = {name: one for version in versions for name, one in version.items() if _has_pod(states, one)}
    return {**owned, **{name: old for name, old in states.backup[kind].items() if not is_owned_by_pod(old)}}


def will_keep_running(states: States, pod: KubeObject) -> bool:
    """Return True unless a pod is terminating, or its controller is known to be missing after the restore."""
    owner = pod.controller
    kind = _OWNER_KINDS.get((owner.apiVersion, owner.kind)) if owner else None
    if kind is None or pod.is_terminating:
        return not pod.is_terminating
    return states.has_result(kind, owner.name if kind is Kind.NODE else f"{pod.namespace}/{owner.name}", owner.uid)


def is_owned_by_pod(one: KubeObject) -> bool:
    """Return True if a Pod is the controller of an object."""
    return one.controller is not None and one.controller.kind == "Pod"


def _has_pod(states: States, one: KubeObject) -> bool:
    owner = one.controller
    return is_owned_by_pod(one) and states.has_result(Kind.POD, f"{one.namespace}/{owner.name}", owner.uid)
