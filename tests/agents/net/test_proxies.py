"""Check that proxies are used and bypassed as in Go and curl, and never used for metadata services."""

from __future__ import annotations

import base64
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from agents.errors import TransientError
from agents.net.proxies import ProxySettings
from agents.stores.url import open_store
from tests.support.http import FakeResponse, Request, http_server

pytestmark = pytest.mark.extended

PROXY = "http://proxy:3128"


@pytest.mark.parametrize(
    ("url", "excepted", "is_direct"),
    [
        ("https://s3.example.com/a", "", False),
        ("https://s3.example.com/a", "*", True),
        ("https://s3.example.com/a", "example.com", True),
        ("https://s3.example.com/a", " Example.COM ,x", True),
        ("https://s3.example.com/a", ".example.com", True),
        ("https://s3.example.com/a", "*.example.com", True),
        ("https://example.com/a", ".example.com", False),
        ("https://notexample.com/a", "example.com", False),
        ("https://s3.example.com/a", "example.com:443", True),
        ("https://s3.example.com/a", "example.com:8443", False),
        ("https://10.1.2.3/a", "10.0.0.0/8", True),
        ("https://10.1.2.3/a", "10.2.0.0/16,10.1.0.0/16", True),
        ("https://11.1.2.3/a", "10.0.0.0/8", False),
        ("https://10.1.2.3/a", "10.1.2.3", True),
        ("https://[fd12::5]/a", "fd12::/16", True),
        ("https://[fd12::5]:8443/a", "[fd12::5]:8443", True),
        ("https://10.1.2.3/a", "not a network/8,,", False),
        ("http://169.254.169.254/latest", "", True),
        ("http://169.254.170.23/v1/credentials", "", True),
        ("http://[fd00:ec2::254]/latest", "", True),
        ("http://metadata.google.internal/", "", True),
        ("http://localhost:9000/a", "", True),
        ("http://127.0.0.1:9000/a", "", True),
        ("http://[::1]:9000/a", "", True),
    ],
)
def test_no_proxy_matching_follows_go_rules(url: str, excepted: str, is_direct: bool) -> None:
    proxies = ProxySettings.from_environment({"HTTP_PROXY": PROXY, "https_proxy": PROXY, "NO_PROXY": excepted})

    assert proxies.select_proxy(url) == ("" if is_direct else PROXY)


def test_proxy_is_selected_by_url_scheme_and_proxy_address_without_scheme_uses_http() -> None:
    proxies = ProxySettings.from_environment({"http_proxy": "one:80", "HTTPS_PROXY": "https://two"})

    assert (proxies.select_proxy("http://a"), proxies.select_proxy("https://a")) == ("http://one:80", "https://two")


@pytest.mark.parametrize("url", ["s3://bucket/a", "http://store.invalid:9000/a"])
def test_proxy_password_may_have_special_characters_and_is_not_leaked(url: str) -> None:
    password = "p#/?@[%25"
    escaped = "p%23%2F%3F%40%5B%25"
    environment = {
        "S3_ENDPOINT": "http://store.invalid:9000",
        "S3_ACCESS_KEY_ID": "key",
        "S3_SECRET_ACCESS_KEY": "secret",
    }
    with http_server(lambda _: FakeResponse(status=503)) as proxy:
        for typed in (password, escaped):
            address = proxy.url.replace("://", f"://user:{typed}@")
            with pytest.raises(TransientError) as raised:
                open_store(url, environment={**environment, "HTTP_PROXY": address}).read("b")
            assert "user" not in str(raised.value)
            assert (
                base64.b64decode(proxy.requests.pop().headers["proxy-authorization"].removeprefix("Basic "))
                == b"user:p#/?@[%"
            )
            proxy.requests.clear()


def test_concurrent_requests_bypass_proxy_without_modifying_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = set()

    def answer(_: Request) -> FakeResponse:
        seen.add(os.environ.get("no_proxy"))
        return FakeResponse(body=b"1")

    with http_server(lambda _: FakeResponse(status=403)) as proxy, http_server(answer) as server:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.delenv("no_proxy", raising=False)
        store = open_store(f"{server.url}/a", environment={"http_proxy": proxy.url})
        with ThreadPoolExecutor(16) as pool:
            assert set(pool.map(store.read, ["b"] * 200)) == {b"1"}

    assert seen == {None}
    assert not proxy.requests


@pytest.mark.parametrize("url", ["s3://bucket/a", "gs://bucket/a", "azureblob://account/bucket/a", "http"])
def test_store_uses_proxy_from_given_environment_not_from_process(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    service = "http://store.invalid:9000"
    environment = {
        "S3_ENDPOINT": service,
        "S3_ACCESS_KEY_ID": "key",
        "S3_SECRET_ACCESS_KEY": "secret",
        "STORAGE_EMULATOR_HOST": service,
        "AZURE_STORAGE_ENDPOINT": service,
        "AZURE_STORAGE_ACCOUNT_KEY": "a2V5",
    }
    headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT", "x-goog-generation": "1"}
    with (
        http_server(lambda _: FakeResponse(body=b"1", headers=headers)) as proxy,
        http_server(lambda _: FakeResponse(status=403)) as another,
    ):
        monkeypatch.setenv("http_proxy", another.url)
        store = open_store(
            f"{service}/a" if url == "http" else url, environment={**environment, "HTTP_PROXY": proxy.url}
        )

        assert store.read("b") == b"1"

        assert proxy.requests[0].path.startswith(service)
        assert not another.requests
