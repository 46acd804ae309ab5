"""The part of a rollout's record that describes a node's load balancers. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field

#: The start of the failure after which `resume --force` continues without the target groups.
BALANCER_FAILURE = "cannot take the node out of its load balancers"


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerTarget:
    """The registration of a node in an AWS target group, before the rollout took the node out."""

    #: The ARN of the target group.
    group: str
    instance: str
    port: int
    was_healthy: bool
    #: The number of unhealthy targets in the group.
    unhealthy_before: int = 0
    #: True if Auto Scaling would terminate an instance that leaves the group.
    stays_registered: bool = False
    #: "" unless the group's protocol is QUIC.
    quic_server_id: str = field(default="", metadata={"omitempty": True})
