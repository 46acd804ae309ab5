"""A fake Compute Engine API on loopback: disks, addresses and instance metadata.

Like the real API, it requires a token from the metadata server, checks permissions, and attaches a disk to only one
writer in the same zone. Attaching is an asynchronous operation that can fail after it was accepted.

The calls that only upstream etcd-manager makes follow its SDK, google.golang.org/api/compute/v0.beta.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from agents.clouds.volume import VolumeQuery
from tests.support.cloud_node import Node, instance_group_name
from tests.support.http import FakeResponse, HttpServer, Request, http_server

PROJECT = "test-project"
TOKEN = "ya29.test-token"
_ROOT = f"https://www.googleapis.com/compute/v1/projects/{PROJECT}"
_PROJECT_PATH = rf"/compute/(?:v1|beta)/projects/{PROJECT}"
_ATTACH = re.compile(rf"{_PROJECT_PATH}/zones/([^/]+)/instances/([^/]+)/attachDisk")
_INSTANCE = re.compile(rf"{_PROJECT_PATH}/zones/([^/]+)/instances/([^/]+)")
_ZONES = re.compile(rf"{_PROJECT_PATH}/zones")
_ZONE_DISKS = re.compile(rf"{_PROJECT_PATH}/zones/([^/]+)/disks")
_OPERATION = re.compile(rf"{_PROJECT_PATH}/zones/[^/]+/operations/operation-(\d+)")
#: A disk's full or partial URL.
_SOURCE = re.compile(rf"(?:https://www\.googleapis\.com/compute/v1/)?projects/{PROJECT}/zones/([^/]+)/disks/([^/]+)")
_CONDITION = re.compile(r'\(labels\.([a-z0-9_-]+)(?: = "([^"]*)"|:\*)\)')


@dataclass(slots=True, kw_only=True)
class GceProject:
    """A fake project. Disks and instances are identified by "zone/name"."""

    cloud = "gce"
    zones = ("us-test1-a", "us-test1-b")
    server: HttpServer | None = None
    cluster: str = "demo-example-com"
    #: Number of disks per page.
    page: int = 500
    #: If true, operations stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, reason).
    refusals: list[tuple[int, str]] = field(default_factory=list)
    #: Zones that are unreachable.
    silent: set[str] = field(default_factory=set)
    has_service_account: bool = True
    disks: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The first network interface of each instance.
    instances: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: Pending attach operations, as (instance, disk).
    operations: list[tuple[str, str]] = field(default_factory=list)
    #: All accepted attach operations, including completed ones. An operation is named after its index.
    accepted: list[tuple[str, str]] = field(default_factory=list)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start an instance and return its identifier."""
        name = f"{zone}/control-plane-{len(self.instances)}"
        self.instances[name] = {
            "name": "nic0",
            "networkIP": f"10.0.16.{len(self.instances) + 2}",
            "stackType": "IPV4_ONLY",
        }
        return name

    def address_of(self, instance: str) -> str:
        """Return the instance's private address."""
        return str(self.instances[instance]["networkIP"])

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "") -> str:
        """Create a disk as kops does, and return its identifier."""
        zone = zone or self.zones[0]
        name = f"{member}-etcd-{etcd}-{cluster or self.cluster}"
        encoded = member.replace("-", "-2d")
        self.disks[f"{zone}/{name}"] = {
            "name": name,
            "selfLink": f"{_ROOT}/zones/{zone}/disks/{name}",
            "zone": f"{_ROOT}/zones/{zone}",
            "status": "READY",
            "labels": {
                "k8s-io-cluster-name": cluster or self.cluster,
                f"k8s-io-etcd-{etcd}": f"{encoded}-2fa-2cb-2cc-2c{encoded}",
                "k8s-io-role-master": "master",
            },
        }
        return f"{zone}/{name}"

    def node(self, member: str) -> Node:
        """Create a control plane node and its disk."""
        query = replace(self.query(), instance_group=instance_group_name(member))
        return Node(volume=self.volume(member), instance=self.instance(self.zones[0]), query=query)

    def give_to_another(self, volume: str) -> None:
        """Do nothing, because GCE disks are not assigned to a particular instance."""

    def query(self, etcd: str = "main") -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (f"k8s-io-cluster-name={self.cluster}", f"k8s-io-etcd-{etcd}", "k8s-io-role-master=master")
        return VolumeQuery(tags=tags, name_tag=f"k8s-io-etcd-{etcd}", member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that disk."""
        return f"etcd-{volume.partition('/')[2][0]}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this instance to the fake cloud."""
        assert self.server is not None
        host = self.server.url.removeprefix("http://")
        return {
            "GCE_METADATA_HOST": f"{host}/{instance}",
            "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE": f"{self.server.url}/compute/v1/",
        }

    def owners(self) -> dict[str, str]:
        """Return the instance that each attached disk belongs to."""
        return {
            name: _identifier_from_link(user) for name, disk in self.disks.items() for user in disk.get("users", [])
        }

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [(403, "rateLimitExceeded" if busy else "forbidden")]

    def finish(self) -> None:
        """Complete all pending operations in order. A disk that is already attached keeps its owner."""
        with self.lock:
            for instance, disk in self.operations:
                zone, name = instance.split("/")
                self.disks[disk].setdefault("users", [f"{_ROOT}/zones/{zone}/instances/{name}"])
            self.operations.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling instance's identifier."""
        address = urlsplit(request.path)
        if "/computeMetadata/v1/" in address.path:
            instance, _, path = address.path.removeprefix("/").partition("/computeMetadata/v1/")
            return self._metadata(request, instance, path)
        if address.path.strip("/") in self.instances:
            # Google's SDKs recognize GCE by this header on the metadata server's root.
            return FakeResponse(body=b"computeMetadata/\n", headers={"Metadata-Flavor": "Google"})
        return self._serve(request)

    def _serve(self, request: Request) -> FakeResponse:
        address = urlsplit(request.path)
        with self.lock:
            if request.headers.get("authorization") != f"Bearer {TOKEN}":
                return _error_response(401, "authError")
            if self.refusals:
                return _error_response(*self.refusals.pop(0))
            if request.method == "GET":
                return self._get(address.path, dict(parse_qsl(address.query)))
            if request.method == "POST" and (matched := _ATTACH.fullmatch(address.path)):
                return self._attach(f"{matched[1]}/{matched[2]}", json.loads(request.body))
            return _error_response(404, "notFound")

    def _metadata(self, request: Request, instance: str, path: str) -> FakeResponse:
        if request.headers.get("metadata-flavor") != "Google":
            return FakeResponse(status=403)
        zone, name = instance.split("/")
        values = {
            "project/project-id": PROJECT,
            "instance/zone": f"projects/1234567/zones/{zone}",
            "instance/name": name,
        }
        if address := self.instances.get(instance, {}).get("networkIP"):
            values["instance/network-interfaces/0/ip"] = address
        if self.has_service_account:
            token = {"access_token": TOKEN, "expires_in": 3599, "token_type": "Bearer"}
            values["instance/service-accounts/default/token"] = json.dumps(token)
        return FakeResponse(body=values[path].encode()) if path in values else FakeResponse(status=404)

    def _get(self, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        if path == f"/compute/v1/projects/{PROJECT}/aggregated/disks":
            return self._list(parameters)
        if _ZONES.fullmatch(path):
            zones = [{"name": zone, "region": f"{_ROOT}/regions/{zone.rpartition('-')[0]}"} for zone in self.zones]
            return _json_response({"kind": "compute#zoneList", "items": zones})
        if matched := _ZONE_DISKS.fullmatch(path):
            return self._list_zone(matched[1], parameters)
        if (matched := _OPERATION.fullmatch(path)) and int(matched[1]) < len(self.accepted):
            return _json_response(self._operation(int(matched[1])) | self._outcome(int(matched[1])))
        matched = _INSTANCE.fullmatch(path)
        interface = self.instances.get(f"{matched[1]}/{matched[2]}") if matched else None
        return (
            _json_response({"name": path, "networkInterfaces": [interface]})
            if interface
            else _error_response(404, "notFound")
        )

    def _list(self, parameters: Mapping[str, str]) -> FakeResponse:
        conditions = _CONDITION.findall(parameters["filter"])
        if " ".join(one[0] for one in _CONDITION.finditer(parameters["filter"])) != parameters["filter"]:
            return _error_response(400, "invalid")
        if self.silent and parameters.get("returnPartialSuccess") != "true":
            return _error_response(503, "backendError")
        matching = [
            (name, disk)
            for name, disk in sorted(self.disks.items())
            if all(label in disk["labels"] and value in {"", disk["labels"][label]} for label, value in conditions)
            and name.partition("/")[0] not in self.silent
        ]
        start = int(parameters.get("pageToken", "0"))
        size = min(self.page, int(parameters["maxResults"]))
        items: dict[str, Any] = {f"zones/{zone}": {"warning": {"code": "NO_RESULTS_ON_PAGE"}} for zone in self.zones}
        items |= {f"zones/{zone}": {"warning": {"code": "UNREACHABLE"}} for zone in self.silent}
        for name, disk in matching[start : start + size]:
            scope = items[f"zones/{name.partition('/')[0]}"]
            scope.pop("warning", None)
            scope.setdefault("disks", []).append(disk)
        more = {"nextPageToken": str(start + size)} if start + size < len(matching) else {}
        return _json_response({"kind": "compute#diskAggregatedList", "items": items} | more)

    def _list_zone(self, zone: str, parameters: Mapping[str, str]) -> FakeResponse:
        if zone in self.silent:
            return _error_response(503, "backendError")
        disks = [disk for name, disk in sorted(self.disks.items()) if name.startswith(f"{zone}/")]
        start = int(parameters.get("pageToken", "0"))
        more = {"nextPageToken": str(start + self.page)} if start + self.page < len(disks) else {}
        return _json_response({"kind": "compute#diskList", "items": disks[start : start + self.page]} | more)

    def _operation(self, number: int) -> dict[str, Any]:
        """Return an attach operation as it is when it has just been accepted."""
        zone = self.accepted[number][0].partition("/")[0]
        return {
            "kind": "compute#operation",
            "name": f"operation-{number}",
            "selfLink": f"{_ROOT}/zones/{zone}/operations/operation-{number}",
            "operationType": "attachDisk",
            "status": "RUNNING",
        }

    def _outcome(self, number: int) -> dict[str, Any]:
        """Return the fields that an attach operation gains when it completes."""
        instance, disk = self.accepted[number]
        if (instance, disk) in self.operations:
            return {}
        if self.owners().get(disk) == instance:
            return {"status": "DONE"}
        error = {"code": "RESOURCE_IN_USE_BY_ANOTHER_RESOURCE", "message": "the disk is already being used"}
        return {"status": "DONE", "httpErrorStatusCode": 400, "error": {"errors": [error]}}

    def _attach(self, instance: str, body: Mapping[str, Any]) -> FakeResponse:
        matched = _SOURCE.fullmatch(body["source"])
        disk = f"{matched[1]}/{matched[2]}" if matched else ""
        if instance not in self.instances or disk not in self.disks:
            return _error_response(404, "notFound")
        if instance.partition("/")[0] != disk.partition("/")[0]:
            return _error_response(400, "invalid")
        if self.disks[disk].get("users"):
            return _error_response(400, "resourceInUseByAnotherResource")
        self.operations.append((instance, disk))
        self.accepted.append((instance, disk))
        if not self.slow:
            self.finish()
        return _json_response(self._operation(len(self.accepted) - 1))


@contextmanager
def gce_project() -> Iterator[GceProject]:
    """Serve a fake project until the block exits."""
    project = GceProject()
    with http_server(project.answer) as project.server:
        yield project


def _identifier_from_link(link: str) -> str:
    *_, zone, _, name = link.split("/")
    return f"{zone}/{name}"


def _json_response(document: Mapping[str, Any], status: int = 200) -> FakeResponse:
    return FakeResponse(status=status, body=json.dumps(document).encode(), headers={"Content-Type": "application/json"})


def _error_response(status: int, reason: str) -> FakeResponse:
    details = {"message": f"said {reason}", "domain": "global", "reason": reason}
    return _json_response({"error": {"code": status, "message": f"said {reason}", "errors": [details]}}, status)
