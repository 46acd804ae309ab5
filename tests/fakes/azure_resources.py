"""A fake Azure Resource Manager on loopback: disks, scale set addresses and instance metadata.

Responses follow https://learn.microsoft.com/rest/api/compute/disks/list,
https://learn.microsoft.com/rest/api/compute/virtual-machines/attach-detach-data-disks and
https://learn.microsoft.com/azure/virtual-machines/instance-metadata-service. Attaching is asynchronous. Names are
case-insensitive, and a name that was sent in lower case may be returned in upper case.

The calls that only upstream etcd-manager makes follow its SDK, azure-sdk-for-go (armcompute and azidentity).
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

TOKEN = "eyJ0eXAi.test.token"
SUBSCRIPTION = "8d10da13-8125-4ba9-a717-bf7490507b3d"
GROUP = "demo.example.com"
_COMPUTE = f"/subscriptions/{SUBSCRIPTION}/resourceGroups/{GROUP}/providers/Microsoft.Compute"
_MACHINE = re.compile(rf"{_COMPUTE}/virtualMachineScaleSets/([^/]+)/virtualMachines/(\d+)/?(\w*)".casefold())
#: The paths that list disks. The fake subscription has only one resource group.
_DISK_LISTS = (f"{_COMPUTE}/disks", f"/subscriptions/{SUBSCRIPTION}/providers/Microsoft.Compute/disks")


@dataclass(slots=True, kw_only=True)
class AzureGroup:
    """A fake resource group. Disks are identified by name, and machines by "scale set/number"."""

    cloud = "azure"
    zones = ("1", "2")
    server: HttpServer | None = None
    cluster: str = "demo.example.com"
    #: Number of disks or interfaces per page.
    page: int = 100
    #: If true, operations stay pending until `finish` is called.
    slow: bool = False
    #: Error responses for the next API calls, as (status, code, message).
    refusals: list[tuple[int, str, str]] = field(default_factory=list)
    has_identity: bool = True
    disks: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The zone of each machine.
    machines: dict[str, str] = field(default_factory=dict)
    #: The disks of each machine, by LUN.
    luns: dict[str, dict[int, str]] = field(default_factory=dict)
    #: Pending attach operations: the target machine of each disk.
    operations: dict[str, str] = field(default_factory=dict)
    #: The LUN that the client chose for a pending disk. Other disks get the first free LUN.
    chosen_luns: dict[str, int] = field(default_factory=dict)
    lock: threading.RLock = field(default_factory=threading.RLock)

    def instance(self, zone: str) -> str:
        """Start a machine and return its identifier."""
        name = f"control-plane-eastus-{zone}.masters.{self.cluster}/{len(self.machines)}"
        self.machines[name] = zone
        self.luns[name] = {}
        return name

    def address_of(self, instance: str) -> str:
        """Return the machine's private address."""
        return f"10.0.0.{4 + list(self.machines).index(instance)}"

    def volume(self, member: str, *, etcd: str = "main", zone: str = "", cluster: str = "") -> str:
        """Create a disk as kops does, and return its name."""
        cluster = cluster or self.cluster
        zone = zone or self.zones[0]
        # kops names members after their zones, but tests may create members with the same name in two zones.
        name = f"{member}.etcd-{etcd}.{cluster}" if zone == self.zones[0] else f"{member}.{zone}.etcd-{etcd}.{cluster}"
        self.disks[name] = {
            "id": f"{_COMPUTE}/disks/{name}",
            "name": name,
            "location": "eastus",
            "zones": [zone],
            "tags": {
                f"kubernetes.io_cluster_{cluster}": "owned",
                f"k8s.io_etcd_{etcd}": f"{member}/a,b,c,{member}",
                "k8s.io_role_control-plane": "1",
                "k8s.io_role_master": "1",
            },
            "properties": {"diskState": "Unattached", "provisioningState": "Succeeded", "diskSizeGB": 20},
        }
        return name

    def node(self, member: str) -> Node:
        """Create a control plane node and its disk."""
        query = replace(self.query(), instance_group=instance_group_name(member))
        return Node(volume=self.volume(member), instance=self.instance(self.zones[0]), query=query)

    def give_to_another(self, volume: str) -> None:
        """Do nothing, because Azure disks are not assigned to a particular machine."""

    def query(self, etcd: str = "main") -> VolumeQuery:
        """Return the volume query that nodeup derives from kops' manifest."""
        tags = (f"kubernetes.io_cluster_{self.cluster}=owned", f"k8s.io_etcd_{etcd}", "k8s.io_role_control-plane=1")
        return VolumeQuery(tags=tags, name_tag=f"k8s.io_etcd_{etcd}", member_prefix="etcd-")

    def member_of(self, volume: str) -> str:
        """Return the name that etcd-manager gives to the member with that disk."""
        return f"etcd-{volume[0]}"

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this machine to the fake cloud."""
        assert self.server is not None
        return {
            "NODE_AGENTS_AZURE_ENDPOINT": self.server.url,
            "NODE_AGENTS_METADATA_ENDPOINT": f"{self.server.url}/{instance}",
        }

    def owners(self) -> dict[str, str]:
        """Return the machine that each attached disk belongs to."""
        return {disk: machine for machine, luns in self.luns.items() for disk in luns.values()}

    def refuse(self, *, busy: bool = False) -> None:
        """Make the next API call fail, with a rate limit error if `busy`, and otherwise with a permission error."""
        self.refusals = [
            (429, "OperationNotAllowed", "slower") if busy else (403, "AuthorizationFailed", "it has no authorization")
        ]

    def finish(self) -> None:
        """Complete all pending operations."""
        with self.lock:
            for disk, machine in self.operations.items():
                luns = self.luns[machine]
                luns[self.chosen_luns.pop(disk, next(lun for lun in range(64) if lun not in luns))] = disk
                scale_set, number = machine.split("/")
                owner = f"{_COMPUTE}/virtualMachineScaleSets/{scale_set}/virtualMachines/{scale_set}_{number}"
                self.disks[disk]["managedBy"] = owner.replace("resourceGroups/demo", "resourceGroups/DEMO")
                self.disks[disk]["properties"]["diskState"] = "Attached"
            self.operations.clear()

    def answer(self, request: Request) -> FakeResponse:
        """Handle an API or metadata request. A metadata path starts with the calling machine's identifier."""
        address = urlsplit(request.path)
        machine, metadata, path = address.path.removeprefix("/").partition("/metadata/")
        parameters = dict(parse_qsl(address.query))
        if metadata:
            return (
                self._metadata(machine, path)
                if request.headers.get("metadata", "").casefold() == "true" and "api-version" in parameters
                else _BAD_METADATA_REQUEST
            )
        with self.lock:
            if request.headers.get("authorization") != f"Bearer {TOKEN}":
                return _error_response(401, "InvalidAuthenticationToken", "The access token is invalid.")
            if self.refusals:
                return _error_response(*self.refusals.pop(0))
            if "api-version" not in parameters:
                return _error_response(400, "MissingApiVersionParameter", "The api-version query parameter is required")
            if request.method == "GET" and address.path in _DISK_LISTS:
                return self._list(list(self.disks.values()), parameters, address.path)
            return self._serve(request, address.path.casefold(), parameters)

    def _serve(self, request: Request, path: str, parameters: Mapping[str, str]) -> FakeResponse:
        matched = _MACHINE.fullmatch(path)
        machine = f"{matched[1]}/{matched[2]}" if matched else ""
        if matched is None or machine not in self.machines:
            return _error_response(404, "ResourceNotFound", "The Resource was not found.")
        if (request.method, matched[3]) == ("GET", "networkinterfaces"):
            return self._list(self._interfaces(machine), parameters, path)
        if (request.method, matched[3]) == ("POST", "attachdetachdatadisks"):
            return self._attach(machine, json.loads(request.body)["dataDisksToAttach"])
        if (request.method, matched[3]) == ("GET", ""):
            return _json_response(self._describe_machine(machine))
        if (request.method, matched[3]) == ("PUT", ""):
            return self._update(machine, json.loads(request.body)["properties"]["storageProfile"]["dataDisks"])
        return _error_response(405, "HttpMethodNotAllowed", "no")

    def _metadata(self, machine: str, path: str) -> FakeResponse:
        if path == "identity/oauth2/token":
            token = {
                "access_token": TOKEN,
                "expires_in": "86399",
                "resource": "https://management.azure.com/",
                "token_type": "Bearer",
            }
            return (
                _json_response(token)
                if self.has_identity
                else _json_response({"error": "invalid_request", "error_description": "Identity not found"}, 400)
            )
        scale_set, number = machine.split("/")
        disks = [
            {"lun": str(lun), "name": "any", "managedDisk": {"id": self.disks[item]["id"]}}
            for lun, item in self.luns[machine].items()
        ]
        compute = {
            "azEnvironment": "AzurePublicCloud",
            "location": "eastus",
            "name": f"{scale_set}_{number}",
            "vmScaleSetName": scale_set,
            "resourceGroupName": GROUP,
            "subscriptionId": SUBSCRIPTION,
            "zone": self.machines[machine],
            "storageProfile": {"dataDisks": disks},
        }
        interface = {"ipv4": {"ipAddress": [{"privateIpAddress": self.address_of(machine), "publicIpAddress": ""}]}}
        documents = {
            "instance/compute": compute,
            "instance": {"compute": compute, "network": {"interface": [interface]}},
        }
        return _json_response(documents[path]) if path in documents else FakeResponse(status=404)

    def _describe_machine(self, machine: str) -> dict[str, Any]:
        disks = [
            {"lun": lun, "name": disk, "createOption": "Attach", "managedDisk": {"id": self.disks[disk]["id"]}}
            for lun, disk in self.luns[machine].items()
        ]
        state = "Updating" if machine in self.operations.values() else "Succeeded"
        return {
            "name": machine.replace("/", "_"),
            "instanceId": machine.partition("/")[2],
            "location": "eastus",
            "properties": {"provisioningState": state, "storageProfile": {"dataDisks": disks}},
        }

    def _update(self, machine: str, data_disks: list[dict[str, Any]]) -> FakeResponse:
        """Attach the disks that are new in a machine's definition. Detaching and moving disks is not implemented."""
        wanted = {int(item["lun"]): str(item["managedDisk"]["id"]).rpartition("/")[2] for item in data_disks}
        if len(wanted) < len(data_disks) or not self.luns[machine].items() <= wanted.items():
            return _error_response(400, "InvalidParameter", "A LUN is used twice, or an attached disk is missing.")
        added = {disk: lun for lun, disk in wanted.items() if lun not in self.luns[machine]}
        response = self._attach(machine, [{"diskId": disk, "lun": lun} for disk, lun in added.items()])
        return _json_response(self._describe_machine(machine)) if response.status == 202 else response

    def _interfaces(self, machine: str) -> list[dict[str, Any]]:
        second = {"privateIPAddress": None, "primary": True}
        first = {"privateIPAddress": self.address_of(machine), "primary": True, "privateIPAddressVersion": "IPv4"}
        interfaces = ((False, [second]), (True, [first]))
        return [
            {
                "name": "nic",
                "properties": {
                    "primary": primary,
                    "ipConfigurations": [{"name": "a", "properties": item} for item in own],
                },
            }
            for primary, own in interfaces
        ]

    def _list(self, items: list[dict[str, Any]], parameters: Mapping[str, str], path: str) -> FakeResponse:
        start = int(parameters.get("$skiptoken", "0"))
        document: dict[str, Any] = {"value": items[start : start + self.page]}
        if start + self.page < len(items):
            version = parameters["api-version"]
            document["nextLink"] = (
                f"https://management.azure.com:443{path}?api-version={version}&$skiptoken={start + self.page}"
            )
        return _json_response(document)

    def _attach(self, machine: str, requested: list[dict[str, Any]]) -> FakeResponse:
        for item in requested:
            disk = str(item["diskId"]).rpartition("/")[2]
            if disk not in self.disks:
                return _error_response(404, "ResourceNotFound", "The disk was not found.")
            if self.disks[disk]["zones"] != [self.machines[machine]]:
                return _error_response(400, "BadRequest", "the disk is in another availability zone than the machine")
            if disk in self.owners() or disk in self.operations:
                message = f"Cannot attach the disk {disk} to VM {machine} because it is already attached to another VM."
                return _error_response(409, "ConflictingUserInput", message)
            if machine in self.operations.values():
                return _error_response(
                    409, "AnotherOperationInProgress", "Another operation on this or dependent resource is in progress."
                )
            self.operations[disk] = machine
            if "lun" in item:
                self.chosen_luns[disk] = item["lun"]
        if not self.slow:
            self.finish()
        return FakeResponse(
            status=202, headers={"Location": "https://management.azure.com/operations/1", "Retry-After": "10"}
        )


@contextmanager
def azure_group() -> Iterator[AzureGroup]:
    """Serve a fake resource group until the block exits."""
    group = AzureGroup()
    with http_server(group.answer) as group.server:
        yield group


def _json_response(
    document: Mapping[str, Any], status: int = 200, headers: Mapping[str, str] | None = None
) -> FakeResponse:
    return FakeResponse(
        status=status,
        body=json.dumps(document).encode(),
        headers={"Content-Type": "application/json", **(headers or {})},
    )


def _error_response(status: int, code: str, message: str) -> FakeResponse:
    return _json_response(
        {"error": {"code": code, "message": message}}, status, {"Retry-After": "5"} if status == 429 else None
    )


_BAD_METADATA_REQUEST = _json_response({"error": "Bad request. Required metadata header not specified"}, 400)
