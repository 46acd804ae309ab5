"""Check a rollout against Kubernetes' version skew policy and etcd's upgrade path. No I/O.

Source: https://kubernetes.io/releases/version-skew-policy/. kops gives all components of a node the same version, so
one version per node covers its kubelet, its kube-proxy and its control-plane components.

A violation that already exists is reported only if the rollout changes one of the versions involved.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from agents.values.etcd_upgrades import UPGRADE_PREREQUISITES, has_native_downgrade
from agents.values.versions import Version

#: The number of minor versions by which a kubelet or kube-proxy may be older than an API server.
_MAX_KUBELET_SKEW = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class KubernetesVersions:
    """The Kubernetes version of some nodes before and after a rollout. They are equal if it leaves the nodes alone."""

    #: The nodes as a message names them, such as "instance group nodes-a".
    subject: str
    has_api_server: bool
    current: Version
    target: Version

    @property
    def changes_minor(self) -> bool:
        """True if the rollout moves the nodes to another minor version."""
        return _count_minors(self.current, self.target) != 0


def find_skew_violations(nodes: Sequence[KubernetesVersions], *, previous: Version | None = None) -> tuple[str, ...]:
    """Return the violations of the version skew policy during or after a rollout.

    `nodes` must cover the whole cluster, including the nodes that the rollout skips. API servers are updated first,
    or last if they go back to the minor version of `previous`, from which the cluster was upgraded.
    """
    servers = [item for item in nodes if item.has_api_server]
    if not servers:
        return ()
    found = [violation for server in servers for violation in _check_api_server(server, servers, previous)]
    found += [violation for item in nodes if not item.has_api_server for violation in _check_kubelet(item, servers)]
    return tuple(dict.fromkeys(found))


def find_etcd_violation(cluster: str, current: Version, target: Version, available: Collection[Version] = ()) -> str:
    """Return why etcd-manager would not take an etcd cluster to the target version, or "" if it would.

    `available` has the releases that the rollout installs, through which etcd-manager can go on its way to the target.
    """
    prefix = f"etcd cluster {cluster} cannot go from {current} to {target}"
    if (distance := _count_minors(current, target)) <= 0:
        is_possible = distance == 0 or (distance == -1 and has_native_downgrade(current))
        return "" if is_possible else f"{prefix}: this downgrade requires restoring a backup"
    for minor in range(current.minor, target.minor):
        newest = max((version for version in (current, *available) if version.minor == minor), default=None)
        if newest is None:
            return f"{prefix}: {_advise_next_minor(current)}"
        prerequisite = UPGRADE_PREREQUISITES.get((current.major, minor + 1))
        if prerequisite is not None and newest < prerequisite.at_least:
            return f"{prefix}: {prerequisite.why}"
    return ""


def _check_api_server(
    server: KubernetesVersions, servers: Sequence[KubernetesVersions], previous: Version | None
) -> Iterator[str]:
    if not server.changes_minor:
        return
    prefix = f"the API server of {server.subject} cannot go from {server.current} to {server.target}"
    distance = _count_minors(server.current, server.target)
    oldest = min(servers, key=lambda item: item.current)
    if distance < 0:
        if previous is None:
            yield f"{prefix}: Kubernetes does not support a downgrade, and no rollout has recorded an upgrade to undo"
        elif _count_minors(previous, server.target) != 0:
            yield f"{prefix}: only the last upgrade can be undone, which started from {previous}"
        elif any(_count_minors(previous, max(item.current, item.target)) > 1 for item in servers):
            yield f"{prefix}: the cluster can go back by only one minor version"
    elif distance > 1:
        yield f"{prefix}: {_advise_next_minor(server.current)}"
    elif _count_minors(oldest.current, server.target) > 1:
        yield f"{prefix}: {oldest.subject} runs {oldest.current}, and API servers may differ by only one minor version"


def _check_kubelet(nodes: KubernetesVersions, servers: Sequence[KubernetesVersions]) -> Iterator[str]:
    oldest = min(servers, key=lambda item: (item.target.minor, -item.current.minor))
    if nodes.changes_minor and _count_minors(oldest.target, nodes.target) > 0:
        yield (
            f"the kubelet of {nodes.subject} cannot go to {nodes.target}: a kubelet must not be newer than any API "
            f"server, and {oldest.subject} would run {oldest.target}"
        )
    elif oldest.target.minor < min(oldest.current.minor, nodes.target.minor):
        yield f"the kubelet of {nodes.subject} runs {nodes.current}, and must go back before any API server does"
    for server in sorted(servers, key=lambda item: item.target, reverse=True):
        # An upgraded API server meets the kubelet's current version, because the control plane is updated first.
        is_upgraded = _count_minors(server.current, server.target) > 0
        versions = [nodes.current] * is_upgraded + [nodes.target] * nodes.changes_minor
        newest = max(server.current, server.target) if server.changes_minor else server.target
        if versions and _count_minors(min(versions), newest) > _MAX_KUBELET_SKEW:
            yield (
                f"the kubelet of {nodes.subject} would run {min(versions)} with API server {newest}: "
                f"a kubelet may be at most {_MAX_KUBELET_SKEW} minor versions older"
            )
            return


def _count_minors(old: Version, new: Version) -> int:
    """Return how many minor versions `new` is ahead of `old`. Kubernetes and etcd each have only one major version."""
    return new.minor - old.minor


def _advise_next_minor(current: Version) -> str:
    return f"upgrade one minor version at a time, first to {current.major}.{current.minor + 1}"
