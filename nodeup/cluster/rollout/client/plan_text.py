"""Format the plan of a rollout. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from agents.cli.tables import format_table
from agents.values.durations import format_age
from agents.values.names import format_names
from nodeup.cluster.grouping import group_by
from nodeup.cluster.rollout.client._checks.verdict import run_checks
from nodeup.cluster.rollout.client._nodes.node_metadata import describe_node_metadata
from nodeup.cluster.rollout.client.plan import changes_control_plane
from nodeup.cluster.rollout.client.plan_model import CohortPreview, GroupPlan, RolloutPlan
from nodeup.cluster.rollout.client.status import describe_failure
from nodeup.cluster.rollout.client.text import join_lines
from nodeup.cluster.rollout.objects.nodes import NEEDS_UPDATE_ANNOTATION
from nodeup.cluster.rollout.objects.record import Rollout

_MACHINE_NOTE = (
    "A rollout never changes a machine's image, instance type or disks. Nodes do not report their image or disk types,",
    "so a change to those is listed only for machines that are older than an earlier rollout.",
    "kops rolling-update cluster will still report the instances as needing an update, because their user data stays",
    "the same. Running it replaces them.",
)


def format_plan(plan: RolloutPlan, *, source: str, stopped: Rollout | None = None, is_partial: bool = False) -> str:
    """Return the plan as text.

    `source` is the state store, and `stopped` the rollout that this one would replace. `is_partial` is True if the
    operator did not select all nodes.
    """
    sections = (
        (f"Cluster {plan.rollout.cluster}, compared with {source}",),
        _format_summary(plan.groups),
        *_format_changes(plan.groups),
        _format_node_metadata(plan.groups),
        *((*_format_list(finding.heading, finding.items), *finding.advice) for finding in run_checks(plan)),
        tuple(_format_procedure(plan)) if plan.rollout.groups else (_explain_empty_plan(plan, is_partial=is_partial),),
        _format_stopped(stopped, is_replaced=bool(plan.rollout.groups)) if stopped else (),
        _MACHINE_NOTE if plan.rollout.groups else (),
    )
    return "\n\n".join(join_lines(section) for section in sections if section)


def _format_list(heading: str, items: Sequence[str]) -> tuple[str, ...]:
    return (heading, *(f"  {item}" for item in items)) if items else ()


def _format_summary(groups: Sequence[GroupPlan]) -> list[str]:
    rows = [
        (
            group.target.name,
            group.target.role.value,
            "left out"
            if group.cohorts and not group.is_included
            else f"{sum(len(item.nodes) for item in group.cohorts)} of {group.size}",
            group.batch_size if group.is_included else None,
            _summarize_drain(group) if group.is_included else None,
        )
        for group in groups
    ]
    return format_table(("INSTANCE GROUP", "ROLE", "TO UPDATE", "AT ONCE", "DRAIN"), rows).split("\n") if rows else []


def _summarize_drain(group: GroupPlan) -> str:
    if any(cohort.preview is None or cohort.is_deferred for cohort in group.cohorts):
        return "unknown"
    drains = {bool(cohort.drain_reasons) for cohort in group.cohorts}
    if len(drains) > 1:
        return "some"
    return "yes" if True in drains else "no"


def _format_changes(groups: Sequence[GroupPlan]) -> Iterator[tuple[str, ...]]:
    """Yield one section for each distinct change. Groups that differ only by their zone usually share one."""
    cohorts = (cohort for group in groups for cohort in group.cohorts)
    for description, found in group_by(cohorts, lambda cohort: tuple(_describe_cohort(cohort))).items():
        names = ", ".join(dict.fromkeys(cohort.group for cohort in found))
        nodes = format_names([name for cohort in found for name in cohort.nodes])
        yield (f"{names} ({nodes}):", *(f"  {line}" for line in description))


def _describe_cohort(cohort: CohortPreview) -> Iterator[str]:
    if (preview := cohort.preview) is None:
        yield f"the preview on node {cohort.previewed_on} failed: {cohort.failure[0]}"
        yield from (f"  {line}" for line in cohort.failure[1:])
        return
    for change in preview.settings:
        yield f"{change.path}: {change.old or '(unset)'} -> {change.new or '(unset)'}"
    if preview.replace_reasons or cohort.is_deferred:
        yield from preview.notes if cohort.is_deferred else ("cannot be applied in place",)
        return
    yield f"changes:  {format_names(preview.resources) or 'no file or unit'}"
    yield f"restarts: {', '.join(preview.restarts) or 'nothing'}"
    if cohort.addons is not None:
        outdated = (
            f"replaces the outdated pods of {', '.join(cohort.addons)}" if cohort.addons else "no pod is outdated"
        )
        yield f"addons:   {outdated}; removes the mark {NEEDS_UPDATE_ANNOTATION}"
    if preview.reboot_reasons:
        yield f"reboot:   {'; '.join(preview.reboot_reasons)}"
    yield f"drain:    {'; '.join(cohort.drain_reasons) or 'not needed, pods keep running'}"
    yield from (f"note:     {note}" for note in preview.notes)


def _format_node_metadata(groups: Sequence[GroupPlan]) -> tuple[str, ...]:
    targets = (group.target for group in groups if group.is_included)
    lines = [f"{target.name}: {line}" for target in targets for line in describe_node_metadata(target.node_metadata)]
    return _format_list("Each Node gets these changes after its configuration:", lines)


def _explain_empty_plan(plan: RolloutPlan, *, is_partial: bool) -> str:
    if plan.rollout.reboot_if_needed and not plan.rollout.left_out:
        return f"No {'selected ' if is_partial else ''}node needs a reboot."
    if plan.rollout.left_out or any(group.cohorts or group.machine_differences for group in plan.groups):
        return "There is no node that a rollout can update."
    return "The nodes of the selected groups are up to date." if is_partial else "All nodes are up to date."


def _format_procedure(plan: RolloutPlan) -> Iterator[str]:
    rollout = plan.rollout
    if agents := rollout.agents:
        yield from (
            f"The agents are replaced with {url} (SHA-256 {agents.digests[architecture]})."
            for architecture, url in agents.urls.items()
        )
    if rollout.reboot:
        yield f"Each node is rebooted{' if it needs that in its turn' if rollout.reboot_if_needed else ''}."
    if window := rollout.window:
        state = "is open now" if window.is_open(rollout.started) else f"opens on {window.openings[0].label}"
        yield f"Nodes start only within the window {window.text}, which {state}."
    if rollout.needs_rehearsal:
        yield (
            "Workers go first. A backup and a rehearsal precede each node with an API server, and follow the last."
            if rollout.downgrade
            else "First, a backup is taken, and control-plane components that change are rehearsed on a copy of it."
        )
    elif any(group.is_included and changes_control_plane(group) for group in plan.groups):
        yield "The rehearsal is skipped."
    yield "Control-plane nodes are updated one at a time. Every other group starts with one canary."
    yield from _format_balancers(rollout)
    if rollout.soak_time:
        yield f"The cluster must stay healthy for {format_age(rollout.soak_time)} after each canary and at the end."
    if rollout.ignored_budgets:
        yield f"A drain deletes the pods that these budgets protect: {', '.join(rollout.ignored_budgets)}"


def _format_balancers(rollout: Rollout) -> Iterator[str]:
    if rollout.balancer_region:
        yield "A node leaves its target groups for a drain or a restart of its API server, until it is healthy again."
    if delay := max(group.balancer_delay for group in rollout.groups):
        yield f"Load balancers that the rollout cannot observe get {format_age(delay)} to use a node again."


def _format_stopped(stopped: Rollout, *, is_replaced: bool) -> tuple[str, ...]:
    cause = f": {describe_failure(stopped.failure)}" if stopped.failure else ""
    advice = (
        "This plan replaces that rollout. To retry it instead, run: nodeup rollout resume"
        if is_replaced
        else "To end that rollout, run: nodeup rollout abort"
    )
    return (f"Rollout {stopped.id} stopped{cause}", advice)
