"""The limits on changing the version of an etcd cluster, which etcd-manager and rollouts both enforce. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from agents.values.versions import Version


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradePrerequisite:
    """The minimum version that every member must have run before an upgrade to the next minor release."""

    at_least: Version
    why: str


#: Upgrade prerequisites by target (major, minor) version. Source: etcd's upgrade guides for 3.6 and 3.7.
UPGRADE_PREREQUISITES: Mapping[tuple[int, int], UpgradePrerequisite] = {
    # Without 3.5.26 or later, long-removed members can reappear in 3.6 and promoted members can revert to learners
    # (etcd blog, December 2025).
    (3, 6): UpgradePrerequisite(
        at_least=Version(major=3, minor=5, patch=26),
        why=(
            "before upgrading to 3.6, every member must have run 3.5.26 or later (it repairs the member list that 3.6 "
            "uses)"
        ),
    ),
    (3, 7): UpgradePrerequisite(
        at_least=Version(major=3, minor=6, patch=11),
        why=(
            "before upgrading to 3.7, every member must run 3.6.11 or later (earlier releases may be incompatible "
            "with 3.7)"
        ),
    ),
}


def has_native_downgrade(cluster: Version) -> bool:
    """Return True if a cluster of this version can be downgraded by one minor version while it stays online.

    etcd 3.5 has the downgrade RPC, but it must never be called. The enable request does not return (seen with 3.5.16)
    and leaves a "downgrade job in progress" that cannot be canceled. A 3.4 member then still refuses to start ("invalid
    downgrade; server version is lower").
    """
    return cluster.at_least(3, 6)
