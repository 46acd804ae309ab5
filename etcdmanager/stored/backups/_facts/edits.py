"""Name the users' edits of kept objects, which a restore does not undo. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator

from etcdmanager.stored.backups._facts.jobs import SUSPENDED_ANNOTATION
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.owners import find_controller, get_ordinal, get_revision
from etcdmanager.stored.backups._facts.states import State
from etcdmanager.stored.backups._facts.volumes import RETAINED_ANNOTATION

#: The kinds that users edit, with their names for kubectl.
EDITED_KINDS = {Kind.NODE: "node", Kind.NODE_CLAIM: "nodeclaim", Kind.VOLUME: "pv", Kind.JOB: "job", Kind.POD: "pod"}
#: Labels, annotations and taints that the components of a kops cluster maintain.
_AUTOMATIC = re.compile(
    r"""(node(\.alpha|\.cloudprovider)?|volumes|csi\.volume|alpha|topology|failure-domain\.beta)\.kubernetes\.io/
        (?!exclude-from-external-load-balancers|out-of-service).*
    | (node-agents\.kops\.k8s\.io|(.*\.)?(cilium\.io|projectcalico\.org|csi\.aws\.com|karpenter\.k8s\.aws))/.*
    | karpenter\.sh/(?!do-not-disrupt).* | kubernetes\.io/config\..*
    | kubectl\.kubernetes\.io/last-applied-configuration
    | (batch\.kubernetes\.io/)?(controller-uid|job-name) | (ToBeDeletedBy|DeletionCandidateOf)ClusterAutoscaler""",
    re.VERBOSE,
)


def find_edits(kind: Kind, backup: Objects, kept: Objects) -> Iterator[str]:
    """Yield a line such as "node/a: taint gpu=true:NoSchedule added" for each object that a user has changed."""
    for name in sorted(backup.keys() & kept.keys()):
        old = backup[name]
        new = kept[name]
        # A Pod or Job that has been replaced was not edited. A Node that has registered again may have lost its labels.
        is_replaced = kind in {Kind.POD, Kind.JOB} and old.uid != new.uid
        if old is new or old.is_opaque or new.is_opaque or is_replaced:
            continue
        if changes := _compare(_list_settings(kind, old), _list_settings(kind, new)):
            yield f"{EDITED_KINDS[kind]}/{name}: {', '.join(changes)}"


def find_pods_awaiting_deletion(backup: State, result: State) -> Iterator[str]:
    """Yield a line for each pod of a later revision that its controller does not replace."""
    known = {get_revision(pod) for pod in backup[Kind.POD].values()}
    for name, pod in sorted(result[Kind.POD].items()):
        if get_revision(pod) not in known and not pod.is_terminating and _is_exempt_from_updates(backup, pod):
            yield f"pod/{name}: revision changed, until you delete the pod"


def _is_exempt_from_updates(backup: State, pod: KubeObject) -> bool:
    owner = find_controller(backup, pod)
    if owner is None or pod.controller.kind not in {"StatefulSet", "DaemonSet"}:
        return False
    strategy = owner.body.spec.updateStrategy
    if pod.controller.kind == "StatefulSet" and get_ordinal(pod, owner) < strategy.rollingUpdate.partition:
        return True
    return bool(strategy.type == "OnDelete")


def _compare(old: dict[str, object], new: dict[str, object]) -> list[str]:
    """Describe the changes without their values, because an annotation can hold a secret."""
    return [
        *(f"{name} added" for name in sorted(new.keys() - old.keys())),
        *(f"{name} removed" for name in sorted(old.keys() - new.keys())),
        *(f"{name} changed" for name in sorted(old.keys() & new.keys()) if old[name] != new[name]),
    ]


def _list_settings(kind: Kind, one: KubeObject) -> dict[str, object]:
    metadata = one.body.metadata
    spec = one.body.spec
    if kind is Kind.VOLUME:
        is_retained = spec.persistentVolumeReclaimPolicy == "Retain"
        return {"policy Retain": True} if is_retained and RETAINED_ANNOTATION not in metadata.annotations else {}
    entries = [("label", key, value) for key, value in metadata.labels.items()]
    entries += [("annotation", key, value) for key, value in metadata.annotations.items()]
    if kind is Kind.NODE:
        entries += [("taint", f"{taint.key}:{taint.effect}", taint.value) for taint in spec.taints]
    settings: dict[str, object] = {
        f"{noun} {key}": value for noun, key, value in entries if not _AUTOMATIC.fullmatch(key.partition(":")[0])
    }
    if kind is Kind.NODE and spec.unschedulable:
        settings["cordon"] = True
    if kind is Kind.POD:
        settings |= {f"image of {container.name}": container.image for container in spec.containers}
    if kind is Kind.JOB:
        fields = ("parallelism", "activeDeadlineSeconds", "ttlSecondsAfterFinished")
        settings |= {field: getattr(spec, field) for field in fields}
        settings["suspend"] = spec.suspend and SUSPENDED_ANNOTATION not in metadata.annotations
    return settings
