from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from datetime import timedelta
from functools import partial
from unittest.mock import patch

import pytest

from agents.errors import AccessError, ConflictError, SpecError, TransientError
from agents.stores.protocol import REQUEST_TIMEOUT, Store
from agents.stores.swift import MARKER_PREFIX, compute_marker_ttl_seconds, compute_settle_delay
from agents.stores.swift_session import SwiftSettings, find_object_store_url
from agents.stores.url import open_store
from etcdmanager.daemon.election.lock_record import LOCK_REQUEST_TIMEOUT
from tests.machines.harness.shell import eventually
from tests.support.http import FakeResponse, Request, http_server
from tests.support.swift import SwiftServer, swift_server

pytestmark = pytest.mark.extended

PASSWORD = {"OS_AUTH_URL": "https://k:5000", "OS_USERNAME": "u", "OS_PASSWORD": "hunter2", "OS_PROJECT_NAME": "p"}


@pytest.fixture
def server() -> Iterator[SwiftServer]:
    with swift_server() as found:
        yield found


def test_keystone_and_swift_requests_use_proxy() -> None:
    catalog = [{"type": "object-store", "endpoints": [{"interface": "public", "url": "http://swift.invalid/v1/a"}]}]
    token = FakeResponse(
        status=201, body=json.dumps({"token": {"catalog": catalog}}).encode(), headers={"X-Subject-Token": "t"}
    )
    with http_server(lambda request: token if request.method == "POST" else FakeResponse(body=b"1")) as proxy:
        environment = {**PASSWORD, "OS_AUTH_URL": "http://keystone.invalid", "http_proxy": proxy.url}
        assert open_store("swift://state", environment=environment).read("a") == b"1"

    assert [request.path for request in proxy.requests] == [
        "http://keystone.invalid/v3/auth/tokens",
        "http://swift.invalid/v1/a/state/a",
    ]


@pytest.mark.parametrize("status", [301, 302, 307, 308])
def test_redirected_write_fails_and_redirected_read_succeeds(server: SwiftServer, status: int) -> None:
    """This happens if a load balancer redirects http:// to https:// and the service catalog lists http://."""
    real = server.environment["OS_AUTH_URL"].removesuffix("/v3")

    def answer(request: Request) -> FakeResponse:
        if request.method != "POST":
            return FakeResponse(status=status, headers={"Location": f"{real}{request.path}"})
        server.tokens.add("t")
        catalog = [
            {
                "type": "object-store",
                "endpoints": [{"interface": "public", "region": "one", "url": f"{front.url}/v1/AUTH_p"}],
            }
        ]
        return FakeResponse(
            status=201, headers={"X-Subject-Token": "t"}, body=json.dumps({"token": {"catalog": catalog}}).encode()
        )

    open_store(server.url, environment=server.environment).write("a", b"kept")
    with http_server(answer) as front:
        store = open_store(server.url, environment={**server.environment, "OS_AUTH_URL": front.url})
        for change in (
            partial(store.write, "a", b"new"),
            partial(store.write, "a", iter([b"new"])),
            partial(store.delete, "a"),
        ):
            with pytest.raises(SpecError, match=f"redirected the request to {real}"):
                change()

        assert store.read("a") == b"kept"


@pytest.mark.parametrize(
    "former",
    [None, FakeResponse(status=503), FakeResponse(status=301, headers={"Location": "/x"})],
    ids=["gone", "closed", "sent-on"],
)
def test_service_catalog_is_refreshed_after_swift_endpoint_moves(
    server: SwiftServer, former: FakeResponse | None
) -> None:
    """Managers run for years, and a dead endpoint never rejects the token, so expiry cannot trigger a refresh."""
    endpoints: list[str] = []

    def keystone(_: Request) -> FakeResponse:
        server.tokens.add("t")
        catalog = [
            {
                "type": "object-store",
                "endpoints": [{"interface": "public", "region": "one", "url": f"{endpoints[-1]}/v1/AUTH_p"}],
            }
        ]
        return FakeResponse(
            status=201, headers={"X-Subject-Token": "t"}, body=json.dumps({"token": {"catalog": catalog}}).encode()
        )

    with http_server(keystone) as front, ExitStack() as old:
        endpoints.append(old.enter_context(http_server(lambda _: former or FakeResponse())).url)
        if former is None:
            old.close()
        store = open_store(server.url, environment={**server.environment, "OS_AUTH_URL": front.url})
        with pytest.raises((SpecError, TransientError)):
            store.write("a", b"1")

        endpoints.append(server.environment["OS_AUTH_URL"].removesuffix("/v3"))
        store.write("a", b"1")

        assert store.read("a") == b"1"


def test_keystone_redirect_raises_spec_error_not_access_error(server: SwiftServer) -> None:
    def answer(request: Request) -> FakeResponse:
        return (
            FakeResponse(status=301, headers={"Location": "/elsewhere"})
            if request.method == "POST"
            else FakeResponse(status=401)
        )

    with http_server(answer) as front, pytest.raises(SpecError, match="redirected the request"):
        open_store(server.url, environment={**server.environment, "OS_AUTH_URL": front.url}).read("a")


def test_expired_token_is_refreshed_transparently(server: SwiftServer) -> None:
    store = open_store(server.url, environment=server.environment)
    store.write("a", b"1")
    server.tokens.clear()

    assert store.read("a") == b"1"

    server.tokens.clear()
    store.write("b", iter([b"1", b"2"]))
    assert store.read("b") == b"12"


def test_list_skips_and_logs_objects_with_invalid_keys(server: SwiftServer, caplog: pytest.LogCaptureFixture) -> None:
    store = open_store(server.url, environment=server.environment)
    store.write("a/b", b"1")
    written = server.bucket.objects["a/b"]
    server.bucket.objects |= {"a//b": written, "a/": replace(written, content=b"")}

    assert [[entry.key for entry in one.list()] for one in (store, store.child("a"), store)] == [
        ["a/b"],
        ["b"],
        ["a/b"],
    ]
    assert caplog.text.count("skipping object") == caplog.text.count("'a//b'") == 1


def test_list_fails_if_pagination_does_not_advance(server: SwiftServer) -> None:
    """This happens behind a cache that ignores query parameters."""
    entry = {"name": "a", "bytes": 1, "last_modified": "2026-01-01T00:00:00"}

    def answer(request: Request) -> FakeResponse:
        if request.method != "POST":
            return FakeResponse(body=json.dumps([entry]).encode())
        catalog = [
            {
                "type": "object-store",
                "endpoints": [{"interface": "public", "region": "one", "url": f"{front.url}/v1/AUTH_p"}],
            }
        ]
        return FakeResponse(
            status=201, headers={"X-Subject-Token": "t"}, body=json.dumps({"token": {"catalog": catalog}}).encode()
        )

    with http_server(answer) as front, pytest.raises(TransientError, match="keeps returning the same page"):
        open_store(server.url, environment={**server.environment, "OS_AUTH_URL": front.url}).list()


def test_wrong_credentials_raise_access_error(server: SwiftServer) -> None:
    with pytest.raises(AccessError, match="Keystone rejected the credentials"):
        open_store(server.url, environment={**server.environment, "OS_PASSWORD": "wrong"}).read("a")


def test_missing_container_raises_spec_error(server: SwiftServer) -> None:
    store = open_store("swift://typo/a", environment=server.environment)

    for operation in (store.read, store.exists, store.stream, store.list, store.delete):
        with pytest.raises(SpecError, match="container does not exist"):
            operation("b")


def test_conditional_replace_conflicts_while_another_writer_holds_lock_object(server: SwiftServer) -> None:
    store = open_store(server.url, environment=server.environment)
    version = store.create("a", b"1")
    put = server.bucket.put
    store.replace_if_unchanged("a", b"2", version)
    marker = next(
        request.path
        for request in server.requests
        if f"{MARKER_PREFIX}/" in request.path and "_probe-" not in request.path
    ).partition("state/")[2]
    put("a", b"1")
    put(marker, b"")

    with pytest.raises(ConflictError, match="being replaced by another writer"):
        store.replace_if_unchanged("a", b"3", version)

    assert store.read("a") == b"1"


def test_create_conflicts_if_slower_concurrent_create_overwrites_it(server: SwiftServer) -> None:
    server.slow_content = b"slow"
    stores = [open_store(server.url, environment=server.environment) for _ in range(2)]
    for store in stores:
        store.exists("a")

    def create(store: Store, content: bytes) -> bool:
        try:
            store.create("lock", content)
        except ConflictError:
            return False
        return True

    with ThreadPoolExecutor(2) as pool:
        slow = pool.submit(create, stores[0], b"slow")
        eventually(lambda: server.creations.is_waiting("lock"), within=60, what="the slow create to start", every=0.001)
        fast = pool.submit(create, stores[1], b"fast")

    assert (slow.result(), fast.result()) == (True, False)
    assert stores[0].read("lock") == b"slow"


def test_delay_before_verifying_a_write_grows_with_latency_up_to_a_limit() -> None:
    durations = [compute_settle_delay(timedelta(milliseconds=took)) for took in (0, 10, 500, 60_000)]

    assert durations == [timedelta(milliseconds=expected) for expected in (300, 300, 1500, 3000)]


def test_lock_object_ttl_is_derived_from_request_timeout() -> None:
    assert compute_marker_ttl_seconds(LOCK_REQUEST_TIMEOUT) == 13
    assert compute_marker_ttl_seconds(REQUEST_TIMEOUT) == 120


def test_reads_ask_swift_for_the_newest_replica(server: SwiftServer) -> None:
    store = open_store(server.url, environment=server.environment)
    store.write("a", b"1")
    store.read("a")
    list(store.stream("a"))
    store.exists("a")

    reads = [request for request in server.requests if request.method in {"GET", "HEAD"}]
    assert [request.headers.get("x-newest") for request in reads] == ["true"] * 3


def test_marker_of_a_dead_writer_blocks_replacements_until_it_expires(server: SwiftServer) -> None:
    store = open_store(server.url, environment=server.environment, patience=LOCK_REQUEST_TIMEOUT)
    version = store.create("a", b"1")
    server.clock = lambda: 0
    with patch.object(store, "_confirm_creation", side_effect=SystemExit), pytest.raises(SystemExit):
        store.replace_if_unchanged("a", b"dead", version)

    server.clock = lambda: 12
    with pytest.raises(ConflictError, match="being replaced by another writer"):
        store.replace_if_unchanged("a", b"early", version)
    server.clock = lambda: 13
    store.replace_if_unchanged("a", b"2", version)

    assert store.read("a") == b"2"


def test_lock_objects_expire_automatically_and_are_not_listed(server: SwiftServer) -> None:
    store = open_store(server.url, environment=server.environment)
    store.replace_if_unchanged("a", b"2", store.create("a", b"1"))

    markers = [
        request for request in server.requests if f"{MARKER_PREFIX}/" in request.path and "_probe-" not in request.path
    ]
    assert [request.method for request in markers] == ["PUT", "HEAD", "DELETE"]
    assert markers[0].headers["x-delete-after"] == "120"
    assert [entry.key for entry in store.list()] == ["a"]


@pytest.mark.parametrize(
    ("environment", "complaint"),
    [
        ({}, "requires OS_AUTH_URL"),
        ({"OS_AUTH_URL": "https://k"}, "credentials are missing"),
        ({"OS_AUTH_URL": "https://k", "OS_USERNAME": "u", "OS_PASSWORD": "p"}, "OS_PROJECT_ID"),
    ],
)
def test_settings_error_mentions_the_missing_environment_variable(environment: dict[str, str], complaint: str) -> None:
    with pytest.raises(SpecError, match=complaint):
        SwiftSettings.from_environment(environment)


@pytest.mark.parametrize(
    "url", ["https://k:5000", "https://k:5000/", "https://k:5000/v3", "https://k:5000/v3/", "https://k:5000/v2.0"]
)
def test_auth_url_is_normalized_to_keystone_v3(url: str) -> None:
    assert SwiftSettings.from_environment({**PASSWORD, "OS_AUTH_URL": url}).auth_url == "https://k:5000/v3"


def test_password_auth_is_project_scoped_and_hidden_from_repr() -> None:
    settings = SwiftSettings.from_environment({**PASSWORD, "OS_USER_DOMAIN_NAME": "D", "OS_PROJECT_DOMAIN_ID": "pd"})

    assert json.loads(settings.identity.reveal()) == {
        "auth": {
            "identity": {
                "methods": ["password"],
                "password": {"user": {"name": "u", "password": "hunter2", "domain": {"name": "D"}}},
            },
            "scope": {"project": {"name": "p", "domain": {"id": "pd"}}},
        }
    }
    assert "hunter2" not in repr(settings)


def test_password_auth_accepts_user_id() -> None:
    environment = {"OS_AUTH_URL": "https://k", "OS_USER_ID": "u", "OS_PASSWORD": "p", "OS_PROJECT_ID": "q"}

    assert json.loads(SwiftSettings.from_environment(environment).identity.reveal()) == {
        "auth": {
            "identity": {"methods": ["password"], "password": {"user": {"id": "u", "password": "p"}}},
            "scope": {"project": {"id": "q"}},
        }
    }


def test_application_credential_auth_has_no_scope() -> None:
    environment = {
        "OS_AUTH_URL": "https://k",
        "OS_APPLICATION_CREDENTIAL_ID": "i",
        "OS_APPLICATION_CREDENTIAL_SECRET": "s",
    }

    assert json.loads(SwiftSettings.from_environment(environment).identity.reveal()) == {
        "auth": {
            "identity": {"methods": ["application_credential"], "application_credential": {"id": "i", "secret": "s"}}
        }
    }


def test_error_mentions_the_region_that_has_no_object_store() -> None:
    with pytest.raises(SpecError, match="no public object store in region three"):
        find_object_store_url({"token": {"catalog": []}}, "three")
