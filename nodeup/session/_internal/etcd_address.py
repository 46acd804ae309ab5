"""Delay an apply until the machine has the address at which its etcd peers expect it."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta

from agents.clock import Clock
from agents.codec.documents import as_mapping, load_yaml
from agents.errors import AgentError, TransientError
from agents.host.protocol import Host
from nodeup.planners.context import PlanContext
from nodeup.planners.native_agents import (
    find_pending_etcd_address,
    is_etcd_address_missing,
    load_etcd_manifests,
    manager_config_path,
)

#: Time after boot during which a control-plane node waits to get its previous address back. DHCP and network switches
#: can take minutes.
PREVIOUS_ADDRESS_TIMEOUT = timedelta(minutes=10)


def check_etcd_address_ready(context: PlanContext, host: Host, clock: Clock) -> None:
    """Raise TransientError if this machine does not yet have an address at which etcd peers can reach it.

    After a power failure, a network switch may start later than the machine. Meanwhile, the services that an earlier
    run set up keep running with their previous address. If only one of several interfaces has no address, nodeup waits
    for it only until `PREVIOUS_ADDRESS_TIMEOUT` after boot, because the machine may have moved to another network.
    """
    if is_etcd_address_missing(context):
        raise TransientError(
            "no network interface on this machine has an IP address yet, and etcd members need one to reach each other",
            code="no-address",
            hint="a retry will succeed once the network is up; check with `ip address`",
        )
    # On Linux, the monotonic clock counts from boot.
    if clock.monotonic() < PREVIOUS_ADDRESS_TIMEOUT.total_seconds() and (
        address := find_pending_etcd_address(context, _read_previous_addresses(context, host))
    ):
        raise TransientError(
            f"a network interface has no IP address yet, and the other etcd members expect this machine at {address}",
            code="no-address",
            hint=(
                "a retry will succeed once the network is up (`ip address`), "
                f"or at the latest {PREVIOUS_ADDRESS_TIMEOUT} after boot"
            ),
        )


def _read_previous_addresses(context: PlanContext, host: Host) -> dict[str, str]:
    """Return the address that the last run configured for each etcd cluster's manager."""
    addresses = {}
    for manifest in load_etcd_manifests(context):
        with suppress(AgentError):
            document = as_mapping(
                load_yaml(host.read(path := manager_config_path(manifest.cluster)), where=path), where=path
            )
            addresses[manifest.cluster] = str(as_mapping(document.get("flags") or {}, where=path).get("address") or "")
    return addresses
