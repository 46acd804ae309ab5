"""Find this node's managers and recorders, and load their configuration.

A command may read the settings several times, but logs each warning about them only once.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.errors import AgentError, NotFoundError, SpecError, none_on_error
from agents.host.assignments import parse_environment_file
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from agents.stores.url import open_store
from agents.user_input.home import expand_path_variables
from etcdmanager.config.flag_table import FLAGS
from etcdmanager.config.flags import (
    FALLBACK_VARIABLES,
    TUNABLES,
    list_warnings,
    load_manager_config,
    parse_config_document,
)
from etcdmanager.config.former_names import keep_former_names
from etcdmanager.config.ignored_settings import check_recorder_file, check_variable_names
from etcdmanager.config.spec import KOPS_NAMES, ManagerConfig, with_secondary_store_overrides
from etcdmanager.config.variables import variable_for_flag
from etcdmanager.operations.target.selection import KEY_FILE_VARIABLE, STORE_VARIABLE, is_same_url
from etcdmanager.operations.target.target import Target

log = logging.getLogger(__name__)

#: Path of a manager's configuration file. nodeup writes one for each etcd cluster on a control-plane node.
CONFIG_PATH_TEMPLATE = "/etc/node-agents/etcd-manager-{etcd}.yaml"
#: An entry among the returned flags if the settings ask for encryption, but set no key file.
LACKS_KEY = "lacks-encryption-key"
_COMMAND_VARIABLES = (STORE_VARIABLE, KEY_FILE_VARIABLE, "ETCD_MANAGER_REQUIRE_ENCRYPTION")
_logged: set[tuple[str, str]] = set()
_lock = threading.Lock()


def load_node_config(etcd: str, *, path: str = "") -> ManagerConfig | None:
    """Load the configuration of this node's manager for `etcd`, from `path` or the file that nodeup wrote.

    Return None if `path` is empty and this is not a control-plane node.

    Raises:
        NotFoundError: If `path` is given and does not exist.
        SpecError: If the file is invalid.
        AccessError: If reading the file requires root.
    """
    config_path = path or manager_config_path(etcd)
    try:
        text = _read_settings_file(config_path)
    except NotFoundError:
        if path:
            raise
        return None
    config = load_manager_config(
        [f"--config={config_path}"],
        environment=dict(os.environ),
        read_text=lambda read: text if read == config_path else _read_settings_file(read),
    )
    return _keep_names_and_warn(config, config_path)


def require_node_config(etcd: str, *, path: str = "") -> ManagerConfig:
    """Load the configuration of this node's manager, or raise NotFoundError if this is not a control-plane node."""
    if (config := load_node_config(etcd, path=path)) is None:
        raise NotFoundError(
            f"no etcd-manager is configured for {etcd} on this machine",
            hint="run this command on a control-plane node, or pass --config FILE",
        )
    return config


def load_config_for_target(target: Target) -> ManagerConfig | None:
    """Return the configuration of this node's manager, or None if there is none or it belongs to another cluster."""
    config = load_node_config(target.etcd, path=target.config_path)
    return config if config is not None and is_config_for_target(config, target) else None


def is_config_for_target(config: ManagerConfig, target: Target) -> bool:
    """Return whether a manager's configuration uses the same backup store as the target."""
    return open_store(config.backup_store, environment=config.environment).url == target.store.url


def find_binary_directories(given: Sequence[str], etcd: str, *, config_path: str) -> tuple[str, ...]:
    """Return extra directories to search for etcd binaries: those `given`, the local manager's and the cache's."""
    from etcdmanager.programs.cache import ProgramCache

    config = value_or_none(try_observe(lambda: load_node_config(etcd, path=config_path)))
    return (*given, *(config.binaries if config is not None else ()), *ProgramCache(os.environ).etcd_directories)


def manager_config_path(etcd: str) -> str:
    """Return the path at which nodeup writes the configuration of this node's manager for `etcd`."""
    return CONFIG_PATH_TEMPLATE.format(etcd=etcd)


def list_local_etcd_clusters() -> tuple[str, ...]:
    """Return the etcd clusters that have a manager on this node, in kops' order. Worker nodes have none."""
    # Use os.path.exists, because a configuration that this user cannot see counts as missing.
    return tuple(name for name in KOPS_NAMES if os.path.exists(manager_config_path(name)))  # noqa: PTH110


def read_local_settings(etcd: str, path: str, *, needed: bool) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return the flags and variables of this node's manager, or empty mappings if its configuration is unreadable.

    If `needed` is true, an invalid configuration raises SpecError, and an explicit `path` must be readable.
    """
    is_required = needed and bool(path)
    path = path or manager_config_path(etcd)
    try:
        with translate_os_errors("read", path):
            content = read_user_file(Path(path))
    except AgentError:
        if is_required:
            raise
        return {}, {}
    try:
        flags, variables = parse_config_document(content, where=path, read_text=_read_settings_file)
    except SpecError as error:
        if needed:
            raise
        _log_once(path, [f"ignoring the manager's settings, including its key file: {error}"])
        return {}, {}
    if config := _check_manager_file(content, path):
        flags["cluster-name"] = (config.cluster_name,)
        flags[LACKS_KEY] = ("true",) if config.lacks_encryption_key else ()
    from_variables = {
        field.replace("_", "-"): variables[name] for name, field in FALLBACK_VARIABLES.items() if name in variables
    }
    return from_variables | {name: texts[-1] for name, texts in flags.items() if texts}, variables


def read_recorder_settings(etcd: str, *, root: Path = Path("/")) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Like `read_local_settings`, for the recorder that etcd-manager-record@.service runs on this node."""
    path = _recorder_file_path(etcd, root)
    try:
        variables = expand_path_variables(parse_environment_file(read_user_file(path)))
    except OSError:
        return {}, {}
    _log_once(str(path), check_local_recorder(etcd, root=root))
    names = ("backup-store", "backup-copy-store", "backup-encryption-key-file")
    return {name: variables.get(variable_for_flag(name), "") for name in names}, variables


def environment_for_store(
    url: str, local_flags: Mapping[str, str], local_variables: Mapping[str, str]
) -> Mapping[str, str]:
    """Return the variables that this node's manager uses to access a store, or none if it does not use that store."""
    if is_same_url(url, local_flags.get("backup-store", "")):
        return local_variables
    is_secondary = is_same_url(url, local_flags.get("backup-copy-store", ""))
    return with_secondary_store_overrides(local_variables) if is_secondary else {}


def check_local_recorder(etcd: str, *, root: Path = Path("/"), key_file: str = "") -> tuple[str, ...]:
    """Return the warnings about the file of this node's recorder, or none if there is no readable file."""
    path = _recorder_file_path(etcd, root)
    try:
        return check_recorder_file(read_user_file(path), where=str(path), key_file=key_file)
    except OSError:
        return ()


def log_misspelled_variables(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Log and return a warning for each variable that is a misspelling of one that commands read."""
    names = [name for name in environment if name.upper().startswith("ETCD")]
    known = (*TUNABLES, *(variable_for_flag(flag.name) for flag in FLAGS))
    warnings = check_variable_names(names, known, where="environment")
    messages = tuple(str(item) for item in warnings if any(name in item.advice for name in _COMMAND_VARIABLES))
    _log_once("", messages)
    return messages


def _read_settings_file(path: str) -> str:
    """Return the text of a manager's configuration file, or of a file that it refers to."""
    with translate_os_errors("read", path):
        return read_user_file(Path(path)).decode("utf-8-sig", errors="replace")


def _log_once(path: str, warnings: Iterable[str]) -> None:
    """Log each warning about a file, unless this process has already logged it."""
    with _lock:
        for warning in warnings:
            if (path, warning) not in _logged:
                _logged.add((path, warning))
                log.warning("%s", warning)


def _check_manager_file(content: bytes, path: str) -> ManagerConfig | None:
    """Log the warnings about a manager's file. Return the manager's configuration, or None if it could not start."""
    try:
        config = load_manager_config([f"--config={path}"], environment={}, read_text=_read_settings_file)
    except AgentError:
        parse_config_document(content, where=path, warn=lambda warning: _log_once(path, [warning]))
        return None
    return _keep_names_and_warn(config, path)


def _keep_names_and_warn(config: ManagerConfig, path: str) -> ManagerConfig:
    # If the data directory is unavailable, the commands that need it report that.
    config = none_on_error(AgentError, lambda: keep_former_names(config, LocalHost())) or config
    _log_once(path, list_warnings(config))
    return config


def _recorder_file_path(etcd: str, root: Path) -> Path:
    return root / f"etc/node-agents/record-{etcd}.env"
