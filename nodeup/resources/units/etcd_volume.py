"""Check whether an etcd-manager unit is still waiting for its volume from protokube (docs/reference/contracts.md).

systemd skips the start of `etcd-manager@<etcd>.service` until protokube has written the status file that announces the
mounted volume. systemd may then unload the unit, so a waiting unit looks like one that was never started. Only
protokube's files show the difference.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import timedelta

from agents.errors import NotFoundError, SpecError
from agents.host.protocol import Host
from agents.service.status import AgentStatus, get_status_path, read_status

#: Maximum wait for a volume. Attaching and formatting take seconds, but a terminated instance can hold its volumes for
#: minutes. The run does not fail after this time, because protokube starts the unit whenever the volume arrives.
VOLUME_DEADLINE = timedelta(minutes=2)


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingVolume:
    """An etcd volume that protokube has not yet reported as mounted and ready."""

    etcd_cluster: str
    #: protokube's reason for the delay, as a sentence.
    reason: str
    #: True if protokube has rejected the volume, so waiting will not help.
    is_refused: bool = False


def find_pending_volume(unit: str, host: Host) -> PendingVolume | None:
    """Return the volume that a unit is waiting for, or None if the unit needs no volume or already has it."""
    match = re.fullmatch(r"etcd-manager@(.+)\.service", unit)
    if match is None:
        return None
    # These paths are the start conditions of etcd-manager@.service.
    if any(
        host.stat(path) is not None
        for path in (f"/run/node-agents/volumes/{match[1]}.json", f"/var/lib/node-agents/etcd/{match[1]}")
    ):
        return None
    try:
        return _find_pending_in_status(read_status(host, get_status_path("protokube")), match[1])
    except NotFoundError, SpecError:
        return None


def _find_pending_in_status(status: AgentStatus, etcd_cluster: str) -> PendingVolume | None:
    volumes = status.details.get("volumes")
    listed = [volume for volume in volumes if isinstance(volume, dict)] if isinstance(volumes, list) else []
    if all(volume.get("etcdCluster") != etcd_cluster for volume in listed):
        return None
    # `status.waiting` starts with one entry for each volume that is not ready yet, in the same order as the volumes.
    unpublished = (volume.get("etcdCluster") for volume in listed if volume.get("phase") != "published")
    waiting = dict(zip(unpublished, status.waiting, strict=False)).get(etcd_cluster)
    if waiting is None:
        return PendingVolume(etcd_cluster=etcd_cluster, reason=f"protokube reports: {status.message}")
    reason = f"protokube is waiting for {waiting.reason}" + (
        f" (last error: {waiting.last_error})" if waiting.last_error else ""
    )
    return PendingVolume(
        etcd_cluster=etcd_cluster, reason=reason, is_refused=bool(waiting.code) and waiting.until is None
    )
