"""Check the annotation on StorageClasses, and keep kops from removing it. No I/O."""

from __future__ import annotations

from agents.errors import SpecError
from agents.kube._grace_period import KEEP_DELETED_FOR, get_annotations, get_setting, parse_period
from agents.kube.api import Document
from protokube.addons.managed_fields import FIELD_MANAGER, adopt_managed_fields


def find_problem(storage_class: Document) -> str:
    """Return a message if the grace period of a class is invalid, or else ""."""
    try:
        if setting := get_setting(storage_class):
            parse_period(setting)
    except SpecError as error:
        name = storage_class["metadata"]["name"]
        return f"StorageClass {name} keeps deleted disks without a deadline: invalid {KEEP_DELETED_FOR}: {error}"
    return ""


def build_ownership_patch(storage_class: Document) -> Document | None:
    """Return the server-side apply that makes protokube a second owner of the annotation, or None if none is needed.

    Before kops updates an addon, it takes over the fields that `kubectl edit` and `kubectl apply` wrote. Its update
    then removes them, unless they have another owner. A user can still remove an annotation that has two owners.
    """
    metadata = storage_class["metadata"]
    entries = metadata.get("managedFields") or ()
    if not get_setting(storage_class) or all(entry["manager"] != FIELD_MANAGER for entry in entries):
        return None
    owners = {
        entry["manager"]
        for entry in adopt_managed_fields(entries) or ()
        if f"f:{KEEP_DELETED_FOR}" in entry.get("fieldsV1", {}).get("f:metadata", {}).get("f:annotations", {})
    }
    if owners != {FIELD_MANAGER}:
        return None
    annotations = {KEEP_DELETED_FOR: get_annotations(storage_class)[KEEP_DELETED_FOR]}
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": metadata["name"],
            "resourceVersion": metadata["resourceVersion"],
            "annotations": annotations,
        },
    }
