"""Find the changes that cannot be applied to a running machine. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from nodeup.cluster.rollout.node._impact.change import (
    DEFAULT_KUBELET_ROOT,
    NodeChange,
    describe_difference,
    index_volumes,
    read_kubelet_root,
    read_runtime_settings,
    skips_runtime,
)
from nodeup.cluster.rollout.node._impact.cluster import find_outage_reasons
from nodeup.cluster.rollout.node._impact.encryption import find_encryption_reasons
from nodeup.cluster.rollout.unsafe import UNSAFE_PREFIX
from nodeup.planners.bootstrap_client import plan_bootstrap_client
from nodeup.planners.context import PlanContext, Profile
from nodeup.resources.certificate import BootstrapCertificates
from nodeup.spec.node import NodeSpec

_NETWORK_PLUGINS = ("amazonVPC", "calico", "cilium", "flannel", "kindnet", "kubeRouter")


def find_replace_reasons(change: NodeChange) -> tuple[str, ...]:
    """Return why the change cannot be applied to this machine."""
    return (
        *(UNSAFE_PREFIX + reason for reason in find_outage_reasons(change)),
        # The kubelet's identity, its Node and its pods are all tied to the name.
        *describe_difference("the node's name", change.current.node_name, change.candidate.node_name),
        *_find_certificate_reasons(change),
        *find_encryption_reasons(change.current.spec, change.candidate.spec),
        *_find_directory_reasons(change),
        *_find_network_reasons(change.current.spec, change.candidate.spec),
        *_find_volume_reasons(change),
    )


def _find_certificate_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes for which a worker needs kops-controller, which refuses a Node that is Ready.

    See the handling of HTTP 409 in `nodeup.bootstrap.worker`.
    """
    old = _find_certificate_request(change.current)
    new = _find_certificate_request(change.candidate)
    if old is None or new is None:
        return
    if missing := sorted(set(new.names) - set(old.names) - change.saved_certificates):
        yield f"kops-controller issues certificates only to new nodes, and this node needs {', '.join(missing)}"
    old_ids = dict(old.keypair_ids)
    for signer, keypair_id in new.keypair_ids:
        if old_ids.get(signer, keypair_id) != keypair_id and signer not in change.known_signers:
            yield f"the signing key of {signer} changes, and kops-controller issues certificates only to new nodes"


def _find_certificate_request(context: PlanContext) -> BootstrapCertificates | None:
    return next((step for step in plan_bootstrap_client(context) if isinstance(step, BootstrapCertificates)), None)


def _find_directory_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes after which the kubelet or containerd would lose track of its containers, or not start."""
    old = change.current.spec.kubelet
    new = change.candidate.spec.kubelet
    old_root = read_kubelet_root(change.current.spec)
    new_root = read_kubelet_root(change.candidate.spec)
    # DaemonSets and static pods survive a drain, and nothing would stop them or unmount their volumes afterwards.
    yield from describe_difference("the kubelet's rootDir", old_root, new_root)
    if skips_runtime(change.candidate):
        if not skips_runtime(change.current):
            yield "containerd's skipInstall is set, so nodeup would remove the running container runtime"
    else:
        before = read_runtime_settings(change.current)
        after = read_runtime_settings(change.candidate)
        for key in ("root", "state"):
            yield from describe_difference(f"containerd's {key} directory", before[key], after[key])
    # `nodeup.planners.kubelet` deletes the outdated state file only from the default directory.
    keeps_state = (
        change.candidate.profile is Profile.KOPS or new.text("rootDir", DEFAULT_KUBELET_ROOT) != DEFAULT_KUBELET_ROOT
    )
    if keeps_state and (old.text("cpuManagerPolicy") or "none") != (new.text("cpuManagerPolicy") or "none"):
        yield f"cpuManagerPolicy changes, and the kubelet would reject {new_root}/cpu_manager_state"


def _find_network_reasons(old: NodeSpec, new: NodeSpec) -> Iterator[str]:
    """Yield a switch of the network plugin, which leaves the old plugin's configuration, routes and interfaces behind.

    A switch to or from `cni` is accepted, because the operator may keep the same plugin and only install it otherwise.
    """
    if (before := _name_network_plugin(old)) and (after := _name_network_plugin(new)):
        yield from describe_difference("the network plugin", before, after)


def _name_network_plugin(spec: NodeSpec) -> str:
    if spec.networking.section("cilium").text("ipam") == "eni":
        return "cilium with ENI addresses"
    default = "kubenet" if spec.config.boolean("UsesKubenet") else ""
    return next((name for name in _NETWORK_PLUGINS if spec.networking.has(name)), default)


def _find_volume_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the volume changes that would hide files or take them from running pods. See `nodeup.resources.mount`."""
    old = index_volumes(change.current.spec)
    new = index_volumes(change.candidate.spec)
    yield from (f"the volume at {path} is removed" for path in old if path not in new)
    for path, volume in new.items():
        if path in old:
            for key, default in (("device", ""), ("filesystem", "ext4")):
                yield from describe_difference(
                    f"the {key} of the volume at {path}", old[path].text(key, default), volume.text(key, default)
                )
        elif volume.text("device") in change.missing_devices:
            yield f"the new volume at {path} needs {volume.text('device')}, which this machine does not have"
        elif volume.text("path") in change.occupied_paths:
            yield f"the new volume at {path} would hide the files that are there"
