"""Compare the secret `encryptionconfig` with kops' node configurations and with the keys of each API server."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import NotFoundError, RefusedError
from agents.kube.api import KubeApi
from agents.stores.kops_state import ClusterState
from agents.values.names import format_names
from nodeup.cluster.rollout.client.groups import StoredGroup
from nodeup.cluster.rollout.client.selection import resolve_cluster_name
from nodeup.cluster.rollout.client.survey import Survey, survey_cluster
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.keys.fingerprints import describe_encryption
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.cluster.rotation.steps import StoredConfig, parse_stored_config
from nodeup.spec.section import Section

#: Every running API server keeps its address in this object, whether or not it has a Node.
_API_SERVER_ENDPOINTS = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterLocation:
    """A cluster in a kops state store."""

    name: str
    #: The cluster's directory in the state store.
    url: str
    environment: Mapping[str, str]

    @property
    def state_store(self) -> str:
        """The value of kops' option --state."""
        return self.url.rpartition("/")[0]

    def open_state(self) -> ClusterState:
        """Return a reader that has cached nothing."""
        return ClusterState(self.url, self.environment)

    def read_stored_config(self) -> StoredConfig:
        """Return the secret. Raise NotFoundError if the API servers do not get it."""
        state = self.open_state()
        if not state.kubernetes_version:
            raise NotFoundError(state.explain_missing_version(), hint="check --state and --name")
        if not state.is_encrypted or (content := state.read_encryption_config()) is None:
            raise NotFoundError(
                f"cluster {self.name} does not encrypt at rest with kops' secret encryptionconfig",
                code="nothing-to-rotate",
                hint="to enable encryption, see docs/how-to/rotation.md",
            )
        return parse_stored_config(content)


@dataclass(frozen=True, slots=True, kw_only=True)
class Distribution:
    """The progress of one version of the secret from the state store to the API servers."""

    #: The instance groups that run API servers.
    groups: tuple[str, ...]
    etcd_clusters: tuple[str, ...]
    #: True if `kops update cluster` has written the secret's hash into the configuration of these groups.
    is_published: bool
    #: The nodes whose API servers have other keys, or the same keys in another order.
    lagging: tuple[str, ...]
    #: The nodes that do not run their group's configuration, for whatever reason.
    outdated: tuple[str, ...]

    @property
    def is_applied(self) -> bool:
        """Whether all API servers have the secret, and new machines get it too."""
        return self.is_published and not self.lagging


def observe_distribution(api: KubeApi, cluster: ClusterLocation, stored: StoredConfig) -> Distribution:
    """Compare the secret with the configurations and the nodes. Raise RefusedError if an API server is unknown."""
    nodes = list_nodes(api)
    resolve_cluster_name(cluster.name, nodes)
    servers = [node for node in nodes if node.is_control_plane or node.is_api_server]
    _require_known_servers(servers, running=len(api.get(_API_SERVER_ENDPOINTS).get("endpoints") or ()))
    requested = sorted({node.applied.instance_group for node in servers if node.applied})
    survey = survey_cluster(
        api, nodes, source=cluster.url, cluster=cluster.name, requested=requested, environment=cluster.environment
    )
    return _compare(stored, survey, servers, cluster.name)


def _require_known_servers(servers: list[ClusterNode], *, running: int) -> None:
    if silent := [node.name for node in servers if node.applied is None or node.applied.keys is None]:
        raise RefusedError(
            f"the keys of the API server on {format_names(silent)} are unknown",
            code="api-server-unknown",
            hint="check protokube there, or upgrade the agents with nodeup rollout --agents URL",
        )
    if running > len(servers) or not servers:
        raise RefusedError(
            f"{running} API servers are running, but only {len(servers)} have a Node, so the keys of one are unknown",
            code="api-server-unknown",
            hint="wait until kubectl get nodes lists every control-plane machine, and run this command again",
        )


def _compare(stored: StoredConfig, survey: Survey, servers: list[ClusterNode], cluster: str) -> Distribution:
    content, groups = stored.content.reveal(), survey.groups
    # Source: kops upup/pkg/fi/cloudup/apply_cluster.go.
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode()
    expected = describe_encryption(content, cluster)
    revisions = {name: group.target.revision for name, group in groups.items()}
    reports = {node.name: node.applied for node in servers if node.applied}
    etcds = (etcd for group in groups.values() for etcd in group.cluster_spec.sections("etcdClusters"))
    return Distribution(
        groups=tuple(groups),
        etcd_clusters=tuple(dict.fromkeys(("main", *(etcd.text("name") for etcd in etcds)))),
        is_published=all(_get_secret_hash(group) == digest for group in groups.values()),
        lagging=tuple(name for name, one in reports.items() if not one.keys or one.keys.encryption != expected),
        outdated=tuple(name for name, one in reports.items() if one.revision != revisions.get(one.instance_group)),
    )


def _get_secret_hash(group: StoredGroup) -> str:
    document = as_mapping(load_yaml(group.config.content, where="nodeup config"), where="nodeup config")
    return Section("", document).section("APIServerConfig").text("EncryptionConfigSecretHash")
