"""Format what `undelete` reports about objects that exist: differences, replacements and volumes without a claim."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from etcdmanager.object_history.objects.formatting import format_yaml_diff
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._planning.differences import build_replacement, extract_content
from etcdmanager.object_history.undelete.model import LeftVolume, Step, format_command


def format_diff(step: Step) -> str:
    """Return the changes that a step makes to a live object, without the values of Secrets, or "" if it makes none."""
    if step.replaces is None:
        return ""
    replacement = build_replacement(step.key, step.manifest, step.replaces)
    return format_yaml_diff(extract_content(step.replaces), extract_content(replacement))


def describe_left_volume(left: LeftVolume) -> str:
    """Return a line that names the volume and the way to get its data back."""
    command = format_command([left.claim], "--at", str(left.revision))
    first = "check and delete the new claim, then " if left.has_new_claim else ""
    until = f" until {left.erase_after}" if left.erase_after else ""
    return f"{left.volume} has the data of {left.claim}{until}; to use it, {first}run: {command}"


def list_undo_commands(replaced: Iterable[ObjectKey], revision: int) -> list[str]:
    """Return the commands that give replaced objects the content that they had at `revision`."""
    by_namespace = defaultdict(list)
    for key in replaced:
        by_namespace[key.namespace].append(key)
    return [format_command(keys, "--at", str(revision), "--replace") for keys in by_namespace.values()]
