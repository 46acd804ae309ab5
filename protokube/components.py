"""Create the optional components that a node's configuration enables.

Each component is imported only if it is enabled, so that other nodes do not pay its start-up time and memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents.clock import Clock
from agents.host.protocol import Host
from protokube.component import ProtokubeComponent
from protokube.spec import ProtokubeConfig


def build_components(
    config: ProtokubeConfig,
    host: Host,
    clock: Clock,
    environment: Mapping[str, str],
) -> tuple[ProtokubeComponent, ...]:
    """Create this node's components in the order in which the status lists them."""
    components: list[ProtokubeComponent] = []
    if config.addons is not None:
        from protokube.addons.component import AddonsComponent

        components.append(AddonsComponent(config, config.addons, host, clock, environment))
    if config.balancer is not None:
        from protokube.balancer.component import ApiBalancer

        components.append(ApiBalancer(config, config.balancer, host, clock))
    if config.certificates is not None and config.certificates.renew:
        from protokube.renewal.component import RenewalComponent

        components.append(RenewalComponent(config, host, clock, environment))
    if config.certificates is not None and config.role == "ControlPlane":
        from protokube.fast_recovery.component import FastRecoveryComponent

        components.append(FastRecoveryComponent(host, clock, environment))
    if config.certificates is not None and config.role == "ControlPlane" and config.node_name:
        from protokube._grace_period.component import GracePeriodComponent

        components.append(GracePeriodComponent(config.node_name, host, clock))
    if config.certificates is not None and config.role == "ControlPlane":
        from protokube._daemon_set_access import DaemonSetAccessComponent

        components.append(DaemonSetAccessComponent(host))
    if config.node_name and (config.certificates is not None or config.rollout.enabled or config.health.enabled):
        components.extend(_build_node_components(config, host, clock, environment))
    return tuple(components)


def _build_node_components(
    config: ProtokubeConfig, host: Host, clock: Clock, environment: Mapping[str, str]
) -> Iterator[ProtokubeComponent]:
    """Create the watch on this machine's Node, and the components that use it."""
    from protokube.watch.component import NodeWatchComponent

    yield (node_watch := NodeWatchComponent(config.node_name, host, clock))
    if config.certificates is not None:
        from protokube.restores.component import RestoresComponent

        yield RestoresComponent(config, node_watch, host, clock)
    if config.rollout.enabled:
        from protokube.rollout.component import RolloutComponent

        yield RolloutComponent(config, node_watch, host, clock, environment)
    if config.health.enabled:
        from protokube.health.component import HealthComponent

        yield HealthComponent(config.health, node_watch, host, clock, environment)
