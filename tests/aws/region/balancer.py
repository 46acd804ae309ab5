"""Network Load Balancers that really forward TCP connections, with health checks.

Source: "Health checks for Network Load Balancer target groups". As there, a target group without any healthy target
fails open.
"""

from __future__ import annotations

import random
import select
import socket
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from tests.aws.region.account import Account
from tests.machines.harness.network import Network

_CONNECT_SECONDS = 3


@dataclass(slots=True, kw_only=True)
class _Target:
    address: tuple[str, int]
    healthy: bool = False
    #: Number of consecutive health checks whose result differs from `healthy`.
    contrary: int = 0
    next_check: float = 0


class Balancers:
    """Runs the load balancers that were created through the API. The region calls `reconcile` in a loop."""

    def __init__(self, account: Account, network: Network) -> None:
        self._account, self._network = account, network
        self._addresses: dict[str, list[str]] = {}
        self._listeners: dict[tuple[str, int], socket.socket] = {}
        #: The network interfaces of each load balancer, by its ARN.
        self._interfaces: dict[str, list[str]] = {}
        #: Targets by target group ARN and target ID.
        self._targets: dict[str, dict[str, _Target]] = {}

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
            groups = list(self._account.elb.target_groups.values())
            for group in groups:
                self._update_targets(group)
        for group in groups:
            for target in self._targets[group.arn].values():
                _check_health(target, group)

    def close(self) -> None:
        self._targets = {}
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

    def _update_targets(self, group: Any) -> None:
        running = {instance.id: instance.private_ip for instance in self._account.instances()}
        scaled = [
            state.instance.id
            for scaling_group in self._account.autoscaling.autoscaling_groups.values()
            if group.arn in scaling_group.target_group_arns
            for state in scaling_group.instance_states
        ]
        desired = (
            {name: name for name in group.targets}
            if group.target_type == "ip"
            else {instance_id: running[instance_id] for instance_id in scaled if instance_id in running}
        )
        known = self._targets.get(group.arn, {})
        self._targets[group.arn] = {
            name: known.get(name) or _Target(address=(ip, int(group.port))) for name, ip in desired.items()
        }

    def _listen(self, address: tuple[str, int], group: str) -> None:
        if address not in self._listeners:
            listener = self._listeners[address] = socket.create_server(address, backlog=256)
            threading.Thread(target=self._accept, args=(listener, group), daemon=True).start()

    def _accept(self, listener: socket.socket, group: str) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                threading.Thread(target=self._forward, args=(listener.accept()[0], group), daemon=True).start()

    def _forward(self, client: socket.socket, group: str) -> None:
        """Copy data both ways until one side closes, or the target is deregistered or becomes unhealthy."""
        with client, suppress(OSError):
            targets = list(self._targets.get(group, {}).values())
            if not targets:
                return
            target = random.choice([candidate for candidate in targets if candidate.healthy] or targets)
            was_healthy = target.healthy
            with socket.create_connection(target.address, _CONNECT_SECONDS) as server:
                other_side = {client: server, server: client}
                for side in other_side:
                    side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while target in self._targets.get(group, {}).values() and (target.healthy or not was_healthy):
                    was_healthy = target.healthy
                    for side in select.select(list(other_side), [], [], 1)[0]:
                        if not (data := side.recv(65536)):
                            return
                        other_side[side].sendall(data)


def _close(listener: socket.socket) -> None:
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()


def _check_health(target: _Target, group: Any) -> None:
    if time.monotonic() < target.next_check:
        return
    target.next_check = time.monotonic() + int(group.health_check_interval_seconds)
    with socket.socket() as probe:
        probe.settimeout(1)
        passed = probe.connect_ex(target.address) == 0
    target.contrary = 0 if passed == target.healthy else target.contrary + 1
    if target.contrary >= int(group.unhealthy_threshold_count if target.healthy else group.healthy_threshold_count):
        target.healthy, target.contrary = passed, 0
