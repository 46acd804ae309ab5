"""Command-line options shared by the subcommands that build a plan, and their conversion to session options."""

from __future__ import annotations

import argparse
import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from agents.cli.options import parse_nonempty_path
from agents.host import strict_paths

if TYPE_CHECKING:
    from agents.host.protocol import Host
    from nodeup.commands.machine_conf import UnitOptions
    from nodeup.session.options import SessionOptions


#: Same as upstream's default. The path is relative to the working directory.
_DEFAULT_CONF = "node.yaml"
_DEFAULT_CACHE = "/var/cache/nodeup"


def add_plan_options(parser: argparse.ArgumentParser, *, with_root: bool = True) -> None:
    """Add the options needed to plan a node, which locate its configuration and select the target."""
    parser.add_argument(
        "--conf",
        default=_DEFAULT_CONF,
        metavar="FILE|URL",
        help=(
            "read the boot configuration from this file or URL (default: node.yaml, "
            "or else the one that nodeup's systemd unit uses)"
        ),
    )
    parser.add_argument(
        "--cache",
        default=_DEFAULT_CACHE,
        metavar="DIR",
        help=f"cache assets in this directory (default {_DEFAULT_CACHE})",
    )
    parser.add_argument(
        "--profile",
        choices=("native", "kops"),
        default="native",
        help=(
            "choose the agents to set up: native for the Python protokube and etcd-manager, "
            "or kops for exactly what upstream kops installs"
        ),
    )
    parser.add_argument(
        "--facts",
        type=Path,
        metavar="FILE",
        help="read the machine's cloud metadata and DNS results from this file instead of querying the network",
    )
    parser.add_argument(
        "--node-config",
        type=Path,
        metavar="FILE",
        help="on a worker, use this copy of the group's nodeupconfig.yaml instead of a request to kops-controller",
    )
    if with_root:
        add_root_option(parser)
    parser.add_argument(
        "--bundle",
        action="store_true",
        help="use the files installed by `nodeup bundle apply`, ignoring --conf and downloading nothing",
    )
    parser.add_argument(
        "--strict", action="store_true", help="fail before changing anything if there are warnings about settings"
    )
    parser.add_argument(
        "--with-assets",
        action="store_true",
        help="also install binaries when writing to a directory instead of the machine",
    )


def add_root_option(parser: argparse.ArgumentParser) -> None:
    """Add --root, whose value `open_root` converts to a host."""
    text = "operate on this directory instead of the machine"
    parser.add_argument("--root", type=parse_nonempty_path, metavar="DIR", help=text)


def add_unit_conf_option(parser: argparse.ArgumentParser) -> None:
    """Add --conf for a command that plans nothing."""
    text = "read the boot configuration from this file or URL (default: the one that nodeup's systemd unit uses)"
    parser.add_argument("--conf", metavar="FILE|URL", help=text)


def open_root(root: Path | None) -> Host:
    """Return the host that --root selects."""
    from agents.host.local import LocalHost
    from agents.host.rooted import RootedHost

    return LocalHost() if root is None else RootedHost(root)


def build_session_options(arguments: argparse.Namespace) -> SessionOptions:
    """Convert parsed arguments to session options.

    Machine properties are looked up over the network unless --facts provides them in a file.
    """
    from nodeup.planners.context import Profile
    from nodeup.session.options import SessionOptions

    call = _resolve_config_source(arguments)
    return SessionOptions(
        conf=call.conf,
        environment=_resolve_environment(arguments),
        cache=call.cache,
        profile=Profile(arguments.profile),
        root=getattr(arguments, "root", None),
        with_assets=arguments.with_assets,
        facts=arguments.facts,
        ask_network=arguments.facts is None,
        bundle=call.bundle,
        strict=arguments.strict,
        node_config=arguments.node_config,
    )


def build_unit_session_options() -> SessionOptions:
    """Return the session options with which nodeup's unit configures this machine on each boot."""
    from agents.host.local import LocalHost
    from nodeup.commands.machine_conf import read_unit_args

    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    add_plan_options(parser, with_root=False)
    return build_session_options(parser.parse_known_args(read_unit_args(LocalHost()))[0])


def _resolve_environment(arguments: argparse.Namespace) -> dict[str, str]:
    """Return this process's environment. If the real machine is being configured, add the variables of nodeup's unit.

    The unit's variables are only defaults. They make a manual run produce the same plan as the systemd unit.
    """
    from agents.host.local import LocalHost
    from nodeup.commands.machine_conf import read_unit_environment

    on_machine = getattr(arguments, "root", None) is None and not hasattr(arguments, "out")
    return read_unit_environment(LocalHost(), os.environ) if on_machine else dict(os.environ)


def _resolve_config_source(arguments: argparse.Namespace) -> UnitOptions:
    """Return the boot configuration, cache and bundle setting to use, which default to those of nodeup's unit.

    Options on the command line take precedence. If --conf is given, the unit's cache directory is ignored along with
    the unit's boot configuration.
    """
    from agents.host.local import LocalHost
    from nodeup.commands.machine_conf import UnitOptions, boot_config_exists, read_unit_options

    from_arguments = UnitOptions(conf=arguments.conf, bundle=arguments.bundle, cache=arguments.cache)
    has_root = getattr(arguments, "root", None) is not None
    if arguments.bundle or arguments.conf != _DEFAULT_CONF or has_root or strict_paths.exists(Path(_DEFAULT_CONF)):
        return from_arguments
    from_unit = read_unit_options(LocalHost())
    if not boot_config_exists(LocalHost(), from_unit.conf):
        return from_arguments
    return from_unit if from_arguments.cache == _DEFAULT_CACHE else replace(from_unit, cache=from_arguments.cache)
