"""Turn the draft of a rollout into the plan that the operator approves, and start the approved plan."""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace

from agents.clock import Clock
from agents.kube.api import KubeApi
from agents.service.signals import interrupt_on_termination
from agents.values.names import format_names
from nodeup.cluster.rollout.client._new_machines.check import inspect_launches
from nodeup.cluster.rollout.client._start.balancers import add_balancers
from nodeup.cluster.rollout.client._start.draft import Draft, TargetCluster, build_revision_error
from nodeup.cluster.rollout.client._start.installed_agents import describe_stale_parts
from nodeup.cluster.rollout.client._start.request import RolloutRequest
from nodeup.cluster.rollout.client.downgrade import add_restore_steps, rehearse_downgrade
from nodeup.cluster.rollout.client.plan import compute_disruption_digest
from nodeup.cluster.rollout.client.plan_model import RolloutPlan
from nodeup.cluster.rollout.client.record import start_rollout
from nodeup.cluster.rollout.client.survey import Survey, label_nodes, make_plan
from nodeup.cluster.rollout.objects.store import StoredRollout

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A plan together with what it was made from."""

    cluster: TargetCluster
    plan: RolloutPlan
    survey: Survey
    #: The value of --revision that approves exactly this plan.
    digest: str

    @property
    def leaves_work_undone(self) -> bool:
        """True if the cluster still differs from the state store even after this plan has succeeded."""
        stopped = self.cluster.stopped_rollout
        # A downgrade can stop after its last node, because objects are unreadable. A retry then has nothing to update.
        is_failed_downgrade = bool(stopped and stopped.downgrade and not self.plan.rollout.groups)
        return bool(self.plan.rollout.left_out) or is_failed_downgrade


def collect_previews_and_plan(api: KubeApi, clock: Clock, draft: Draft, request: RolloutRequest) -> Proposal:
    """Ask the nodes what would change, and return the plan.

    Raises:
        RefusedError: If the drains no longer match the request's revision, or a rotation would change more than keys.
    """
    survey = _add_launch_settings_and_warnings(api, draft)
    plan = _preview_changes(api, clock, draft, survey, allow_downgrade=request.allow_downgrade)
    plan = add_balancers(api, plan, survey.groups, survey.nodes, draft.cluster.environment)
    plan = _add_restore_instructions(plan, draft.cluster, request)
    if request.restrict_to_keys is not None:
        plan = request.restrict_to_keys(plan)
    elif draft.pending_addons:
        plan = _leave_out_addons(plan, draft.pending_addons)
    # Drains also depend on the cluster's pods and addons. The revision from an earlier release lacks this part.
    digest = draft.digest + compute_disruption_digest(plan)
    _require_reviewed_drains(plan, digest, request.revision)
    return Proposal(cluster=draft.cluster, plan=plan, survey=survey, digest=digest)


def start_proposal(api: KubeApi, clock: Clock, proposal: Proposal, *, replaces: StoredRollout | None) -> StoredRollout:
    """Label the Nodes and store the approved plan. A coordinator on the control plane then drives the rollout."""
    label_nodes(api, proposal.survey, proposal.plan.rollout)
    return start_rollout(api, clock, proposal.plan.rollout, proposal.survey.groups, replaces=replaces)


def _add_launch_settings_and_warnings(api: KubeApi, draft: Draft) -> Survey:
    """Add the warnings about the agents' release, and the launch settings of new machines."""
    survey = draft.survey
    if draft.rollout.agents is not None:
        specs = {name: group.spec for name, group in survey.groups.items()}
        survey = replace(survey, warnings=(*survey.warnings, *describe_stale_parts(specs, draft.rollout.agents)))
    launches = inspect_launches(api, draft.rollout, survey.groups, survey.selected, draft.cluster.environment)
    return replace(survey, launches=launches)


def _preview_changes(api: KubeApi, clock: Clock, draft: Draft, survey: Survey, *, allow_downgrade: bool) -> RolloutPlan:
    previous = draft.cluster.last_rollout
    # Treat SIGTERM and a closed terminal like Ctrl-C, so that the previews are withdrawn.
    with interrupt_on_termination():
        plan = make_plan(api, clock, draft.rollout, survey, timeout=draft.preview_timeout, previous=previous)
        return rehearse_downgrade(api, clock, replace(plan, allows_downgrade=allow_downgrade), survey)


def _add_restore_instructions(plan: RolloutPlan, cluster: TargetCluster, request: RolloutRequest) -> RolloutPlan:
    options = (option for option in request.repeated_options if option != "--allow-downgrade")
    command = " ".join(("nodeup rollout --allow-downgrade", *options))
    return add_restore_steps(plan, state=cluster.state_store, command=command, environment=cluster.environment)


def _leave_out_addons(plan: RolloutPlan, addons: tuple[str, ...]) -> RolloutPlan:
    reason = f"the control plane has not applied addon {format_names(addons)}"
    log.warning("%s", reason)
    return replace(plan, rollout=replace(plan.rollout, left_out=(*plan.rollout.left_out, reason)))


def _require_reviewed_drains(plan: RolloutPlan, digest: str, revision: str) -> None:
    if any(group.may_drain for group in plan.rollout.groups) and not digest.startswith(revision):
        subject = "the drains or dropped fields" if plan.findings else "the drains or reboots"
        raise build_revision_error(subject, revision)
