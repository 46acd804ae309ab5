"""The settings whose effect on running pods is known. A change of any other setting needs a drain. No I/O.

Add a setting only with a source for its effect. Containers survive a restart of the kubelet or containerd, because both
units have KillMode=process. Source: containerd docs/ops.md. The kubelet's settings are in `nodeup.spec._kubelet`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from agents.paths import canonical_path
from nodeup.cluster.rollout.node._impact.change import NodeChange, installs_runtime, read_runtime_version
from nodeup.cluster.rollout.node._impact.settings import list_changed_settings
from nodeup.planners.context import PlanContext
from nodeup.planners.named_documents import SCHEDULER_CONFIG
from nodeup.render.containerd_config import CERTS_DIRECTORY
from nodeup.spec._kubelet.setting import OnChange
from nodeup.spec._kubelet.table import select_settings
from nodeup.spec.normalization import API_SERVER_FILES


def _under(section: str, names: str) -> tuple[str, ...]:
    return tuple(f"{section}.{name}" for name in names.split())


#: Settings that never need a drain. Paths are those that the plan shows. Each covers the settings below it, and "*"
#: stands for any text.
_SAFE_SETTINGS = (
    *(f"KubeletConfig.{setting.field}" for setting in select_settings(OnChange.RESTART)),
    # These apply to later image pulls. Sources: containerd docs/hosts.md, and k8s.io/kubelet config/v1/types.go.
    *_under("containerdConfig", "registryMirrors useECRCredentialsForMirrors configAdditions.plugins.*.registry"),
    *("Assets[ecr-credential-provider*]", "Assets[auth-provider-gcp*]"),
    *("images", "warmPoolImages", "containerdConfig.logLevel"),
    # Tools for operators. Source: `nodeup.planners.tools` and `nodeup.planners.kubectl`.
    *_under("containerdConfig", "installCriCtl installNerdCtl"),
    *("Assets[kubectl]", "Assets[crictl*]", "Assets[nerdctl*]"),
    # Only the control plane's static pods, etcd and the agents read these, and the apply restarts them where they are.
    # Source: kubernetes.io, "Reconfiguring a kubeadm cluster", which does the same without a drain.
    *("manifests", "staticManifests", "etcdManifests", "EtcdClusterNames", "Assets[etcd*]", "secrets", "configStore"),
    *("channels", "channelsManifest", "ApiserverAdditionalIPs", "ServiceNodePortRange", "DNSZone"),
    "discoveryServiceWithUniverse",
    # Pods get the cluster CA from a ConfigMap, not from their node. See `find_notes` for a change of the signer.
    "CAs",
    # Settings of the cloud controllers. Source: `nodeup.planners.cloud_config`.
    *("disableSecurityGroupIngress", "elbSecurityGroup", "nlbSecurityGroupMode", "nodeTags", "multizone"),
    # Services of the machine. Source: `nodeup.planners.update_service`, `.ntp` and `.lifecycle`.
    *("UpdatePolicy", "NTPUnmanaged", "EnableLifecycleHook"),
    # nodeup does not read these. The first two configure addons, and the others only select entries of Assets.
    *_under("NvidiaGPU", "image dcgmExporter"),
    *_under("containerdConfig", "nvidiaGPU.image nvidiaGPU.dcgmExporter packages runc.packages"),
)

#: Settings that are safe unless a rule objects to their values. The rules name their sources.
_CHECKED_SETTINGS = (
    *(f"KubeletConfig.{setting.field}" for setting in select_settings(OnChange.BY_RULE, OnChange.REBOOT)),
    # `drain`, `sysctls` and `cluster`
    *("KubernetesVersion", "Assets[kubelet]", "APIServerConfig", "ControlPlaneConfig", "KubeProxy"),
    *("SysctlParameters", "packages"),
    # `reboot`
    *_under("containerdConfig", "version address"),
    # `replace`. A control-plane node issues its own certificates again when a signing key changes.
    *("KeypairIDs", "VolumeMounts"),
    *_under("containerdConfig", "root state"),
)


def find_unknown_settings(change: NodeChange) -> tuple[str, ...]:
    """Return the paths of the changed settings that no rule covers."""
    patterns = (*_SAFE_SETTINGS, *_CHECKED_SETTINGS, *_iter_safe_runtime_settings(change))
    alternatives = "|".join(re.escape(pattern).replace(r"\*", ".*") for pattern in patterns)
    known = re.compile(rf"({alternatives})([.\[].*)?", re.IGNORECASE | re.DOTALL)
    files = {*_iter_file_assets(change.current), *_iter_file_assets(change.candidate)}
    safe_files = {name for name, _ in files} - {name for name, is_safe in files if not is_safe}
    changed = list_changed_settings(change.current.spec, change.candidate.spec, change.candidate.facts.architecture)
    return tuple(
        path
        for path in changed
        if not known.fullmatch(path) and path not in safe_files and path.casefold() not in change.unread_fields
    )


def _iter_safe_runtime_settings(change: NodeChange) -> Iterator[str]:
    before = read_runtime_version(change.current)
    after = read_runtime_version(change.candidate)
    if not installs_runtime(change.current) and not installs_runtime(change.candidate):
        yield from ("Assets[containerd*]", "Assets[runc*]", "containerdConfig.runc")
    elif before is not None and after is not None and before != after:
        # `reboot` compares the versions. Nothing is known about another build of the same version.
        yield "Assets[containerd*]"


def _iter_file_assets(context: PlanContext) -> Iterator[tuple[str, bool]]:
    """Yield each file asset's setting, and whether only the control plane or an image pull reads the file."""
    server = context.spec.api_server.section("KubeAPIServer")
    named = (path for key in API_SERVER_FILES if isinstance(path := server.raw(key), str) and path)
    control_plane_files = {SCHEDULER_CONFIG, *map(canonical_path, named)}
    for asset in context.spec.file_assets:
        path = canonical_path(asset.text("path") or f"{context.srv_directory}/assets/{asset.text('name')}")
        is_safe = path in control_plane_files or path.startswith(f"{CERTS_DIRECTORY}/")
        yield f"FileAssets[{asset.text('name') or asset.text('path')}]", is_safe
