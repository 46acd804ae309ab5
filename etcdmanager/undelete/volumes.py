"""Decide whether a claim gets its old volume back. No I/O.

A claim that is created with `spec.volumeName` is ignored by provisioners. Its Released volume still refers to the old
claim's UID, so no other claim can bind it. Replacing that UID with the new one binds the two, and the volume is never
Available in between.
"""

from __future__ import annotations

import copy
from collections.abc import Collection
from dataclasses import replace

from etcdmanager.objects.names import ObjectKey
from etcdmanager.undelete.model import Action, Candidate, Document, LiveObjects, Step, get_field, get_uid, volume_key
from etcdmanager.undelete.rewrite import remove_keys

RETAIN_PATCH: Document = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
#: With these annotations, the volume controller would consider the new claim bound, and then mark it as Lost.
_BINDING_ANNOTATIONS = ("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller")
_PROVISIONING_ANNOTATIONS = (
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
)


def plan_claim(step: Step, candidate: Candidate, live: LiveObjects) -> Step:
    """Return the step for a claim, adjusted to what has become of its volume."""
    name = get_field(candidate.document, "spec", "volumeName") or ""
    volume = live.objects.get(volume_key(name))
    if step.action is Action.COMPLETE:
        claim = live.objects[step.key]
        is_waiting = get_field(claim, "spec", "volumeName") == name and get_field(claim, "status", "phase") != "Bound"
        if volume and is_waiting and build_binding_patch(volume, step.key, get_uid(claim)):
            return replace(step, volume=name, notes=(*step.notes, f"is bound to its retained volume {name}"))
        return step
    manifest = copy.deepcopy(step.manifest)
    remove_keys(manifest["metadata"], "annotations", _BINDING_ANNOTATIONS)
    step = replace(step, manifest=manifest)
    if name and volume and is_retained(volume) and _is_free_for(volume, step.key):
        return replace(step, volume=name, notes=(*step.notes, f"is bound to its retained volume {name}"))
    if name and volume is None and candidate.volume and is_retained(candidate.volume):
        note = f"stays Pending until its retained volume {name} exists and is released to it"
        hint = f"; run: etcd-manager undelete persistentvolume/{name}" if live.is_known else ""
        return replace(step, notes=(*step.notes, note + hint))
    manifest["spec"].pop("volumeName", None)
    remove_keys(manifest["metadata"], "annotations", _PROVISIONING_ANNOTATIONS)
    return replace(step, losses=(_describe_loss(name, volume, step.key),)) if name else step


def build_binding_patch(volume: Document, claim: ObjectKey, claim_uid: str) -> Document | None:
    """Return the merge patch that binds a volume to a new claim, or None if it is bound to that or another claim."""
    if get_field(volume, "spec", "claimRef", "uid") == claim_uid or not _is_free_for(volume, claim):
        return None
    reference = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace,
        "name": claim.name,
        "uid": claim_uid,
        "resourceVersion": None,
    }
    return {"spec": {"claimRef": reference}}


def assume_retained(live: LiveObjects, volumes: Collection[ObjectKey]) -> LiveObjects:
    """Return the live objects as they will be after `RETAIN_PATCH` is applied to `volumes`."""
    changed = {
        key: {**volume, "spec": volume["spec"] | RETAIN_PATCH["spec"]}
        for key in volumes
        if (volume := live.objects.get(key))
    }
    return replace(live, objects={**live.objects, **changed})


def is_retained(volume: Document) -> bool:
    """Return True if a volume keeps its data after its claim is deleted."""
    return bool(get_field(volume, "spec", "persistentVolumeReclaimPolicy") == "Retain")


def _is_free_for(volume: Document, claim: ObjectKey) -> bool:
    reference = get_field(volume, "spec", "claimRef")
    return not reference or (reference.get("namespace"), reference.get("name")) == (claim.namespace, claim.name)


def _describe_loss(name: str, volume: Document | None, claim: ObjectKey) -> str:
    start, end = f"the data of volume {name}", "the claim comes back without it"
    if volume is None:
        return f"{start}, which was not retained; {end}"
    if not _is_free_for(volume, claim):
        reference = volume["spec"]["claimRef"]
        return f"{start}, which now belongs to the claim {reference.get('namespace')}/{reference.get('name')}; {end}"
    return (
        f"{start}, whose reclaim policy is {volume['spec'].get('persistentVolumeReclaimPolicy')}; {end}. The volume "
        "still exists, and is bound instead if its reclaim policy is set to Retain before the claim is recreated"
    )
