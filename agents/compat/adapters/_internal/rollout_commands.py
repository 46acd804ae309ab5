"""The released helpers of `nodeup rollout`, which took parsed arguments instead of a request."""

from __future__ import annotations

import argparse

from agents.cli.options import get_common_options
from agents.clock import Clock
from agents.exit_codes import ExitCode
from agents.kube.api import KubeApi
from nodeup.cluster.rollout.objects.record import Rollout
from nodeup.cluster.rollout.objects.store import StoredRollout
from nodeup.commands._internal.cluster_options import parse_cluster_selection
from nodeup.commands._rollout.control import control
from nodeup.commands._rollout.monitor import RolloutMonitor
from nodeup.commands._rollout.request import parse_control_request


def control_rollout(arguments: argparse.Namespace) -> ExitCode:
    """Run status, pause, resume or abort. Raise NotFoundError if the cluster never had a rollout."""
    return control(parse_control_request(arguments))


def get_named_cluster(arguments: argparse.Namespace) -> str:
    """Return the cluster that the user named, or "". Raise RefusedError if --name and --cluster differ."""
    return parse_cluster_selection(arguments).get_named_cluster()


def follow_to_end(arguments: argparse.Namespace, api: KubeApi, clock: Clock, stored: StoredRollout) -> ExitCode:
    """Follow a rollout that was just started or resumed, unless --detach is given."""
    monitor = RolloutMonitor(parse_cluster_selection(arguments), get_common_options(arguments), api, clock)
    return monitor.await_end(stored, detach=arguments.detach)


def print_status(arguments: argparse.Namespace, api: KubeApi, clock: Clock, rollout: Rollout) -> None:
    """Print the status of a rollout."""
    RolloutMonitor(parse_cluster_selection(arguments), get_common_options(arguments), api, clock).print_status(rollout)
