"""Read the boot configuration path, bundle setting and environment that nodeup's unit runs with.

An operator in a shell usually has neither the `--conf` value nor the state store credentials at hand, and protokube
calls nodeup without them. nodeup's unit has both.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from agents.errors import AgentError, none_on_error
from agents.host.assignments import parse_environment_file
from agents.host.protocol import Host
from agents.user_input.home import expand_path_variables
from nodeup.assets.cache import CACHE_DIRECTORY
from nodeup.commands.legacy import translate_upstream_args
from nodeup.install import ENVIRONMENT_FILE, UNIT, merge_unit_environment
from nodeup.paths import TOOLBOX_BOOT_CONFIG

#: The path at which kops' user data writes the boot configuration.
DEFAULT_BOOT_CONFIG = "/opt/kops/conf/kube_env.yaml"
#: The directories in which distributions keep unit files (see `Distribution.unit_directory`).
_UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system")
#: The unit's environment files, in the order that it reads them. A later file overrides an earlier one.
_ENVIRONMENT_FILES = (ENVIRONMENT_FILE, "/etc/environment")


@dataclass(frozen=True, slots=True, kw_only=True)
class UnitOptions:
    """The options that nodeup runs with on each boot."""

    #: Location of the boot configuration, as a host path or a URL.
    conf: str
    bundle: bool
    cache: str = CACHE_DIRECTORY


def read_unit_options(host: Host) -> UnitOptions:
    """Return the options that nodeup's systemd unit runs with.

    If the unit does not exist and the only boot configuration is in an installed bundle, return options that use the
    bundle.
    """
    from nodeup.bundle.installed import BUNDLE_DIRECTORY
    from nodeup.bundle.manifest import BOOT_CONFIG

    args = read_unit_args(host)
    bundled = f"{BUNDLE_DIRECTORY}/{BOOT_CONFIG}"
    cache = _get_option_value(args, "--cache") or CACHE_DIRECTORY
    installed = next(
        (conf for conf in (DEFAULT_BOOT_CONFIG, TOOLBOX_BOOT_CONFIG) if boot_config_exists(host, conf)), ""
    )
    if "--bundle" in args or (not args and not installed and boot_config_exists(host, bundled)):
        return UnitOptions(conf=bundled, bundle=True, cache=cache)
    conf = _get_option_value(args, "--conf") or installed or DEFAULT_BOOT_CONFIG
    return UnitOptions(conf=conf, bundle=False, cache=cache)


def boot_config_exists(host: Host, conf: str) -> bool:
    """Return whether the boot configuration file exists and is visible to this user. A URL is assumed to exist."""
    return "://" in conf or none_on_error(AgentError, lambda: host.stat(conf)) is not None


def read_unit_environment(host: Host, own: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables of nodeup's systemd unit, merged with the caller's variables.

    The caller's variables (`own`) take precedence. Unreadable environment files are skipped.
    """
    variables: dict[str, str] = {}
    for path in _ENVIRONMENT_FILES:
        variables |= parse_environment_file(none_on_error(AgentError, partial(host.read, path)) or b"")
    return merge_unit_environment(own, expand_path_variables(variables))


def read_unit_args(host: Host) -> list[str]:
    """Return the unit's arguments in subcommand syntax, or [] if there is no readable unit."""
    for directory in _UNIT_DIRECTORIES:
        try:
            lines = host.read(f"{directory}/{UNIT}").decode(errors="replace").splitlines()
            command = next((line.partition("=")[2] for line in lines if line.startswith("ExecStart=")), "")
            return translate_upstream_args(shlex.split(command.replace("%%", "%").replace("$$", "$"))[1:])
        except AgentError, ValueError:
            continue
    return []


def _get_option_value(args: list[str], option: str) -> str:
    return next((arg.partition("=")[2] for arg in args if arg.startswith(f"{option}=")), "")
