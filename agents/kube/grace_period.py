"""The marks through which a PersistentVolume outlives its claim. No I/O.

A provisioner erases only the volumes that name it in `PROVISIONED_BY`. protokube *holds* a volume by putting a prefix
before that name, and *hands it back* by removing the prefix. The reclaim policy stays the user's
(docs/design/decisions/0019-hold-deleted-volumes.md).
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

from agents.errors import SpecError
from agents.user_input.retention import find_doubt
from agents.values.durations import format_age, parse_human_duration

VOLUMES_PATH = "/api/v1/persistentvolumes"
CLASSES_PATH = "/apis/storage.k8s.io/v1/storageclasses"

#: On a StorageClass, this annotation turns the grace period on. A held volume has a copy, which outlives the class.
KEEP_DELETED_FOR = "node-agents.kops.k8s.io/keep-deleted-for"
#: The annotation with the deadline of a waiting volume. Its user may set a later time, or `ERASE_NOW`.
ERASE_AFTER = "node-agents.kops.k8s.io/erase-after"
ERASE_NOW = "now"
#: The annotation in which protokube records the progress of a waiting volume.
COUNTDOWN = "node-agents.kops.k8s.io/countdown"
#: The label of held volumes. Its value is `PROTECTED` until the claim is deleted, and then `WAITING`.
STATE_LABEL = "node-agents.kops.k8s.io/grace-period"
PROTECTED = "protected"
WAITING = "waiting"

PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
#: The CSI driver of an in-tree volume. Its provisioner erases the volume whatever `PROVISIONED_BY` says.
MIGRATED_TO = "pv.kubernetes.io/migrated-to"
#: The controller manager waits for an external provisioner unless the name starts with kubernetes.io/.
HELD_PREFIX = "node-agents.kops.k8s.io/held:"

#: Few accidents are noticed sooner, so a shorter period is probably a mistake, such as 7s for 7d.
_SHORT_PERIOD = timedelta(minutes=30)


def get_annotations(document: Mapping[str, Any]) -> Mapping[str, str]:
    """Return the annotations of an object."""
    return document["metadata"].get("annotations") or {}


def is_held(annotations: Mapping[str, str]) -> bool:
    """Return True if no provisioner erases the volume that has these annotations."""
    return annotations.get(PROVISIONED_BY, "").startswith(HELD_PREFIX) and not annotations.get(MIGRATED_TO)


def is_erase_now(annotations: Mapping[str, str]) -> bool:
    """Return True if the user has asked to end a volume's grace period."""
    return annotations.get(ERASE_AFTER, "").strip().lower() == ERASE_NOW


def hand_back(annotations: Mapping[str, str]) -> dict[str, str | None]:
    """Return the changes that give a volume its own annotations again. None removes an annotation."""
    provisioner = annotations.get(PROVISIONED_BY, "").removeprefix(HELD_PREFIX)
    return {PROVISIONED_BY: provisioner or None, KEEP_DELETED_FOR: None, ERASE_AFTER: None, COUNTDOWN: None}


def get_disk_id(volume: Mapping[str, Any]) -> str:
    """Return the ID of a volume's disk, which is the same for its in-tree and CSI forms, or "" if it has none."""
    spec = volume["spec"]
    if "csi" in spec:
        return str(spec["csi"]["volumeHandle"]).rpartition("/disks/")[2]
    if "awsElasticBlockStore" in spec:
        return str(spec["awsElasticBlockStore"]["volumeID"]).rpartition("/")[2]
    return str(spec.get("gcePersistentDisk", {}).get("pdName", ""))


def get_setting(storage_class: Mapping[str, Any]) -> str:
    """Return the grace period of a StorageClass as its user typed it, or "" if it has none."""
    text = get_annotations(storage_class).get(KEEP_DELETED_FOR, "").strip()
    return "" if re.fullmatch(r"0+[smhdw]?", text) else text


def format_annotate_command(*arguments: str) -> str:
    """Return the command that gives StorageClasses a grace period of a week.

    Flux removes the fields of every manager whose name starts with kubectl, so the command names another one. Source:
    `apply` in internal/controller/kustomization_controller.go of fluxcd/kustomize-controller.
    """
    annotation = f"{KEEP_DELETED_FOR}=7d"
    return shlex.join(("kubectl", "annotate", "storageclass", *arguments, annotation, "--field-manager=node-agents"))


@lru_cache(maxsize=128)
def parse_period(text: str) -> timedelta:
    """Parse a value of `KEEP_DELETED_FOR`.

    Raises:
        SpecError: If the text is not a positive duration, or if it could mean minutes as well as months.
    """
    if ambiguous := re.fullmatch(r"([0-9.]{1,9}) *[mM]", text.strip()):
        raise SpecError(f"{text!r} could mean minutes or months; write {ambiguous[1]}min, or a number of days")
    if not (period := parse_human_duration(text)):
        raise SpecError(f"expected a duration such as 7d, found {text!r}")
    if doubt := find_doubt(text, interval=timedelta(seconds=1)):
        raise SpecError(f"{text!r} {doubt}")
    return period


def check_period(text: str) -> str:
    """Return what is wrong or suspicious about a value of `KEEP_DELETED_FOR`, as a predicate of its class, or ""."""
    try:
        period = parse_period(text)
    except SpecError as error:
        return f"keeps deleted disks without a deadline, because {KEEP_DELETED_FOR} is invalid: {error}"
    return f"keeps deleted disks for only {format_age(period)}" if period < _SHORT_PERIOD else ""


def parse_deadline(text: str) -> datetime:
    """Parse a value of `ERASE_AFTER`. A time without a zone is in UTC, and a date alone means the end of that day.

    Raises:
        SpecError: If the text is not such a time or date.
    """
    plain = text.strip().upper()
    try:
        deadline = datetime.fromisoformat(f"{plain}T23:59:59" if len(plain) == len("YYYY-MM-DD") else plain)
        return deadline.replace(tzinfo=deadline.tzinfo or UTC).astimezone(UTC)
    except ValueError, OverflowError:
        raise SpecError(f"expected a date such as 2027-03-31, or {ERASE_NOW}, found {text[:60]!r}") from None
