"""The rules for Pods and their devices. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.owners import find_stateful_set, follow_pods, get_revision, rewind_owner
from etcdmanager.stored.backups._facts.states import State, States
from etcdmanager.stored.backups._facts.volumes import list_claim_names, list_switched_claims

_GENERATION_LABEL = "pod-template-generation"


def keep_pods(states: States, kind: Kind) -> Objects:
    """Use the latest Pods of controllers, and rewind the others.

    A controller replaces its pods as after any deploy, and a StatefulSet waits until the old copy has stopped. If a
    pod's controller is not in the backup, the garbage collector deletes that pod with its grace period. A pod that
    cannot work with the rewound objects is deleted in the same way, because its controller would not notice.
    """
    backup = states.backup[kind]
    latest = states.select_latest(kind)
    pods = {name: _rewind_pod(states, old, latest.get(name)) for name, old in backup.items() if not old.controller}
    lost_groups = _list_custom_groups(states.latest) - _list_custom_groups(states.backup)
    switched_claims = list_switched_claims(states)
    known_revisions = {get_revision(old) for old in backup.values()}
    for name, new in latest.items():
        pod = rewind_owner(states, new)
        if pod.controller is None:
            continue
        if get_revision(pod) not in known_revisions:
            pod = _forget_generation(pod)
        # The garbage collector never deletes an object whose owner has an unknown type.
        has_unknown_owner = pod.controller.apiVersion.rpartition("/")[0] in lost_groups
        has_other_disk = not switched_claims.isdisjoint(list_claim_names(pod))
        must_stop = (
            has_unknown_owner or has_other_disk or _blocks_rollback(states, pod) or _has_other_account(states, pod)
        )
        pods[name] = _start_deletion(pod, states.now) if must_stop and not pod.is_terminating else pod
    return pods


def keep_device_claims(states: States, kind: Kind) -> Objects:
    """Keep the ResourceClaims of the kept pods, and the allocation of shared claims, whose spec cannot change."""
    return {name: states.find_last_version(kind, one) or one for name, one in follow_pods(states, kind).items()}


def mark_not_ready(old: KubeObject, status: str, now: datetime) -> KubeObject:
    """Return a Pod or Node whose Ready condition has this status until its kubelet reports."""
    one = old.edit()
    for condition in one.body.status.conditions:
        if condition.type == "Ready":
            condition.status = status
            condition.reason = "RestoredFromBackup"
            condition.message = "The kubelet has not reported since this object was restored from a backup."
            condition.lastTransitionTime.FromSeconds(int(now.timestamp()))
    return one


def _rewind_pod(states: States, old: KubeObject, new: KubeObject | None) -> KubeObject:
    """Return the backup's version of a pod without a controller, with the latest knowledge of where and if it runs."""
    if new is not None and new.uid == old.uid and not new.is_terminating:
        return _copy_status(old, new)
    last = states.final[Kind.POD].get(old.name)
    if last is not None and last.body.status.phase in {"Succeeded", "Failed"}:
        return _copy_status(old, last)
    # The pod does not run, and another pod may have its address.
    return mark_not_ready(old, "False", states.now) if old.has_condition("Ready") else old


def _copy_status(old: KubeObject, new: KubeObject) -> KubeObject:
    if (old.body.spec.nodeName, old.body.status) == (new.body.spec.nodeName, new.body.status):
        return old
    pod = old.edit()
    pod.body.spec.nodeName = new.body.spec.nodeName
    pod.body.status.CopyFrom(new.body.status)
    return pod


def _forget_generation(later: KubeObject) -> KubeObject:
    """Remove a later pod's template generation, because a rewound DaemonSet uses that number again.

    The pod would then count as up to date (IsPodUpdated in pkg/controller/daemon/util).
    """
    if _GENERATION_LABEL not in later.body.metadata.labels:
        return later
    pod = later.edit()
    del pod.body.metadata.labels[_GENERATION_LABEL]
    return pod


def _blocks_rollback(states: States, pod: KubeObject) -> bool:
    """Return True for a broken pod of a later revision. Its StatefulSet would wait for it for ever."""
    stateful_set = find_stateful_set(states, pod)
    if stateful_set is None or stateful_set.is_opaque or pod.has_condition("Ready"):
        return False
    status = stateful_set.body.status
    return get_revision(pod) not in {status.currentRevision, status.updateRevision}


def _has_other_account(states: States, pod: KubeObject) -> bool:
    """Return True if a pod's token names the UID of a recreated ServiceAccount, so that the API server rejects it."""
    name = f"{pod.namespace}/{pod.body.spec.serviceAccountName}"
    old = states.backup[Kind.SERVICE_ACCOUNT].get(name)
    new = states.latest[Kind.SERVICE_ACCOUNT].get(name)
    earlier = states.backup[Kind.POD].get(pod.name)
    is_later_pod = earlier is None or earlier.uid != pod.uid
    # A Job would count the deletion as a failure.
    is_replaceable = pod.controller is not None and pod.controller.kind != "Job"
    return old is not None and new is not None and old.uid != new.uid and is_later_pod and is_replaceable


def _start_deletion(old: KubeObject, now: datetime) -> KubeObject:
    """Return a pod as `kubectl delete` leaves it."""
    pod = old.edit()
    # With a grace period of 0, the next deletion would not wait for the kubelet.
    seconds = max(1, pod.body.spec.terminationGracePeriodSeconds)
    pod.body.metadata.deletionGracePeriodSeconds = seconds
    pod.body.metadata.deletionTimestamp.FromSeconds(int((now + timedelta(seconds=seconds)).timestamp()))
    return pod


def _list_custom_groups(state: State) -> set[str]:
    return {name.partition(".")[2] for name in state[Kind.DEFINITION]}
