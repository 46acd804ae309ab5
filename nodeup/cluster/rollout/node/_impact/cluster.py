"""Find the changes that cut off pods or nodes although every component starts and is healthy. No I/O.

Neither a drain nor a new machine helps, because the effect is on the whole cluster. Source: the flags' descriptions in
the kube-apiserver and kube-controller-manager references on kubernetes.io.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from ipaddress import ip_network

from agents.values.etcd_quota import find_quota_problem
from nodeup.cluster.rollout.node._impact.change import NodeChange, describe_difference
from nodeup.cluster.rollout.node._impact.settings import list_changed_settings
from nodeup.planners.native_agents import load_etcd_manifests
from nodeup.spec.flags import read_list_items
from nodeup.spec.node import NodeSpec
from nodeup.spec.section import Section

_API_SERVER = "APIServerConfig.KubeAPIServer"
_CONTROLLER_MANAGER = "ControlPlaneConfig.KubeControllerManager"
#: Settings that must keep their value, each with its default and the effect of a change. If the default is "", the
#: setting may be added or removed.
_FIXED_SETTINGS = {
    "Networking.serviceClusterIPRange": ("", "existing Services keep their addresses"),
    f"{_API_SERVER}.serviceClusterIPRange": ("", "existing Services keep their addresses"),
    f"{_API_SERVER}.securePort": ("443", "nodes and load balancers use the old port"),
    f"{_API_SERVER}.advertiseAddress": ("the node's address", "pods reach the API server at that address"),
    f"{_API_SERVER}.etcdServers": ("", "the cluster's objects stay in the old etcd"),
    f"{_API_SERVER}.storageBackend": ("etcd3", "the cluster's objects stay in the old backend"),
    "APIServerConfig.ClusterDNSDomain": ("", "running pods use the old domain"),
    f"{_CONTROLLER_MANAGER}.clusterName": ("", "existing cloud resources have the old name"),
}
#: Settings that may cut off some clients, depending on how the cluster is used. Each covers the settings below it.
_RISKY_SETTINGS = {
    "clients may lose access to the API": (
        *("APIServerConfig.Authentication", "APIServerConfig.API.additionalSANs", "APIServerConfig.API.publicName"),
        *("ApiserverAdditionalIPs", f"{_API_SERVER}.anonymousAuth", f"{_API_SERVER}.authorizationMode"),
        *(f"{_API_SERVER}.{name}" for name in ("clientCAFile", "tokenAuthFile", "serviceAccountKeyFile")),
        *(f"{_API_SERVER}.{name}" for name in ("authenticationConfigFile", "authenticationTokenWebhookConfigFile")),
        f"{_API_SERVER}.runtimeConfig",
    ),
    "Services with a node port outside the range must be recreated": (f"{_API_SERVER}.serviceNodePortRange",),
    "pods or nodes may lose their routes": (
        *(f"{_CONTROLLER_MANAGER}.{name}" for name in ("allocateNodeCIDRs", "configureCloudRoutes", "controllers")),
        "KubeProxy.clusterCIDR",
    ),
}
#: The objects of these resources expire or are rewritten within minutes or hours, so they may move to another etcd.
_TRANSIENT_RESOURCES = ("/events#", "coordination.k8s.io/leases#")
_ALL_ADDRESSES = ("", "0.0.0.0", "::")  # noqa: S104 - only compared
#: The time until every token has been refreshed. Source: kops docs/operations/service_account_issuer_migration.md.
_REFRESH_TIME = "24 hours"


def find_outage_reasons(change: NodeChange) -> Iterator[str]:
    """Yield a message for each change that would cause an outage, with the safe way to make it if there is one."""
    old = change.current.spec
    new = change.candidate.spec
    for path, (default, effect) in _FIXED_SETTINGS.items():
        if (before := _read_setting(old, path) or default) and (after := _read_setting(new, path) or default):
            yield from (f"{text}, but {effect}" for text in describe_difference(path.split(".")[-1], before, after))
    servers = old.api_server.section("KubeAPIServer"), new.api_server.section("KubeAPIServer")
    yield from _find_token_reasons(*servers)
    yield from _find_access_reasons(*servers)
    yield from _find_storage_reasons(*servers)
    yield from _find_pod_network_reasons(*(spec.control_plane.section("KubeControllerManager") for spec in (old, new)))
    yield from _find_quota_reasons(change)


def find_cluster_notes(change: NodeChange) -> Iterator[str]:
    """Yield a message for each change that is safe only under a condition that the node cannot check."""
    old = change.current.spec
    new = change.candidate.spec
    servers = old.api_server.section("KubeAPIServer"), new.api_server.section("KubeAPIServer")
    for subject, read in (("issuer", _list_issuers), ("audience", _list_audiences)):
        for removed in sorted(set(read(servers[0])) - set(read(servers[1]))):
            yield f"tokens for the {subject} {removed} become invalid: allow {_REFRESH_TIME} for their refresh"
    changed = [f"{path}.".casefold() for path in list_changed_settings(old, new, change.candidate.facts.architecture)]
    for effect, paths in _RISKY_SETTINGS.items():
        for path in paths:
            if any(other.startswith(f"{path}.".casefold()) for other in changed):
                yield f"{path} changes: {effect}"


def _find_token_reasons(old: Section, new: Section) -> Iterator[str]:
    """Yield the changes after which the updated and the other API servers would reject each other's tokens."""
    before = _list_issuers(old)
    after = _list_issuers(new)
    if before and after and (before[0] not in after or after[0] not in before):
        yield (
            f"serviceAccountIssuer changes from {before[0]} to {after[0]}, so pods' tokens would be rejected: "
            f"set serviceAccountIssuer to {before[0]} and add {after[0]} to additionalServiceAccountIssuers, "
            f"swap the two in a second rollout, and remove the old one after {_REFRESH_TIME}"
        )
    # A token is valid if it has at least one of the server's audiences.
    before = _list_audiences(old)
    after = _list_audiences(new)
    if before and after and set(before).isdisjoint(after):
        yield (
            f"apiAudiences changes from {','.join(before)} to {','.join(after)}, so pods' tokens would be rejected: "
            f"list the old and the new audiences, and remove the old ones after {_REFRESH_TIME}"
        )
    signer = "serviceAccountSigningKeyFile"
    verifiers = "serviceAccountKeyFile"
    if old.text(signer) != new.text(signer) and set(old.texts(verifiers)) != set(new.texts(verifiers)):
        yield (
            f"{signer} and {verifiers} change together, so pods' tokens would be rejected: add the new public key, "
            f"change the signing key in a second rollout, and remove the old key after {_REFRESH_TIME}"
        )


def _find_access_reasons(old: Section, new: Section) -> Iterator[str]:
    before, after = (set(read_list_items(server, "authorizationMode")) or {"AlwaysAllow"} for server in (old, new))
    if "AlwaysAllow" not in after and (lost := sorted((before - after) & {"AlwaysAllow", "Node", "RBAC"})):
        yield f"authorizationMode loses {', '.join(lost)}, so nodes and pods would lose their permissions"
    if (address := new.text("bindAddress")) not in {*_ALL_ADDRESSES, old.text("bindAddress")}:
        yield f"bindAddress changes to {address}, so the API server would not listen on its other addresses"
    if old.boolean("allowPrivileged") and not new.boolean("allowPrivileged"):
        yield "allowPrivileged is turned off, so the pods of network and storage plugins could not be replaced"


def _find_storage_reasons(old: Section, new: Section) -> Iterator[str]:
    # An entry has the form "group/resource#servers".
    changed = set(read_list_items(old, "etcdServersOverrides")) ^ set(read_list_items(new, "etcdServersOverrides"))
    for resource in sorted({item.partition("#")[0] for item in changed if not item.startswith(_TRANSIENT_RESOURCES)}):
        yield f"etcdServersOverrides moves {resource}, but its objects stay in the old etcd"


def _find_pod_network_reasons(old: Section, new: Section) -> Iterator[str]:
    """Yield the changes that conflict with the pod CIDRs of existing Nodes, which are immutable."""
    before = read_list_items(old, "clusterCIDR")
    after = read_list_items(new, "clusterCIDR")
    for cidr in before if after else ():
        if not any(_contains(other, cidr) for other in after):
            yield f"clusterCIDR no longer contains {cidr}, but existing Nodes keep their pod CIDRs"
    default = 64 if before and ":" in before[0] else 24
    sizes = (str(settings.number("nodeCIDRMaskSize") or default) for settings in (old, new))
    if old.boolean("allocateNodeCIDRs") and new.boolean("allocateNodeCIDRs"):
        for text in describe_difference("nodeCIDRMaskSize", *sizes):
            yield f"{text}, but existing Nodes keep their pod CIDRs"


def _find_quota_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the quotas that are too small. etcd-manager refuses them too, but it cannot do so across a reboot."""
    if not change.etcd_sizes_bytes or not change.candidate.is_control_plane:
        return
    old = {manifest.cluster: manifest.environment for manifest in load_etcd_manifests(change.current)}
    for manifest in load_etcd_manifests(change.candidate):
        size = change.etcd_sizes_bytes.get(manifest.cluster, 0)
        if problem := find_quota_problem(old.get(manifest.cluster, {}), manifest.environment, db_size_bytes=size):
            yield f"etcd {manifest.cluster}: {problem}"


def _read_setting(spec: NodeSpec, path: str) -> str:
    *parents, key = path.split(".")
    value = reduce(Section.section, parents, spec.config).raw(key)
    return ",".join(sorted(map(str, value))) if isinstance(value, list) else str(value or "")


def _list_issuers(server: Section) -> tuple[str, ...]:
    """Return the accepted issuers. New tokens name the first one."""
    return tuple(filter(None, (server.text("serviceAccountIssuer"), *server.texts("additionalServiceAccountIssuers"))))


def _list_audiences(server: Section) -> tuple[str, ...]:
    return read_list_items(server, "apiAudiences") or _list_issuers(server)


def _contains(outer: str, inner: str) -> bool:
    try:
        large, small = ip_network(outer, strict=False), ip_network(inner, strict=False)
    except ValueError:
        return outer == inner
    return small.network_address in large and small.broadcast_address in large
