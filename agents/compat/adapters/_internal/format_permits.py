"""Deprecated helpers for the file that `protokube permit-format` wrote in earlier releases.

protokube formats blank volumes without this file and does not read it.
"""

from __future__ import annotations

from datetime import datetime

from agents.codec.documents import as_mapping, dump_json, load_json
from agents.errors import NotFoundError, SpecError
from agents.host.protocol import Host
from agents.values.timestamps import format_timestamp

DIRECTORY = "/run/node-agents/permits"


def _permit_path(etcd_cluster: str) -> str:
    return f"{DIRECTORY}/format-{etcd_cluster}.json"


def write_permit(host: Host, *, cluster_name: str, etcd_cluster: str, reason: str, now: datetime) -> None:
    """Write the deprecated permit file that allowed the volume of an etcd cluster to be formatted."""
    document = {
        "clusterName": cluster_name,
        "etcdCluster": etcd_cluster,
        "reason": reason,
        "given": format_timestamp(now),
    }
    host.write(_permit_path(etcd_cluster), dump_json(document).encode(), mode=0o600)


def is_permitted(host: Host, *, cluster_name: str, etcd_cluster: str) -> bool:
    """Return whether a valid permit file (deprecated) allows this volume to be formatted."""
    path = _permit_path(etcd_cluster)
    try:
        document = as_mapping(load_json(host.read(path), where=path), where=path)
    except (NotFoundError, SpecError):
        return False
    return (document.get("clusterName"), document.get("etcdCluster")) == (cluster_name, etcd_cluster)


def consume_permit(host: Host, etcd_cluster: str) -> None:
    """Delete the permit file. Call this before formatting, so that one permit cannot be used for a second disk."""
    host.remove(_permit_path(etcd_cluster))
