"""The reclaim policy and the grace period, which keep the data of a volume after its claim is deleted. No I/O."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from agents.kube._internal.grace_period import ERASE_AFTER, get_annotations, is_held
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete.model import (
    CLAIMS,
    Document,
    LiveObjects,
    get_field,
    get_uid,
)

RETAIN_PATCH: Document = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}


def assume_retained(live: LiveObjects, volumes: Collection[ObjectKey]) -> LiveObjects:
    """Return the live objects as they will be after `RETAIN_PATCH` is applied to `volumes`."""
    changed = {
        key: {**volume, "spec": volume["spec"] | RETAIN_PATCH["spec"]}
        for key in volumes
        if (volume := live.objects.get(key))
    }
    return replace(live, objects={**live.objects, **changed})


def list_revivable_volumes(live: LiveObjects, selected: Collection[ObjectKey]) -> list[ObjectKey]:
    """Return the terminating volumes that only their grace period keeps, because their claim is deleted too."""

    def is_needed_and_unused(key: ObjectKey, volume: Document) -> bool:
        if (claim := find_claim_key(volume)) and claim in selected:
            return claim not in live.objects or get_uid(live.objects[claim]) != volume["spec"]["claimRef"].get("uid")
        return key in selected and get_field(volume, "status", "phase") == "Released"

    held = ((key, each) for key, each in live.terminating.items() if is_held(get_annotations(each)))
    return [key for key, each in held if is_needed_and_unused(key, each)]


def assume_revived(live: LiveObjects, volumes: Collection[ObjectKey]) -> LiveObjects:
    """Return the live objects as they will be after `volumes` are replaced with intact copies."""
    revived = {key: build_intact_copy(live.terminating[key]) for key in volumes}
    terminating = {key: each for key, each in live.terminating.items() if key not in revived}
    return replace(live, objects={**live.objects, **revived}, terminating=terminating)


def build_intact_copy(volume: Document) -> Document:
    """Return a terminating volume without the fields that the API server sets."""
    names = ("name", "labels", "annotations", "finalizers", "managedFields")
    return {**volume, "metadata": {name: volume["metadata"][name] for name in names if name in volume["metadata"]}}


def find_claim_key(volume: Document) -> ObjectKey | None:
    """Return the claim that a volume refers to, or None if it has none."""
    claim = get_field(volume, "spec", "claimRef")
    return ObjectKey(CLAIMS, "", claim.get("namespace", ""), claim.get("name", "")) if claim else None


def get_deadline(volume: Document) -> str:
    """Return the end of a volume's grace period, or "" if it has none."""
    return "" if is_retained(volume) else get_annotations(volume).get(ERASE_AFTER, "")


def keeps_data(volume: Document) -> bool:
    """Return True if a volume keeps its data after its claim is deleted, for ever or for a grace period."""
    return is_retained(volume) or is_held(get_annotations(volume))


def is_retained(volume: Document) -> bool:
    """Return True if a volume has the reclaim policy Retain."""
    return bool(get_field(volume, "spec", "persistentVolumeReclaimPolicy") == "Retain")
