"""Format the health lines of `protokube status`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents.codec.documents import as_list, as_mapping
from agents.kube.node_annotations import REBOOT_CONDITION


def format_health_lines(details: Mapping[str, object]) -> Iterator[str]:
    """Yield the health lines of `protokube status`, or nothing if the component is switched off."""
    where = "status: health"
    fields = as_mapping(details.get("health") or {}, where=where)
    conditions = [as_mapping(item, where=where) for item in as_list(fields.get("conditions") or [], where=where)]
    if fields and all(condition.get("status") == "False" for condition in conditions):
        is_checked = any(condition.get("type") != REBOOT_CONDITION for condition in conditions)
        yield f"  health: {'no problem found' if is_checked else 'not checked yet'}"
    for condition in conditions:
        if condition.get("status") == "True":
            yield f"  health: {condition.get('type')}: {condition.get('message')}"
    if error := fields.get("checkError"):
        yield f"  health: cannot check the node: {error}"
    if error := fields.get("reportError"):
        yield f"  health: cannot update the Node's conditions: {error}"
