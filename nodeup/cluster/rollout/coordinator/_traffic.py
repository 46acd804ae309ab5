"""Decide when a node has left its load balancers, and when it serves their traffic again. No I/O.

    Draining:   look up the targets --> record them --> deregister --> wait until drained --> evict the pods
    Finishing:  uncordon --> register --> wait until healthy

The targets are recorded before the first one is deregistered, and the node stays in the record until all of them are
registered again. Any coordinator can therefore put the node back. The states are those of "Health checks for your
target groups" in the user guide for Network Load Balancers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

from agents.clouds.protocol import _TargetHealth
from nodeup.cluster.rollout.objects.record import _BalancerTarget
from nodeup.cluster.rollout.objects.task import Preview

#: Kubernetes' default range of node ports.
_NODE_PORTS = range(30000, 32768)


class Departure(Enum):
    """The next thing to do for a target that must leave its group."""

    DEREGISTER = "deregister"
    WAIT = "wait"
    DONE = "done"


def interrupts_api(preview: Preview) -> bool:
    """Return True if a change restarts the node's API server, or an etcd member, which that server depends on."""
    return any(
        name.startswith(("kube-apiserver", "etcd-")) and not name.startswith("etcd-manager")
        for name in preview.restarts
    )


def select_targets(
    instance: str, groups: Mapping[str, Sequence[_TargetHealth]], replacing: Collection[str]
) -> tuple[_BalancerTarget, ...]:
    """Return an instance's targets, except in the groups that have no other instance to send its traffic to."""
    return tuple(
        _BalancerTarget(
            group=arn,
            instance=instance,
            port=own.port,
            healthy_before=0 if own.state == "unhealthy" else max(1, _count_healthy(targets)),
            stays_registered=arn in replacing,
        )
        for arn, targets in sorted(groups.items())
        for own in targets
        if own.instance == instance and own.state in {"initial", "healthy", "unhealthy"}
        if any(other.instance != instance for other in targets)
    )


def decide_departure(target: _BalancerTarget, targets: Sequence[_TargetHealth]) -> Departure:
    """Return what to do for a target, given the current targets of its group."""
    state = _get_state(target, targets)
    if not target.healthy_before:
        return Departure.DONE  # It gets no traffic, so the deregistration delay would be wasted.
    others = {other.state for other in targets if other.instance != target.instance}
    if state == "draining":
        # A controller has deregistered it. If it was the last healthy one, only the eviction brings its pod elsewhere.
        return Departure.WAIT if "healthy" in others else Departure.DONE
    if state == "unused" or target.stays_registered:
        return Departure.DONE
    if state != "healthy" or "healthy" in others:
        return Departure.DEREGISTER
    # Without its last healthy target, the group would send all requests to the unhealthy ones.
    return Departure.WAIT if "initial" in others else Departure.DONE


def needs_registration(target: _BalancerTarget, targets: Sequence[_TargetHealth]) -> bool:
    """Return True if a target is not in its group, or is leaving it."""
    return not _is_registered(_get_state(target, targets))


def is_serving(target: _BalancerTarget, targets: Sequence[_TargetHealth]) -> bool:
    """Return True if a target that has been registered again serves its share of the traffic.

    A drained node stays unhealthy if the health check depends on a pod that now runs on another node.
    """
    own = _find(target, targets)
    if own is None or own.state not in {"healthy", "unhealthy"}:
        return False
    if own.state == "healthy" or not target.healthy_before:
        return True
    # A Service with externalTrafficPolicy: Local has its own node port for health checks. Its pods may share a node.
    port = int(own.health_check_port) if own.health_check_port.isdecimal() else own.port
    follows_pods = port != own.port and port in _NODE_PORTS
    return _count_healthy(targets) >= (1 if follows_pods else target.healthy_before)


def format_group(target: _BalancerTarget) -> str:
    """Return the name of a target's group, from an ARN that ends in targetgroup/NAME/ID."""
    return target.group.rpartition("/")[0].rpartition("/")[2]


def format_register_command(target: _BalancerTarget) -> str:
    """Return the command with which an operator can put a target back."""
    return (
        f"aws elbv2 register-targets --target-group-arn {target.group} "
        f"--targets Id={target.instance},Port={target.port}"
    )


def _find(target: _BalancerTarget, targets: Sequence[_TargetHealth]) -> _TargetHealth | None:
    return next((item for item in targets if (item.instance, item.port) == (target.instance, target.port)), None)


def _get_state(target: _BalancerTarget, targets: Sequence[_TargetHealth]) -> str:
    own = _find(target, targets)
    return "unused" if own is None else own.state


def _is_registered(state: str) -> bool:
    return state not in {"unused", "draining"}


def _count_healthy(targets: Sequence[_TargetHealth]) -> int:
    return sum(item.state == "healthy" for item in targets)
