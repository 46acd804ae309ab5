"""Find and attach the OpenStack volumes of etcd members, and look up the servers that hold the others.

As in kops, credentials come from the OS_* variables or /etc/kubernetes/cloud.config. The `member` role in the project
is sufficient.

Unless noted otherwise, the sources for API behavior are
https://docs.openstack.org/api-ref/block-storage/v3/#volumes-volumes and
https://docs.openstack.org/api-ref/compute/#servers-with-volume-attachments-servers-os-volume-attachments.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from agents.clouds._volume_api import ignore_missing, matches_tag, raise_conflict_if
from agents.clouds.openstack import OpenStackMetadata
from agents.clouds.openstack_api import PERMISSION_HINT, OpenStackApi, OpenStackService
from agents.clouds.openstack_config import OpenStackConfig, read_openstack_config
from agents.clouds.rest import RestRequest
from agents.clouds.volume import (
    AttachmentState,
    CloudVolume,
    VolumeListing,
    VolumeQuery,
    parse_all_members,
    parse_member_tag,
)
from agents.errors import TransientError
from agents.host.protocol import Host

#: The API's default maximum page size. The cloud's operator may configure a lower limit.
PAGE_SIZE = 1000
#: Statuses of volumes that are being deleted or have failed permanently.
_UNUSABLE_STATUSES = frozenset({"deleting", "error", "error_deleting", "error_restoring", "error_managing"})
#: Attachment state for each volume status. Any other status ("creating", "backing-up") means that an operation is in
#: progress.
_ATTACHMENTS = {
    "available": AttachmentState.NONE,
    "reserved": AttachmentState.ATTACHING,
    "attaching": AttachmentState.ATTACHING,
    "in-use": AttachmentState.ATTACHED,
    "detaching": AttachmentState.DETACHING,
}
#: The API has no error code for a volume that another server attached first, so match these phrases in the HTTP 400
#: message. Source: nova/compute/api.py and Cinder.
_ALREADY_ATTACHED_MESSAGES = ("status must be", "already attached")
_INSTANCE_GROUP_TAG = "kops.k8s.io/instance-group"


@dataclass(frozen=True, slots=True, kw_only=True)
class _OpenStackServer:
    server: str
    #: The server's availability zone, or "" if zones are ignored.
    zone: str
    config: OpenStackConfig
    api: OpenStackApi


class OpenStackVolumes:
    """Access to the volumes in this server's project."""

    def __init__(self, environment: Mapping[str, str], host: Host | None = None) -> None:
        self._environment = environment
        self._host = host
        self._local_server: _OpenStackServer | None = None

    def find(self, query: VolumeQuery, *, timeout: timedelta) -> VolumeListing:
        """Return the volumes whose metadata has all tags of `query`, across all zones."""
        deadline = time.monotonic() + timeout.total_seconds()
        local = self._get_local_server()
        volumes = tuple(
            _parse_volume(entry, query, local)
            for entry in self._list_all_volumes(local.api, deadline)
            if _matches_query(entry, query)
        )
        return VolumeListing(instance=local.server, zone=local.zone, volumes=volumes)

    def attach(self, volume: CloudVolume, *, timeout: timedelta) -> None:
        """Request that the volume be attached. The hypervisor chooses the device name."""
        deadline = time.monotonic() + timeout.total_seconds()
        local = self._get_local_server()
        body = {"volumeAttachment": {"volumeId": volume.id}}
        call = RestRequest(
            method="POST", path=f"servers/{local.server}/os-volume_attachments", body=body, remedy=PERMISSION_HINT
        )
        with raise_conflict_if(lambda error: any(phrase in str(error) for phrase in _ALREADY_ATTACHED_MESSAGES)):
            local.api.call(OpenStackService.COMPUTE, call, ends=deadline)

    def addresses(self, instances: Collection[str], *, timeout: timedelta) -> Mapping[str, tuple[str, ...]]:
        """Return each server's fixed addresses, sorted by network name as in upstream etcd-manager.

        Deleted servers are omitted.
        """
        deadline = time.monotonic() + timeout.total_seconds()
        api = self._get_local_server().api
        by_instance: dict[str, tuple[str, ...]] = {}
        for instance in sorted(instances):
            with ignore_missing():
                response = api.call(
                    OpenStackService.COMPUTE,
                    RestRequest(path=f"servers/{instance}", remedy=PERMISSION_HINT),
                    ends=deadline,
                )
                by_instance[instance] = _list_fixed_addresses(response["server"]["addresses"])
        return by_instance

    def _list_all_volumes(self, api: OpenStackApi, deadline: float) -> Iterator[dict[str, Any]]:
        """Yield all volumes of the project, from all pages.

        No server-side filter is used, because the cloud's operator decides which filters are available.
        """
        page: dict[str, str] = {}
        while True:
            call = RestRequest(path="volumes/detail", query={"limit": str(PAGE_SIZE)} | page, remedy=PERMISSION_HINT)
            response = api.call(OpenStackService.VOLUMES, call, ends=deadline)
            yield from response["volumes"]
            if not response["volumes"] or not any(
                link["rel"] == "next" for link in response.get("volumes_links") or []
            ):
                return
            page = {"marker": str(response["volumes"][-1]["id"])}

    def _get_local_server(self) -> _OpenStackServer:
        """Return this server's ID, zone and API client.

        The result is cached until the configuration file changes, so that an operator can correct the credentials
        without a restart.
        """
        config = read_openstack_config(self._environment, self._host)
        if self._local_server is None or self._local_server.config != config:
            metadata = OpenStackMetadata(self._environment, self._host)
            server = metadata.get("uuid")
            zone = metadata.get("availability_zone")
            if not server:
                raise TransientError("the OpenStack metadata does not contain this server's UUID")
            api = OpenStackApi(config.environment)
            self._local_server = _OpenStackServer(
                server=server, zone=(zone or "") if config.zones_matter else "", config=config, api=api
            )
        return self._local_server


def _matches_query(entry: Mapping[str, Any], query: VolumeQuery) -> bool:
    """Return True if a volume has all tags of `query`. A deleted or failed volume matches only while it is attached."""
    metadata = entry.get("metadata") or {}
    matches = all(matches_tag(metadata, tag) for tag in query.tags)
    return matches and (entry["status"] not in _UNUSABLE_STATUSES or bool(entry.get("attachments")))


def _parse_volume(entry: Mapping[str, Any], query: VolumeQuery, local: _OpenStackServer) -> CloudVolume:
    volume_id = str(entry["id"])
    metadata = entry.get("metadata") or {}
    # A volume in the status "attaching" does not list its target server yet.
    servers = tuple(str(attachment["server_id"]) for attachment in entry.get("attachments") or [])
    tag = metadata.get(query.name_tag)
    return CloudVolume(
        id=volume_id,
        zone=str(entry.get("availability_zone") or "") if local.zone else "",
        attachment=_ATTACHMENTS.get(entry["status"], AttachmentState.ATTACHED if servers else AttachmentState.BUSY),
        attached_to=servers,
        # If the name tag is missing, etcd-manager names the member after the volume.
        member_name=str(entry.get("name") or volume_id)
        if tag is None
        else parse_member_tag(str(tag), query.member_prefix),
        all_members=parse_all_members(str(tag or ""), query.member_prefix),
        instance_group=str(metadata.get(_INSTANCE_GROUP_TAG, "")),
        # QEMU reports the volume ID as the serial number, which virtio-blk truncates to 20 characters. ESXi reports the
        # ID as the WWN.
        serials=(volume_id, volume_id[:20]),
        paths=(f"/dev/disk/by-id/wwn-0x{volume_id.replace('-', '')}",),
    )


def _list_fixed_addresses(networks: Mapping[str, Any]) -> tuple[str, ...]:
    """Return a server's fixed addresses.

    Floating addresses are excluded, because they are only routed to the server.
    """
    return tuple(
        str(entry["addr"])
        for name in sorted(networks)
        for entry in networks[name]
        if entry.get("OS-EXT-IPS:type", "fixed") == "fixed"
    )
