"""Decide whether a change of configuration needs a drain or a new machine. No I/O.

A change that no rule matches is applied while the pods keep running. Restarting the kubelet or containerd does not stop
containers, because both units have KillMode=process. docs/reference/nodeup.md lists the same rules for operators.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal

from agents.errors import SpecError
from agents.paths import canonical_path
from agents.values.versions import Version
from nodeup.explain.leaves import iter_leaves
from nodeup.planners.bootstrap_client import plan_bootstrap_client
from nodeup.planners.containerd import plan_containerd
from nodeup.planners.context import PlanContext, Profile
from nodeup.resources.certificate import BootstrapCertificates
from nodeup.resources.content import reveal_literal
from nodeup.resources.file import File
from nodeup.resources.readiness import CONTAINERD_CONFIG, CONTAINERD_SOCKET
from nodeup.rollout.node.preview_encryption import find_encryption_reasons
from nodeup.spec.component_settings import try_read_quantity
from nodeup.spec.flags import read_list_items
from nodeup.spec.node import CLUSTER_CA, NodeSpec
from nodeup.spec.section import Section

_KUBELET_ROOT = "/var/lib/kubelet"
#: The kubelet's default.
_DEFAULT_MAX_PODS = 110
#: Kubelet settings whose change needs a drain, with the kubelet's defaults. kops has no memory manager settings.
_DRAINING_KUBELET_SETTINGS = {
    # Existing sandboxes stay in the old cgroups. Source: kubernetes.io, "Configuring a cgroup driver".
    "cgroupDriver": "cgroupfs",
    "cgroupRoot": "/",
    # Source: kubernetes.io, "Control CPU Management Policies on the Node", "Changing the CPU Manager Policy".
    "cpuManagerPolicy": "none",
    # A restarted kubelet admits all pods again, and fails those that it rejects without regard to disruption budgets.
    # Source: Kubernetes pkg/kubelet/kubelet.go, HandlePodAdditions.
    "topologyManagerPolicy": "none",
    # A pod's resolv.conf is written once, when its sandbox is created.
    "clusterDNS": "",
    "clusterDomain": "",
}
#: Kubelet settings that have an effect only on a new Node. Source: Kubernetes pkg/kubelet/kubelet_node_status.go.
_REGISTRATION_SETTINGS = {
    "taints": "run kubectl taint for existing nodes",
    "nodeLabels": "run kubectl label for existing nodes",
    "registerSchedulable": "run kubectl cordon or uncordon for existing nodes",
    "cloudProvider": "replace nodes that have no provider ID",
}
_ETCD_CAS = ("etcd-clients-ca", "etcd-peers-ca")
_NETWORK_PLUGINS = ("amazonVPC", "calico", "cilium", "flannel", "kindnet", "kubeRouter")
#: containerd's defaults. Source: containerd docs/man/containerd-config.toml.5.md and docs/cri/config.md.
_CONTAINERD_DEFAULTS = {
    "root": "/var/lib/containerd",
    "state": "/run/containerd",
    "address": CONTAINERD_SOCKET,
    "snapshotter": "overlayfs",
    "SystemdCgroup": "false",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeChange:
    """A node's current and candidate configuration, and the state of the machine that the rules depend on."""

    current: PlanContext
    candidate: PlanContext
    reboot: bool = False
    #: Whether applying the candidate would restart the kubelet.
    restarts_kubelet: bool = False
    #: The number of pods that the kubelet has.
    pods: int = 0
    #: The names of the certificates that the machine has received from kops-controller.
    saved_certificates: frozenset[str] = frozenset()
    #: The candidate's volume devices that the machine does not have.
    missing_devices: frozenset[str] = frozenset()
    #: The candidate's volume paths at which mounting the volume would hide files.
    occupied_paths: frozenset[str] = frozenset()


def find_drain_reasons(change: NodeChange) -> tuple[str, ...]:
    """Return why the node's pods must be evicted before the change."""
    old, new = change.current.spec, change.candidate.spec
    reasons = ["the node reboots"] if change.reboot else []
    # Source: kubernetes.io, "Version Skew Policy": in-place minor version kubelet upgrades are not supported.
    if (before := _format_minor(old.kubernetes_version)) != (after := _format_minor(new.kubernetes_version)):
        reasons.append(f"the kubelet's minor version changes from {before} to {after}")
    for key, default in _DRAINING_KUBELET_SETTINGS.items():
        reasons += _describe_difference(f"the kubelet's {key}", *(s.kubelet.text(key) or default for s in (old, new)))
    # A node without a hash reads the state store's newest configuration, so the two may be the same document.
    if change.restarts_kubelet and not old.boot.config_hash and old.config == new.config:
        reasons.append("the kubelet restarts, and its previous settings are unknown without a hash in user data")
    return (*reasons, *_find_admission_reasons(change), *_find_runtime_drain_reasons(change))


def find_replace_reasons(change: NodeChange) -> tuple[str, ...]:
    """Return why the change cannot be applied to this machine."""
    return (
        # The kubelet's identity, its Node and its pods are all tied to the name.
        *_describe_difference("the node's name", change.current.node_name, change.candidate.node_name),
        *_find_certificate_reasons(change),
        *_find_etcd_ca_reasons(change),
        *find_encryption_reasons(change.current.spec, change.candidate.spec),
        *_find_directory_reasons(change),
        *_find_network_reasons(change.current.spec, change.candidate.spec),
        *_find_volume_reasons(change),
    )


def find_notes(change: NodeChange) -> tuple[str, ...]:
    """Return a message for each change that can be applied but does not take full effect on a running node."""
    old, new = change.current.spec, change.candidate.spec
    notes = [
        f"KubeletConfig.{key} applies only when a node registers: {advice}"
        for key, advice in _REGISTRATION_SETTINGS.items()
        if (old.kubelet.raw(key) or None) != (new.kubelet.raw(key) or None)
    ]
    if removed := sorted(set(old.config.texts("packages")) - set(new.config.texts("packages"))):
        notes.append(f"packages that are no longer listed stay installed: {', '.join(removed)}")
    if change.reboot:
        return tuple(notes)
    if removed := sorted(_list_sysctl_names(old) - _list_sysctl_names(new)):
        notes.append(f"removed kernel parameters keep their values until the next reboot: {', '.join(removed)}")
    old_volumes = _index_volumes(old)
    notes += [
        f"the mount options of {path} apply after the next reboot"
        for path, volume in _index_volumes(new).items()
        if path in old_volumes and volume.texts("mountOptions") != old_volumes[path].texts("mountOptions")
    ]
    return tuple(notes)


# --- drain


def _find_admission_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes after which the restarted kubelet could reject running pods when it admits them again."""
    old, new = change.current.spec.kubelet, change.candidate.spec.kubelet
    limit = new.number("maxPods")
    if limit != old.number("maxPods") and (limit or _DEFAULT_MAX_PODS) < change.pods:
        yield f"the kubelet's maxPods falls to {limit or _DEFAULT_MAX_PODS}, and the node has {change.pods} pods"
    for resource in ("cpu", "memory"):
        if _sum_reserved(new, resource) > _sum_reserved(old, resource):
            yield f"more {resource} is reserved, so the kubelet would fail the pods that no longer fit"
    key = "allowedUnsafeSysctls"
    if removed := sorted(set(read_list_items(old, key)) - set(read_list_items(new, key))):
        yield f"the kubelet would fail the pods that use sysctls which are no longer allowed: {', '.join(removed)}"


def _sum_reserved(kubelet: Section, resource: str) -> Decimal:
    quantities = (try_read_quantity(kubelet.section(key), resource) for key in ("kubeReserved", "systemReserved"))
    return sum(filter(None, quantities), Decimal())


def _find_runtime_drain_reasons(change: NodeChange) -> Iterator[str]:
    old, new = _read_runtime_settings(change.current), _read_runtime_settings(change.candidate)
    # A running container keeps its snapshot, its cgroup, and a shim that reports to the old socket.
    for key in ("address", "snapshotter", "SystemdCgroup"):
        yield from _describe_difference(f"containerd's {key}", old[key], new[key])
    if _skips_runtime(change.current) and not _skips_runtime(change.candidate):
        yield "nodeup replaces the image's container runtime with its own containerd"
    # Running containers keep their old shims. containerd supports that only for an upgrade within a major version.
    # Source: containerd RELEASES.md, "Upgrade Path".
    before, after = _read_runtime_version(change.current), _read_runtime_version(change.candidate)
    if before is not None and after is not None and (after.major != before.major or after.minor < before.minor):
        yield f"containerd changes from {before} to {after}"


def _read_runtime_version(context: PlanContext) -> Version | None:
    """Return the version of containerd that nodeup installs, or None if it installs none or the version is unknown."""
    if _skips_runtime(context) or context.is_flatcar or context.is_container_os:
        return None
    try:
        return Version.parse(context.spec.containerd.text("version"))
    except SpecError:
        return None


# --- replacement


def _find_certificate_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes for which a worker needs kops-controller, which refuses a Node that is Ready.

    See the handling of HTTP 409 in `nodeup.bootstrap.worker`.
    """
    old, new = _find_certificate_request(change.current), _find_certificate_request(change.candidate)
    if old is None or new is None:
        return
    if missing := sorted(set(new.names) - set(old.names) - change.saved_certificates):
        yield f"kops-controller issues certificates only to new nodes, and this node needs {', '.join(missing)}"
    old_ids = dict(old.keypair_ids)
    for signer, keypair_id in new.keypair_ids:
        if old_ids.get(signer, keypair_id) != keypair_id:
            yield f"the signing key of {signer} changes, and kops-controller issues certificates only to new nodes"
    # See `decode_node_spec`.
    old_ca, new_ca = (c.spec.config.section("CAs").text(CLUSTER_CA) for c in (change.current, change.candidate))
    if change.candidate.spec.boot.config_server is not None and old_ca and new_ca and old_ca != new_ca:
        yield f"the certificates of {CLUSTER_CA} change, and a worker reads them from its user data"


def _find_certificate_request(context: PlanContext) -> BootstrapCertificates | None:
    return next((step for step in plan_bootstrap_client(context) if isinstance(step, BootstrapCertificates)), None)


def _find_etcd_ca_reasons(change: NodeChange) -> Iterator[str]:
    """Yield a change of the CAs that etcd trusts, unless the node reboots. An apply never restarts etcd itself."""
    if change.reboot or not change.candidate.is_control_plane:
        return
    old, new = change.current.spec.certificate_authorities, change.candidate.spec.certificate_authorities
    changed = sorted(name for name in new if name.startswith(_ETCD_CAS) and old.get(name, new[name]) != new[name])
    if changed:
        yield f"etcd loads {', '.join(changed)} only at startup, so this change needs --reboot or a new machine"


def _find_directory_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes after which the kubelet or containerd would lose track of its containers, or not start."""
    old, new = change.current.spec.kubelet, change.candidate.spec.kubelet
    old_root, new_root = read_kubelet_root(change.current.spec), read_kubelet_root(change.candidate.spec)
    # DaemonSets and static pods survive a drain, and nothing would stop them or unmount their volumes afterwards.
    yield from _describe_difference("the kubelet's rootDir", old_root, new_root)
    if _skips_runtime(change.candidate):
        if not _skips_runtime(change.current):
            yield "containerd's skipInstall is set, so nodeup would remove the running container runtime"
    else:
        before, after = _read_runtime_settings(change.current), _read_runtime_settings(change.candidate)
        for key in ("root", "state"):
            yield from _describe_difference(f"containerd's {key} directory", before[key], after[key])
    # `nodeup.planners.kubelet` deletes the outdated state file only from the default directory.
    keeps_state = change.candidate.profile is Profile.KOPS or new.text("rootDir", _KUBELET_ROOT) != _KUBELET_ROOT
    if keeps_state and (old.text("cpuManagerPolicy") or "none") != (new.text("cpuManagerPolicy") or "none"):
        yield f"cpuManagerPolicy changes, and the kubelet would reject {new_root}/cpu_manager_state"


def _find_network_reasons(old: NodeSpec, new: NodeSpec) -> Iterator[str]:
    """Yield a switch of the network plugin, which leaves the old plugin's configuration, routes and interfaces behind.

    A switch to or from `cni` is accepted, because the operator may keep the same plugin and only install it otherwise.
    """
    if (before := _name_network_plugin(old)) and (after := _name_network_plugin(new)):
        yield from _describe_difference("the network plugin", before, after)


def _name_network_plugin(spec: NodeSpec) -> str:
    if spec.networking.section("cilium").text("ipam") == "eni":
        return "cilium with ENI addresses"
    default = "kubenet" if spec.config.boolean("UsesKubenet") else ""
    return next((name for name in _NETWORK_PLUGINS if spec.networking.has(name)), default)


def _find_volume_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the volume changes that would hide files or take them from running pods. See `nodeup.resources.mount`."""
    old, new = _index_volumes(change.current.spec), _index_volumes(change.candidate.spec)
    yield from (f"the volume at {path} is removed" for path in old if path not in new)
    for path, volume in new.items():
        if path in old:
            for key, default in (("device", ""), ("filesystem", "ext4")):
                yield from _describe_difference(
                    f"the {key} of the volume at {path}", old[path].text(key, default), volume.text(key, default)
                )
        elif volume.text("device") in change.missing_devices:
            yield f"the new volume at {path} needs {volume.text('device')}, which this machine does not have"
        elif volume.text("path") in change.occupied_paths:
            yield f"the new volume at {path} would hide the files that are there"


# --- reading the specification


def read_kubelet_root(spec: NodeSpec) -> str:
    """Return the directory in which the kubelet keeps its pods and checkpoints."""
    return canonical_path(spec.kubelet.text("rootDir") or _KUBELET_ROOT)


def _read_runtime_settings(context: PlanContext) -> Mapping[str, str]:
    """Return the effective values of `_CONTAINERD_DEFAULTS`, from the planned config.toml and containerd's flags."""
    settings = dict(_CONTAINERD_DEFAULTS)
    for leaf in iter_leaves(_parse_runtime_config(context)):
        match leaf.path:
            case ("root" | "state" as key,) | ("grpc", "address" as key):
                settings[str(key)] = str(leaf.value)
            case ("plugins", _, "snapshotter" as key) | ("plugins", _, "containerd", "snapshotter" as key):
                settings[str(key)] = str(leaf.value) or settings[str(key)]
            case (*_, "runc", "options", "SystemdCgroup" as key):
                settings[str(key)] = str(leaf.value).lower()
    containerd = context.spec.containerd
    return settings | {
        key: canonical_path(containerd.text(key) or settings[key]) for key in ("root", "state", "address")
    }


def _parse_runtime_config(context: PlanContext) -> object:
    """Return the planned config.toml, or None if there is none. An invalid file fails the apply and is rolled back."""
    for resource in plan_containerd(context):
        if isinstance(resource, File) and resource.path == CONTAINERD_CONFIG:
            if (text := reveal_literal(resource.content)) is None:
                continue
            try:
                return tomllib.loads(text.decode())
            except ValueError:
                return None
    return None


def _skips_runtime(context: PlanContext) -> bool:
    return bool(context.spec.containerd.boolean("skipInstall"))


def _index_volumes(spec: NodeSpec) -> dict[str, Section]:
    return {canonical_path(volume.text("path")): volume for volume in spec.config.sections("VolumeMounts")}


def _list_sysctl_names(spec: NodeSpec) -> set[str]:
    return {line.partition("=")[0].strip() for line in spec.config.texts("SysctlParameters") if "=" in line}


def _format_minor(version: Version) -> str:
    return f"{version.major}.{version.minor}"


def _describe_difference(subject: str, old: str, new: str) -> tuple[str, ...]:
    return () if old == new else (f"{subject} changes from {old or 'unset'} to {new or 'unset'}",)
