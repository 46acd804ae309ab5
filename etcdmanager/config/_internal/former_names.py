"""Keep the names of a member that started under a release that let YAML change them.

Releases up to 0.5.0 read `id: 01` as "1" and `cluster-name: no` as "false". The other members know the member by those
names, so it must keep them. A manager that uses such a name as it was typed records the name in its data directory.
A directory that has been used and has no such record therefore belongs to a member with the former name.

Releases up to 0.6.0 did not expand `~`, so a member may have its data in a directory of that name. It stays there.
"""

from __future__ import annotations

from dataclasses import replace

from agents.codec.documents import dump_json, try_parse_json_object
from agents.host.protocol import Host
from agents.host.reading import read_text_if_exists
from etcdmanager.config._paths.home import KEPT_PATH_FLAGS, describe_literal_path, find_literal_path
from etcdmanager.config.identity import _was_used_before, resolve_data_directory
from etcdmanager.config.spec import ManagerConfig

_RECORD = "names.json"


def keep_former_names(config: ManagerConfig, host: Host) -> ManagerConfig:
    """Return the configuration with the names that the member already has, and a warning for each of them.

    Errors from `resolve_data_directory` apply if the file has such a name.
    """
    config = _keep_literal_paths(config, host)
    former = config.former_names
    if not former:
        return config
    kept = {}
    if "data-dir" in former and _was_used_before(host, former["data-dir"]):
        kept["data-dir"] = former["data-dir"]
    data_dir = kept.get("data-dir") or resolve_data_directory(config, host)
    typed = _list_names(config)
    if _was_used_before(host, data_dir):
        recorded = _read_record(host, data_dir)
        kept |= {flag: former[flag] for flag, name in typed.items() if flag in former and recorded.get(flag) != name}
    warnings = (
        f'{flag}: using "{name}", which is how an earlier release read the unquoted value for this member; '
        f'write {flag}: "{name}" in the configuration file'
        for flag, name in kept.items()
    )
    names = typed | kept
    return replace(
        config,
        peer_id=names["id"],
        cluster_name=names["cluster-name"],
        dns_suffix=names["dns-suffix"],
        data_dir=kept.get("data-dir", config.data_dir),
        former_names={},
        warnings=(*config.warnings, *warnings),
    )


def record_names(config: ManagerConfig, host: Host) -> None:
    """Record the names that YAML would change, even if they are quoted now. Call this before using the directory."""
    from agents.codec.go_yaml import parse_plain_scalar

    names = {flag: name for flag, name in _list_names(config).items() if name and parse_plain_scalar(name) != name}
    if not names:
        return
    data_dir = resolve_data_directory(config, host)
    if _read_record(host, data_dir) != names:
        host.make_directory(data_dir, mode=0o700)
        host.write(f"{data_dir}/{_RECORD}", dump_json(names).encode(), mode=0o644)


def _keep_literal_paths(config: ManagerConfig, host: Host) -> ManagerConfig:
    """Return the configuration with the unexpanded paths that are in use, and without their `former_names`."""
    literals = {flag: text for flag, text in config.former_names.items() if flag.endswith("-dir") and text[:1] == "~"}
    literals |= {flag: text for flag, text in config.former_names.items() if flag in KEPT_PATH_FLAGS}
    for flag, literal in literals.items():
        field = flag.replace("-", "_")
        expanded = getattr(config, field)
        if flag == "data-dir":
            path = _find_literal_data(host, literal=literal, expanded=expanded)
        else:
            path = find_literal_path(host, literal=literal, expanded=expanded)
        if path:
            warning = describe_literal_path(flag, literal=path, expanded=expanded)
            config = replace(config, warnings=(*config.warnings, warning), **{field: path})  # type: ignore[arg-type]
    others = {flag: text for flag, text in config.former_names.items() if flag not in literals}
    return replace(config, former_names=others)


def _find_literal_data(host: Host, *, literal: str, expanded: str) -> str:
    """Return the directory in which an earlier release kept the member's data, or "" if there is none."""
    if _was_used_before(host, literal):
        return literal
    # systemd starts a service in /, whereas the operator's commands run anywhere.
    is_under_root = not _was_used_before(host, expanded) and _was_used_before(host, f"/{literal}")
    return f"/{literal}" if is_under_root else ""


def _list_names(config: ManagerConfig) -> dict[str, str]:
    return {"id": config.peer_id, "cluster-name": config.cluster_name, "dns-suffix": config.dns_suffix}


def _read_record(host: Host, data_dir: str) -> dict[str, object]:
    return try_parse_json_object(read_text_if_exists(host, f"{data_dir}/{_RECORD}")) or {}
