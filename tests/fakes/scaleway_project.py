"""A fake Scaleway on loopback: volumes and addresses in the Instance, Block Storage and IPAM APIs, and metadata.

Responses follow https://www.scaleway.com/en/developers/api/instance/, …/block/ and …/ipam/. Each volume is in either
the Instance API or the Block Storage API. The Instance API returns the total count in a header, and the others return
it in the body.

The calls that only upstream etcd-manager makes follow its SDK, github.com/scaleway/scaleway-sdk-go.
"""

from __future__ import annotations

import json
import re
import threading
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from agents.clouds.volume import VolumeQuery
from tests.support.cloud_node import Node, instance_group_name
from tests.support.http import FakeResponse, HttpServer, Request, http_server

KEY = "11111111-2222-4333-8444-555555555555"
ZONE = "fr-par-1"
GROUP = "control-plane-fr-par-1"
_ATTACH = re.compile(rf"/instance/v1/zones/{ZONE}/servers/([0-9a-f-]+)/attach-volume")
_SERVER = re.compile(rf"/instance/v1/zones/{ZONE}/servers/([0-9a-f-]+)")
_VOLUME = re.compile(rf"/(instance|block)/v1/zones/{ZONE}/volumes/([0-9a-f-]+)")


@dataclass(slots=True, kw_only=True)
class ScalewayProject:
    """A fake project. Servers and volumes are identified by UUID."""

    cloud = "scaleway"
    #: kops' clusters are in one zone.
    zones = (ZONE, ZONE)
    server: HttpServer | None = None
    cluster: str = "demo.example.com"
    #: The zone as the metadata service reports it. The APIs accept only the current name.
    metadata_zone: str = ZONE
    #: Number of volumes per page.
    page: int = 100
    #: If true, tasks stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, type, message).
    refusals: list[tuple[int, str, str]] = field(default_factory=list)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: Volumes that were moved to the Block Storage API.
    moved: set[str] = field(default_factory=set)
    servers: list[str] = field(default_factory=list)
    #: Pending attach tasks: the target server of each volume.
    tasks: dict[str, str] = field(default_factory=dict)
    owned: dict[str, str] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a server and return its UUID."""
        assert zone == ZONE
        self.servers.append(str(uuid.uuid4()))
        return self.servers[-1]

    def address_of(self, instance: str) -> str:
        """Return the server's public address. On Scaleway, kops gives servers no private network."""
        return f"51.15.0.{10 + self.servers.index(instance)}"

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "", group: str = GROUP) -> str:
        """Create a volume as kops does, and return its UUID."""
        assert zone in {"", ZONE}
        volume_id = str(uuid.uuid4())
        cluster = cluster or self.cluster
        self.volumes[volume_id] = {
            "id": volume_id,
            "name": f"{member}.etcd-{etcd}.{cluster}",
            "tags": [
                f"noprefix=kops.k8s.io/cluster={cluster}",
                f"noprefix=kops.k8s.io/etcd={etcd}",
                "noprefix=kops.k8s.io/role=ControlPlane",
                f"noprefix=kops.k8s.io/instance-group={group}",
            ],
        }
        return volume_id

    def node(self, member: str) -> Node:
        """Create a control plane node and its volume."""
        group = instance_group_name(member)
        return Node(
            volume=self.volume(member, group=group), instance=self.instance(ZONE), query=self.query(group=group)
        )

    def give_to_another(self, volume: str) -> None:
        """Reassign the volume to another instance group. kops creates one group per control plane node."""
        self.volumes[volume]["tags"][3] = "noprefix=kops.k8s.io/instance-group=control-plane-2"

    def query(self, etcd: str = "main", *, group: str = GROUP) -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (
            f"noprefix=kops.k8s.io/cluster={self.cluster}",
            f"noprefix=kops.k8s.io/etcd={etcd}",
            "noprefix=kops.k8s.io/role=ControlPlane",
            f"noprefix=kops.k8s.io/instance-group={group}",
        )
        return VolumeQuery(tags=tags, member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that volume."""
        return f"vol-{volume}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this server to the fake cloud."""
        assert self.server is not None
        return {
            "SCW_ACCESS_KEY": "SCWTESTTESTTESTTEST0",
            "SCW_SECRET_KEY": KEY,
            "SCW_API_URL": self.server.url,
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the server that each attached volume belongs to."""
        return dict(self.owned)

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [
            (429, "too_many_requests", "slower") if busy else (403, "permissions_denied", "insufficient permissions")
        ]

    def finish(self) -> None:
        """Complete all pending tasks."""
        with self.lock:
            self.owned |= self.tasks
            self.tasks.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling server's UUID."""
        address = urlsplit(request.path)
        if address.path.strip("/") in self.servers:
            # The SDK requests the metadata service's root to choose between IPv4 and IPv6.
            return _json_response({})
        parameters = dict(parse_qsl(address.query))
        if address.path.endswith("/conf"):
            location = {"zone_id": self.metadata_zone, "platform_id": "14"}
            return _json_response({"id": address.path.split("/")[1], "name": "node", "location": location})
        with self.lock:
            if request.headers.get("x-auth-token") != KEY:
                return _error_response(401, "denied_authentication", "authentication is denied")
            return (
                _error_response(*self.refusals.pop(0))
                if self.refusals
                else self._serve(request, address.path, parameters)
            )

    def _serve(self, request: Request, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        if request.method == "POST" and (matched := _ATTACH.fullmatch(path)) and matched[1] in self.servers:
            return self._attach(matched[1], json.loads(request.body))
        if request.method == "GET" and (matched := _SERVER.fullmatch(path)) and matched[1] in self.servers:
            return _json_response({"server": {"id": matched[1], "name": "node", "state": "running", "zone": ZONE}})
        if path in {"/ipam/v1/regions/fr-par/ips", "/ipam/v1alpha1/regions/fr-par/ips"}:
            return self._addresses(parameters)
        for api in ("instance", "block"):
            if path == f"/{api}/v1/zones/{ZONE}/volumes":
                return self._list(api, parameters)
        if (
            (matched := _VOLUME.fullmatch(path))
            and matched[2] in self.volumes
            and (matched[1] == "block") == (matched[2] in self.moved)
        ):
            shown = self._describe_volume(matched[2])
            return _json_response({"volume": shown} if matched[1] == "instance" else shown)
        return _error_response(
            404, "unknown_resource" if path.startswith("/instance") else "not_found", "resource is not found"
        )

    def _describe_volume(self, name: str) -> dict[str, Any]:
        volume = self.volumes[name]
        owner = self.owned.get(name)
        if name not in self.moved:
            state = "attaching" if name in self.tasks else "available"
            return volume | {
                "volume_type": "b_ssd",
                "state": state,
                "server": {"id": owner, "name": "node"} if owner else None,
                "zone": ZONE,
            }
        reference = {
            "product_resource_type": "instance_server",
            "product_resource_id": owner,
            "status": "attached",
            "type": "exclusive",
        }
        return volume | {
            "type": "sbs_5k",
            "status": "in_use" if owner else "available",
            "references": [reference] if owner else [],
            "zone": ZONE,
        }

    def _list(self, api: str, parameters: Mapping[str, str]) -> FakeResponse:
        required_tags = set(parameters["tags"].split(",")) if "tags" in parameters else set()
        matching = [
            self._describe_volume(name)
            for name, volume in self.volumes.items()
            if (name in self.moved) == (api == "block") and required_tags <= set(volume["tags"])
        ]
        size = min(self.page, int(parameters.get("per_page" if api == "instance" else "page_size", 50)), 100)
        number = int(parameters["page"])
        document: dict[str, Any] = {"volumes": matching[(number - 1) * size : number * size]}
        if api == "instance":
            return _json_response(document, headers={"X-Total-Count": str(len(matching))})
        return _json_response(document | {"total_count": len(matching)})

    def _addresses(self, parameters: Mapping[str, str]) -> FakeResponse:
        known = (
            parameters["resource_id"] in self.servers
            and parameters.get("zonal") == ZONE
            and parameters.get("is_ipv6") == "false"
        )
        own = (
            [{"address": f"{self.address_of(parameters['resource_id'])}/32", "is_ipv6": False, "zonal": ZONE}]
            if known
            else []
        )
        return _json_response({"ips": own if int(parameters["page"]) == 1 else [], "total_count": len(own)})

    def _attach(self, server: str, body: Mapping[str, Any]) -> FakeResponse:
        name = body["volume_id"]
        if name not in self.volumes or body["volume_type"] != ("sbs_volume" if name in self.moved else "b_ssd"):
            return _error_response(404, "unknown_resource", "volume is not found")
        if name in self.owned or name in self.tasks:
            return _error_response(412, "precondition_failed", "resource is still in use")
        self.tasks[name] = server
        if not self.slow:
            self.finish()
        return _json_response({"server": {"id": server, "volumes": {}}})


@contextmanager
def scaleway_project() -> Iterator[ScalewayProject]:
    """Serve a fake project until the block exits."""
    project = ScalewayProject()
    with http_server(project.answer) as project.server:
        yield project


def _json_response(
    document: Mapping[str, Any], status: int = 200, headers: Mapping[str, str] | None = None
) -> FakeResponse:
    return FakeResponse(
        status=status,
        body=json.dumps(document).encode(),
        headers={"Content-Type": "application/json", **(headers or {})},
    )


def _error_response(status: int, kind: str, message: str) -> FakeResponse:
    return _json_response({"type": kind, "message": message}, status)
