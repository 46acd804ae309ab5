"""Get the configurations of a bare-metal cluster's instance groups, which kops generates on demand and never stores."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from agents.clock import Clock
from agents.errors import NotFoundError, RefusedError, none_on_error
from agents.kube.api import KubeApi
from agents.pki.keyset import Keyset
from agents.stores.protocol import Store
from nodeup.bootstrap.client import PORT, ControllerEndpoint
from nodeup.bootstrap.messages import NodeConfig
from nodeup.cluster.rollout.client._metal.addons import (
    CHANNEL,
    CONTROLLER_ADDON,
    Addons,
    compare_addons,
    needs_state_store,
    parse_kops_variables,
    switch_to_state_store,
)
from nodeup.cluster.rollout.client._metal.controller import request_worker_config
from nodeup.cluster.rollout.client._metal.enroll import ENROLLED_CONFIG_BASE, generate_control_plane_config
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.objects.configuration import compute_revision
from nodeup.load import decode_node_config
from nodeup.spec.boot import BootConfig, Role
from nodeup.spec.node import CLUSTER_CA
from nodeup.spec.section import Section

log = logging.getLogger(__name__)

_NAMESPACE_PATH = "/api/v1/namespaces/kube-system"
_CONTROLLER_PATH = "/apis/apps/v1/namespaces/kube-system/daemonsets/kops-controller"


@dataclass(frozen=True, slots=True, kw_only=True)
class MetalCluster:
    """Access to a bare-metal cluster."""

    api: KubeApi
    clock: Clock
    #: The cluster's directory in the state store.
    store: Store
    #: The `spec` of the completed cluster specification.
    spec: Section
    environment: Mapping[str, str]


class _OutdatedControllerError(RefusedError):
    """kops-controller would generate a configuration that it replaces once it is updated."""

    def __init__(self, cause: str, fix: str = "roll out the control plane") -> None:
        super().__init__(
            f"the workers cannot be checked or updated yet: kops-controller generates their configuration, and {cause}",
            code="rollout-kops-controller",
            hint=f"{fix}, then run nodeup rollout again",
        )


def generate_configs(cluster: MetalCluster, boots: Sequence[BootConfig]) -> dict[str, NodeConfig]:
    """Return the configurations of control planes and workers, by instance group.

    Workers are left out while kops-controller is outdated. kops cannot enroll machines with any other role.

    Raises:
        RefusedError: If kops-controller is outdated and `boots` has no control plane.
    """
    channel = Section.parse(cluster.store.read(CHANNEL), where=f"{cluster.store.url}/{CHANNEL}")
    addons = compare_addons(channel, Section("", cluster.api.get(_NAMESPACE_PATH)))
    configs = _generate_control_planes(cluster, [boot for boot in boots if boot.role is Role.CONTROL_PLANE], addons)
    try:
        return configs | _request_workers(cluster, [boot for boot in boots if boot.role is Role.NODE], addons)
    except _OutdatedControllerError as error:
        if not configs:
            raise
        log.warning("%s; %s", error, error.hint)
        return configs


def _generate_control_planes(
    cluster: MetalCluster, boots: Sequence[BootConfig], addons: Addons
) -> dict[str, NodeConfig]:
    if not boots:
        return {}
    store = cluster.store
    environment = dict(cluster.environment)
    if key := addons.manifests.get(CONTROLLER_ADDON):
        environment |= parse_kops_variables(store.read(key), where=f"{store.url}/{key}")
    configs = {boot.instance_group: generate_control_plane_config(store.url, boot, environment) for boot in boots}
    revisions = {group: compute_revision(config) for group, config in configs.items()}
    nodes = (node for node in list_nodes(cluster.api) if node.group in revisions)
    is_newly_enrolled = all(node.applied and node.applied.revision == revisions[node.group] for node in nodes)
    base = boots[0].config_base
    if not needs_state_store(addons, config_base=base, is_newly_enrolled=is_newly_enrolled):
        return configs
    return {
        group: switch_to_state_store(config, enrolled_base=ENROLLED_CONFIG_BASE, config_base=base, read=store.read)
        for group, config in configs.items()
    }


def _request_workers(cluster: MetalCluster, boots: Sequence[BootConfig], addons: Addons) -> dict[str, NodeConfig]:
    if not boots:
        return {}
    if CONTROLLER_ADDON in addons.pending:
        raise _OutdatedControllerError(
            "the control plane has not applied its version from the state store",
            "roll out the control plane and wait a minute for it to apply the addons",
        )
    if not _has_current_pods(none_on_error(NotFoundError, lambda: cluster.api.get(_CONTROLLER_PATH)) or {}):
        raise _OutdatedControllerError("not all of its pods are up to date")
    key = f"pki/private/{CLUSTER_CA}/keyset.yaml"
    ca = Keyset.parse(cluster.store.read(key), where=f"{cluster.store.url}/{key}")
    # Workers use the same address. kops requires an IP address here.
    address = cluster.spec.text("masterPublicName")
    endpoint = ControllerEndpoint(
        servers=(f"https://{f'[{address}]' if ':' in address else address}:{PORT}/",),
        tls_server_name=f"kops-controller.internal.{boots[0].cluster_name}",
        ca=ca.build_trust_bundle(),
    )
    configs = {}
    for boot in boots:
        configs[boot.instance_group] = config = request_worker_config(
            cluster.api, cluster.clock, endpoint, boot.instance_group
        )
        # kops-controller reads the spec for every request, but it reads its CA only at startup.
        if decode_node_config(boot, config).keypair_id(CLUSTER_CA) != ca.primary.id:
            raise _OutdatedControllerError(
                f"it does not use the primary key of {CLUSTER_CA}",
                "roll out the control plane and delete the pods of kops-controller",
            )
    return configs


def _has_current_pods(document: Mapping[str, object]) -> bool:
    """Return True if a DaemonSet has pods, and all of them match its template."""
    daemon_set = Section("", document)
    status = daemon_set.section("status")
    desired = status.number("desiredNumberScheduled")
    is_observed = status.number("observedGeneration") == daemon_set.section("metadata").number("generation")
    return bool(desired) and is_observed and status.number("updatedNumberScheduled") == desired
