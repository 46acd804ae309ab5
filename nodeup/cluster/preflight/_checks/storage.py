"""Check which StorageClasses erase a disk as soon as its claim is deleted. No I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from agents.kube._internal.grace_period import KEEP_DELETED_FOR, check_period, get_setting
from agents.kube.api import Document
from agents.values.names import format_names
from nodeup.cluster.preflight.report import Finding, Severity

#: The provisioner of classes whose volumes are created by hand.
_NO_PROVISIONER = "kubernetes.io/no-provisioner"


def check_storage_classes(classes: Sequence[Document]) -> Iterator[Finding]:
    """Yield notes, because upstream erases the same disks."""
    erasing = []
    for storage_class in classes:
        name = storage_class["metadata"]["name"]
        if setting := get_setting(storage_class):
            if problem := check_period(setting):
                message = f"StorageClass {name} {problem}"
                fix = _format_command("--overwrite", name)
                yield Finding(severity=Severity.NOTE, check="grace-period", message=message, fix=fix)
        elif storage_class.get("reclaimPolicy") == "Delete" and storage_class["provisioner"] != _NO_PROVISIONER:
            erasing.append(name)
    if erasing:
        yield Finding(
            severity=Severity.NOTE,
            check="disks-erased",
            message=(
                f"these StorageClasses erase a disk as soon as its claim is deleted, so undelete cannot bring back its "
                f"data: {format_names(erasing)}"
            ),
            fix=f"once the control plane runs these agents, keep such disks for a week: {_format_command(*erasing)}",
        )


def _format_command(*arguments: str) -> str:
    return shlex.join(("kubectl", "annotate", "storageclass", *arguments, f"{KEEP_DELETED_FOR}=7d"))
