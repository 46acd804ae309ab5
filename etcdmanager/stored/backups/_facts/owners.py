"""Follow owner references, as the garbage collector will after the restore. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import State, States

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


def rewind_owner(states: States, pod: KubeObject) -> KubeObject:
    """Give a kept pod to the backup's controller if that was recreated since, or has lost the pod to another owner.

    Otherwise the garbage collector would delete all pods of such a controller at once.
    """
    old = states.backup[Kind.POD].get(pod.name)
    owner = pod.controller
    if find_controller(states.result, pod) is not None:
        return pod
    if old is not None and old.uid == pod.uid and old.controller and old.controller != owner:
        adopted = pod.edit()
        del adopted.body.metadata.ownerReferences[:]
        adopted.body.metadata.ownerReferences.extend(old.body.metadata.ownerReferences)
        return adopted
    kind = _OWNER_KINDS.get((owner.apiVersion, owner.kind)) if owner else None
    if kind in {Kind.STATEFUL_SET, Kind.REPLICA_SET, Kind.DAEMON_SET}:
        namesake = states.result[kind].get(f"{pod.namespace}/{owner.name}")
        if namesake is not None and _selects(namesake, pod):
            adopted = pod.edit()
            adopted.controller.uid = namesake.uid
            return adopted
    return pod


def will_keep_running(states: States, pod: KubeObject) -> bool:
    """Return True unless a pod is terminating, or its controller is known to be missing after the restore."""
    is_checked = pod.controller is not None and (pod.controller.apiVersion, pod.controller.kind) in _OWNER_KINDS
    return not pod.is_terminating and (not is_checked or find_controller(states.result, pod) is not None)


def find_controller(state: State, pod: KubeObject) -> KubeObject | None:
    """Return the built-in controller of a pod, or None if `state` lacks it. The name is enough for an opaque one."""
    owner = pod.controller
    kind = _OWNER_KINDS.get((owner.apiVersion, owner.kind)) if owner else None
    if kind is None:
        return None
    one = state[kind].get(owner.name if kind is Kind.NODE else f"{pod.namespace}/{owner.name}")
    return one if one is not None and (one.is_opaque or one.uid == owner.uid) else None


def find_stateful_set(states: States, pod: KubeObject) -> KubeObject | None:
    """Return the backup's StatefulSet that controls a pod, or None."""
    is_member = pod.controller is not None and pod.controller.kind == "StatefulSet"
    return find_controller(states.backup, pod) if is_member else None


def is_owned_by_pod(one: KubeObject) -> bool:
    """Return True if a Pod is the controller of an object."""
    return one.controller is not None and one.controller.kind == "Pod"


def _selects(controller: KubeObject, pod: KubeObject) -> bool:
    """Return True if a controller certainly selects a pod. It would release any other, which then runs for ever."""
    selector = controller.body.spec.selector
    labels = pod.body.metadata.labels
    return not selector.matchExpressions and all(
        labels.get(key) == value for key, value in selector.matchLabels.items()
    )


def _has_pod(states: States, one: KubeObject) -> bool:
    owner = one.controller
    return is_owned_by_pod(one) and states.has_result(Kind.POD, f"{one.namespace}/{owner.name}", owner.uid)


def get_revision(pod: KubeObject) -> str:
    """Return the hash of the template from which a StatefulSet or DaemonSet created a pod, or ""."""
    return str(pod.body.metadata.labels.get("controller-revision-hash", ""))


def get_ordinal(pod: KubeObject, stateful_set: KubeObject) -> int:
    """Return the position of a pod in its StatefulSet, counted from 0, or -1 if its name has none."""
    number = pod.name.rpartition("-")[2]
    return int(number) - int(stateful_set.body.spec.ordinals.start) if number.isdecimal() else -1
