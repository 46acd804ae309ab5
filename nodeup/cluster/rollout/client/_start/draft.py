"""Draft a rollout from the state store and the Nodes, before any node is asked for a preview."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from agents.clock import Clock
from agents.errors import RefusedError, SpecError
from agents.kube.api import KubeApi
from agents.values.durations import parse_human_duration
from nodeup.cluster.rollout.client._start.request import RolloutRequest
from nodeup.cluster.rollout.client.agents_release import resolve_agents_release
from nodeup.cluster.rollout.client.groups import compute_plan_digest
from nodeup.cluster.rollout.client.pending_addons import wait_for_addons
from nodeup.cluster.rollout.client.plan import format_rollout_id
from nodeup.cluster.rollout.client.survey import DEFAULT_PREVIEW_TIMEOUT, Survey, survey_cluster
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.objects.record import DEFAULT_DRAIN_TIMEOUT, DEFAULT_SOAK_TIME, Rollout
from nodeup.cluster.rollout.objects.task import DEFAULT_HEALTH_TIMEOUT, AgentsRelease


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetCluster:
    """The cluster to update, and its most recent rollout."""

    name: str
    #: The cluster's directory in the state store.
    source: str
    #: The variables that give access to the state store and the cloud.
    environment: Mapping[str, str]
    #: None if the cluster never had a rollout.
    last_rollout: Rollout | None

    @property
    def state_store(self) -> str:
        """The value of kops' option --state."""
        return self.source.rpartition("/")[0]

    @property
    def stopped_rollout(self) -> Rollout | None:
        """The failed rollout that a new one replaces, or None if the last rollout has ended."""
        return self.last_rollout if self.last_rollout and not self.last_rollout.phase.is_final else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """A rollout of all selected groups, and what it was made from. The previews decide which groups remain."""

    cluster: TargetCluster
    rollout: Rollout
    survey: Survey
    #: Covers the groups' configurations and the agents' release.
    digest: str
    #: The addons that the control plane has not applied in time.
    pending_addons: tuple[str, ...]
    preview_timeout: timedelta


def draft_rollout(api: KubeApi, clock: Clock, cluster: TargetCluster, request: RolloutRequest) -> Draft:
    """Read what the rollout would apply, and wait if kops is still updating addons. Nothing is changed.

    Raises:
        RefusedError: If the state store or the release no longer matches the request's revision.
        SpecError: If a duration or the name of a budget is invalid.
    """
    pending_addons = _wait_for_addons(api, clock, cluster, request)
    survey = _survey_cluster(api, cluster, request)
    agents = _resolve_agents(cluster, request)
    digest = compute_plan_digest(survey.groups.values(), agents)
    if request.revision and not request.revision.startswith(digest):
        raise build_revision_error("the state store, the agents' release or the selected groups", request.revision)
    return Draft(
        cluster=cluster,
        rollout=_build_record(clock, cluster, request, survey, agents),
        survey=survey,
        digest=digest,
        pending_addons=pending_addons,
        preview_timeout=_parse_timeout(request.preview_timeout, "--preview-timeout", DEFAULT_PREVIEW_TIMEOUT),
    )


def build_revision_error(subject: str, revision: str) -> RefusedError:
    """Return the error for a --revision that no longer matches the plan."""
    return RefusedError(
        f"{subject} have changed since the plan with revision {revision}; nothing was changed",
        code="rollout-revision",
        hint="run the command without --yes and --revision, and review the new plan",
    )


def _wait_for_addons(api: KubeApi, clock: Clock, cluster: TargetCluster, request: RolloutRequest) -> tuple[str, ...]:
    if request.reboot_if_needed:
        return ()
    return wait_for_addons(api, clock, cluster.source, cluster.environment)


def _survey_cluster(api: KubeApi, cluster: TargetCluster, request: RolloutRequest) -> Survey:
    return survey_cluster(
        api,
        list_nodes(api),
        source=cluster.source,
        cluster=cluster.name,
        requested=request.instance_groups,
        environment=cluster.environment,
    )


def _resolve_agents(cluster: TargetCluster, request: RolloutRequest) -> AgentsRelease | None:
    if not request.agents_url:
        return None
    return resolve_agents_release(request.agents_url, cluster.environment, key=request.public_key)


def _build_record(
    clock: Clock, cluster: TargetCluster, request: RolloutRequest, survey: Survey, agents: AgentsRelease | None
) -> Rollout:
    last = cluster.last_rollout
    return Rollout(
        id=format_rollout_id(clock.now(), "plan"),
        cluster=cluster.name,
        started=clock.now(),
        groups=tuple(group.target for group in survey.groups.values()),
        agents=agents,
        reboot=request.reboot or request.reboot_if_needed,
        reboot_if_needed=request.reboot_if_needed,
        window=request.window,
        health_timeout=_parse_timeout(request.health_timeout, "--health-timeout", DEFAULT_HEALTH_TIMEOUT),
        drain_timeout=_parse_timeout(request.drain_timeout, "--drain-timeout", DEFAULT_DRAIN_TIMEOUT),
        needs_rehearsal=not request.skip_rehearsal,
        machines=() if last is None else last.machines,
        last_upgrade=None if last is None else last.last_upgrade,
        soak_time=parse_human_duration(request.soak, where="--soak") if request.soak else DEFAULT_SOAK_TIME,
        ignored_budgets=_parse_budget_names(request.ignored_budgets),
        selected_groups=request.instance_groups,
        keys_only=request.restrict_to_keys is not None,
    )


def _parse_timeout(text: str, option: str, default: timedelta) -> timedelta:
    timeout = parse_human_duration(text, where=option) if text else default
    if timeout <= timedelta(0):
        raise SpecError(f"{option} is {text}, expected a positive duration", code="usage")
    return timeout


def _parse_budget_names(names: Sequence[str]) -> tuple[str, ...]:
    for name in names:
        if not re.fullmatch(r"[^/\s]+/[^/\s]+", name):
            raise SpecError(f"--ignore-budget is {name!r}, expected NAMESPACE/NAME", code="usage")
    return tuple(sorted(set(names)))
