"""The targets of Network Load Balancers and their states. moto reports every registered target as healthy at once.

Sources: "Health checks for your target groups", "Register targets with your target group" and "Target groups for your
Network Load Balancers" in the User Guide for Network Load Balancers, and DeregisterTargets in the API Reference.
Not simulated: passive health checks, and zones. Every balancer acts as with cross-zone load balancing.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from moto.autoscaling.models import AutoScalingBackend
from moto.elbv2.exceptions import InvalidTargetError, TargetGroupNotFoundError, TargetNotRunning
from moto.elbv2.models import ELBv2Backend, FakeHealthStatus

from tests.aws.region.account import Account

#: The time from registration to the first health check. The guide says "a few minutes".
REGISTRATION_SECONDS = 20
#: A deregistered target gets new connections for this long. The guide says "a few minutes" here, too.
PROPAGATION_SECONDS = 3


@dataclass(slots=True, kw_only=True, eq=False)
class Target:
    """One registration of an instance or address, with one port."""

    id: str
    address: tuple[str, int]
    #: The time of the next health check. The first one ends the registration.
    next_check: float
    is_registering: bool = True
    #: The result of the health checks: initial, healthy or unhealthy.
    health: str = "initial"
    #: The result of the last health check, and the number of consecutive checks with that result.
    passed: bool = False
    streak: int = 0
    deregistered_at: float | None = None
    #: Increases whenever the balancer resets the target's connections.
    resets: int = 0


class Targets:
    """The targets of all target groups. `update` lets time pass, and needs the account's lock."""

    def __init__(self, account: Account, clock: Callable[[], float] = time.monotonic) -> None:
        self._account = account
        self._clock = clock
        #: The registered and draining targets, by target group ARN and then by ID and port.
        self._groups: dict[str, dict[tuple[str, int], Target]] = {}
        #: The pairs of target group ARN and instance ID that an autoscaling group has registered.
        self._scaled: set[tuple[str, str]] = set()

    @contextmanager
    def patch_moto(self) -> Iterator[None]:
        """Serve moto's requests about targets for the duration of the block."""
        replacements = (
            (ELBv2Backend, "register_targets", self.register),
            (ELBv2Backend, "deregister_targets", self.deregister),
            (ELBv2Backend, "describe_target_health", self.describe),
            # moto would register all instances again whenever their autoscaling group changes.
            (AutoScalingBackend, "update_attached_target_groups", lambda *_: None),
        )
        with ExitStack() as stack:
            for owner, name, replacement in replacements:
                stack.enter_context(patch.object(owner, name, replacement))
            yield

    def register(self, arn: str, descriptions: list[dict[str, Any]]) -> None:
        """Register targets. A draining target starts anew, and a registered one does not change."""
        group = self._get_group(arn)
        addresses = {key: self._find_address(group, key[0]) for key in _list_keys(group, descriptions)}
        targets = self._groups.setdefault(arn, {})
        for (name, port), address in addresses.items():
            if (name, port) not in targets or targets[name, port].deregistered_at is not None:
                first_check = self._clock() + REGISTRATION_SECONDS
                targets[name, port] = Target(id=name, address=(address, port), next_check=first_check)

    def deregister(self, arn: str, descriptions: list[dict[str, Any]]) -> None:
        """Start draining. A target that is not registered with this port is ignored."""
        for key in _list_keys(self._get_group(arn), descriptions):
            target = self._groups.get(arn, {}).get(key)
            if target and target.deregistered_at is None:
                target.deregistered_at = self._clock()

    def describe(self, arn: str, descriptions: list[dict[str, Any]]) -> list[FakeHealthStatus]:
        """Return the health of the named targets, or of all that are registered or draining."""
        self.update()
        group = self._get_group(arn)
        targets = self._groups.get(arn, {})
        return [
            FakeHealthStatus(
                name, str(port), str(health_check_port(group, port)), *_get_state(group, targets.get((name, port)))
            )
            for name, port in _list_keys(group, descriptions) or targets
        ]

    def update(self) -> None:
        """Follow the autoscaling groups, and remove the targets that have drained or whose instance is gone."""
        running = {instance.id for instance in self._account.instances()}
        self._follow_autoscaling(running)
        for arn, targets in self._groups.items():
            group = self._account.elb.target_groups.get(arn)
            for key, target in list(targets.items()):
                if group is None or (group.target_type == "instance" and target.id not in running):
                    targets.pop(key).resets += 1
                elif self._has_drained_for(target, int(group.attributes["deregistration_delay.timeout_seconds"])):
                    del targets[key]
                    if group.attributes.get("deregistration_delay.connection_termination.enabled") == "true":
                        target.resets += 1

    def list_routable(self, arn: str) -> list[Target]:
        """Return the targets that get new connections. Without a healthy target, the group fails open."""
        targets = [
            target
            for target in list(self._groups.get(arn, {}).values())
            if not target.is_registering and not self._has_drained_for(target, PROPAGATION_SECONDS)
        ]
        return [target for target in targets if target.health == "healthy"] or targets

    def start_checks(self) -> list[tuple[Any, Target]]:
        """Return the targets whose health check is due, each with its group, and schedule their next check."""
        due = [
            (group, target)
            for group in self._account.elb.target_groups.values()
            for target in self._groups.get(group.arn, {}).values()
            if group.load_balancer_arns and target.deregistered_at is None and target.next_check <= self._clock()
        ]
        for group, target in due:
            target.is_registering = False
            target.next_check = self._clock() + int(group.health_check_interval_seconds)
        return due

    def record_check(self, group: Any, target: Target, *, passed: bool) -> None:
        """Count a health check. A target that becomes unhealthy loses its connections, unless the group fails open."""
        target.streak = target.streak + 1 if passed == target.passed else 1
        target.passed = passed
        health = "healthy" if passed else "unhealthy"
        threshold = int(group.healthy_threshold_count if passed else group.unhealthy_threshold_count)
        if target.health != health and target.streak >= threshold:
            target.health = health
            if not passed and target not in self.list_routable(group.arn):
                target.resets += 1

    def _follow_autoscaling(self, running: set[str]) -> None:
        """Register an instance once, when it or the target group joins the autoscaling group."""
        scaled = {
            (arn, state.instance.id)
            for scaling_group in self._account.autoscaling.autoscaling_groups.values()
            for arn in scaling_group.target_group_arns
            for state in scaling_group.instance_states
            if state.instance.id in running
        }
        for change, pairs in ((self.register, scaled - self._scaled), (self.deregister, self._scaled - scaled)):
            for arn, name in pairs:
                if arn in self._account.elb.target_groups:
                    change(arn, [{"Id": name}])
        self._scaled = scaled

    def _has_drained_for(self, target: Target, seconds: float) -> bool:
        return target.deregistered_at is not None and self._clock() >= target.deregistered_at + seconds

    def _get_group(self, arn: str) -> Any:
        if arn not in self._account.elb.target_groups:
            raise TargetGroupNotFoundError
        return self._account.elb.target_groups[arn]

    def _find_address(self, group: Any, name: str) -> str:
        if group.target_type == "ip":
            return name
        instance = self._account.ec2.get_instance_by_id(name)
        if instance is None:
            raise InvalidTargetError
        if instance.state != "running":
            raise TargetNotRunning(name)
        return str(instance.private_ip)


def health_check_port(group: Any, traffic_port: int) -> int:
    return traffic_port if group.health_check_port in {None, "traffic-port"} else int(group.health_check_port)


def _list_keys(group: Any, descriptions: list[dict[str, Any]]) -> list[tuple[str, int]]:
    return [(description["Id"], int(description.get("Port") or group.port)) for description in descriptions]


def _get_state(group: Any, target: Target | None) -> tuple[str, str | None]:
    """Return a target's state and reason code."""
    if target is None:
        return "unused", "Target.NotRegistered"
    if target.deregistered_at is not None:
        return "draining", "Target.DeregistrationInProgress"
    if not group.load_balancer_arns:
        return "unused", "Target.NotInUse"
    if target.is_registering:
        return "initial", "Elb.RegistrationInProgress"
    reasons = {"initial": "Elb.InitialHealthChecking", "unhealthy": "Target.FailedHealthChecks"}
    return target.health, reasons.get(target.health)
