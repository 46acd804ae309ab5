"""An in-process moto EC2 API on loopback, with instance metadata, for tests of volumes.

moto allows a volume to be attached twice and never paginates. A wrapper in front of moto corrects this and injects
faults.
"""

from __future__ import annotations

import functools
import logging
import socket
import threading
import urllib.parse
import uuid
import xml.etree.ElementTree as ET
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from io import BytesIO
from typing import TYPE_CHECKING, Any

from tests.support.http import FakeResponse, Request, http_server

if TYPE_CHECKING:
    from botocore.loaders import Loader

REGION = "eu-west-1"
ZONE = f"{REGION}a"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "AKIATESTTESTTESTTEST",
    "AWS_SECRET_ACCESS_KEY": "test-secret",
    # Stops botocore from looking for credentials at the fake metadata service.
    "AWS_EC2_METADATA_DISABLED": "true",
}
_NAMESPACE = "http://ec2.amazonaws.com/doc/2016-11-15/"
Wsgi = Callable[[dict[str, Any], Any], Iterable[bytes]]


@dataclass(slots=True, kw_only=True)
class Ec2Region:
    """A fake region, whose volumes belong to a cluster with a unique name."""

    endpoint: str
    imds: str = ""
    cluster: str = field(default_factory=lambda: f"{uuid.uuid4().hex[:8]}.example.com")
    #: Error codes for the next calls of each action, in order.
    errors: dict[str, list[str]] = field(default_factory=dict)
    #: Number of volumes per page.
    page: int = 500
    #: If true, AttachVolume succeeds but the connection is closed before the response is sent.
    loses_answers: bool = False
    #: If true, attachments stay pending until `finish` is called.
    hangs: bool = False
    #: The action of every request so far.
    asked: list[str] = field(default_factory=list)
    zones: dict[str, str] = field(default_factory=dict)
    #: A boto3 client with administrator access.
    client: Any = None

    def instance(self, zone: str = ZONE, address: str = "") -> str:
        """Start an instance and return its ID. `address` overrides its private address."""
        # The image ID must be one that moto knows.
        response = self.client.run_instances(
            ImageId="ami-12c6146b", MinCount=1, MaxCount=1, Placement={"AvailabilityZone": zone}
        )
        identity = str(response["Instances"][0]["InstanceId"])
        self.zones[identity] = zone
        if address:
            _backend().get_instance(identity).nics[0].private_ip_address = address
        return identity

    def volume(
        self, member: str, *, etcd: str = "main", zone: str = ZONE, tags: Mapping[str, str] | None = None
    ) -> str:
        """Create a volume with kops' tags, or with `tags`, and return its ID."""
        all_tags = {
            f"k8s.io/etcd/{etcd}": f"{member}/a,b,c",
            **(
                tags
                if tags is not None
                else {"k8s.io/role/control-plane": "1", f"kubernetes.io/cluster/{self.cluster}": "owned"}
            ),
        }
        specification = {
            "ResourceType": "volume",
            "Tags": [{"Key": key, "Value": value} for key, value in all_tags.items()],
        }
        return str(
            self.client.create_volume(AvailabilityZone=zone, Size=20, TagSpecifications=[specification])["VolumeId"]
        )

    def tags(self, etcd: str = "main") -> tuple[str, ...]:
        """Return the values that kops' manifest passes as --volume-tag."""
        return (f"k8s.io/etcd/{etcd}", "k8s.io/role/control-plane=1", f"kubernetes.io/cluster/{self.cluster}=owned")

    def environment(self, instance: str) -> dict[str, str]:
        """Return the environment variables that point an agent on this instance to the fake cloud."""
        return {"AWS_ENDPOINT_URL_EC2": self.endpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"{self.imds}/{instance}"}

    def finish(self) -> None:
        """Complete all pending attachments."""
        for volume in _backend().volumes.values():
            if volume.attachment is not None:
                volume.attachment.status = "attached"

    def owners(self) -> dict[str, str]:
        """Return the instance that each attached volume belongs to."""
        described = self.client.describe_volumes(
            Filters=[{"Name": "tag-key", "Values": [f"kubernetes.io/cluster/{self.cluster}"]}]
        )
        return {item["VolumeId"]: each["InstanceId"] for item in described["Volumes"] for each in item["Attachments"]}

    def handle_metadata_request(self, request: Request) -> FakeResponse:
        """Handle a metadata request. The first path segment is the ID of the calling instance."""
        _, instance, path = request.path.split("/", 2)
        if path == "latest/api/token":
            return FakeResponse(body=b"token")
        if request.headers.get("x-aws-ec2-metadata-token") != "token":
            return FakeResponse(status=401)
        values = {
            "instance-id": instance,
            "placement/region": REGION,
            "placement/availability-zone": self.zones.get(instance, ""),
        }
        value = values.get(path.removeprefix("latest/meta-data/"))
        return FakeResponse(status=404) if value is None else FakeResponse(body=value.encode())


@contextmanager
def ec2_region() -> Iterator[Ec2Region]:
    """Run the API until the block exits. `CREDENTIALS` must be in the environment."""
    from boto3 import Session
    from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
    from werkzeug.serving import make_server

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    share_service_descriptions()
    region = Ec2Region(endpoint="")
    server = make_server(
        "127.0.0.1", 0, _wrap_moto(DomainDispatcherApplication(create_backend_app), region), threaded=True
    )
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), name="ec2-server", daemon=True)
    thread.start()
    region.endpoint = f"http://127.0.0.1:{server.server_port}"
    region.client = Session().client("ec2", region_name=REGION, endpoint_url=region.endpoint)
    try:
        with http_server(region.handle_metadata_request) as metadata:
            region.imds = metadata.url
            yield region
    finally:
        server.shutdown()
        thread.join(timeout=10)
        server.server_close()


def share_service_descriptions() -> None:
    """Make all botocore sessions of this process use one loader.

    EC2's service description has several megabytes, and takes a third of a second of CPU time to parse.
    """
    import botocore.session

    botocore.session.create_loader = _loader


@functools.cache
def _loader(search_path: str | None = None) -> Loader:
    from botocore.loaders import create_loader

    return create_loader(search_path)


def _wrap_moto(moto: Wsgi, region: Ec2Region) -> Wsgi:
    """Wrap moto to serialize requests, reject what EC2 rejects, and paginate responses."""
    lock = threading.Lock()

    def application(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        environ["wsgi.input"] = BytesIO(body)
        parameters = {name: values[0] for name, values in urllib.parse.parse_qs(body.decode()).items()}
        action = parameters.get("Action", "")
        with lock:
            region.asked.append(action)
            code = (
                region.errors[action].pop(0)
                if region.errors.get(action)
                else _attach_error_code(parameters)
                if action == "AttachVolume"
                else ""
            )
            if code:
                text = (
                    f"<Response><Errors><Error><Code>{code}</Code><Message>said "
                    "so</Message></Error></Errors></Response>"
                )
                start_response(
                    "503 Busy" if code == "RequestLimitExceeded" else "400 No", [("Content-Type", "text/xml")]
                )
                return [text.encode()]
            started: list[tuple[str, list[tuple[str, str]]]] = []
            response = b"".join(moto(environ, lambda status, headers, *_: started.append((status, headers))))
            if action == "AttachVolume" and region.hangs:
                _backend().volumes[parameters["VolumeId"]].attachment.status = "attaching"
        if action == "AttachVolume" and region.loses_answers:
            environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
        response = (
            _paginate(response, int(parameters.get("NextToken", "0")), region.page)
            if "MaxResults" in parameters
            else response
        )
        status, headers = started[0]
        start_response(status, [(name, value) for name, value in headers if name.lower() != "content-length"])
        return [response]

    return application


def _backend() -> Any:
    from moto.ec2.models import ec2_backends

    return ec2_backends["123456789012"][REGION]


def _attach_error_code(parameters: Mapping[str, str]) -> str:
    volume = _backend().get_volume(parameters["VolumeId"])
    instance = _backend().get_instance(parameters["InstanceId"])
    if volume.attachment is not None:
        return "VolumeInUse"
    return "InvalidParameterValue" if parameters["Device"] in instance.block_device_mapping else ""


def _paginate(response: bytes, start: int, size: int) -> bytes:
    ET.register_namespace("", _NAMESPACE)
    tree = ET.fromstring(response)  # noqa: S314 - the XML comes from moto
    (volume_set,) = [one for one in tree if one.tag.endswith("volumeSet")]
    items = list(volume_set)
    for index, item in enumerate(items):
        if not start <= index < start + size:
            volume_set.remove(item)
    if start + size < len(items):
        ET.SubElement(tree, volume_set.tag.replace("volumeSet", "nextToken")).text = str(start + size)
    return ET.tostring(tree)
