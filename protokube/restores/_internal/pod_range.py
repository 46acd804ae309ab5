"""Make kubenet's CNI configuration and the running pods follow the Node's pod range.

containerd fills in its CNI template only if no configuration exists (UpdateRuntimeConfig in its source). A Node that is
registered again or restored can have another range, and the old range may then belong to another node.
"""

from __future__ import annotations

import logging
import re
from datetime import timedelta
from ipaddress import ip_address, ip_network

from agents.clock import Clock
from agents.host.containerd import read_containerd_socket
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists, read_text_if_exists

log = logging.getLogger(__name__)

_TEMPLATE = "/etc/containerd/config-cni.template"
_CONFIGURATION = "/etc/cni/net.d/10-containerd-net.conflist"
_PLACEHOLDER = "{{.PodCIDR}}"
#: The host-local plugin keeps one file per address here. Its first line is the ID of the pod's sandbox.
_ADDRESSES = "/var/lib/cni/networks/k8s-pod-network"
#: A pod that was starting while the configuration changed can still get an old address.
_SETTLING_TIME = timedelta(minutes=1)
_TIMEOUT = timedelta(seconds=30)


class PodRangeController:
    """Moves this machine's pods to a range. It does nothing if a network plugin manages the CNI configuration."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self._range = ""
        self._settled_at = 0.0

    def reconcile(self, pod_range: str) -> bool:
        """Update the configuration, and restart the pods outside the range. Return True if another pass is needed."""
        if pod_range != self._range:
            self._range = pod_range
            self._settled_at = self._clock.monotonic() + _SETTLING_TIME.total_seconds()
        if not self._settled_at or _PLACEHOLDER not in read_text_if_exists(self._host, _TEMPLATE):
            return False
        configuration = read_text_if_exists(self._host, _CONFIGURATION)
        subnets = re.findall(r'"subnet":\s*"([^"]+)"', configuration)
        if len(subnets) == 1:
            if subnets != [pod_range]:
                log.info("the pod range changed from %s to %s: updating %s", subnets[0], pod_range, _CONFIGURATION)
                self._host.write(_CONFIGURATION, configuration.replace(subnets[0], pod_range).encode())
            self._stop_sandboxes_outside(pod_range)
        if self._clock.monotonic() >= self._settled_at:
            self._settled_at = 0.0
        return bool(self._settled_at)

    def _stop_sandboxes_outside(self, pod_range: str) -> None:
        """End the pause process of each such pod. kubelet then stops its containers and creates a new sandbox."""
        addresses = {
            read_text_if_exists(self._host, f"{_ADDRESSES}/{name}").partition("\n")[0].strip(): name
            for name in list_names_if_exists(self._host, _ADDRESSES)
            if _is_address_outside(name, pod_range)
        }
        if not addresses:
            return
        for sandbox in sorted(addresses.keys() & self._run_ctr("list", "--quiet").split()):
            log.info("restarting the pod with the address %s, which is outside %s", addresses[sandbox], pod_range)
            self._run_ctr("kill", sandbox)

    def _run_ctr(self, *arguments: str) -> str:
        ctr = ("ctr", "--address", read_containerd_socket(self._host), "--namespace", "k8s.io", "tasks")
        return self._host.run((*ctr, *arguments), timeout=_TIMEOUT).require_success().stdout


def _is_address_outside(name: str, pod_range: str) -> bool:
    try:
        return ip_address(name) not in ip_network(pod_range, strict=False)
    except ValueError:
        return False
