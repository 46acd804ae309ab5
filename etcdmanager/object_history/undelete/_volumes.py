"""The reclaim policy that keeps the data of a volume after its claim is deleted. No I/O."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete.model import (
    Document,
    LiveObjects,
    get_field,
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


def is_retained(volume: Document) -> bool:
    """Return True if a volume keeps its data after its claim is deleted."""
    return bool(get_field(volume, "spec", "persistentVolumeReclaimPolicy") == "Retain")
