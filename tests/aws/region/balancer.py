"""Network Load Balancers that really forward TCP connections, with health checks.

`targets.py` decides which targets get connections, and names the sources.
"""

from __future__ import annotations

import http.client
import random
import select
import socket
import ssl
import struct
import threading
from contextlib import closing, suppress
from typing import Any

from tests.aws.region.account import Account
from tests.aws.region.targets import Target, Targets, health_check_port
from tests.machines.harness.network import Network

_CONNECT_SECONDS = 3
#: With this value of SO_LINGER, closing a socket sends a TCP RST.
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Balancers:
    """Runs the load balancers that were created through the API. The region calls `reconcile` in a loop."""

    def __init__(self, account: Account, network: Network) -> None:
        self._account = account
        self._network = network
        self._addresses: dict[str, list[str]] = {}
        self._listeners: dict[tuple[str, int], socket.socket] = {}
        #: The network interfaces of each load balancer, by its ARN.
        self._interfaces: dict[str, list[str]] = {}
        self._is_closed = False
        self.targets = Targets(account)

    def addresses(self, dns_name: str) -> list[str]:
        return self._addresses.get(dns_name, [])

    def provision(self) -> None:
        """Create the interfaces of new load balancers, before moto reports them as active. The account is locked."""
        self._release_interfaces()
        for balancer in self._account.elb.load_balancers.values():
            if balancer.dns_name.lower() not in self._addresses:
                self._provision(balancer)

    def reconcile(self) -> None:
        with self._account.lock:
            self.provision()
            for balancer in self._account.elb.load_balancers.values():
                for listener in balancer.listeners.values():
                    group = listener.default_actions[0].data["TargetGroupArn"]
                    for address in self._addresses[balancer.dns_name.lower()]:
                        self._listen((address, int(listener.port)), group)
            self.targets.update()
            for check in self.targets.start_checks():
                threading.Thread(target=self._check_health, args=check, daemon=True).start()

    def close(self) -> None:
        self._is_closed = True
        for listener in self._listeners.values():
            _close(listener)

    def _provision(self, balancer: Any) -> None:
        """Give a load balancer an interface in each of its subnets.

        kops finds their addresses by type and description.
        """
        addresses = []
        for subnet in balancer.subnets:
            address = subnet.get_available_subnet_ip(instance=balancer)
            description = f"ELB net/{balancer.name}/{balancer.arn.rpartition('/')[2]}"
            interface = self._account.ec2.create_network_interface(subnet, address, description=description)
            interface.interface_type = "network_load_balancer"
            self._interfaces.setdefault(balancer.arn, []).append(interface.id)
            self._network.add_address(address)
            addresses.append(address)
        self._addresses[balancer.dns_name.lower()] = addresses
        balancer.state = "active"

    def _release_interfaces(self) -> None:
        """Delete the interfaces of deleted load balancers. The subnet may give their addresses to new instances."""
        existing = {balancer.dns_name.lower() for balancer in self._account.elb.load_balancers.values()}
        for name in self._addresses.keys() - existing:
            for address in self._addresses.pop(name):
                for key in [key for key in self._listeners if key[0] == address]:
                    _close(self._listeners.pop(key))
                self._network.remove_address(address)
        for arn in self._interfaces.keys() - self._account.elb.load_balancers.keys():
            for interface in self._interfaces.pop(arn):
                self._account.ec2.enis.pop(interface, None)

    def _check_health(self, group: Any, target: Target) -> None:
        self.targets.record_check(group, target, passed=passes_health_check(group, target))

    def _listen(self, address: tuple[str, int], group: str) -> None:
        if address not in self._listeners:
            listener = self._listeners[address] = socket.create_server(address, backlog=256)
            threading.Thread(target=self._accept, args=(listener, group), daemon=True).start()

    def _accept(self, listener: socket.socket, group: str) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                threading.Thread(target=self._forward, args=(listener.accept()[0], group), daemon=True).start()

    def _forward(self, client: socket.socket, group: str) -> None:
        """Connect a client to a target. The client gets a RST if that fails, and no other target is tried."""
        with client:
            with suppress(OSError):
                if (targets := self.targets.list_routable(group)) and self._copy(client, random.choice(targets)):
                    return
            # Python 3.11 leaks a TLS socket that is reset before its handshake has started, which fails a test.
            select.select([client], [], [], 1)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)

    def _copy(self, client: socket.socket, target: Target) -> bool:
        """Copy data both ways. Return True when one side closes, or False when the balancer resets the connection."""
        resets = target.resets
        with socket.create_connection(target.address, _CONNECT_SECONDS) as server:
            other_side = {client: server, server: client}
            for side in other_side:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while target.resets == resets and not self._is_closed:
                for side in select.select(list(other_side), [], [], 1)[0]:
                    if not (data := side.recv(65536)):
                        return True
                    other_side[side].sendall(data)
        return False


def _close(listener: socket.socket) -> None:
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()


def passes_health_check(group: Any, target: Target) -> bool:
    """Send one health check. HTTP and HTTPS accept the default status codes, and any certificate."""
    host, traffic_port = target.address
    address = host, health_check_port(group, traffic_port)
    timeout = int(group.health_check_timeout_seconds)
    if group.health_check_protocol == "HTTPS":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        tls.maximum_version = ssl.TLSVersion.TLSv1_2  # The guide says that a target with only TLS 1.3 fails.
        connection = http.client.HTTPSConnection(*address, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(*address, timeout=timeout)
    with suppress(OSError, http.client.HTTPException), closing(connection):
        connection.connect()
        if group.health_check_protocol not in {"HTTP", "HTTPS"}:
            return True
        connection.request("GET", group.health_check_path or "/")
        return http.client.OK <= connection.getresponse().status < http.client.BAD_REQUEST
    return False
