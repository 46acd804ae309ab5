"""A fake DigitalOcean API on loopback: volumes, addresses and droplet metadata.

Like the real API, it requires a token, attaches a volume to only one droplet in the same region, and allows one pending
event per droplet.

The calls that only upstream etcd-manager makes follow its SDK, github.com/digitalocean/godo.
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
from urllib.parse import parse_qsl, urlencode, urlsplit

from agents.clouds.volume import VolumeQuery
from tests.support.cloud_node import Node
from tests.support.http import FakeResponse, HttpServer, Request, http_server

TOKEN = "dop_v1_test"
_ACTIONS = re.compile(r"/v2/volumes/([0-9a-f-]+)/actions")


@dataclass(slots=True, kw_only=True)
class DigitalOceanAccount:
    """A fake account. Droplets are identified by number, and volumes by UUID.

    By default, all of them belong to the first control plane node.
    """

    cloud = "digitalocean"
    zones = ("nyc3", "fra1")
    server: HttpServer | None = None
    cluster: str = "demo-example-com"
    #: Number of volumes per page.
    page: int = 200
    #: If true, events stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, ID, message).
    refusals: list[tuple[int, str, str]] = field(default_factory=list)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The region of each droplet.
    droplets: dict[str, str] = field(default_factory=dict)
    #: Per-droplet overrides of the index in `tags`.
    indices: dict[str, str] = field(default_factory=dict)
    #: The tags of all droplets, in the metadata service's format.
    tags: list[str] = field(default_factory=lambda: ["k8s-index:etcd-1", "kubernetescluster:demo-example-com"])
    #: Pending events: the volume that is being attached to each droplet.
    events: dict[str, str] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a droplet and return its number."""
        number = str(2756294 + len(self.droplets))
        self.droplets[number] = zone
        return number

    def address_of(self, instance: str) -> str:
        """Return the droplet's private address."""
        return f"10.108.0.{int(instance) - 2756292}"

    def volume(
        self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "", index: str = "etcd-1"
    ) -> str:
        """Create a volume as kops does, and return its UUID."""
        volume_id = str(uuid.uuid4())
        cluster = cluster or self.cluster
        self.volumes[volume_id] = {
            "id": volume_id,
            "name": f"kops-{member}-etcd-{etcd}-{cluster}",
            "droplet_ids": [],
            "region": {"slug": zone or self.zones[0], "name": "somewhere"},
            "tags": [f"KubernetesCluster:{cluster}", f"etcdCluster-{etcd}:{index}", f"k8s-index:{index}"],
        }
        return volume_id

    def node(self, member: str) -> Node:
        """Create a control plane droplet and its volume."""
        index = member if member.startswith("etcd-") else f"etcd-{member}"
        instance = self.instance(self.zones[0])
        self.indices[instance] = index
        return Node(volume=self.volume(member, index=index), instance=instance, query=self.query())

    def give_to_another(self, volume: str) -> None:
        """Reassign the volume to the second control plane node."""
        self.volumes[volume]["tags"] = [tag.replace("etcd-1", "etcd-2") for tag in self.volumes[volume]["tags"]]

    def query(self, etcd: str = "main") -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (f"KubernetesCluster={self.cluster}", "k8s-index")
        return VolumeQuery(tags=tags, name_tag=f"etcdCluster-{etcd}", member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that volume."""
        return str(self.volumes[volume]["name"])

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this droplet to the fake cloud."""
        assert self.server is not None
        return {
            "DIGITALOCEAN_ACCESS_TOKEN": TOKEN,
            "DIGITALOCEAN_API_URL": self.server.url,
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the droplet that each attached volume belongs to."""
        return {
            volume_id: str(droplet) for volume_id, volume in self.volumes.items() for droplet in volume["droplet_ids"]
        }

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [
            (429, "too_many_requests", "slower") if busy else (403, "forbidden", "you are missing a scope")
        ]

    def finish(self) -> None:
        """Complete all pending events."""
        with self.lock:
            for droplet, volume in self.events.items():
                self.volumes[volume]["droplet_ids"] = [int(droplet)]
            self.events.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling droplet's number."""
        address = urlsplit(request.path)
        droplet, metadata, path = address.path.removeprefix("/").partition("/metadata/v1/")
        if metadata:
            tags = "\n".join(self._droplet_tags(droplet))
            values = {
                "id": droplet,
                "hostname": f"control-plane-{droplet}",
                "region": self.droplets[droplet],
                "interfaces/private/0/ipv4/address": self.address_of(droplet),
                "tags": tags,
                "tags/": tags,
            }
            return FakeResponse(body=values[path].encode()) if path in values else FakeResponse(status=404)
        with self.lock:
            if request.headers.get("authorization") != f"Bearer {TOKEN}":
                return _error_response(401, "Unauthorized", "Unable to authenticate you")
            if self.refusals:
                return _error_response(*self.refusals.pop(0))
            if request.method == "GET":
                return self._get(address.path, dict(parse_qsl(address.query)))
            if (
                request.method == "POST"
                and (matched := _ACTIONS.fullmatch(address.path))
                and matched[1] in self.volumes
            ):
                return self._attach(matched[1], json.loads(request.body))
            return _NOT_FOUND

    def _get(self, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        match path.split("/")[1:]:
            case ["v2", "volumes"]:
                return self._list(parameters)
            case ["v2", "volumes", volume] if volume in self.volumes:
                return _json_response({"volume": self.volumes[volume]})
            case ["v2", "droplets", number] if number in self.droplets:
                return _json_response({"droplet": self._droplet(number)})
        return _NOT_FOUND

    def _droplet_tags(self, droplet: str) -> list[str]:
        index = self.indices.get(droplet)
        return [f"k8s-index:{index}" if index and tag.startswith("k8s-index:") else tag for tag in self.tags]

    def _droplet(self, number: str) -> dict[str, Any]:
        public = {"ip_address": "203.0.113.7", "netmask": "255.255.240.0", "type": "public"}
        private = {"ip_address": self.address_of(number), "netmask": "255.255.240.0", "type": "private"}
        return {"id": int(number), "networks": {"v4": [public, private], "v6": []}}

    def _list(self, parameters: Mapping[str, str]) -> FakeResponse:
        items = [item for item in self.volumes.values() if parameters.get("region") in {None, item["region"]["slug"]}]
        number = int(parameters.get("page", 1))
        size = min(self.page, int(parameters.get("per_page", 20)), 200)
        # The SDK derives the current page from the link to the previous one.
        pages = {
            name: f"https://api.digitalocean.com/v2/volumes?{urlencode({**parameters, 'page': other})}"
            for name, other in (("prev", number - 1), ("next", number + 1))
            if 0 <= (other - 1) * size < len(items)
        }
        shown = items[(number - 1) * size : number * size]
        return _json_response(
            {"volumes": shown, "links": {"pages": pages} if pages else {}, "meta": {"total": len(items)}}
        )

    def _attach(self, volume: str, body: Mapping[str, Any]) -> FakeResponse:
        droplet = str(body["droplet_id"])
        region = self.volumes[volume]["region"]["slug"]
        if body["type"] != "attach" or not region == body.get("region", region) == self.droplets.get(droplet):
            return _error_response(422, "unprocessable_entity", "The volume is in another region.")
        if self.volumes[volume]["droplet_ids"]:
            return _error_response(422, "unprocessable_entity", "This volume is already attached to a droplet.")
        if droplet in self.events or volume in self.events.values():
            return _error_response(422, "unprocessable_entity", "Droplet already has a pending event.")
        self.events[droplet] = volume
        if not self.slow:
            self.finish()
        return _json_response({"action": {"id": 1, "status": "in-progress", "type": "attach_volume"}}, 202)


@contextmanager
def digitalocean_account() -> Iterator[DigitalOceanAccount]:
    """Serve a fake account until the block exits."""
    account = DigitalOceanAccount()
    with http_server(account.answer) as account.server:
        yield account


def _json_response(document: Mapping[str, Any], status: int = 200) -> FakeResponse:
    return FakeResponse(status=status, body=json.dumps(document).encode(), headers={"Content-Type": "application/json"})


def _error_response(status: int, error_id: str, message: str) -> FakeResponse:
    return _json_response({"id": error_id, "message": message}, status)


_NOT_FOUND = _error_response(404, "not_found", "The resource you were accessing could not be found.")
