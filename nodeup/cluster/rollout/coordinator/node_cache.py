"""List the Nodes of a cluster, and keep a copy of them current with one watch."""

from __future__ import annotations

import logging
from functools import partial

from agents.errors import NotFoundError, none_on_error
from agents.kube.api import Document, KubeApi
from nodeup.cluster.rollout.coordinator._caches.watch_cache import (
    RETRY_INTERVAL,
    WATCH_TIMEOUT,
    WatchCache,
    list_summaries,
)
from nodeup.cluster.rollout.objects.nodes import HOSTS_PATH, ClusterNode, parse_host_groups, parse_node

__all__ = ["RETRY_INTERVAL", "WATCH_TIMEOUT", "NodeCache", "list_nodes"]

log = logging.getLogger(__name__)

_NODES_PATH = "/api/v1/nodes"


def list_nodes(api: KubeApi) -> tuple[ClusterNode, ...]:
    """Return all Nodes, sorted by name."""
    nodes, _ = list_summaries(api, _NODES_PATH, partial(parse_node, host_groups=_list_host_groups(api)))
    return tuple(nodes[name] for name in sorted(nodes))


class NodeCache(WatchCache[ClusterNode]):
    """A current copy of all Nodes, by name."""

    _path = _NODES_PATH
    _host_groups: dict[str, str]

    def _list(self) -> tuple[dict[str, ClusterNode], str]:
        self._host_groups = _list_host_groups(self._api)
        return list_summaries(self._api, self._path, partial(parse_node, host_groups=self._host_groups))

    def _summarize_event(self, kind: str, document: Document) -> ClusterNode:
        if kind == "ADDED" and not parse_node(document, {}).group:
            # A bare-metal machine is enrolled before its Node is created.
            name = document["metadata"]["name"]
            try:
                self._host_groups |= parse_host_groups([self._api.get(f"{HOSTS_PATH}/{name}")])
            except NotFoundError:
                log.debug("node %s has neither a group label nor a Host", name)
        return parse_node(document, self._host_groups)


def _list_host_groups(api: KubeApi) -> dict[str, str]:
    # Only clusters with bare-metal machines have this resource type.
    return parse_host_groups(none_on_error(NotFoundError, lambda: tuple(api.iter_objects(HOSTS_PATH))) or ())
