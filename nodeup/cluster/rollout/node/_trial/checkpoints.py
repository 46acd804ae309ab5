"""Delete the kubelet's CPU and memory checkpoints when it goes back to an earlier minor version.

A kubelet converts older formats. For a newer one, it exits and asks the operator to drain the node and delete the file.
Source: github.com/kubernetes/kubernetes/pull/86689.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from agents.host.protocol import Host
from nodeup.render.systemd_unit import escape_command
from nodeup.resources.systemctl import systemctl

_DROP_IN = "/run/systemd/system/kubelet.service.d/90-nodeup-checkpoints.conf"
#: actuated_pods_state must stay. Without it, the kubelet tries to resize the pods that a drain leaves, and can crash.
_CHECKPOINTS = ("cpu_manager_state", "memory_manager_state")


@contextmanager
def discarding_checkpoints(host: Host, directory: str) -> Iterator[None]:
    """Have systemd delete the files before each start of the kubelet, because a running one would write them again.

    The node must be drained. Nothing happens if `directory` is "".
    """
    if not directory:
        yield
        return
    literal = directory.replace("%", "%%").replace("$", "$$")
    paths = escape_command([f"{literal}/{name}" for name in _CHECKPOINTS])
    host.write(_DROP_IN, f"[Service]\nExecStartPre=-/bin/rm -f {paths}\n".encode(), mode=0o644)
    try:
        systemctl(host, "daemon-reload")
        yield
    finally:
        host.remove(_DROP_IN)
        systemctl(host, "daemon-reload")
