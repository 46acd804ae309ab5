"""An instance group as the state store describes it. No I/O."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from agents.values.versions import Version
from nodeup.bootstrap.messages import NodeConfig
from nodeup.rollout.objects.record import GroupTarget
from nodeup.rollout.objects.task import AgentsRelease
from nodeup.spec.section import Section

#: 128 bits, so that a writer of the state store cannot prepare two contents with the same digest.
_DIGEST_LENGTH = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredGroup:
    """The configuration that the state store has for an instance group."""

    target: GroupTarget
    config: NodeConfig
    kubernetes_version: Version
    #: The `spec` of the InstanceGroup, which is empty if the store does not have that object.
    spec: Section
    #: The desired version of each etcd cluster that the group has a member of.
    etcd_versions: Mapping[str, Version] = field(default_factory=dict)
    #: The etcd releases that the group installs besides the desired ones.
    etcd_releases: tuple[Version, ...] = ()
    #: The `spec` of the completed cluster specification.
    cluster_spec: Section = field(default_factory=lambda: Section("spec", {}))


def resolve_max_unavailable(cluster: Section, group: Section) -> str:
    """Return a group's rollingUpdate.maxUnavailable. The group's spec overrides the cluster's.

    The default is the one that kops uses if it adds no machines (pkg/instancegroups/settings.go).
    """
    values = (spec.section("rollingUpdate").text("maxUnavailable") for spec in (group, cluster))
    return next(filter(None, values), "1")


def compute_plan_digest(groups: Iterable[StoredGroup], agents: AgentsRelease | None) -> str:
    """Return the digest of everything that a rollout takes from the state store and from the agents' release."""
    targets = sorted(
        (group.target.name, group.target.role.value, group.target.revision, group.target.max_unavailable)
        for group in groups
    )
    content = json.dumps([targets, dict(agents.digests) if agents else None], sort_keys=True)
    return hashlib.sha256(content.encode()).hexdigest()[:_DIGEST_LENGTH]
