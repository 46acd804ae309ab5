"""A fake Linode API on loopback: volumes, addresses and instance metadata.

Responses follow https://techdocs.akamai.com/linode-api/reference/get-volumes, …/post-attach-volume, …/get-linode-ips,
…/errors and …/rate-limits. Pages have 25 to 500 rows, errors have a message but no code, and a volume does not show
that an attach is in progress.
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

TOKEN = "test-linode-token"
GROUP = "control-plane-us-ord"
_ATTACH = re.compile(r"/v4/volumes/(\d+)/attach")
_VOLUME = re.compile(r"/v4/volumes/(\d+)")
_ADDRESSES = re.compile(r"/v4/linode/instances/(\d+)/ips")


@dataclass(slots=True, kw_only=True)
class LinodeAccount:
    """A fake account. Linodes and volumes are identified by number."""

    cloud = "linode"
    zones = ("us-ord", "eu-central")
    server: HttpServer | None = None
    #: The cluster name as kops writes it in tags, with dashes instead of dots.
    cluster: str = "demo-example-com"
    #: Number of volumes per page.
    page: int = 500
    #: If true, jobs stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, reason).
    refusals: list[tuple[int, str]] = field(default_factory=list)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The region of each Linode.
    linodes: dict[str, str] = field(default_factory=dict)
    #: Pending attach jobs: the target Linode of each volume.
    jobs: dict[str, str] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a Linode and return its number."""
        number = str(57001 + len(self.linodes))
        self.linodes[number] = zone
        return number

    def address_of(self, instance: str) -> str:
        """Return the Linode's address in the cluster's VPC."""
        return f"10.0.0.{int(instance) - 57000}"

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "", group: str = GROUP) -> str:
        """Create a volume as kops does, and return its number."""
        number = 9001 + len(self.volumes)
        label = f"{member}-etcd-{etcd}-{9001 + len(self.volumes)}"
        self.volumes[str(number)] = {
            "id": number,
            "label": label,
            "status": "active",
            "region": zone or self.zones[0],
            "size": 20,
            "linode_id": None,
            "filesystem_path": f"/dev/disk/by-id/scsi-0Linode_Volume_{label}",
            "tags": [
                f"kops.k8s.io/cluster:{cluster or self.cluster}",
                f"kops.k8s.io/instance-group:{group}",
                f"kops.k8s.io/volume-role:{etcd}",
            ],
        }
        return str(number)

    def node(self, member: str) -> Node:
        """Create a control plane node and its volume."""
        group = instance_group_name(member)
        query = self.query(group=group)
        return Node(volume=self.volume(member, group=group), instance=self.instance(self.zones[0]), query=query)

    def give_to_another(self, volume: str) -> None:
        """Reassign the volume to another instance group. kops creates one group per control plane node."""
        self.volumes[volume]["tags"][1] = "kops.k8s.io/instance-group:control-plane-eu-central"

    def query(self, etcd: str = "main", *, group: str = GROUP) -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (
            f"kops.k8s.io/cluster:{self.cluster}",
            f"kops.k8s.io/volume-role:{etcd}",
            f"kops.k8s.io/instance-group:{group}",
        )
        return VolumeQuery(tags=tags, member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that volume."""
        return f"vol-{volume}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this Linode to the fake cloud."""
        assert self.server is not None
        return {
            "LINODE_TOKEN": TOKEN,
            "LINODE_URL": self.server.url,
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the Linode that each attached volume belongs to."""
        return {number: str(volume["linode_id"]) for number, volume in self.volumes.items() if volume["linode_id"]}

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [
            (429, "Too many requests") if busy else (401, "Your OAuth token is not authorized to use this endpoint.")
        ]

    def finish(self) -> None:
        """Complete all pending jobs."""
        with self.lock:
            for volume, linode in self.jobs.items():
                self.volumes[volume]["linode_id"] = int(linode)
            self.jobs.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling Linode's number."""
        address = urlsplit(request.path)
        linode, version, path = address.path.removeprefix("/").partition("/v1/")
        if version:
            return self._metadata(request, linode, path)
        with self.lock:
            if request.headers.get("authorization") != f"Bearer {TOKEN}":
                return _error_response(401, "Invalid Token")
            return (
                _error_response(*self.refusals.pop(0))
                if self.refusals
                else self._serve(request, address.path, dict(parse_qsl(address.query)))
            )

    def _metadata(self, request: Request, linode: str, path: str) -> FakeResponse:
        if (request.method, path) == ("PUT", "token"):
            return FakeResponse(body=b"metadata-token")
        if request.headers.get("metadata-token") != "metadata-token":
            return FakeResponse(status=401)
        text = f"backups.enabled: False\nid: {linode}\nlabel: node\nregion: {self.linodes[linode]}\ntags: \n"
        return FakeResponse(body=text.encode()) if path == "instance" else FakeResponse(status=404)

    def _serve(self, request: Request, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        if request.method == "POST" and (matched := _ATTACH.fullmatch(path)) and matched[1] in self.volumes:
            return self._attach(matched[1], str(json.loads(request.body)["linode_id"]))
        if request.method == "GET" and path == "/v4/volumes":
            return self._list(parameters)
        if request.method == "GET" and (matched := _VOLUME.fullmatch(path)) and matched[1] in self.volumes:
            return _json_response(self.volumes[matched[1]])
        if request.method == "GET" and (matched := _ADDRESSES.fullmatch(path)) and matched[1] in self.linodes:
            # kops gives a Linode a public interface, and one in a VPC.
            own = {
                "address": self.address_of(matched[1]),
                "address_range": None,
                "linode_id": int(matched[1]),
                "active": True,
            }
            public = {"address": "203.0.113.9", "type": "ipv4", "public": True, "linode_id": int(matched[1])}
            return _json_response(
                {"ipv4": {"public": [public], "private": [], "shared": [], "reserved": [], "vpc": [own]}, "ipv6": None}
            )
        return _error_response(404, "Not found")

    def _list(self, parameters: Mapping[str, str]) -> FakeResponse:
        requested_size = int(parameters.get("page_size", 100))
        if not 25 <= requested_size <= 500:
            return _error_response(400, "Must be 25-500")
        number = int(parameters.get("page", 1))
        items = list(self.volumes.values())
        size = min(self.page, requested_size)
        pages = max(1, -(-len(items) // size))
        if number > pages:
            return _error_response(404, "Not found")
        return _json_response(
            {
                "data": items[(number - 1) * size : number * size],
                "page": number,
                "pages": pages,
                "results": len(items),
            }
        )

    def _attach(self, volume: str, linode: str) -> FakeResponse:
        shown = self.volumes[volume]
        if self.linodes.get(linode) != shown["region"]:
            return _error_response(400, "Linode and Volume must be in the same region.")
        if shown["linode_id"] or volume in self.jobs:
            return _error_response(400, f"Volume {volume} is already attached.")
        self.jobs[volume] = linode
        if not self.slow:
            self.finish()
        return _json_response(shown)


@contextmanager
def linode_account() -> Iterator[LinodeAccount]:
    """Serve a fake account until the block exits."""
    account = LinodeAccount()
    with http_server(account.answer) as account.server:
        yield account


def _json_response(
    document: Mapping[str, Any], status: int = 200, headers: Mapping[str, str] | None = None
) -> FakeResponse:
    return FakeResponse(
        status=status,
        body=json.dumps(document).encode(),
        headers={"Content-Type": "application/json", **(headers or {})},
    )


def _error_response(status: int, reason: str) -> FakeResponse:
    return _json_response({"errors": [{"reason": reason}]}, status, {"Retry-After": "3"} if status == 429 else None)
