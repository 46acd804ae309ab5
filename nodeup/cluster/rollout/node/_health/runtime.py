"""Prove that the node can start a container, by starting and removing a test pod.

Running containers survive a broken runtime, so no other check notices one. kubelet stops and removes pods that it does
not know, so it cleans up after a crash. For the same reason, the test pod has only its pause container. kubelet would
kill a second one while it starts. If that container had no log path, kubelet's garbage collection would also delete
the files in /, such as the symlink /bin. Source: Clean in Kubernetes pkg/kubelet/logs/container_log_manager.go.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import SpecError, TransientError, none_on_error
from agents.host.protocol import Host
from agents.host.reading import read_text_if_exists
from nodeup.resources.container_restart import connect_to_runtime
from nodeup.resources.readiness import KUBELET_CONFIG

if TYPE_CHECKING:
    from nodeup.cri.client import ContainerRuntimeClient

#: The runtime refuses a second sandbox with the same name, so there is never more than one test pod.
TEST_POD = "node-agents-runtime-check"


def probe_runtime(host: Host) -> str | None:
    """Return why a test pod cannot be started and removed, or "". Return None if the runtime has no socket."""
    if (runtime := connect_to_runtime(host)) is None:
        return None
    with runtime:
        try:
            _remove_test_pod(runtime)
            runtime.start_pause_pod(TEST_POD, cgroup_parent=_choose_cgroup_parent(host, runtime))
            _remove_test_pod(runtime)
        except TransientError as error:
            none_on_error(TransientError, lambda: _remove_test_pod(runtime))
            return str(error)
    return ""


def _remove_test_pod(runtime: ContainerRuntimeClient) -> None:
    for sandbox in runtime.list_sandboxes(TEST_POD):
        runtime.remove_pod(sandbox)


def _choose_cgroup_parent(host: Host, runtime: ContainerRuntimeClient) -> str:
    """Return a cgroup in the form that kubelet uses, so that the test pod fails if kubelet's pods would.

    kubelet prefers the runtime's driver to its own setting. Both cgroups always exist, so none is left behind.
    """
    driver = none_on_error(TransientError, runtime.read_cgroup_driver) or _read_kubelet_cgroup_driver(host)
    return "/system.slice" if driver == "systemd" else "/"


def _read_kubelet_cgroup_driver(host: Host) -> object:
    text = read_text_if_exists(host, KUBELET_CONFIG)
    where = KUBELET_CONFIG
    config = none_on_error(SpecError, lambda: as_mapping(load_yaml(text, where=where), where=where)) or {}
    return config.get("cgroupDriver")
