"""Find the changes that take full effect only after a reboot. No I/O.

A drain is not enough for them, because the kernel keeps its state, and DaemonSet pods and static pods keep running.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodeup.cluster.rollout.node._impact.change import (
    NodeChange,
    describe_difference,
    list_changed_sysctls,
    list_packages,
    read_runtime_settings,
    read_runtime_version,
    skips_runtime,
)
from nodeup.facts.instance_types import is_gpu_support_enabled
from nodeup.planners.kube_proxy import resolve_proxy_mode
from nodeup.spec._kubelet.setting import OnChange
from nodeup.spec._kubelet.table import select_settings
from nodeup.spec.node import NodeSpec

#: The usual names of packages with a kernel or kernel modules.
_KERNEL_PACKAGE = re.compile(r"(linux-(image|modules|generic)|kernel(-core|-modules|-\d|$)|a?kmod-|nvidia-)|.*-dkms\b")


def find_reboot_reasons(change: NodeChange) -> tuple[str, ...]:
    """Return why the machine must reboot after the change."""
    return (
        *_find_kubelet_reasons(change),
        *_find_runtime_reasons(change),
        *_find_proxy_reasons(change),
        *_find_kernel_reasons(change),
        *(f"{path} changes, and a hook that may have edited it runs only at boot" for path in change.deferred_files),
    )


def _find_kubelet_reasons(change: NodeChange) -> Iterator[str]:
    old = change.current.spec.kubelet
    new = change.candidate.spec.kubelet
    for setting in select_settings(OnChange.REBOOT):
        before = old.text(setting.field, setting.default)
        after = new.text(setting.field, setting.default)
        yield from describe_difference(f"the kubelet's {setting.field}", before, after)


def _find_runtime_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes of containerd that a container which keeps running would not follow."""
    old = read_runtime_settings(change.current)
    new = read_runtime_settings(change.candidate)
    # A running container keeps its snapshot, its cgroup, and a shim that reports to the old socket.
    for key in ("address", "snapshotter", "SystemdCgroup"):
        yield from describe_difference(f"containerd's {key}", old[key], new[key])
    if skips_runtime(change.current) and not skips_runtime(change.candidate):
        yield "nodeup replaces the image's container runtime with its own containerd"
    # It also keeps the shim's version. Source: containerd RELEASES.md, "Upgrade Path", which supports patch releases
    # and the next minor release. Its exception for LTS releases is not used, because their list changes.
    before = read_runtime_version(change.current)
    after = read_runtime_version(change.candidate)
    if before is None or after is None:
        return
    if after.major != before.major or after.minor not in {before.minor, before.minor + 1}:
        yield f"containerd changes from {before} to {after}, which is not the next minor version"


def _find_proxy_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the changes after which kube-proxy's old rules would keep sending traffic to former endpoints.

    Source: github.com/kubernetes/kubernetes/issues/75408, which removed the cleanup of other modes' rules.
    """
    if not change.current.runs_kube_proxy:
        return
    if not change.candidate.runs_kube_proxy:
        yield "kube-proxy is removed, and its rules stay in the kernel"
        return
    old, new = (resolve_proxy_mode(context) or "iptables" for context in (change.current, change.candidate))
    yield from describe_difference("kube-proxy's mode", old, new)


def _find_kernel_reasons(change: NodeChange) -> Iterator[str]:
    # The new libraries do not work with the module that is loaded. Source: github.com/NVIDIA/nvidia-docker/issues/365.
    old = _name_gpu_driver(change.current.spec)
    new = _name_gpu_driver(change.candidate.spec)
    if old != new and change.candidate.has_nvidia_gpu:
        yield from describe_difference("the NVIDIA driver", old, new)
    added = list_packages(change.candidate.spec) - list_packages(change.current.spec)
    if packages := sorted(filter(_KERNEL_PACKAGE.match, added)):
        yield f"new packages contain a kernel or kernel modules: {', '.join(packages)}"
    # Huge pages are taken from the allocatable memory, and the apply does not restart the kubelet for a sysctl.
    # Source: Kubernetes pkg/kubelet/cm/node_container_manager_linux.go.
    if any(name.startswith("vm.nr_hugepages") for name in list_changed_sysctls(change)):
        yield "the number of huge pages changes"


def _name_gpu_driver(spec: NodeSpec) -> str:
    return spec.config.section("NvidiaGPU").text("package", "the image's") if is_gpu_support_enabled(spec) else ""
