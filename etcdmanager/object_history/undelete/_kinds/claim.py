"""A PersistentVolumeClaim gets its old volume back if that volume was retained or is in its grace period.

A claim that is created with `spec.volumeName` is ignored by provisioners. Its Released volume still refers to the old
claim's UID, so no other claim can bind it. Replacing that UID with the new one binds the two, and the volume is never
Available in between.
"""

from __future__ import annotations

import copy
from dataclasses import replace

from agents.errors import RefusedError
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._internal.field_managers import update_for_managers
from etcdmanager.object_history.undelete._internal.handler import Handler, Surroundings
from etcdmanager.object_history.undelete._internal.volumes import get_deadline, is_retained, keeps_data
from etcdmanager.object_history.undelete.client import ParallelClient, object_path
from etcdmanager.object_history.undelete.model import (
    CLAIMS,
    Candidate,
    Document,
    LeftVolume,
    LiveObjects,
    Step,
    get_field,
    get_uid,
    is_terminating,
    remove_keys,
    volume_key,
)

#: With these annotations, the volume controller would consider the new claim bound, and then mark it as Lost.
_BINDING_ANNOTATIONS = ("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller")
_PROVISIONING_ANNOTATIONS = (
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
)


class Claim(Handler):
    resources = (CLAIMS,)
    controller_kinds = ("Pod",)
    holds_state = holds_data = needs_later_versions = True

    def find_volume(self, document: Document) -> ObjectKey | None:
        return volume_key(name) if (name := get_field(document, "spec", "volumeName")) else None

    def adapt(self, candidate: Candidate, surroundings: Surroundings) -> Candidate:
        """Remove the Pod that a StatefulSet made the claim's owner in order to delete the claim in a scale-down.

        Such a claim is named TEMPLATE-POD. The claim of an ephemeral volume is named POD-VOLUME, and keeps its owner.
        """
        name = candidate.key.name
        return candidate.with_metadata(
            "ownerReferences",
            [each for each in candidate.owners if each["kind"] != "Pod" or not name.endswith(f"-{each['name']}")],
        )

    def find_left_volume(self, candidate: Candidate, live: LiveObjects) -> LeftVolume | None:
        key = self.find_reference(candidate)
        current = live.objects.get(candidate.key)
        if key is None or (volume := live.objects.get(key)) is None or (current and self.find_volume(current) == key):
            return None
        if not _is_available(volume, candidate.key):
            return None
        return LeftVolume(
            volume=key,
            claim=candidate.key,
            revision=candidate.revision,
            has_new_claim=bool(current),
            erase_after=get_deadline(volume),
        )

    def plan(self, step: Step, candidate: Candidate, live: LiveObjects) -> Step:
        name = get_field(candidate.last_intact, "spec", "volumeName") or ""
        volume = live.objects.get(volume_key(name))
        manifest = copy.deepcopy(step.manifest)
        remove_keys(manifest["metadata"], "annotations", _BINDING_ANNOTATIONS)
        step = replace(step, manifest=manifest)
        spec = manifest["spec"]
        if name and volume and _is_available(volume, step.key):
            # Provisioners and populators ignore the data source of a claim that names its volume.
            spec["volumeName"] = name
            notes = (*step.notes, _describe_binding(volume))
            return replace(step, volume=name, requires=(volume_key(name),), notes=notes)
        # If a volume with a grace period is gone, that period has probably ended, even if the history lags behind.
        has_outlived = is_retained if live.is_known else keeps_data
        if name and volume is None and candidate.volume and has_outlived(candidate.volume):
            spec["volumeName"] = name
            if not live.is_known:
                return replace(
                    step, notes=(*step.notes, f"stays Pending until its retained volume {name} is released to it")
                )
            loss = (
                f"its volume {name}, which was retained but then deleted, so the claim stays Pending. If the disk "
                f"still exists, run: etcd-manager undelete persistentvolume/{name}"
            )
            return replace(step, losses=(loss,))
        spec.pop("volumeName", None)
        remove_keys(manifest["metadata"], "annotations", _PROVISIONING_ANNOTATIONS)
        step = _plan_data_source(step, is_fulfilled=bool(name) and not candidate.may_rerun)
        if not name:
            return step
        if volume is None or (_is_free_for(volume, step.key) and get_field(volume, "status", "phase") != "Available"):
            step = replace(step, erased_volume=volume or candidate.volume or {"metadata": {"name": name}, "spec": {}})
        loss = _describe_loss(name, volume, step.key)
        if volume is None and candidate.volume and keeps_data(candidate.volume):
            loss += f". If the volume was removed before its deadline, run: etcd-manager undelete pv/{name}"
        return replace(step, losses=(loss,))

    def plan_completion(self, step: Step, candidate: Candidate, live: LiveObjects) -> Step:
        key = self.find_reference(candidate)
        claim = live.objects[step.key]
        is_waiting = self.find_volume(claim) == key and get_field(claim, "status", "phase") != "Bound"
        volume = live.objects.get(key) if key and is_waiting else None
        if key and volume and build_binding_patch(volume, step.key, get_uid(claim)):
            return replace(step, volume=key.name, notes=(*step.notes, _describe_binding(volume)))
        return step

    def is_comparable(self, document: Document) -> bool:
        return False

    def describe_mismatch(self, candidate: Candidate, live: LiveObjects) -> str:
        if (key := self.find_reference(candidate)) is None:
            return ""
        if self.find_volume(live.objects[candidate.key]) != key:
            return f"it does not have its old volume {key.name}"
        if (volume := live.objects.get(key)) is None:
            return f"its volume {key.name} does not exist"
        is_erased = get_field(volume, "status", "phase") == "Released" and not keeps_data(volume)
        return f"Kubernetes is erasing its volume {key.name}" if is_erased else ""

    def make_usable(self, client: ParallelClient, path: str, step: Step) -> None:
        if not step.volume:
            return
        claim = client.call(lambda api: api.get(path))
        if get_field(claim, "spec", "volumeName") == step.volume:
            volume = update_for_managers(
                client,
                object_path(volume_key(step.volume)),
                lambda current: build_binding_patch(current, step.key, get_uid(claim)),
            )
            if get_field(volume, "spec", "claimRef", "uid") == get_uid(claim):
                return
            if _is_free_for(volume, step.key):
                raise RefusedError(f"volume {step.volume} was not bound, because its deletion has begun since the plan")
        raise RefusedError(
            f"volume {step.volume} was not bound, because another claim appeared after the plan was made"
        )


def build_binding_patch(volume: Document, claim: ObjectKey, claim_uid: str) -> Document | None:
    """Return the merge patch that binds a volume to a new claim, or None if it is bound already or may be erased."""
    if get_field(volume, "spec", "claimRef", "uid") == claim_uid or not _is_available(volume, claim):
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


def _plan_data_source(step: Step, *, is_fulfilled: bool) -> Step:
    """Keep a new volume from being filled with data that is older than the lost data, but looks like it."""
    spec = step.manifest["spec"]
    if not (source := spec.get("dataSourceRef") or spec.get("dataSource")):
        return step
    label = f"its data source {source['kind']} {source['name']}"
    if not is_fulfilled:
        return replace(step, notes=(*step.notes, f"is filled from {label}"))
    spec = {name: value for name, value in spec.items() if name not in {"dataSource", "dataSourceRef"}}
    note = f"is not filled from {label} again; name it and add --allow-rerun if that is intended"
    return replace(step, manifest={**step.manifest, "spec": spec}, notes=(*step.notes, note))


def _describe_binding(volume: Document) -> str:
    name = volume["metadata"]["name"]
    if is_retained(volume):
        return f"is bound to its retained volume {name}"
    return f"is bound to its volume {name}, which the grace period has kept"


def _is_available(volume: Document, claim: ObjectKey) -> bool:
    return keeps_data(volume) and _is_free_for(volume, claim) and not is_terminating(volume)


def _is_free_for(volume: Document, claim: ObjectKey) -> bool:
    reference = get_field(volume, "spec", "claimRef")
    return not reference or (reference.get("namespace"), reference.get("name")) == (claim.namespace, claim.name)


def _describe_loss(name: str, volume: Document | None, claim: ObjectKey) -> str:
    start = f"the data of volume {name}"
    end = "the claim comes back without it"
    if volume is None:
        return f"{start}, which was not retained; {end}"
    if not _is_free_for(volume, claim):
        reference = volume["spec"]["claimRef"]
        return f"{start}, which now belongs to the claim {reference.get('namespace')}/{reference.get('name')}; {end}"
    policy = volume["spec"].get("persistentVolumeReclaimPolicy")
    return f"{start}, which Kubernetes erases because its reclaim policy is {policy}; {end}"
