"""Format the plan of a rollout. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from agents.cli.tables import format_table
from agents.values.durations import format_age
from agents.values.names import format_names
from nodeup.cluster.rollout.client._node_metadata import describe_node_metadata
from nodeup.cluster.rollout.client._versions import GATED_AGENTS_VERSION
from nodeup.cluster.rollout.client.plan import CohortPreview, GroupPlan, RolloutPlan, changes_control_plane
from nodeup.cluster.rollout.client.status import describe_failure
from nodeup.cluster.rollout.client.text import join_lines
from nodeup.cluster.rollout.objects.nodes import NEEDS_UPDATE_ANNOTATION
from nodeup.cluster.rollout.objects.record import Rollout
from nodeup.cluster.rollout.objects.task import Preview

_EDITED_SPECS_HEADING = "These edits are not part of the plan, because kops update cluster --yes has not run since:"
_MISPLACED_PODS_HEADING = "These pods require other node labels. A restart of the kubelet fails them, despite budgets:"
_TOKEN_NOTE = (
    "A service account key is distrusted, so all tokens that it has signed stop working. After a promotion, kubelets",
    "replace default tokens within an hour, and projected tokens with a longer expirationSeconds within 24 hours.",
    "Nothing replaces the tokens in Secrets. Recreate those of this key, unless nodeup rotate has checked them:",
    "  kubectl get secrets --all-namespaces --field-selector type=kubernetes.io/service-account-token",
)
_MACHINE_NOTE = (
    "A rollout never changes a machine's image, instance type or disks. Nodes do not report their image or disk types,",
    "so a change to those is listed only for machines that are older than an earlier rollout.",
)
_ROLLING_UPDATE_NOTE = (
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
        tuple(_format_new_machines(plan.groups)),
        tuple(_format_forbidden_drains(plan.groups)),
        tuple(_format_skipped(plan)),
        _format_list("Warnings:", plan.warnings),
        _format_list("Version checks failed:", plan.violations),
        _format_list("Checks of CAs and encryption keys failed:", plan.key_violations),
        _TOKEN_NOTE if plan.invalidates_tokens else (),
        _format_list(_MISPLACED_PODS_HEADING, plan.misplaced_pods),
        _format_list("These PodDisruptionBudgets can never be met:", _describe_budgets(plan, is_permanent=True)),
        _format_list("These PodDisruptionBudgets may hold up a drain:", _describe_budgets(plan, is_permanent=False)),
        _format_list(_EDITED_SPECS_HEADING, plan.edited_specs),
        _format_old_coordinators(plan.old_coordinators) if plan.old_coordinators else (),
        tuple(_format_procedure(plan)) if plan.rollout.groups else (_explain_empty_plan(plan, is_partial=is_partial),),
        _format_held_back(plan.held_back) if plan.held_back else (),
        _format_stopped(stopped, is_replaced=bool(plan.rollout.groups)) if stopped else (),
        (*_MACHINE_NOTE, *_ROLLING_UPDATE_NOTE) if plan.rollout.groups else (),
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
    if any(cohort.preview is None for cohort in group.cohorts):
        return "unknown"
    drains = {bool(cohort.drain_reasons) for cohort in group.cohorts}
    return "some" if len(drains) > 1 else "yes" if True in drains else "no"


def _format_changes(groups: Sequence[GroupPlan]) -> Iterator[tuple[str, ...]]:
    """Yield one section for each distinct change. Groups that differ only by their zone usually share one."""
    cohorts: dict[tuple[str, ...], list[CohortPreview]] = {}
    for cohort in (cohort for group in groups for cohort in group.cohorts):
        lines = _describe_preview(cohort.preview, cohort) if cohort.preview else _describe_failure(cohort)
        cohorts.setdefault(tuple(lines), []).append(cohort)
    for description, found in cohorts.items():
        names = ", ".join(dict.fromkeys(cohort.group for cohort in found))
        nodes = format_names([name for cohort in found for name in cohort.nodes])
        yield (f"{names} ({nodes}):", *(f"  {line}" for line in description))


def _describe_preview(preview: Preview, cohort: CohortPreview) -> Iterator[str]:
    for change in preview.settings:
        yield f"{change.path}: {change.old or '(unset)'} -> {change.new or '(unset)'}"
    if preview.replace_reasons:
        yield "cannot be applied in place"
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


def _describe_failure(cohort: CohortPreview) -> Iterator[str]:
    cause, *details = cohort.failure
    yield f"the preview on node {cohort.previewed_on} failed: {cause}"
    yield from (f"  {line}" for line in details)


def _format_node_metadata(groups: Sequence[GroupPlan]) -> tuple[str, ...]:
    targets = (group.target for group in groups if group.is_included)
    lines = [f"{target.name}: {line}" for target in targets for line in describe_node_metadata(target.node_metadata)]
    return _format_list("Each Node gets these changes after its configuration:", lines)


def _format_forbidden_drains(groups: Sequence[GroupPlan]) -> Iterator[str]:
    if names := [group.target.name for group in groups if group.is_drain_forbidden]:
        yield f"These groups need a drain, but their rollingUpdate.drainAndTerminate is false: {', '.join(names)}"
        yield "They are left out. To update them, change that setting or replace their machines."


def _describe_budgets(plan: RolloutPlan, *, is_permanent: bool) -> list[str]:
    return [f"{item.budget}: {item.reason}" for item in plan.budgets if item.is_permanent is is_permanent]


def _format_old_coordinators(nodes: Sequence[str]) -> tuple[str, ...]:
    return (
        f"The agents on {format_names(nodes)} are older than {GATED_AGENTS_VERSION}.",
        "Their coordinator checks only the node that it updates, not the cluster. It drops the soak, --ignore-budget,",
        "drainAndTerminate, labels and taints from the rollout. Upgrade the control plane alone first:",
        "  nodeup rollout --agents URL [--public-key FILE] --instance-group CONTROL-PLANE-GROUP ...",
    )


def _format_new_machines(groups: Sequence[GroupPlan]) -> Iterator[str]:
    if unsafe := dict.fromkeys(reason for group in groups for reason in group.unsafe_reasons):
        yield "These changes would cause an outage, in place or on new machines:"
        yield from (f"  {reason}" for reason in unsafe)
        return
    if any(group.replace_reasons or group.label_reasons or group.machine_differences for group in groups):
        yield "These changes need new machines (kops rolling-update cluster --instance-group NAME --yes):"
    for group in groups:
        yield from (f"  {group.target.name}: {reason} (the group is left out)" for reason in group.replace_reasons)
        yield from (f"  {group.target.name}: {reason}" for reason in group.label_reasons)
        for difference in group.machine_differences:
            yield f"  {group.target.name}: {difference.reason} ({format_names(difference.nodes)})"


def _format_skipped(plan: RolloutPlan) -> Iterator[str]:
    if plan.skipped:
        yield "Skipped nodes:"
    for skipped in plan.skipped:
        yield f"  {format_names(skipped.nodes)}: {skipped.reason}"
        yield f"    fix: {skipped.fix}"


def _explain_empty_plan(plan: RolloutPlan, *, is_partial: bool) -> str:
    if plan.rollout.left_out or any(group.machine_differences for group in plan.groups):
        return "There is no node that a rollout can update."
    return "The nodes of the selected groups are up to date." if is_partial else "All nodes are up to date."


def _format_procedure(plan: RolloutPlan) -> Iterator[str]:
    rollout = plan.rollout
    if rollout.agents is not None:
        for architecture, url in rollout.agents.urls.items():
            yield f"The agents are replaced with {url} (SHA-256 {rollout.agents.digests[architecture]})."
    if rollout.reboot:
        yield "Each node is rebooted."
    if rollout.needs_rehearsal:
        yield "First, a backup is taken, and control-plane components that change are rehearsed on a copy of it."
    elif any(group.is_included and changes_control_plane(group) for group in plan.groups):
        yield "The rehearsal is skipped."
    yield "Control-plane nodes are updated one at a time. Every other group starts with one canary."
    if rollout.soak_time:
        yield f"The cluster must stay healthy for {format_age(rollout.soak_time)} after each canary and at the end."
    if rollout.ignored_budgets:
        yield f"A drain deletes the pods that these budgets protect: {', '.join(rollout.ignored_budgets)}"


def _format_held_back(groups: Sequence[str]) -> tuple[str, ...]:
    return (
        f"The state store still has an older Kubernetes version for {format_names(groups)}.",
        "Once the control plane is updated, run kops update cluster --yes and nodeup rollout again.",
    )


def _format_stopped(stopped: Rollout, *, is_replaced: bool) -> tuple[str, ...]:
    cause = f": {describe_failure(stopped.failure)}" if stopped.failure else ""
    advice = (
        "This plan replaces that rollout. To retry it instead, run: nodeup rollout resume"
        if is_replaced
        else "To end that rollout, run: nodeup rollout abort"
    )
    return (f"Rollout {stopped.id} stopped{cause}", advice)
