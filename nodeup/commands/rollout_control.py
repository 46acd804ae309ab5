"""The `nodeup rollout` subcommands status, pause, resume and abort, and the output of a rollout that is followed."""

from __future__ import annotations

import argparse
import logging
import os
import sys
from collections.abc import Sequence

from agents.cli.kops_defaults import announce_context_cluster
from agents.cli.options import get_common_options
from agents.cli.output import ignore_closed_pipe, print_result
from agents.cli.suggested_commands import complete_commands
from agents.clock import Clock, SystemClock
from agents.errors import AgentError, RefusedError
from agents.exit_codes import ExitCode
from agents.kube.api import KubeApi
from agents.kube.options import open_cluster_api
from nodeup.cluster.rollout.client.follow import Follower, has_coordinator
from nodeup.cluster.rollout.client.record import require_rollout, update_rollout
from nodeup.cluster.rollout.client.status import build_status_document, describe_failure, format_status
from nodeup.cluster.rollout.client.text import join_lines
from nodeup.cluster.rollout.coordinator import transitions
from nodeup.cluster.rollout.coordinator.cleanup import force_abort
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.coordinator.progress import GroupProgress, summarize_groups
from nodeup.cluster.rollout.objects.record import Rollout, RolloutPhase
from nodeup.cluster.rollout.objects.store import StoredRollout

log = logging.getLogger(__name__)


def control_rollout(arguments: argparse.Namespace) -> ExitCode:
    """Run status, pause, resume or abort. Raise NotFoundError if the cluster never had a rollout."""
    clock, expected = SystemClock(), get_named_cluster(arguments)
    with open_cluster_api(arguments) as api:
        stored = require_rollout(api)
        verify_cluster_name(expected, stored.rollout)
        if not expected and not get_common_options(arguments).json:
            announce_context_cluster(stored.rollout.cluster)
        match arguments.what:
            case "status":
                return _show_status(arguments, api, clock, stored)
            case "pause":
                print_status(arguments, api, clock, update_rollout(api, clock, transitions.pause).rollout)
            case "resume":
                resume = transitions.force_resume if getattr(arguments, "force", False) else transitions.resume
                return follow_to_end(arguments, api, clock, update_rollout(api, clock, resume))
            case _ if arguments.force:
                print_status(arguments, api, clock, force_abort(api, clock))
            case _ if arguments.detach:
                print_status(arguments, api, clock, update_rollout(api, clock, transitions.abort).rollout)
            case _:
                _follow(arguments, clock, update_rollout(api, clock, transitions.abort))
    return ExitCode.OK


def get_named_cluster(arguments: argparse.Namespace) -> str:
    """Return the cluster that the user named, or "". Raise RefusedError if --name and --cluster differ."""
    name, confirmed = getattr(arguments, "name", "").strip(), arguments.cluster or ""
    if name and confirmed and name != confirmed:
        raise RefusedError(
            f"--name {name} and --cluster {confirmed} are different clusters; nothing was changed", code="cluster-name"
        )
    return name or confirmed or os.environ.get("KOPS_CLUSTER_NAME", "").strip()


def follow_to_end(arguments: argparse.Namespace, api: KubeApi, clock: Clock, stored: StoredRollout) -> ExitCode:
    """Follow a rollout that was just started or resumed, unless --detach is given.

    Raises:
        AgentError: If the rollout stops because of a failure.
    """
    if arguments.detach:
        print_status(arguments, api, clock, stored.rollout)
        return ExitCode.FINDING if stored.rollout.left_out else ExitCode.OK
    rollout = _follow(arguments, clock, stored)
    if rollout.phase is RolloutPhase.STOPPED and rollout.failure is not None:
        raise AgentError(
            join_lines([f"rollout {rollout.id} stopped: {describe_failure(rollout.failure)}"]),
            code="rollout-stopped",
            hint="fix the spec and run nodeup rollout again, or retry with nodeup rollout resume",
        )
    return _choose_exit_code(rollout)


def print_status(arguments: argparse.Namespace, api: KubeApi, clock: Clock, rollout: Rollout) -> None:
    """Print the status of a rollout."""
    groups = summarize_groups(rollout, list_nodes(api))
    _print_status(arguments, clock, rollout, groups, is_coordinated=has_coordinator(api, clock, rollout))


def _show_status(arguments: argparse.Namespace, api: KubeApi, clock: Clock, stored: StoredRollout) -> ExitCode:
    if arguments.watch:
        return _choose_exit_code(_follow(arguments, clock, stored))
    print_status(arguments, api, clock, stored.rollout)
    return _choose_exit_code(stored.rollout)


def _choose_exit_code(rollout: Rollout) -> ExitCode:
    return ExitCode.OK if rollout.phase is RolloutPhase.COMPLETE and not rollout.left_out else ExitCode.FINDING


def verify_cluster_name(expected: str, rollout: Rollout) -> None:
    """Raise RefusedError if the user named a cluster, and the rollout belongs to another one."""
    if expected and expected != rollout.cluster:
        raise RefusedError(
            f"the kubeconfig points to cluster {rollout.cluster!r}, not to {expected!r}; nothing was changed",
            code="cluster-name",
            hint="check --name, --cluster or KOPS_CLUSTER_NAME, and select the cluster with --kubeconfig or --context",
        )


def _follow(arguments: argparse.Namespace, clock: Clock, stored: StoredRollout) -> Rollout:
    """Print progress lines and then the last status. With --json, the lines go to stderr."""
    stream = sys.stderr if get_common_options(arguments).json else sys.stdout

    def report(line: str) -> None:
        with ignore_closed_pipe():
            stream.write(f"{clock.now().astimezone():%H:%M:%S}  {join_lines([line])}\n")
            stream.flush()

    try:
        rollout, groups = Follower(open_cluster_api(arguments).clone, clock, stored, report).run()
    except KeyboardInterrupt:
        commands = "To follow it:  nodeup rollout status --watch\nTo pause it:   nodeup rollout pause\n"
        sys.stderr.write(f"\nThe rollout continues without this command.\n{complete_commands(commands)}")
        raise
    with ignore_closed_pipe():
        stream.write("\n")
    _print_status(arguments, clock, rollout, groups, is_coordinated=False)
    return rollout


def _print_status(
    arguments: argparse.Namespace,
    clock: Clock,
    rollout: Rollout,
    groups: Sequence[GroupProgress],
    *,
    is_coordinated: bool,
) -> None:
    print_result(
        get_common_options(arguments),
        "RolloutStatus",
        build_status_document(rollout, groups, has_coordinator=is_coordinated),
        format_status(rollout, groups, clock.now(), has_coordinator=is_coordinated),
    )
