"""Find the changed kernel parameters that need a drain. No I/O.

Source: Linux Documentation/admin-guide/sysctl, and inotify(7).
"""

from __future__ import annotations

from collections.abc import Iterator

from nodeup.cluster.rollout.node._impact.change import NodeChange, list_changed_sysctls, read_sysctls

#: Upper limits of the whole node. Raising one takes nothing from a running pod.
KERNEL_LIMITS = (
    *("fs.aio-max-nr", "fs.file-max", "fs.nr_open", "vm.max_map_count", "kernel.pid_max", "kernel.threads-max"),
    *("fs.inotify.max_queued_events", "fs.inotify.max_user_instances", "fs.inotify.max_user_watches"),
    *("net.netfilter.nf_conntrack_max", "net.netfilter.nf_conntrack_expect_max"),
)
#: These only express a preference.
_HARMLESS = ("vm.swappiness",)
#: Each pod has its own copy of these. Source: kubernetes.io, "Using sysctls in a Kubernetes Cluster".
_NAMESPACED = ("kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.", "net.")
#: `reboot` reports these.
_NEED_REBOOT = "vm.nr_hugepages"


def find_sysctl_reasons(change: NodeChange) -> Iterator[str]:
    """Yield a message for the changed parameters that are not known to be harmless for running pods."""
    values = read_sysctls(change.candidate.spec)
    names = [
        name
        for name in list_changed_sysctls(change)
        if name not in _HARMLESS
        and not name.startswith(_NEED_REBOOT)
        and not _is_at_least(values.get(name, ""), change.kernel_limits.get(name, ""))
    ]
    namespaced = [name for name in names if name.startswith(_NAMESPACED) and name not in KERNEL_LIMITS]
    if namespaced:
        yield f"running pods keep their own values of {', '.join(namespaced)}"
    if others := [name for name in names if name not in namespaced]:
        yield f"these kernel parameters may affect running pods: {', '.join(others)}"


def _is_at_least(value: str, other: str) -> bool:
    return value.isdecimal() and other.isdecimal() and int(value) >= int(other)
