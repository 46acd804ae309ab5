"""The `nodeup rollout` subcommands, which upgrade and reconfigure a running cluster in place."""

from __future__ import annotations

import argparse
import os

from agents.cli.core import add_common_options
from agents.errors import AccessError
from agents.exit_codes import ExitCode


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options of the plan, and the subcommands."""
    subparsers = parser.add_subparsers(metavar="[COMMAND]", dest="what")
    coordinate = _add_subcommand(subparsers, "coordinate", "drive the current rollout; started by protokube")
    coordinate.add_argument(
        "--node-name", default="", metavar="NAME", help="the name of this machine's Node (default: the host name)"
    )
    coordinate.set_defaults(endless=True)
    _add_subcommand(subparsers, "execute", "perform this node's task of a rollout; started by protokube")


def run(arguments: argparse.Namespace) -> ExitCode:
    """Run the selected rollout subcommand."""
    match arguments.what:
        case "coordinate":
            return _coordinate(arguments)
        case _:
            return _execute()


def _add_subcommand(
    subparsers: argparse._SubParsersAction[argparse.ArgumentParser], name: str, text: str
) -> argparse.ArgumentParser:
    # SUPPRESS keeps the values of options that were given before the subcommand.
    parser = subparsers.add_parser(name, help=text, description=text, argument_default=argparse.SUPPRESS)
    add_common_options(parser)
    return parser


def _coordinate(arguments: argparse.Namespace) -> ExitCode:
    import socket

    from agents.clock import SystemClock
    from agents.host.local import LocalHost
    from agents.kube.access import read_kubeconfig_access
    from agents.kube.api import KubeApi
    from agents.kube.options import NODE_ADMIN_KUBECONFIG
    from agents.service.signals import stop_on_signals
    from nodeup.rollout.coordinator.loop import run_coordinator

    stopping = stop_on_signals()
    with KubeApi(read_kubeconfig_access(LocalHost(), NODE_ADMIN_KUBECONFIG)) as api:
        run_coordinator(api, SystemClock(), node_name=arguments.node_name or socket.gethostname(), stopping=stopping)
    return ExitCode.OK


def _execute() -> ExitCode:
    """Perform the task. SIGTERM ends the process at once, because the next run continues from the task's journal."""
    from nodeup.commands.options import build_unit_session_options

    if os.geteuid() != 0:
        raise AccessError("nodeup rollout execute changes the machine and needs root")
    from nodeup.rollout.node.execute import execute_pending_task

    execute_pending_task(build_unit_session_options())
    return ExitCode.OK
