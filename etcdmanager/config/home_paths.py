"""Expand `~` in a manager's settings, without changing the paths that a running member uses.

Releases up to 0.6.0 took `~` in a flag literally, and ignored most variables that had one. The manager and the commands
both get their paths from here, so that they agree.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from agents.host import strict_paths
from agents.user_input.home import expand_home, expand_path_variables
from etcdmanager.config.identity import LOCK_NAME
from etcdmanager.config.variables import variable_for_flag

_PATH_FLAGS = frozenset(
    {
        *("data-dir", "pki-dir", "backup-spool", "discovery-dir", "binaries"),
        *("backup-encryption-key-file", "etcd-log-file", "status-file", "volume-file", "peers-file"),
        *("backup-store", "backup-copy-store", "config-base", "config", "env-file"),
    }
)
Flags = Mapping[str, tuple[str, ...]]


def expand_flags(flags: Flags) -> dict[str, tuple[str, ...]]:
    """Return the flags with `~` resolved in those that hold paths."""
    return {name: tuple(map(_resolve_list, texts)) if name in _PATH_FLAGS else texts for name, texts in flags.items()}


def expand_variables(variables: Mapping[str, str], *, file_flags: Flags) -> dict[str, str]:
    """Return the variables with `~` expanded, except those that would then replace a path from the file."""
    shadowed = {variable_for_flag(name) for name in _PATH_FLAGS.intersection(file_flags)}
    return expand_path_variables(variables) | {name: variables[name] for name in shadowed & variables.keys()}


def describe_literal_paths(typed: Flags) -> Iterator[str]:
    """Yield a warning for each flag whose `~` is not expanded."""
    for name, texts in typed.items():
        if name not in _PATH_FLAGS or not (text := texts[-1]).startswith("~"):
            continue
        if literal := _find_literal_path(text):
            yield (
                f"{name}: using {literal} instead of {expand_home(text)}, because an earlier release did not expand ~ "
                "and used that path; write it in the configuration, or stop the manager and move it"
            )
        elif expand_home(text) == text:
            yield f"{name}: {text} is used as a relative path, because it names no user's home directory"


def resolve_path(text: str) -> str:
    """Return the literal path as an absolute one if it is in use, and otherwise the path with `~` expanded."""
    return _find_literal_path(text) or expand_home(text)


def _resolve_list(text: str) -> str:
    return ",".join(map(resolve_path, text.split(",")))


def _find_literal_path(text: str) -> str:
    if not text.startswith("~"):
        return ""
    # systemd starts a service in /, whereas the operator's commands run anywhere.
    return next((str(path) for path in (Path("/", text), Path(text).absolute()) if _is_in_use(path)), "")


def _is_in_use(path: Path) -> bool:
    """Return True for a file, or a directory with content. A manager that failed to start has left only its lock."""
    try:
        return strict_paths.is_file(path) or bool(set(os.listdir(path)) - {LOCK_NAME})  # noqa: PTH208
    except OSError:
        return False
