"""Apply `key-file` and `env-file` from a manager's file.

Releases up to 0.6.0 ignored both keys, so a working file may name anything there. They therefore only add settings that
the file lacks, and they are ignored with a warning if they cannot be used.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from agents.codec._settings.reader import SettingWarning
from agents.errors import AgentError
from etcdmanager.config._internal.home_paths import resolve_path
from etcdmanager.config._internal.manager_file import FileSettings, ManagerFile
from etcdmanager.config.variables import variable_for_flag

_KEY_FLAG = "backup-encryption-key-file"


def include_key_file(file: ManagerFile, read_text: Callable[[str], str], *, where: str) -> ManagerFile:
    """Return the file with `key-file` under its full name."""
    if not (typed := file.typed.flags.get("key-file", ("",))[-1]):
        return file
    if (other := file.typed.flags.get(_KEY_FLAG, ("",))[-1]) and other != typed:
        return ignore_key(file, "key-file", f"flags.{_KEY_FLAG} is the same setting", where=where)
    try:
        if "://" not in typed:
            read_text(resolve_path(typed))
    except AgentError as error:
        return ignore_key(file, "key-file", f"the encryption key is unavailable: {error}", where=where)
    return replace(file, typed=replace(file.typed, flags={**file.typed.flags, _KEY_FLAG: (typed,)}))


def find_env_file(file: ManagerFile) -> str:
    """Return the path of the env-file that the file names, or ""."""
    return resolve_path(file.typed.flags.get("env-file", ("",))[-1])


def include_variables(file: ManagerFile, variables: Mapping[str, str], *, where: str) -> ManagerFile:
    """Return the file with those variables of its env-file that it does not set itself."""
    own = {*file.typed.variables, *map(variable_for_flag, file.typed.flags)}
    added = {name: value for name, value in variables.items() if name not in own}
    warnings = (
        SettingWarning(where=where, message=f"ignoring {name} in flags.env-file, because this file sets it too")
        for name in sorted(own.intersection(variables))
    )

    def add(settings: FileSettings) -> FileSettings:
        return replace(settings, variables={**added, **settings.variables})

    return replace(file, typed=add(file.typed), former=add(file.former), warnings=(*file.warnings, *warnings))


def ignore_key(file: ManagerFile, key: str, reason: object, *, where: str) -> ManagerFile:
    """Return the file with a warning that one of its flags has no effect."""
    warning = SettingWarning(where=where, message=f"ignoring flags.{key}: {reason}")
    return replace(file, warnings=(*file.warnings, warning))
