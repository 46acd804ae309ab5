"""List a cluster's Nodes with whichever kubeconfig leads to it."""

from __future__ import annotations

import os
from datetime import timedelta

from agents.errors import AgentError
from agents.kube.api import KubeApi
from agents.kube.options import list_unattended_logins
from nodeup.cluster.removal.identity import require_named_cluster
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.objects.nodes import ClusterNode

_TIMEOUT = timedelta(seconds=10)


def list_cluster_nodes(state: str, cluster: str) -> tuple[ClusterNode, ...]:
    """Return the Nodes of a cluster in the state store `state`. Raise the first error if no kubeconfig works."""
    errors = []
    for login in list_unattended_logins(cluster):
        try:
            with KubeApi(login.load(), timeout=_TIMEOUT, source=login) as api:
                context = login.cluster_name
                require_named_cluster(api, cluster, context_cluster=context, state=state, environment=os.environ)
                return tuple(list_nodes(api))
        except AgentError as error:
            errors.append(error)
    raise errors[0]
