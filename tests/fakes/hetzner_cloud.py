"""A fake Hetzner Cloud API on loopback: volumes, addresses and server metadata.

Like the real API, it requires a token, attaches a volume to only one server in the same location, and allows one
pending action per server.

The calls that only upstream etcd-manager makes follow its SDK, github.com/hetznercloud/hcloud-go.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from agents.clouds.volume import VolumeQuery
from tests.support.cloud_node import Node, instance_group_name
from tests.support.http import FakeResponse, HttpServer, Request, http_server

TOKEN = "test-hcloud-token"
GROUP = "control-plane-fsn1"
_ATTACH = re.compile(r"/v1/volumes/(\d+)/actions/attach")


@dataclass(slots=True, kw_only=True)
class HetznerProject:
    """A fake project. Servers and volumes are identified by number."""

    cloud = "hetzner"
    zones = ("fsn1", "nbg1")
    server: HttpServer | None = None
    cluster: str = "demo.example.com"
    #: Number of volumes per page.
    page: int = 50
    #: If true, actions stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, code).
    refusals: list[tuple[int, str]] = field(default_factory=list)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The location of each server.
    servers: dict[str, str] = field(default_factory=dict)
    #: Pending actions: the volume that is being attached to each server.
    actions: dict[str, str] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a server and return its number."""
        number = str(100 + len(self.servers))
        self.servers[number] = zone
        return number

    def address_of(self, instance: str) -> str:
        """Return the server's private address."""
        return f"10.10.0.{instance}"

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "", group: str = GROUP) -> str:
        """Create a volume as kops does, and return its number."""
        number = 4711 + len(self.volumes)
        cluster = cluster or self.cluster
        labels = {"kops.k8s.io/cluster": cluster, "kops.k8s.io/volume-role": etcd, "kops.k8s.io/instance-group": group}
        self.volumes[str(number)] = {
            "id": number,
            "name": f"{member}.etcd-{etcd}.{cluster}",
            "server": None,
            "status": "available",
            "location": {"id": 1, "name": zone or self.zones[0]},
            "linux_device": f"/dev/disk/by-id/scsi-0HC_Volume_{number}",
            "labels": labels,
        }
        return str(number)

    def node(self, member: str) -> Node:
        """Create a control plane node and its volume."""
        group = instance_group_name(member)
        query = self.query(group=group)
        return Node(volume=self.volume(member, group=group), instance=self.instance(self.zones[0]), query=query)

    def give_to_another(self, volume: str) -> None:
        """Reassign the volume to another instance group. kops creates one group per control plane node."""
        self.volumes[volume]["labels"]["kops.k8s.io/instance-group"] = "control-plane-nbg1"

    def query(self, etcd: str = "main", *, group: str = GROUP) -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (
            f"kops.k8s.io/cluster={self.cluster}",
            f"kops.k8s.io/volume-role={etcd}",
            f"kops.k8s.io/instance-group={group}",
        )
        return VolumeQuery(tags=tags, member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that volume."""
        return f"vol-{volume}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this server to the fake cloud."""
        assert self.server is not None
        return {
            "HCLOUD_TOKEN": TOKEN,
            "HCLOUD_ENDPOINT": f"{self.server.url}/v1",
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the server that each attached volume belongs to."""
        return {number: str(volume["server"]) for number, volume in self.volumes.items() if volume["server"]}

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [(429, "rate_limit_exceeded") if busy else (403, "token_readonly")]

    def finish(self) -> None:
        """Complete all pending actions."""
        with self.lock:
            for server, volume in self.actions.items():
                self.volumes[volume]["server"] = int(server)
            self.actions.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling server's number."""
        address = urlsplit(request.path)
        server, metadata, path = address.path.removeprefix("/").partition("/hetzner/v1/metadata/")
        if metadata:
            values = {"instance-id": server, "availability-zone": f"{self.servers[server]}-dc14"}
            return FakeResponse(body=values[path].encode()) if path in values else FakeResponse(status=404)
        with self.lock:
            if request.headers.get("authorization") != f"Bearer {TOKEN}":
                return _error_response(401, "unauthorized")
            if self.refusals:
                return _error_response(*self.refusals.pop(0))
            if request.method == "GET":
                return self._get(address.path, dict(parse_qsl(address.query)))
            if request.method == "POST" and (matched := _ATTACH.fullmatch(address.path)) and matched[1] in self.volumes:
                return self._attach(matched[1], json.loads(request.body))
            return _error_response(404, "not_found")

    def _get(self, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        match path.split("/")[1:]:
            case ["v1", "volumes" | "servers" as kind]:
                return self._list(kind, parameters)
            case ["v1", "volumes", number] if number in self.volumes:
                return _json_response({"volume": self.volumes[number]})
            case ["v1", "servers", number] if number in self.servers:
                return _json_response({"server": self._server(number)})
            case ["v1", "actions"] if parameters.get("id") in self.volumes:
                status = "running" if parameters["id"] in self.actions.values() else "success"
                return _json_response({"actions": [_describe_action(parameters["id"], status)]})
        return _error_response(404, "not_found")

    def _server(self, number: str) -> dict[str, Any]:
        return {
            "id": int(number),
            "location": {"id": 1, "name": self.servers[number]},
            "public_net": {"ipv4": {"ip": f"203.0.113.{number}"}, "ipv6": None},
            "private_net": [{"network": 1, "ip": self.address_of(number), "alias_ips": []}],
            "labels": {"kops.k8s.io/instance-role": "ControlPlane"},
        }

    def _list(self, kind: str, parameters: Mapping[str, str]) -> FakeResponse:
        items = list(self.volumes.values()) if kind == "volumes" else [self._server(number) for number in self.servers]
        conditions = parameters["label_selector"].split(",") if "label_selector" in parameters else []
        matching = [item for item in items if all(_matches_selector(item["labels"], one) for one in conditions)]
        number = int(parameters.get("page", 1))
        size = min(self.page, int(parameters.get("per_page", 25)), 50)
        following = number + 1 if number * size < len(matching) else None
        pagination = {"page": number, "per_page": size, "next_page": following, "total_entries": len(matching)}
        return _json_response({kind: matching[(number - 1) * size : number * size], "meta": {"pagination": pagination}})

    def _attach(self, volume: str, body: Mapping[str, Any]) -> FakeResponse:
        server = str(body["server"])
        if server not in self.servers or self.servers[server] != self.volumes[volume]["location"]["name"]:
            return _error_response(422, "invalid_input")
        if self.volumes[volume]["server"]:
            return _error_response(409, "volume_already_attached")
        if server in self.actions or volume in self.actions.values():
            return _error_response(423, "locked")
        self.actions[server] = volume
        if not self.slow:
            self.finish()
        return _json_response({"action": _describe_action(volume, "running")}, 201)


@contextmanager
def hetzner_project() -> Iterator[HetznerProject]:
    """Serve a fake project until the block exits."""
    project = HetznerProject()
    with http_server(project.answer) as project.server:
        yield project


def _describe_action(volume: str, status: str) -> dict[str, Any]:
    """Return a volume's attach action, which has the same number as the volume."""
    return {"id": int(volume), "command": "attach_volume", "status": status, "error": None}


def _matches_selector(labels: Mapping[str, str], condition: str) -> bool:
    if "!=" in condition:
        name, _, value = condition.partition("!=")
        return labels.get(name) != value
    name, equals, value = condition.partition("=")
    return name in labels and (not equals or labels[name] == value)


def _json_response(document: Mapping[str, Any], status: int = 200) -> FakeResponse:
    return FakeResponse(status=status, body=json.dumps(document).encode(), headers={"Content-Type": "application/json"})


def _error_response(status: int, code: str) -> FakeResponse:
    return _json_response({"error": {"code": code, "message": f"said {code}", "details": None}}, status)
