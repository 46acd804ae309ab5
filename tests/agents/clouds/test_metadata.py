"""Tests for the paths and headers of metadata requests, against loopback servers that follow each cloud's docs."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import pytest

from agents.clouds.select import create_metadata_client
from agents.errors import AccessError, SpecError, TransientError
from tests.agents.clouds.config_drive import make_host_with_config_drive
from tests.support.closed_port import closed_port_url
from tests.support.http import FakeResponse, Request, http_server
from tests.support.non_http_server import serve_non_http

ENDPOINT = "NODE_AGENTS_METADATA_ENDPOINT"

INSTANCE = "id: 4711\nlabel: nodes-1\nregion: eu-central\ntags: [a, b]\n"


def make_handler(
    answers: Mapping[str, str], *, wanted: Mapping[str, str] | None = None
) -> Callable[[Request], FakeResponse]:
    """Return a handler that serves `answers` by path, and responds with 401 if a required header is missing."""

    def answer(request: Request) -> FakeResponse:
        if any(request.headers.get(name) != value for name, value in (wanted or {}).items()):
            return FakeResponse(status=401)
        body = answers.get(request.path)
        return FakeResponse(status=404) if body is None else FakeResponse(body=body.encode())

    return answer


@dataclass(frozen=True, slots=True)
class MetadataCase:
    cloud: str
    asked: str
    path: str
    text: str
    value: str


@pytest.mark.parametrize(
    "case",
    [
        MetadataCase("digitalocean", "id", "/metadata/v1/id", "42\n", "42"),
        MetadataCase(
            "digitalocean",
            "interfaces/private/0/ipv4/address",
            "/metadata/v1/interfaces/private/0/ipv4/address",
            "10.0.0.2",
            "10.0.0.2",
        ),
        MetadataCase("hetzner", "instance-id", "/hetzner/v1/metadata/instance-id", "43", "43"),
        MetadataCase("scaleway", "id", "/conf?format=json", '{"id": "u-1", "name": "n"}', "u-1"),
        MetadataCase("scaleway", "location/zone_id", "/conf?format=json", '{"location": {"zone_id": "par1"}}', "par1"),
        MetadataCase("openstack", "uuid", "/openstack/latest/meta_data.json", '{"uuid": "u-2"}', "u-2"),
        MetadataCase("openstack", "meta-data/local-ipv4", "/latest/meta-data/local-ipv4", "10.0.0.3", "10.0.0.3"),
    ],
    ids=lambda case: f"{case.cloud}-{case.asked}",
)
def test_metadata_value_is_read_from_cloud_specific_path(case: MetadataCase) -> None:
    with http_server(make_handler({case.path: case.text})) as server:
        metadata = create_metadata_client(case.cloud, {ENDPOINT: server.url})

        assert metadata.get(case.asked) == case.value
        if case.cloud in {"digitalocean", "hetzner", "scaleway"}:
            assert metadata.get("absent") is None


def test_azure_metadata_request_sends_header_and_api_version() -> None:
    answers = {
        "/metadata/instance/compute?format=json&api-version=2025-04-07": '{"resourceId": "/x"}',
        "/metadata/attested/document?nonce=ab&api-version=2025-04-07": '{"signature": "s"}',
    }
    with http_server(make_handler(answers, wanted={"metadata": "True"})) as server:
        metadata = create_metadata_client("azure", {ENDPOINT: server.url})

        assert metadata.get("instance/compute?format=json") == '{"resourceId": "/x"}'
        assert metadata.get("attested/document?nonce=ab") == '{"signature": "s"}'


def test_linode_metadata_fetches_token_once_and_parses_key_value_lines() -> None:
    def answer(request: Request) -> FakeResponse:
        if (request.method, request.path) == ("PUT", "/v1/token"):
            return (
                FakeResponse(body=b"t0ken")
                if request.headers.get("metadata-token-expiry-seconds") == "300"
                else FakeResponse(status=400)
            )
        return (
            FakeResponse(body=INSTANCE.encode())
            if request.headers.get("metadata-token") == "t0ken"
            else FakeResponse(status=401)
        )

    with http_server(answer) as server:
        metadata = create_metadata_client("linode", {ENDPOINT: server.url})

        assert metadata.get("id") == "4711"
        assert metadata.get("label") == "nodes-1"
        assert metadata.get("absent") is None
        assert [request.method for request in server.requests].count("PUT") == 1


@pytest.mark.parametrize("cloud", ["azure", "digitalocean", "hetzner", "linode", "openstack", "scaleway"])
def test_unreachable_metadata_service_raises_transient_error(cloud: str) -> None:
    for unreachable in (closed_port_url, serve_non_http):
        with unreachable() as url, pytest.raises(TransientError, match="metadata service"):
            create_metadata_client(cloud, {ENDPOINT: url}).get("id")


@pytest.mark.parametrize(("status", "error"), [(500, TransientError), (429, TransientError), (403, AccessError)])
def test_metadata_http_status_maps_to_access_or_transient_error(status: int, error: type[Exception]) -> None:
    with http_server(lambda _request: FakeResponse(status=status)) as server, pytest.raises(error, match=str(status)):
        create_metadata_client("hetzner", {ENDPOINT: server.url}).get("instance-id")


@pytest.mark.parametrize("cloud", ["scaleway", "openstack"])
def test_non_json_metadata_document_raises_transient_error(cloud: str) -> None:
    with (
        http_server(lambda _request: FakeResponse(body=b"<html>")) as server,
        pytest.raises(TransientError, match="not valid JSON"),
    ):
        create_metadata_client(cloud, {ENDPOINT: server.url}).get("uuid")


def test_metadata_client_ignores_proxy_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    with http_server(make_handler({"/metadata/v1/id": "42"})) as server, closed_port_url() as proxy:
        monkeypatch.setenv("http_proxy", proxy)
        assert create_metadata_client("digitalocean", {ENDPOINT: server.url}).get("id") == "42"


def test_openstack_config_drive_is_preferred_over_service_and_unmounted_afterwards() -> None:
    host = make_host_with_config_drive(json.dumps({"uuid": "u-disk"}))

    with closed_port_url() as url:
        assert create_metadata_client("openstack", {ENDPOINT: url}, host).get("uuid") == "u-disk"
    mounting, unmounting = host.commands
    assert mounting[:-1] == ("mount", "-o", "ro", "/dev/disk/by-label/config-2")
    assert unmounting == ("umount", mounting[-1])


def test_openstack_config_drive_is_readable_if_another_process_left_it_mounted() -> None:
    host = make_host_with_config_drive(json.dumps({"uuid": "u-disk"}))

    def killed(_: tuple[str, ...]) -> None:
        raise KeyboardInterrupt

    host.answer(("umount",), effect=killed)
    with closed_port_url() as url:
        with pytest.raises(KeyboardInterrupt):
            create_metadata_client("openstack", {ENDPOINT: url}, host).get("uuid")
        host.answer(("umount",))
        assert create_metadata_client("openstack", {ENDPOINT: url}, host).get("uuid") == "u-disk"


def test_openstack_falls_back_to_metadata_service_if_config_drive_has_no_metadata_file() -> None:
    with http_server(make_handler({"/openstack/latest/meta_data.json": '{"uuid": "u-service"}'})) as server:
        assert (
            create_metadata_client("openstack", {ENDPOINT: server.url}, make_host_with_config_drive(None)).get("uuid")
            == "u-service"
        )


def test_openstack_falls_back_to_service_if_config_drive_cannot_be_mounted() -> None:
    host = make_host_with_config_drive(None, mount_exit=32)
    with http_server(make_handler({"/openstack/latest/meta_data.json": '{"uuid": "u-service"}'})) as server:
        assert create_metadata_client("openstack", {ENDPOINT: server.url}, host).get("uuid") == "u-service"


def test_config_drive_mount_failure_raises_transient_error() -> None:
    with (
        closed_port_url() as url,
        pytest.raises(TransientError, match=r"cannot mount the config drive \S+: wrong fs type"),
    ):
        create_metadata_client("openstack", {ENDPOINT: url}, make_host_with_config_drive(None, mount_exit=32)).get(
            "uuid"
        )


def test_unknown_cloud_raises_spec_error_listing_supported_clouds() -> None:
    with pytest.raises(SpecError, match="supported clouds: aws, azure, digitalocean"):
        create_metadata_client("ibm", {})
