"""An isolated network for the machines of one test: a namespace with a bridge and no route outside."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.machines.harness.shell import host

#: Every test bed uses the same addresses, because each has its own namespace.
PREFIX = "10.222.0"
#: The bridge's address, where the services of a test listen.
GATEWAY = f"{PREFIX}.1"


class Network:
    """A bridge and the services that listen on it. `close` stops them all."""

    def __init__(self, name: str, directory: Path) -> None:
        self.namespace = f"na-{name}"
        self._directory = directory
        self._services: list[subprocess.Popen[bytes]] = []
        self._plugged: set[str] = set()
        host("ip", "netns", "del", self.namespace, check=False)
        host("ip", "netns", "add", self.namespace)
        # A bridge without an address of its own takes the lowest of its ports. Replacing a machine could then change
        # the gateway's address, and cut off the other machines until their ARP entries expire.
        self._ip(
            "link set lo up\nlink add br0 address 02:00:00:00:00:01 type bridge forward_delay 0\nlink set br0 up\n"
            f"addr add {GATEWAY}/24 dev br0\n"
        )

    def _ip(self, batch: str) -> None:
        host("ip", "-n", self.namespace, "-batch", "-", stdin=batch)

    def serve(
        self, *argv: object, log: str, environment: dict[str, str] | None = None, namespace: str | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a service in the bridge's or a machine's namespace, with its output in the test bed's file `log`."""
        with (self._directory / log).open("ab") as out:
            service = subprocess.Popen(
                # `ip netns exec` would hide /sys/fs/cgroup from the service.
                ["nsenter", f"--net=/run/netns/{namespace or self.namespace}", "--", *map(str, argv)],
                stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True,
                env={**os.environ, **(environment or {})},
            )  # fmt: skip
        self._services.append(service)
        return service

    def run(self, *argv: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command in the bridge's namespace, from where every machine can be reached."""
        return host("nsenter", f"--net=/run/netns/{self.namespace}", "--", *argv, check=check)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move the calling thread into the bridge's namespace.

        Threads and processes that it starts inherit the namespace.
        """
        with (
            Path("/proc/thread-self/ns/net").open("rb") as outside,
            Path(f"/run/netns/{self.namespace}").open("rb") as inside,
        ):
            os.setns(inside.fileno())
            try:
                yield
            finally:
                os.setns(outside.fileno())

    def add_address(self, address: str) -> None:
        """Give the bridge another address for services to listen on."""
        self._ip(f"addr add {address}/32 dev br0\n")

    def remove_address(self, address: str) -> None:
        """Undo `add_address`, so that a machine can get the address."""
        self._ip(f"addr del {address}/32 dev br0\n")

    def plug(self, machine_namespace: str, number: int) -> None:
        """Give a machine's namespace an eth0 with the address PREFIX.number, plugged into the bridge."""
        port = f"m{number}"
        address = f"{PREFIX}.{number}"
        host("ip", "netns", "del", machine_namespace, check=False)
        host("ip", "-n", self.namespace, "link", "del", port, check=False)
        host("ip", "netns", "add", machine_namespace)
        self._plugged.add(machine_namespace)
        self._ip(f"link add {port} type veth peer name eth0 netns {machine_namespace}\nlink set {port} master br0 up\n")
        host(
            "ip", "-n", machine_namespace, "-batch", "-",
            stdin=f"link set lo up\nlink set eth0 up\naddr add {address}/24 dev eth0\n"
            f"route add default via {GATEWAY}\n",
        )  # fmt: skip

    def route(self, subnet: str, address: str) -> None:
        """Route a subnet to a machine, as a cloud's route table does for a node's pods."""
        self.run("sysctl", "--quiet", "-w", "net.ipv4.ip_forward=1")
        self._ip(f"route replace {subnet} via {address}\n")

    def close(self) -> None:
        """Stop the services, and delete the bridge's namespace and those that `plug` created."""
        for service in self._services:
            service.terminate()
        for service in self._services:
            try:
                service.wait(5)
            except subprocess.TimeoutExpired:
                service.kill()
                service.wait()
        for namespace in (*self._plugged, self.namespace):
            host("ip", "netns", "del", namespace, check=False)
