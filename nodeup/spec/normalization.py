"""Normalize the paths and hostnames in a node's configuration, so that planners can compare them as strings."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from agents.paths import canonical_path, clean_path
from nodeup.spec.flags import read_list_items
from nodeup.spec.node import NodeSpec
from nodeup.spec.section import Section

#: API server fields that refer to an operator-supplied file. nodeup sets all other file fields to its own files.
API_SERVER_FILES = (
    "admissionControlConfigFile", "auditPolicyFile", "auditWebhookConfigFile", "authenticationConfigFile",
    "authenticationTokenWebhookConfigFile", "authorizationWebhookConfigFile", "clientCAFile",
    "encryptionProviderConfig", "kubeletCertificateAuthority", "oidcCAFile", "serviceAccountKeyFile",
    "serviceAccountSigningKeyFile", "tokenAuthFile",
)  # fmt: skip
#: Fields of the controller manager and the scheduler that refer to an operator-supplied file.
SERVING_FILES = ("tlsCertFile", "tlsPrivateKeyFile")


def normalize_spec(spec: NodeSpec) -> NodeSpec:
    """Return the specification with normalized paths and hostnames. Invalid values are left for the planners."""
    config = spec.config
    if spec.file_assets:
        config = config.with_fields({"FileAssets": [_normalize_file_asset(asset).fields for asset in spec.file_assets]})
    if volumes := config.sections("VolumeMounts"):
        config = config.with_fields({"VolumeMounts": [volume.fields for volume in _normalize_volumes(volumes)]})
    config = _update_section(config, "KubeletConfig", lambda kubelet: _clean_paths(kubelet, "podManifestPath"))
    if spec.newest_kops_minor <= 36:
        config = _update_section(config, "KubeletConfig", _keep_status_report_frequency)
    config = _update_section(
        config, "APIServerConfig.KubeAPIServer", lambda server: _clean_paths(server, "auditLogPath", *API_SERVER_FILES)
    )
    config = _update_section(config, "APIServerConfig.API", _normalize_api_names)
    for component in ("KubeControllerManager", "KubeScheduler"):
        config = _update_section(
            config, f"ControlPlaneConfig.{component}", lambda section: _clean_paths(section, *SERVING_FILES)
        )
    return replace(spec, config=config)


def _normalize_file_asset(asset: Section) -> Section:
    """Normalize the path of a file asset.

    A relative path is resolved from /, the directory in which systemd starts upstream nodeup. A path that ends in / is
    the file's parent directory. Symlinks such as /lib are not resolved, because earlier runs recorded the file under
    that name.
    """
    path = asset.text("path")
    name = asset.text("name")
    if not path or (path.endswith("/") and not name):
        return asset
    return asset.with_fields({"path": clean_path(path + name if path.endswith("/") else path)})


def _normalize_volumes(volumes: Iterable[Section]) -> Iterable[Section]:
    """Resolve each volume's mount path, and keep only the last volume for each path.

    The kernel and systemd identify a mount by its real path. Upstream mounts volumes in order, so only the last one at
    a path is visible. A relative path is resolved from /, as for a file asset.
    """
    by_path: dict[str, Section] = {}
    for volume in volumes:
        configured = volume.text("path")
        path = canonical_path(configured) if configured else ""
        by_path[path] = _clean_paths(volume, "device").with_fields({"path": path})
    return by_path.values()


def _keep_status_report_frequency(kubelet: Section) -> Section:
    """Keep the kubelet's default of posting an unchanged node status every five minutes.

    Up to kops 1.35, nodeStatusUpdateFrequency was a flag. In the kubelet's file, it also becomes the default of
    nodeStatusReportFrequency, so every node would write to the API server every few seconds.
    """
    is_set = kubelet.has("nodeStatusUpdateFrequency")
    return kubelet.with_fields({"nodeStatusReportFrequency": "5m0s"}) if is_set else kubelet


def _normalize_api_names(api: Section) -> Section:
    names = [*dict.fromkeys(map(_normalize_hostname, read_list_items(api, "additionalSANs")))]
    return api.with_fields(
        {"publicName": _normalize_hostname(api.text("publicName")) or None, "additionalSANs": names or None}
    )


def _normalize_hostname(name: str) -> str:
    return name.lower().removesuffix(".")


def _clean_paths(section: Section, *keys: str) -> Section:
    """Return the section with the absolute paths in these fields cleaned."""

    def cleaned(value: object) -> object:
        if isinstance(value, list):
            return [cleaned(item) for item in value]
        return clean_path(value) if isinstance(value, str) and value.startswith("/") else value

    return section.with_fields({key: cleaned(section.raw(key)) for key in keys})


def _update_section(parent: Section, path: str, change: Callable[[Section], Section]) -> Section:
    """Return `parent` with `change` applied to the section at a dotted path, if that section exists."""
    key, _, rest = path.partition(".")
    section = parent.optional_section(key)
    if section is None:
        return parent
    return parent.with_fields({key: (_update_section(section, rest, change) if rest else change(section)).fields})
