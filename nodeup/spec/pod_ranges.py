"""Check that the controller manager can allocate node pod CIDRs from the cluster CIDR. It exits if it cannot.

Source: the observed behavior of the node IPAM controller in Kubernetes 1.36.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from nodeup.spec.flags import read_list_items
from nodeup.spec.section import Section
from nodeup.spec.value_checks import check_cidr

_IPAM_CONTROLLER_NAMES = ("node-ipam-controller", "nodeipam")
#: Default node CIDR mask size by IP version, used if nodeCIDRMaskSize is unset.
_DEFAULT_MASK_SIZE = {4: 24, 6: 64}
#: For IPv6, the node mask can be at most this many bits longer than the cluster mask, because the allocator tracks at
#: most 2**16 ranges.
_MAX_IPV6_MASK_DIFFERENCE = 16


def find_node_cidr_problems(section: Section) -> Iterator[str]:
    """Yield a message for each cluster CIDR from which no node CIDR can be allocated.

    The messages do not include the name of the configuration section.
    """
    ranges = read_list_items(section, "clusterCIDR")
    if not _allocates_node_cidrs(section) or not ranges or any(check_cidr(text) for text in ranges):
        return
    size = section.number("nodeCIDRMaskSize")
    if size and len(ranges) > 1:
        yield "nodeCIDRMaskSize: can only be used with a single clusterCIDR; remove it"
        return
    for text in ranges:
        cluster = ipaddress.ip_network(text, strict=False)
        mask_size = size or _DEFAULT_MASK_SIZE[cluster.version]
        minimum = cluster.prefixlen
        maximum = (
            min(cluster.max_prefixlen, minimum + _MAX_IPV6_MASK_DIFFERENCE)
            if cluster.version == 6
            else cluster.max_prefixlen
        )
        if not minimum <= mask_size <= maximum:
            actual = mask_size if size else f"no value (the default is {mask_size})"
            yield (
                f"nodeCIDRMaskSize: expected a number from {minimum} to {maximum} for clusterCIDR {text}, "
                f"found {actual}"
            )


def _allocates_node_cidrs(section: Section) -> bool:
    """Return True if the controller manager allocates the nodes' pod CIDRs."""
    controllers = read_list_items(section, "controllers")
    runs = not controllers or "*" in controllers or any(name in controllers for name in _IPAM_CONTROLLER_NAMES)
    is_off = any(f"-{name}" in controllers for name in _IPAM_CONTROLLER_NAMES)
    return (
        bool(section.boolean("allocateNodeCIDRs"))
        and runs
        and not is_off
        and section.text("cidrAllocatorType") != "CloudAllocator"
    )
