"""The parts of the deploy check that use this machine's container runtime and network."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import AgentError, TransientError, none_on_error
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from nodeup.assets.ctr import build_ctr_command
from nodeup.assets.registry import parse_reference
from nodeup.assets.registry_access import RegistryAccess
from nodeup.resources.container_restart import connect_to_runtime

if TYPE_CHECKING:
    from nodeup.cri.client import ContainerRuntimeClient

#: The image is cached, so a pull only requests its manifest.
_PULL_TIMEOUT = timedelta(seconds=10)
_CTR_TIMEOUT = timedelta(seconds=20)
#: A connection that starts before kube-proxy has its rules never succeeds, so a new one is better than a long wait.
_CONNECT_TIMEOUT = timedelta(milliseconds=500)


@dataclass(frozen=True, slots=True)
class DeployProbes:
    """The operations of the deploy check that need root on the machine. Each raises AgentError if it fails."""

    host: Host
    access: RegistryAccess

    def list_images(self) -> list[str]:
        """Return the references of all cached images. A Node's status lists only the largest ones."""
        return self._run_ctr("images", "list", "--quiet").split()

    def pull(self, image: str) -> None:
        """Pull through CRI with kubelet's credentials, so that all of containerd's registry settings apply.

        As with `imagePullPolicy: Always`, the registry is contacted even for a cached image.
        """
        reference = parse_reference(image)
        # kubelet also goes ahead if a credential provider fails.
        login = none_on_error(
            AgentError, lambda: self.access.find_kubelet_login(reference.registry, reference.repository)
        )
        with self._connect() as runtime:
            runtime.pull_image(image, login.pair if login else None, timeout=_PULL_TIMEOUT)

    @contextmanager
    def listen(self, pod_uid: str, address: str, port: int) -> Iterator[PodListener]:
        """Listen in the network namespace of the pod's sandbox.

        The sandbox image listens on nothing, and a refused connection would prove nothing, because kube-proxy also
        refuses connections to a Service without endpoints.
        """
        with self._connect() as runtime:
            sandboxes = runtime.list_sandboxes(pod_uid)
        # The columns are TASK, PID and STATUS.
        tasks = (line.split() for line in self._run_ctr("tasks", "list").splitlines())
        pid = next((task[1] for task in tasks if task[2:] == ["RUNNING"] and task[0] in sandboxes), None)
        if pid is None:
            raise TransientError("containerd has no process for the pod's sandbox")
        with closing(PodListener(Path(self.host.local_path(f"/proc/{pid}/ns/net")), address, port)) as listener:
            yield listener

    def _connect(self) -> ContainerRuntimeClient:
        if (runtime := connect_to_runtime(self.host)) is None:
            raise TransientError("containerd is not running")
        return runtime

    def _run_ctr(self, *arguments: str) -> str:
        argv = [*build_ctr_command(self.host), *arguments]
        return self.host.run(argv, timeout=_CTR_TIMEOUT).require_success().stdout


class PodListener:
    """A TCP server in the network namespace that a file refers to."""

    def __init__(self, namespace: Path, address: str, port: int) -> None:
        self._port = port
        # setns moves only the calling thread, which ends here. A socket stays in the namespace in which it was created.
        with translate_os_errors("listen in", str(namespace)), ThreadPoolExecutor(max_workers=1) as pool:
            self._socket = pool.submit(_listen_in_namespace, namespace, address, port).result()
        self._socket.settimeout(_CONNECT_TIMEOUT.total_seconds())

    def probe(self, address: str) -> str:
        """Return why a connection from the node to an address does not arrive at this server, or ""."""
        try:
            with socket.create_connection((address, self._port), _CONNECT_TIMEOUT.total_seconds()):
                self._socket.accept()[0].close()  # No other server can pass for the pod.
        except OSError as error:
            return f"cannot connect to {address} port {self._port}: {error}"
        return ""

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()


def _listen_in_namespace(namespace: Path, address: str, port: int) -> socket.socket:
    with namespace.open("rb") as file:
        os.setns(file, os.CLONE_NEWNET)
    return socket.create_server((address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
