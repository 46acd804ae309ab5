"""Format the rollout lines of `protokube status`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents.codec.documents import as_mapping
from protokube.rollout.units import COORDINATOR_UNIT, TASK_UNIT


def format_rollout_lines(details: Mapping[str, object]) -> Iterator[str]:
    """Yield the rollout lines of `protokube status`, or nothing if the component is switched off."""
    fields = as_mapping(details.get("rollout") or {}, where="status: rollout")
    node = as_mapping(details.get("node") or {}, where="status: node")
    if not fields:
        return
    if work := fields.get("work"):
        yield f"  rollout: running {work}; see `journalctl -u {TASK_UNIT.name}`"
    elif not node.get("registered"):
        yield f"  rollout: waiting for Node {node.get('name')}"
    else:
        revision = str(fields.get("revision") or "")[:12]
        yield f"  rollout: no task; the Node reports {f'revision {revision}' if revision else 'no configuration'}"
    if fields.get("coordinating"):
        yield f"  rollout: a rollout is active; see `journalctl -u {COORDINATOR_UNIT.name}`"
    if error := node.get("watchError"):
        yield f"  rollout: cannot watch the Node: {error}"
    if error := fields.get("reportError"):
        yield f"  rollout: cannot report the configuration: {error}"
