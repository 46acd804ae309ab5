"""Combine the state store, the Nodes and their previews into the plan of a rollout. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from agents.errors import RefusedError, SpecError, none_on_error
from agents.values.versions import Version
from nodeup.rollout.coordinator.admission import MAX_ACTIVE_NODES, compute_max_unavailable
from nodeup.rollout.coordinator.progress import order_groups
from nodeup.rollout.objects.nodes import ClusterNode
from nodeup.rollout.objects.record import GroupTarget, MachineSettings, Rollout
from nodeup.rollout.objects.task import Preview
from nodeup.rollout.operator.groups import StoredGroup
from nodeup.rollout.operator.machines import MachineDifference, find_machine_differences, record_machine_settings
from nodeup.rollout.operator.selection import SkippedNodes
from nodeup.rollout.rehearsal.versions import (
    KubernetesVersions,
    find_etcd_violation,
    find_skew_violations,
)
from nodeup.spec.boot import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class CohortPreview:
    """The changes that a rollout would make on the nodes of a cohort."""

    group: str
    #: The revision that the nodes run now.
    revision: str
    nodes: tuple[str, ...]
    previewed_on: str
    #: None if the preview failed.
    preview: Preview | None = None
    #: The cause of the failure, followed by its details.
    failure: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupPlan:
    """The plan of a rollout for one instance group."""

    target: GroupTarget
    #: The number of nodes in the group, and the number that are updated at once after the canary.
    size: int
    batch_size: int
    cohorts: tuple[CohortPreview, ...]
    #: Reasons that the group cannot be updated in place. If there is any, the rollout leaves the group out.
    replace_reasons: tuple[str, ...]
    #: Differences that remain after the rollout. They do not prevent it.
    machine_differences: tuple[MachineDifference, ...]

    @property
    def is_included(self) -> bool:
        """True if the rollout updates nodes of this group."""
        return bool(self.cohorts) and not self.replace_reasons


@dataclass(frozen=True, slots=True, kw_only=True)
class RolloutPlan:
    """A rollout that waits for approval, and what it would do."""

    #: The record to write. It contains only the groups that are included.
    rollout: Rollout
    groups: tuple[GroupPlan, ...]
    skipped: tuple[SkippedNodes, ...]
    #: Violations of the version rules. Any of them prevents the rollout.
    violations: tuple[str, ...]
    #: The worker groups for which the state store has an older Kubernetes version than for the control plane.
    #: kops gives workers the version that the control plane runs (pkg/nodemodel/nodeupconfigbuilder.go).
    held_back: tuple[str, ...]


def build_plan(
    draft: Rollout,
    stored: Mapping[str, StoredGroup],
    nodes: Sequence[ClusterNode],
    previews: Sequence[CohortPreview],
    skipped: tuple[SkippedNodes, ...],
) -> RolloutPlan:
    """Return the plan for `draft`, which has all selected groups and the machine settings of the previous rollout.

    `draft.needs_rehearsal` is False if the operator skips the rehearsal.
    """
    members: dict[str, list[ClusterNode]] = {name: [] for name in stored}
    for node in nodes:
        members.get(node.group, []).append(node)
    recorded = {settings.group: settings for settings in draft.machines}
    groups = tuple(
        _plan_group(stored[target.name], members[target.name], previews, recorded.get(target.name))
        for target in order_groups(draft.groups)
    )
    included = [group for group in groups if group.is_included]
    for name, group in stored.items():
        recorded[name] = record_machine_settings(name, group.spec, members[name], recorded.get(name), draft.started)
    existing = {node.group for node in nodes}
    rollout = replace(
        draft,
        groups=tuple(group.target for group in included),
        needs_rehearsal=draft.needs_rehearsal and any(map(changes_control_plane, included)),
        machines=tuple(settings for name, settings in sorted(recorded.items()) if name in existing),
    )
    violations = (
        *find_skew_violations(_collect_kubernetes_versions(groups, stored, nodes)),
        *_check_etcd(included, stored),
        *_check_architectures(rollout, nodes),
    )
    return RolloutPlan(
        rollout=rollout,
        groups=groups,
        skipped=skipped,
        violations=tuple(dict.fromkeys(violations)),
        held_back=_find_held_back(stored),
    )


def changes_control_plane(group: GroupPlan) -> bool:
    """Return True if the group is part of the control plane and gets a new configuration."""
    return group.target.role is Role.CONTROL_PLANE and any(
        cohort.revision != group.target.revision for cohort in group.cohorts
    )


def find_refusal(plan: RolloutPlan) -> RefusedError | None:
    """Return the error that prevents the plan's approval, or None."""
    if plan.violations:
        return RefusedError(
            f"cannot start the rollout: {plan.violations[0]}",
            code="rollout-versions",
            hint="change the versions with kops, or the selection with --instance-group",
        )
    cohorts = (cohort for group in plan.groups if group.is_included for cohort in group.cohorts)
    if failed := next((cohort for cohort in cohorts if cohort.preview is None), None):
        return RefusedError(
            f"cannot start the rollout: the preview on node {failed.previewed_on} failed",
            code="rollout-preview",
            hint="fix the cause that the plan shows, or select the other groups with --instance-group",
        )
    if not plan.rollout.groups and any(group.cohorts for group in plan.groups):
        return RefusedError(
            "cannot start the rollout: no instance group can be updated in place",
            code="rollout-needs-new-machines",
            hint="replace the machines with kops rolling-update cluster",
        )
    return None


def format_rollout_id(started: datetime, suffix: str) -> str:
    """Return an ID that sorts by `started` and is valid in object names."""
    return f"{started:%Y%m%d-%H%M%S}-{suffix}"


def _plan_group(
    group: StoredGroup,
    nodes: Sequence[ClusterNode],
    previews: Sequence[CohortPreview],
    recorded: MachineSettings | None,
) -> GroupPlan:
    cohorts = tuple(cohort for cohort in previews if cohort.group == group.target.name)
    reasons = (reason for cohort in cohorts if cohort.preview for reason in cohort.preview.replace_reasons)
    return GroupPlan(
        target=group.target,
        size=len(nodes),
        batch_size=_count_batch(group.target, len(nodes)),
        cohorts=cohorts,
        replace_reasons=tuple(dict.fromkeys(reasons)),
        machine_differences=find_machine_differences(group.spec, nodes, recorded),
    )


def _count_batch(target: GroupTarget, size: int) -> int:
    if target.role is not Role.NODE:
        return 1
    return min(compute_max_unavailable(target.max_unavailable, size), size, MAX_ACTIVE_NODES)


def _collect_kubernetes_versions(
    groups: Sequence[GroupPlan], stored: Mapping[str, StoredGroup], nodes: Sequence[ClusterNode]
) -> list[KubernetesVersions]:
    """Return the versions of all nodes. The version that a node's kubelet reports stands for all its components."""
    updated = {name for group in groups if group.is_included for cohort in group.cohorts for name in cohort.nodes}
    included = {group.target.name for group in groups if group.is_included}
    found = []
    for node in nodes:
        if (current := _try_parse_version(node.kubelet_version)) is None:
            continue
        # A node that stays behind the rest of its group is named itself.
        is_like_group = node.name in updated or (node.group and node.group not in included)
        found.append(
            KubernetesVersions(
                subject=f"instance group {node.group}" if is_like_group else f"node {node.name}",
                has_api_server=node.is_control_plane or node.is_api_server,
                current=current,
                target=stored[node.group].kubernetes_version if node.name in updated else current,
            )
        )
    return list(dict.fromkeys(found))


def _find_held_back(stored: Mapping[str, StoredGroup]) -> tuple[str, ...]:
    servers = [group.kubernetes_version for group in stored.values() if group.target.role is not Role.NODE]
    return tuple(name for name, group in sorted(stored.items()) if servers and group.kubernetes_version < min(servers))


def _check_etcd(groups: Sequence[GroupPlan], stored: Mapping[str, StoredGroup]) -> Iterator[str]:
    for group in groups:
        desired = stored[group.target.name]
        versions = (item for cohort in group.cohorts if cohort.preview for item in cohort.preview.etcd_versions.items())
        for name, text in versions:
            target, current = desired.etcd_versions.get(name), _try_parse_version(text)
            if target and current and (violation := find_etcd_violation(name, current, target, desired.etcd_releases)):
                yield violation


def _check_architectures(rollout: Rollout, nodes: Sequence[ClusterNode]) -> Iterator[str]:
    included = {group.name for group in rollout.groups}
    for node in nodes:
        if rollout.agents and node.applied and node.group in included and node.architecture not in rollout.agents.urls:
            yield f"the release of the agents has no executable for {node.architecture}, which {node.group} needs"


def _try_parse_version(text: str) -> Version | None:
    return none_on_error(SpecError, lambda: Version.parse(text))
