"""A fake OpenStack on loopback: Keystone, Nova and Cinder for volumes and addresses, and server metadata.

Responses follow https://docs.openstack.org/api-ref/identity/v3/, https://docs.openstack.org/api-ref/compute/ and
https://docs.openstack.org/api-ref/block-storage/v3/. Tokens can expire. A volume is reserved, then attaching, and only
then reports its server. Attaching a volume that is in use fails with 400, and a busy server responds with 409.
"""

from __future__ import annotations

import json
import re
import threading
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from agents.clouds.volume import VolumeQuery
from tests.support.cloud_node import Node, instance_group_name
from tests.support.http import FakeResponse, HttpServer, Request, http_server

PROJECT = "7f3b1a5c0d5e4d0f9b1b2a3c4d5e6f70"
_ATTACH = re.compile(r"/compute/v2\.1/servers/([0-9a-f-]+)/os-volume_attachments")
_SERVER = re.compile(r"/compute/v2\.1/servers/([0-9a-f-]+)")


@dataclass(slots=True, kw_only=True)
class OpenStackCloud:
    """A fake project. Servers and volumes are identified by UUID."""

    cloud = "openstack"
    zones = ("az-1", "az-2")
    server: HttpServer | None = None
    #: The server that the service catalog points to. None means the address at which the catalog was requested.
    place: HttpServer | None = None
    cluster: str = "demo.example.com"
    #: The page size, which operators set with `osapi_max_limit`.
    page: int = 1000
    #: If true, attachments stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, fault name, message).
    refusals: list[tuple[int, str, str]] = field(default_factory=list)
    tokens: set[str] = field(default_factory=set)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The zone of each server.
    servers: dict[str, str] = field(default_factory=dict)
    #: Pending attachments: the target server of each volume.
    attaching: dict[str, str] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a server and return its UUID."""
        resource_id = str(uuid.uuid4())
        self.servers[resource_id] = zone
        return resource_id

    def address_of(self, instance: str) -> str:
        """Return the server's fixed address."""
        return f"192.168.0.{10 + list(self.servers).index(instance)}"

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "") -> str:
        """Create a volume as kops does, and return its UUID."""
        resource_id = str(uuid.uuid4())
        cluster = cluster or self.cluster
        self.volumes[resource_id] = {
            "id": resource_id,
            "name": f"{member}.etcd-{etcd}.{cluster}",
            "status": "available",
            "availability_zone": zone or self.zones[0],
            "attachments": [],
            "metadata": {
                "KubernetesCluster": cluster,
                f"k8s.io/etcd/{etcd}": f"{member}/a,b,c,{member}",
                "k8s.io/role/control-plane": "1",
                "k8s.io/role/master": "1",
            },
        }
        return resource_id

    def node(self, member: str) -> Node:
        """Create a control plane node and its volume."""
        query = replace(self.query(), instance_group=instance_group_name(member))
        return Node(volume=self.volume(member), instance=self.instance(self.zones[0]), query=query)

    def give_to_another(self, volume: str) -> None:
        """Do nothing, because OpenStack volumes are not assigned to a particular server."""

    def query(self, etcd: str = "main") -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (f"k8s.io/etcd/{etcd}", "k8s.io/role/control-plane=1", f"KubernetesCluster={self.cluster}")
        return VolumeQuery(tags=tags, name_tag=f"k8s.io/etcd/{etcd}", member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that volume."""
        return f"etcd-{self.volumes[volume]['name'][0]}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this server to the fake cloud."""
        assert self.server is not None
        return {
            "OS_AUTH_URL": f"{self.server.url}/identity/v3",
            "OS_USERNAME": "kops",
            "OS_PASSWORD": "swordfish",
            "OS_PROJECT_ID": PROJECT,
            "OS_DOMAIN_NAME": "Default",
            "OS_REGION_NAME": "RegionOne",
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the server that each attached volume belongs to."""
        return {
            resource_id: each["server_id"]
            for resource_id, volume in self.volumes.items()
            for each in volume["attachments"]
        }

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [(429, "overLimit", "slower")] if busy else [(403, "forbidden", "Policy doesn't allow it")]

    def finish(self) -> None:
        """Complete all pending attachments."""
        with self.lock:
            for volume, server in self.attaching.items():
                attachment = {
                    "id": volume,
                    "volume_id": volume,
                    "server_id": server,
                    "device": "/dev/vdb",
                    "host_name": None,
                }
                self.volumes[volume].update(status="in-use", attachments=[attachment])
            self.attaching.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling server's UUID."""
        address = urlsplit(request.path)
        server, metadata, _ = address.path.removeprefix("/").partition("/openstack/latest/meta_data.json")
        if metadata:
            return _json_response(
                {
                    "uuid": server,
                    "name": "control-plane",
                    "availability_zone": self.servers[server],
                    "project_id": PROJECT,
                }
            )
        with self.lock:
            if (request.method, address.path) == ("POST", "/identity/v3/auth/tokens"):
                return self._sign_in(json.loads(request.body), self.place.url if self.place else _base_url(request))
            if request.headers.get("x-auth-token") not in self.tokens:
                return _UNAUTHORIZED
            return _error_response(*self.refusals.pop(0)) if self.refusals else self._serve(request)

    def _serve(self, request: Request) -> FakeResponse:
        address = urlsplit(request.path)
        if request.method == "GET" and address.path == f"/volume/v3/{PROJECT}/volumes/detail":
            return self._list(dict(parse_qsl(address.query)), _base_url(request))
        if request.method == "GET" and (matched := _SERVER.fullmatch(address.path)) and matched[1] in self.servers:
            return _json_response({"server": self._server(matched[1])})
        if request.method == "POST" and (matched := _ATTACH.fullmatch(address.path)) and matched[1] in self.servers:
            return self._attach(matched[1], json.loads(request.body)["volumeAttachment"]["volumeId"])
        return _error_response(404, "itemNotFound", "it could not be found")

    def _sign_in(self, body: Mapping[str, Any], base_url: str) -> FakeResponse:
        identity = body["auth"]["identity"]
        scope = body["auth"].get("scope")
        user = identity.get("password", {}).get("user", {})
        credential = identity.get("application_credential", {})
        by_password = (user.get("name"), user.get("password"), scope) == (
            "kops",
            "swordfish",
            {"project": {"id": PROJECT}},
        )
        if not by_password and (credential.get("secret") != "swordfish" or scope):
            return _UNAUTHORIZED
        token = uuid.uuid4().hex
        self.tokens.add(token)
        service_paths = {"compute": "compute/v2.1", "volumev2": "volume/v2", "volumev3": f"volume/v3/{PROJECT}"}
        catalog = [
            {
                "type": kind,
                "name": kind,
                "endpoints": [
                    {
                        "interface": "internal",
                        "region": "RegionOne",
                        "region_id": "RegionOne",
                        "url": "http://internal.invalid",
                    },
                    {
                        "interface": "public",
                        "region": "RegionTwo",
                        "region_id": "RegionTwo",
                        "url": "http://elsewhere.invalid",
                    },
                    {
                        "interface": "public",
                        "region": "RegionOne",
                        "region_id": "RegionOne",
                        "url": f"{base_url}/{path}",
                    },
                ],
            }
            for kind, path in service_paths.items()
        ]
        return _json_response(
            {"token": {"methods": identity["methods"], "catalog": catalog}}, 201, {"X-Subject-Token": token}
        )

    def _server(self, name: str) -> dict[str, Any]:
        fixed = {
            "addr": self.address_of(name),
            "version": 4,
            "OS-EXT-IPS:type": "fixed",
            "OS-EXT-IPS-MAC:mac_addr": "fa:16:3e:00:00:01",
        }
        floating = {
            "addr": "203.0.113.5",
            "version": 4,
            "OS-EXT-IPS:type": "floating",
            "OS-EXT-IPS-MAC:mac_addr": "fa:16:3e:00:00:01",
        }
        return {
            "id": name,
            "status": "ACTIVE",
            "OS-EXT-AZ:availability_zone": self.servers[name],
            "addresses": {"demo.example.com": [floating, fixed]},
        }

    def _list(self, parameters: Mapping[str, str], base_url: str) -> FakeResponse:
        names = list(self.volumes)
        start = names.index(parameters["marker"]) + 1 if "marker" in parameters else 0
        end = start + min(self.page, int(parameters.get("limit", self.page)))
        document: dict[str, Any] = {"volumes": [self.volumes[name] for name in names[start:end]]}
        if end < len(names):
            query = urlencode({**parameters, "marker": names[end - 1]})
            href = f"{base_url}/volume/v3/{PROJECT}/volumes/detail?{query}"
            document["volumes_links"] = [{"rel": "next", "href": href}]
        return _json_response(document)

    def _attach(self, server: str, name: str) -> FakeResponse:
        if name not in self.volumes:
            return _error_response(404, "itemNotFound", f"Volume {name} could not be found.")
        volume = self.volumes[name]
        if volume["status"] != "available":
            requirement = "status must be available or downloading to reserve"
            message = (
                f"Invalid input received: Invalid volume: Volume {name} {requirement}, "
                f"but the current status is {volume['status']}."
            )
            return _error_response(400, "badRequest", message)
        if volume["availability_zone"] != self.servers[server]:
            return _error_response(
                400,
                "badRequest",
                f"Invalid volume: Instance {server} and volume {name} are not in the same availability_zone",
            )
        volume["status"] = "reserved"
        self.attaching[name] = server
        if not self.slow:
            self.finish()
        return _json_response(
            {"volumeAttachment": {"id": name, "volumeId": name, "serverId": server, "device": "/dev/vdb"}}
        )


@contextmanager
def openstack_cloud() -> Iterator[OpenStackCloud]:
    """Serve a fake cloud until the block exits."""
    cloud = OpenStackCloud()
    with http_server(cloud.answer) as cloud.server:
        yield cloud


def _base_url(request: Request) -> str:
    """Return the base URL that the client used, including any prefix that a proxy removed."""
    return f"http://{request.headers['host']}{request.headers.get('x-forwarded-prefix', '')}"


def _json_response(
    document: Mapping[str, Any], status: int = 200, headers: Mapping[str, str] | None = None
) -> FakeResponse:
    return FakeResponse(
        status=status,
        body=json.dumps(document).encode(),
        headers={"Content-Type": "application/json", **(headers or {})},
    )


def _error_response(status: int, fault_name: str, message: str) -> FakeResponse:
    headers = {"Retry-After": "1"} if status == 429 else None
    return _json_response({fault_name: {"code": status, "message": message}}, status, headers)


_UNAUTHORIZED = _json_response(
    {"error": {"code": 401, "title": "Unauthorized", "message": "The request you have made requires it."}}, 401
)
