"""Format the status of a rollout, and the changes between two versions of its record. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from agents.cli.tables import format_table
from agents.codec.encode import encode
from agents.values.durations import format_age
from nodeup.cluster.rollout.client.text import join_lines
from nodeup.cluster.rollout.coordinator.progress import GroupProgress
from nodeup.cluster.rollout.objects.record import ActiveNode, NodeStep, Rollout, RolloutFailure, RolloutPhase

NO_COORDINATOR = (
    "no coordinator is running; on a control-plane node, see: journalctl -u protokube -u nodeup-rollout-coordinator"
)
_REPEAT_AGENTS = "This rollout installs agents. If you start again, repeat --agents, and --public-key if you used it."
_NEXT_STEPS = {
    RolloutPhase.PAUSED: ("To continue:  nodeup rollout resume", "To end it:    nodeup rollout abort"),
    RolloutPhase.STOPPED: (
        "If the spec is wrong, fix it with kops, run kops update cluster --yes, and start again:",
        "    nodeup rollout",
        "If the cause was on the node or in the cluster, fix it and retry:",
        "    nodeup rollout resume",
        "If the change did not cause the cluster's problems, accept them and continue:",
        "    nodeup rollout resume --force",
        "To end the rollout and leave the updated nodes as they are:",
        "    nodeup rollout abort",
    ),
    RolloutPhase.ABORTED: ("Nodes that were updated keep the new configuration.",),
}


def build_status_document(
    rollout: Rollout, groups: Sequence[GroupProgress], *, has_coordinator: bool
) -> dict[str, object]:
    """Return the record as a JSON document, with the number of nodes in each state added to each group."""
    targets = {target.name: encode(target) for target in rollout.groups}
    return encode(rollout) | {
        "groups": [targets[group.name] | encode(group) | {"total": group.total} for group in groups],
        "hasCoordinator": has_coordinator,
    }


def format_status(rollout: Rollout, groups: Sequence[GroupProgress], now: datetime, *, has_coordinator: bool) -> str:
    """Return the status as text. It ends with what the operator can do next."""
    is_abandoned = rollout.needs_coordinator and not has_coordinator
    sections = (
        (_format_headline(rollout, now), *([rollout.message] if rollout.message else [])),
        format_table(
            ("INSTANCE GROUP", "UPDATED", "IN PROGRESS", "PENDING", "SKIPPED"),
            [
                (group.name, f"{group.updated}/{group.total}", group.active, group.pending, group.skipped)
                for group in groups
            ],
        ).split("\n"),
        _format_active(rollout.active, now),
        tuple(_format_failure(rollout.failure)) if rollout.failure else (),
        ("Not done by this rollout:", *(f"  {line}" for line in rollout.left_out)) if rollout.left_out else (),
        (f"Warning: {NO_COORDINATOR}",) if is_abandoned else (),
        _NEXT_STEPS.get(rollout.phase, ()),
        (_REPEAT_AGENTS,) if rollout.agents and rollout.phase is RolloutPhase.STOPPED else (),
    )
    return "\n\n".join(join_lines(section) for section in sections if section)


def describe_changes(old: Rollout | None, new: Rollout) -> Iterator[str]:
    """Yield a progress line for each change between two versions of a record. `old` is None for the first version."""
    if old is None:
        yield f"rollout {new.id} is {new.phase.value.lower()}"
    elif old.needs_rehearsal and not new.needs_rehearsal:
        yield from (f"rehearsal: {line}" for line in (*new.rehearsal_report, "passed"))
    before = {node.uid: (node.step, node.message) for node in old.active} if old else {}
    for node in new.active:
        is_reported = node.step is not NodeStep.FINISHING or (node.targets is not None and node.message)
        if is_reported and before.get(node.uid) != (node.step, node.message):
            yield f"{node.name}: {node.step.value.lower()}" + (f": {node.message}" if node.message else "")
    if new.message and (old is None or old.message != new.message):
        yield new.message
    if old is not None and new.failure is not None and old.failure != new.failure:
        yield describe_failure(new.failure)
    if old is not None and old.phase is not new.phase:
        is_partial = new.phase is RolloutPhase.COMPLETE and new.left_out
        yield f"rollout {new.id} is {'finished' if is_partial else new.phase.value.lower()}"


def describe_failure(failure: RolloutFailure) -> str:
    """Return the node, the step and the cause of a failure in one line."""
    if failure.step is NodeStep.FINISHING:
        return failure.message
    return f"node {failure.node} failed while {failure.step.value.lower()}: {failure.message}"


def _format_headline(rollout: Rollout, now: datetime) -> str:
    times = f"started {format_age(now - rollout.started)} ago"
    if rollout.finished is not None:
        times = f"took {format_age(rollout.finished - rollout.started)}, ended {format_age(now - rollout.finished)} ago"
    is_partial = rollout.phase is RolloutPhase.COMPLETE and rollout.left_out
    phase = "Finished, but not everything is up to date" if is_partial else rollout.phase.value
    return f"Rollout {rollout.id} of {rollout.cluster}: {phase} ({times})"


def _format_active(nodes: Sequence[ActiveNode], now: datetime) -> list[str]:
    rows = [(node.name, node.step.value, format_age(now - node.since), node.message) for node in nodes]
    return format_table(("NODE", "STEP", "FOR", "DETAILS"), rows).split("\n") if rows else []


def _format_failure(failure: RolloutFailure) -> Iterator[str]:
    yield f"Cause: {describe_failure(failure)}"
    yield from (f"  {line}" for detail in failure.details for line in detail.split("\n"))
