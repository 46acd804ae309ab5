"""`nodeup rollout` without a subcommand, which shows the plan of a rollout and starts it after a confirmation."""

from __future__ import annotations

import argparse
import logging
import os
import re
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from agents.cli.confirm import (
    CommandPlan,
    ConfirmationMode,
    get_confirmation_mode,
    prompt_for_confirmation,
    show_plan_or_confirm,
)
from agents.cli.kops_defaults import announce_context_cluster, default_state_store
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.clock import Clock, SystemClock
from agents.codec.encode import encode
from agents.errors import AgentError, BusyError, RefusedError, SpecError, none_on_error
from agents.exit_codes import ExitCode
from agents.host.local import LocalHost
from agents.kube.api import KubeApi
from agents.kube.options import get_context_cluster, open_cluster_api
from agents.pki.signatures import PublicKey, read_public_key
from agents.service.signals import interrupt_on_termination
from agents.values.durations import parse_human_duration
from agents.values.names import format_names
from nodeup.cluster.removal.identity import require_named_cluster
from nodeup.cluster.rollout.client._balancers import add_balancers
from nodeup.cluster.rollout.client._fresh_machines import inspect_launches
from nodeup.cluster.rollout.client._installed_agents import describe_stale_parts
from nodeup.cluster.rollout.client.agents_release import resolve_agents_release
from nodeup.cluster.rollout.client.downgrade import add_restore_steps, rehearse_downgrade
from nodeup.cluster.rollout.client.groups import compute_plan_digest
from nodeup.cluster.rollout.client.pending_addons import wait_for_addons
from nodeup.cluster.rollout.client.plan import compute_disruption_digest, find_refusal, format_rollout_id
from nodeup.cluster.rollout.client.plan_model import RolloutPlan
from nodeup.cluster.rollout.client.plan_text import format_plan
from nodeup.cluster.rollout.client.record import can_be_replaced, start_rollout
from nodeup.cluster.rollout.client.selection import find_cohorts, resolve_cluster_name
from nodeup.cluster.rollout.client.survey import DEFAULT_PREVIEW_TIMEOUT, Survey, label_nodes, make_plan, survey_cluster
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.objects.record import DEFAULT_DRAIN_TIMEOUT, DEFAULT_SOAK_TIME, Rollout
from nodeup.cluster.rollout.objects.store import read_rollout
from nodeup.cluster.rollout.objects.task import DEFAULT_HEALTH_TIMEOUT
from nodeup.cluster.rollout.objects.window import Window, parse_window
from nodeup.cluster.rotation.scope import restrict_to_keys
from nodeup.commands.machine_conf import read_unit_environment, read_unit_options
from nodeup.commands.rollout_control import follow_to_end, get_named_cluster, print_status, verify_cluster_name
from nodeup.load import load_boot_config

log = logging.getLogger(__name__)

#: The ConfigBase of a machine that `kops toolbox enroll` set up. It is a copy that kops never updates.
_ENROLLED_CONFIG_BASE = "file:///etc/kubernetes/kops/config"
#: The options that decide what a rollout does. The command that confirms a plan repeats them.
_REPEATED_OPTIONS = (
    "--allow-downgrade",
    "--instance-group",
    "--reboot",
    "--reboot-if-needed",
    "--window",
    "--agents",
    "--public-key",
    "--soak",
    "--ignore-budget",
    "--health-timeout",
    "--drain-timeout",
    "--skip-rehearsal",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Proposal:
    """A plan together with what it was made from."""

    plan: RolloutPlan
    #: The cluster's directory in the state store.
    source: str
    survey: Survey
    digest: str


def plan_and_start(arguments: argparse.Namespace) -> ExitCode:
    """Show the plan or start the rollout. If another rollout is unfinished, show its status instead."""
    clock = SystemClock()
    key = _read_release_key(arguments.public_key, arguments.agents)
    window = parse_window(arguments.window, clock.now()) if arguments.window else None
    with open_cluster_api(arguments) as api:
        previous = read_rollout(api)
        if previous is not None and not can_be_replaced(previous.rollout, is_unattended=arguments.reboot_if_needed):
            verify_cluster_name(get_named_cluster(arguments), previous.rollout)
            return _show_unfinished(arguments, api, clock, previous.rollout)
        last = None if previous is None else previous.rollout
        proposal = _make_proposal(arguments, api, clock, last, key=key, window=window)
        rollout = proposal.plan.rollout
        stopped = last if last and not last.phase.is_final else None
        code = _confirm(arguments, proposal, stopped=stopped)
        if code is None:
            label_nodes(api, proposal.survey, rollout)
            started = start_rollout(api, clock, rollout, proposal.survey.groups, replaces=previous)
            code = follow_to_end(arguments, api, clock, started)
    # A downgrade can stop after its last node, because objects are unreadable. A retry then finds nothing to update.
    is_incomplete = rollout.left_out or (stopped and stopped.downgrade and not rollout.groups)
    return ExitCode.FINDING if code is ExitCode.OK and is_incomplete else code


def _read_release_key(path: str | None, agents_url: str | None) -> PublicKey | None:
    if path is not None and not agents_url:
        raise SpecError("--public-key verifies a release of the agents, so it needs --agents URL", code="usage")
    return None if path is None else read_public_key(path)


def _show_unfinished(arguments: argparse.Namespace, api: KubeApi, clock: Clock, rollout: Rollout) -> ExitCode:
    print_status(arguments, api, clock, rollout)
    if arguments.yes and not arguments.plan:
        raise BusyError(
            f"cannot start a rollout: rollout {rollout.id} is not finished",
            code="rollout-in-progress",
            hint="follow it with nodeup rollout status --watch, or end it with nodeup rollout abort",
        )
    return ExitCode.FINDING


def _make_proposal(
    arguments: argparse.Namespace,
    api: KubeApi,
    clock: Clock,
    previous: Rollout | None,
    *,
    key: PublicKey | None,
    window: Window | None,
) -> _Proposal:
    named = get_named_cluster(arguments)
    nodes = list_nodes(api)
    cluster = resolve_cluster_name(named, nodes)
    if not named and not get_common_options(arguments).json:
        announce_context_cluster(cluster)
    # Reject --yes without --cluster before any node is asked.
    get_confirmation_mode(arguments, cluster)
    environment = read_unit_environment(LocalHost(), os.environ)
    source = locate_cluster(arguments.state, cluster, environment)
    if all(node.applied is None for node in nodes):
        context, state = get_context_cluster(arguments), source.rpartition("/")[0]
        require_named_cluster(api, cluster, context_cluster=context, state=state, environment=environment)
    pending_addons = () if arguments.reboot_if_needed else wait_for_addons(api, clock, source, environment)
    survey = survey_cluster(
        api,
        list_nodes(api),
        source=source,
        cluster=cluster,
        requested=arguments.instance_group,
        environment=environment,
    )
    agents = resolve_agents_release(arguments.agents, environment, key=key) if arguments.agents else None
    digest = compute_plan_digest(survey.groups.values(), agents)
    if arguments.revision and not arguments.revision.startswith(digest):
        raise _build_revision_error("the state store, the agents' release or the selected groups", arguments.revision)
    draft = Rollout(
        id=format_rollout_id(clock.now(), "plan"),
        cluster=cluster,
        started=clock.now(),
        groups=tuple(group.target for group in survey.groups.values()),
        agents=agents,
        reboot=arguments.reboot or arguments.reboot_if_needed,
        reboot_if_needed=arguments.reboot_if_needed,
        window=window,
        health_timeout=_parse_timeout(arguments.health_timeout, "--health-timeout", DEFAULT_HEALTH_TIMEOUT),
        drain_timeout=_parse_timeout(arguments.drain_timeout, "--drain-timeout", DEFAULT_DRAIN_TIMEOUT),
        needs_rehearsal=not arguments.skip_rehearsal,
        machines=() if previous is None else previous.machines,
        last_upgrade=None if previous is None else previous.last_upgrade,
        soak_time=parse_human_duration(arguments.soak, where="--soak") if arguments.soak else DEFAULT_SOAK_TIME,
        ignored_budgets=_parse_budget_names(arguments.ignore_budget),
        selected_groups=tuple(arguments.instance_group),
        # Only `nodeup rotate` sets this.
        keys_only="rotated_keys" in arguments,
    )
    timeout = _parse_timeout(arguments.preview_timeout, "--preview-timeout", DEFAULT_PREVIEW_TIMEOUT)
    if agents is not None:
        survey = _confirm_unsealed_groups(arguments, draft, survey)
        specs = {name: group.spec for name, group in survey.groups.items()}
        survey = replace(survey, warnings=(*survey.warnings, *describe_stale_parts(specs, agents)))
    survey = replace(survey, launches=inspect_launches(api, draft, survey.groups, survey.selected, environment))
    # Treat SIGTERM and a closed terminal like Ctrl-C, so that the previews are withdrawn.
    with interrupt_on_termination():
        plan = make_plan(api, clock, draft, survey, timeout=timeout, previous=previous)
        plan = rehearse_downgrade(api, clock, replace(plan, allows_downgrade=arguments.allow_downgrade), survey)
    plan = add_balancers(api, plan, survey.groups, survey.nodes, environment)
    repeated = (option for option in repeat_options(arguments, _REPEATED_OPTIONS) if option != "--allow-downgrade")
    command = " ".join(("nodeup rollout --allow-downgrade", *repeated))
    plan = add_restore_steps(plan, state=source.rpartition("/")[0], command=command, environment=environment)
    if draft.keys_only:
        plan = restrict_to_keys(plan, arguments.rotated_keys)
    elif pending_addons:
        line = f"the control plane has not applied addon {format_names(pending_addons)}"
        log.warning("%s", line)
        plan = replace(plan, rollout=replace(plan.rollout, left_out=(*plan.rollout.left_out, line)))
    # Drains also depend on the cluster's pods and addons. The revision from an earlier release lacks this part.
    digest += compute_disruption_digest(plan)
    if any(group.may_drain for group in plan.rollout.groups) and not digest.startswith(arguments.revision or ""):
        raise _build_revision_error(
            "the drains or dropped fields" if plan.findings else "the drains or reboots", arguments.revision
        )
    return _Proposal(plan=plan, source=source, survey=survey, digest=digest)


def _build_revision_error(subject: str, revision: str) -> RefusedError:
    return RefusedError(
        f"{subject} have changed since the plan with revision {revision}; nothing was changed",
        code="rollout-revision",
        hint="run the command without --yes and --revision, and review the new plan",
    )


def _confirm_unsealed_groups(arguments: argparse.Namespace, draft: Rollout, survey: Survey) -> Survey:
    """Warn about the groups that old agents need unencrypted, and allow that unless the command only plans."""
    updated = {node.name for cohort in find_cohorts(draft, survey.selected) for node in cohort.nodes}
    readers = (node for node in survey.nodes if node.is_control_plane or node.name in updated)
    old = [node for node in readers if node.applied and not node.sealing_key]
    names = [name for name in survey.groups if any(node.is_control_plane or node.group == name for node in old)]
    if not names:
        return survey
    if draft.window and any(node.is_control_plane for node in old):
        raise RefusedError(
            "cannot start the rollout: the control plane's agents are too old to honor --window",
            code="rollout-old-agents",
            hint="first upgrade the control plane's agents with --agents URL and --instance-group, without a window",
        )
    warning = (
        f"the agents on {format_names([node.name for node in old])} report no sealing key, like 0.4.0 and earlier: "
        f"confirming writes the secrets of {format_names(names)} to etcd unencrypted, and backups keep them; "
        "add no new secret now, and rotate the current ones after the upgrade"
    )
    mode = get_confirmation_mode(arguments, draft.cluster)
    if mode is ConfirmationMode.PLAN:
        return replace(survey, warnings=(*survey.warnings, warning))
    sys.stderr.write(f"warning: {warning}\n")
    if mode is ConfirmationMode.ASK:
        # The previews already carry the secrets, so the confirmation of the plan would come too late.
        prompt_for_confirmation(draft.cluster)
    return replace(
        survey, groups={name: replace(group, may_be_unsealed=name in names) for name, group in survey.groups.items()}
    )


def _confirm(arguments: argparse.Namespace, proposal: _Proposal, *, stopped: Rollout | None) -> ExitCode | None:
    """Show the plan, and return an exit code unless the operator approves it."""
    plan, refusal = proposal.plan, find_refusal(proposal.plan)
    is_partial = proposal.survey.selected != proposal.survey.nodes
    text = format_plan(plan, source=proposal.source, stopped=stopped, is_partial=is_partial)
    document = {"cluster": plan.rollout.cluster, "revision": proposal.digest, **encode(plan)}
    command = CommandPlan(
        kind="RolloutPlan",
        document=document | {"refused": None if refusal is None else str(refusal)},
        text=f"{text}\n",
        refused=refusal,
        is_empty=not plan.rollout.groups,
        confirm_options=("--revision", proposal.digest, *repeat_options(arguments, _REPEATED_OPTIONS)),
    )
    if refusal is not None:
        # The error alone would not show the details that the operator needs.
        get_confirmation_mode(arguments, plan.rollout.cluster)  # A wrong --cluster is reported first.
        print_result(
            get_common_options(arguments), command.kind, command.document, f"{text}\n\nNothing has been changed."
        )
        sys.stdout.flush()
        raise refusal
    code = show_plan_or_confirm(arguments, plan.rollout.cluster, command)
    if code is None and arguments.yes and not get_common_options(arguments).json:
        sys.stdout.write(f"{text}\n\n")
    return code


def repeat_options(arguments: argparse.Namespace, options: Sequence[str]) -> Iterator[str]:
    """Yield those of the options that were given, as the operator would type them."""
    for option in options:
        given = getattr(arguments, option.removeprefix("--").replace("-", "_"))
        for value in filter(None, dict.fromkeys(given) if isinstance(given, list) else [given]):
            yield option if value is True else f"{option} {shlex.quote(value)}"


def locate_cluster(option: str, cluster: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the cluster's directory in the state store. A node's own store precedes ~/.kops.yaml."""
    if state := (option or environment.get("KOPS_STATE_STORE", "")).strip():
        return f"{state.rstrip('/')}/{cluster}"
    boot = none_on_error(AgentError, lambda: load_boot_config(read_unit_options(LocalHost()).conf, environment))
    if boot and boot.cluster_name == cluster and boot.config_base.rstrip("/") not in {"", _ENROLLED_CONFIG_BASE}:
        return boot.config_base.rstrip("/")
    if state := default_state_store(environment):
        return f"{state}/{cluster}"
    raise SpecError(
        "cannot find the state store",
        code="usage",
        hint="use --state URL or KOPS_STATE_STORE, or set kops_state_store in ~/.kops.yaml, as with kops",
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
