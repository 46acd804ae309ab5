"""Check that containerd will start with a configuration and load the plugins that kubelet needs.

Such mistakes are otherwise hard to diagnose. containerd keeps running without a plugin that it cannot load, and without
the CRI plugin kubelet reports only "unknown service".
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping

from agents.errors import SpecError
from nodeup.render.containerd_layout import CRI, IMAGES, RUNTIME, Path
from nodeup.render.containerd_types import find_type_errors

_FIELD = "containerdConfig.configOverride"
#: Entries of `disabled_plugins` that disable a plugin that kubelet needs. Docker's containerd package disables "cri" by
#: default.
_CRI_PLUGIN_NAMES = frozenset({"cri", CRI, IMAGES, RUNTIME})


def find_override_problems(text: str, newest_format: int | None) -> Iterator[str]:
    """Yield a message for each part of `configOverride` that containerd is expected to reject or ignore.

    `newest_format` is None if containerd's version is not known.
    """
    try:
        document = _parse_override(text)
    except tomllib.TOMLDecodeError as error:
        yield f"{_FIELD} is not valid TOML, so containerd would fail to start: {error}"
        return
    version = document.get("version", 1)
    if newest_format is not None and isinstance(version, int) and version > newest_format:
        yield (
            f"{_FIELD} has version = {version}, but this containerd supports config versions up to {newest_format}; "
            "use an older config version, or raise containerd.version"
        )
    yield from find_document_problems(document, _FIELD, newest_format)
    if newest_format is not None and newest_format > 2:
        for registry in _find_registries_with_tls(document):
            yield (
                f"{_FIELD} has registry.configs.{registry}.tls, which containerd 2 does not read; set ca, "
                f"client or skip_verify in /etc/containerd/certs.d/{registry}/hosts.toml, e.g. with a file asset"
            )


def find_document_problems(
    document: Mapping[str, object], field: str, newest_format: int | None = None
) -> Iterator[str]:
    """Yield a message for each setting that prevents containerd from loading the plugins that kubelet needs.

    Each message starts with `field`. `newest_format` is None if containerd's version is not known.
    """
    yield from (f"{field}: {problem}" for problem in find_type_errors(document))
    disabled = document.get("disabled_plugins")
    if isinstance(disabled, list | tuple) and (names := sorted(_CRI_PLUGIN_NAMES.intersection(map(str, disabled)))):
        yield f"{field}: disabled_plugins contains {', '.join(names)}, which kubelet requires; remove it from the list"
    if any(registry.get("config_path") and registry.get("mirrors") for registry in _get_registry_tables(document)):
        yield (
            f"{field} sets both registry.mirrors and registry.config_path, but containerd accepts only one of them; "
            "move the mirrors to containerd.registryMirrors, or remove config_path"
        )
    has_config_path = any(registry.get("config_path") for registry in _get_registry_tables(document))
    if newest_format == 2 and has_config_path and any(_find_registries_with_tls(document)):
        yield (
            f"{field} sets both registry.configs.*.tls and registry.config_path, but containerd 1.x accepts only one "
            "of them; move the TLS settings to hosts.toml, or remove config_path"
        )


def check_override(text: str, newest_format: int | None) -> None:
    """Raise SpecError if containerd is expected to reject or ignore part of `configOverride`."""
    if problems := tuple(find_override_problems(text, newest_format)):
        raise SpecError("; ".join(problems))


def uses_cgroupfs_driver(text: str) -> bool:
    """Return True if the configuration makes runc create cgroups directly instead of through systemd.

    Return False if the text is not valid TOML.
    """
    try:
        document = _parse_override(text)
    except tomllib.TOMLDecodeError:
        return False
    runtimes = [_get_table(document, ("plugins", plugin, "containerd")) for plugin in (CRI, RUNTIME)]
    if any(table.get("default_runtime_name", "runc") != "runc" for table in runtimes):
        return False
    return not any(_get_table(table, ("runtimes", "runc", "options")).get("SystemdCgroup") for table in runtimes)


def _parse_override(text: str) -> Mapping[str, object]:
    """Parse an operator's configuration, renaming the "cri" plugin of config version 1 to its current name."""
    document = tomllib.loads(text)
    plugins = document.get("plugins")
    if document.get("version", 1) in (0, 1) and isinstance(plugins, dict) and "cri" in plugins:
        return document | {"plugins": {CRI: plugins["cri"]} | plugins}
    return document


def _find_registries_with_tls(document: Mapping[str, object]) -> Iterator[str]:
    for registry in _get_registry_tables(document):
        for host in _get_table(registry, ("configs",)):
            if any(_get_table(registry, ("configs", host, "tls")).values()):
                yield host


def _get_registry_tables(document: Mapping[str, object]) -> tuple[Mapping[str, object], ...]:
    return tuple(_get_table(document, ("plugins", plugin, "registry")) for plugin in (CRI, IMAGES))


def _get_table(document: Mapping[str, object], path: Path) -> Mapping[str, object]:
    """Return the table at `path`, or an empty table if there is none."""
    for name in path:
        found = document.get(name)
        document = found if isinstance(found, dict) else {}
    return document
