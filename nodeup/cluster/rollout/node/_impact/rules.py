"""Decide whether a change of configuration needs a drain, a reboot or a new machine. No I/O.

Every changed setting needs a drain unless `known_settings` lists it. docs/reference/rollouts.md summarizes
the rules for operators.
"""

from __future__ import annotations

from collections.abc import Iterator

from agents.values.names import format_names
from nodeup.cluster.rollout.node._impact.change import (
    NodeChange,
    index_volumes,
    list_packages,
    read_kubelet_root,
    read_runtime_version,
    read_sysctls,
)
from nodeup.cluster.rollout.node._impact.cluster import find_cluster_notes
from nodeup.cluster.rollout.node._impact.drain import find_disruptive_values
from nodeup.cluster.rollout.node._impact.known_settings import find_unknown_settings
from nodeup.cluster.rollout.node._impact.reboot import find_reboot_reasons
from nodeup.cluster.rollout.node._impact.replace import find_replace_reasons
from nodeup.spec._kubelet.table import SETTINGS
from nodeup.spec.node import CLUSTER_CA

__all__ = [
    "NodeChange",
    "find_drain_reasons",
    "find_notes",
    "find_reboot_reasons",
    "find_replace_reasons",
    "read_kubelet_root",
]


def find_drain_reasons(change: NodeChange) -> tuple[str, ...]:
    """Return why the node's pods must be evicted before the change. Every reason to reboot is among them."""
    reboots = (*(["the node reboots"] if change.reboot else []), *find_reboot_reasons(change))
    return (*reboots, *find_disruptive_values(change), *(() if reboots else _find_unknown_effects(change)))


def find_notes(change: NodeChange) -> tuple[str, ...]:
    """Return a message for each change that can be applied but does not take full effect on a running node."""
    old = change.current.spec
    new = change.candidate.spec
    notes = [
        f"KubeletConfig.{setting.field} applies only when a node registers: {setting.registration_advice}"
        for setting in SETTINGS
        if setting.registration_advice
        and old.kubelet.text(setting.field, setting.default) != new.kubelet.text(setting.field, setting.default)
    ]
    notes += find_cluster_notes(change)
    if new.api_server and old.keypair_ids.get(CLUSTER_CA) != new.keypair_ids.get(CLUSTER_CA):
        notes.append("pods that started before the promoted CA was trusted lose the API; nodeup rotate checks that")
    # See `drain` for the admission of running pods.
    if lost := sorted(old.kubelet.text_map("nodeLabels").items() - new.kubelet.text_map("nodeLabels").items()):
        labels = ", ".join(map("=".join, lost))
        notes.append(f"at its next restart, the kubelet fails the pods that require a former label: {labels}")
    if removed := sorted(list_packages(old) - list_packages(new)):
        notes.append(f"packages that are no longer listed stay installed: {', '.join(removed)}")
    if change.reboot or find_reboot_reasons(change):
        return tuple(notes)
    # Source: LoadDefaultProfile in containerd's contrib/apparmor/apparmor.go.
    before = read_runtime_version(change.current)
    after = read_runtime_version(change.candidate)
    if before and after and before != after:
        notes.append("on a machine with AppArmor, containerd's previous default profile stays until the next reboot")
    if removed := sorted(read_sysctls(old).keys() - read_sysctls(new).keys()):
        # nodeup can restore an earlier value only if it recorded one, which upstream and 0.3.0 did not.
        notes.append(f"removed kernel parameters may keep their values until the next reboot: {', '.join(removed)}")
    old_volumes = index_volumes(old)
    notes += [
        f"the mount options of {path} apply after the next reboot"
        for path, volume in index_volumes(new).items()
        if path in old_volumes and volume.texts("mountOptions") != old_volumes[path].texts("mountOptions")
    ]
    return tuple(notes)


def _find_unknown_effects(change: NodeChange) -> Iterator[str]:
    old = change.current.spec
    new = change.candidate.spec
    # A node without a hash reads the state store's newest configuration, so the two may be the same document.
    is_same = (old.config, old.certificate_authorities) == (new.config, new.certificate_authorities)
    if (change.restarts_kubelet or change.restarts_runtime) and not old.boot.config_hash and is_same:
        unit = "the kubelet" if change.restarts_kubelet else "containerd"
        yield f"{unit} restarts, and its previous settings are unknown without a hash in user data"
    if paths := find_unknown_settings(change):
        yield (
            f"{format_names(paths)} may affect running pods "
            "(DaemonSet pods and static pods survive a drain: add --reboot if they need the change)"
        )
