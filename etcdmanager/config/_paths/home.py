"""Expand `~` in a manager's settings, without leaving behind what releases up to 0.6.0 stored in a directory `~`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents._user_input.home import expand_home_in_list, expand_path_variables
from agents.errors import AgentError, none_on_error
from agents.host.protocol import Host
from etcdmanager.config.variables import variable_for_flag

#: The flags whose earlier, literal path may hold something that the manager still needs.
KEPT_PATH_FLAGS = ("pki-dir", "backup-spool", "discovery-dir", "backup-encryption-key-file")
_PATH_FLAGS = frozenset(
    {
        *KEPT_PATH_FLAGS,
        *("data-dir", "binaries", "etcd-log-file", "status-file", "volume-file", "peers-file"),
        *("backup-store", "backup-copy-store", "config-base", "config", "env-file"),
    }
)
#: Releases up to 0.6.0 ignored a variable with `~` and used the flag. If the variable took over now, the manager would
#: start without its data.
_LOCATION_FLAGS = ("data-dir", "volume-file", "backup-store")


def expand_flags(flags: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Return the flags with `~` expanded in those that hold paths."""
    return {
        name: tuple(map(expand_home_in_list, texts)) if name in _PATH_FLAGS else texts for name, texts in flags.items()
    }


def expand_variables(variables: Mapping[str, str], *, file_flags: Mapping[str, object]) -> dict[str, str]:
    """Return the variables with `~` expanded. One that would move the member's data stays invalid, and is reported."""
    typed = {variable_for_flag(name) for name in _LOCATION_FLAGS if name in file_flags}
    return expand_path_variables(variables) | {name: variables[name] for name in typed & variables.keys()}


def find_unknown_users(flags: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    """Yield a warning for each expanded flag that still starts with `~`."""
    for name, texts in flags.items():
        if name in _PATH_FLAGS and texts[-1].startswith("~"):
            yield f"{name}: {texts[-1]} is used as a relative path, because it names no user's home directory"


def find_literal_path(host: Host, *, literal: str, expanded: str) -> str:
    """Return the existing path that an earlier release used for a value with `~`, or "" if only `expanded` matters."""
    if not literal.startswith("~") or _exists(host, expanded):
        return ""
    # systemd starts a service in /, whereas the operator's commands run anywhere.
    return next((path for path in (literal, f"/{literal}") if _exists(host, path)), "")


def describe_literal_path(flag: str, *, literal: str, expanded: str) -> str:
    """Return the warning for a path that is still used literally."""
    shown = literal if literal.startswith("/") else f"./{literal}"
    return (
        f"{flag}: using {shown} instead of {expanded}, because an earlier release did not expand ~ and used that path; "
        "write its absolute path in the configuration, or stop the manager and move it"
    )


def _exists(host: Host, path: str) -> bool:
    return none_on_error(AgentError, lambda: host.stat(path)) is not None
