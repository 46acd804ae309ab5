"""Tests for the S3 store beyond the store contract: credentials, request format and error handling."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from agents.errors import AccessError, AgentError, ConflictError, NotFoundError, SpecError, TransientError
from agents.net.proxies import ProxySettings
from agents.stores.protocol import Store
from agents.stores.s3_settings import S3Settings, build_s3_endpoint, fetch_bucket_region
from agents.stores.url import open_store
from tests.agents.stores.s3_buckets import KEYS, enable_versioning, error_document, list_version_keys, open_s3_store
from tests.support.closed_port import closed_port_url
from tests.support.http import FakeResponse, HttpServer, Request, http_server
from tests.support.s3 import s3_server

pytestmark = pytest.mark.extended

OBJECT_RESPONSE = FakeResponse(body=b"1", headers={"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"})
ROOT = Path(__file__).resolve().parents[3]


def test_conditional_writes_send_if_none_match_and_if_match_headers() -> None:
    with http_server(lambda _: FakeResponse(headers={"ETag": '"2"'})) as server:
        created = open_s3_store(server).create("lock", b"1")
        replaced = open_s3_store(server).replace_if_unchanged("lock", b"2", '"1"')

    first, second = server.requests
    assert (first.method, first.path, first.headers["if-none-match"], first.body) == (
        "PUT",
        "/bucket/prefix/lock",
        "*",
        b"1",
    )
    assert (second.headers["if-match"], second.body) == ('"1"', b"2")
    assert (created, replaced) == ('"2"', '"2"')


def test_conditional_write_is_not_retried_after_internal_error() -> None:
    failure = FakeResponse(status=500, body=error_document("InternalError"))
    with http_server(lambda _: failure) as server, pytest.raises(TransientError, match="InternalError: said so"):
        open_s3_store(server).create("lock", b"1")

    assert len(server.requests) == 1


def test_read_is_retried_on_server_errors() -> None:
    answers = iter(
        [
            FakeResponse(status=503),
            FakeResponse(status=500),
            FakeResponse(body=b"1", headers={"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}),
        ]
    )
    with http_server(lambda _: next(answers)) as server:
        assert open_s3_store(server).read("a") == b"1"

    assert len(server.requests) == 3


@pytest.mark.parametrize(
    ("status", "code", "error", "says"),
    [
        (403, "AccessDenied", AccessError, "AccessDenied: said so"),
        (403, "InvalidAccessKeyId", AccessError, "InvalidAccessKeyId"),
        (400, "ExpiredToken", AccessError, "ExpiredToken"),
        (403, "RequestTimeTooSkewed", AccessError, "RequestTimeTooSkewed"),
        (404, "NoSuchKey", NotFoundError, "s3://bucket/prefix/a does not exist"),
        (404, "NoSuchBucket", SpecError, "the bucket does not exist"),
        (400, "InvalidRequest", SpecError, "InvalidRequest"),
        (301, "PermanentRedirect", SpecError, "the service returned a redirect"),
        (501, "NotImplemented", SpecError, "NotImplemented"),
    ],
)
def test_s3_error_code_maps_to_error_type(status: int, code: str, error: type[AgentError], says: str) -> None:
    with http_server(lambda _: FakeResponse(status=status, body=error_document(code))) as server:
        store = open_s3_store(server)
        for read in (store.read, store.stream):
            with pytest.raises(error, match=says):
                read("a")


@pytest.mark.parametrize(
    ("code", "hint"),
    [
        ("AccessDenied", "policy"),
        ("RequestTimeTooSkewed", "clock"),
        ("ExpiredToken", "expired"),
        ("SignatureDoesNotMatch", "quotes"),
        ("InvalidObjectState", "archive"),
    ],
)
def test_access_error_hint_depends_on_s3_error_code(code: str, hint: str) -> None:
    with (
        http_server(lambda _: FakeResponse(status=403, body=error_document(code))) as server,
        pytest.raises(AccessError) as refused,
    ):
        open_s3_store(server).read("a")

    assert hint in refused.value.hint


def test_error_hint_suggests_https_if_s3_endpoint_redirects() -> None:
    """A request that is redirected to another port loses its signature, which looks like wrong credentials."""
    targets: list[str] = []

    def redirect(request: Request) -> FakeResponse:
        return FakeResponse(status=301, headers={"Location": targets[0] + request.path})

    with (
        http_server(lambda _: FakeResponse(status=403, body=error_document("AccessDenied"))) as there,
        http_server(redirect) as server,
    ):
        targets.append(there.url)
        for call in (
            lambda: open_s3_store(server).read("a"),
            lambda: open_s3_store(server).write("a", b"1"),
            open_s3_store(server).list,
        ):
            with pytest.raises(AgentError) as refused:
                call()
            assert "check whether it needs https://" in refused.value.hint


@pytest.mark.parametrize("status", [400, 403, 503])
def test_repeated_failure_has_identical_message_for_log_deduplication(status: int) -> None:
    with http_server(lambda _: FakeResponse(status=status, body=b"<html>of a gateway</html>")) as server:
        messages = set()
        for _ in range(2):
            with pytest.raises(AgentError) as raised:
                open_s3_store(server).read("a")
            messages.add(str(raised.value))
    assert len(messages) == 1


def test_delete_uses_single_object_request_and_reports_access_denied() -> None:
    with (
        http_server(lambda _: FakeResponse(status=403, body=error_document("AccessDenied"))) as server,
        pytest.raises(AccessError, match="said so"),
    ):
        open_s3_store(server).delete("a")

    assert [(request.method, request.path) for request in server.requests] == [("DELETE", "/bucket/prefix/a")]


def test_missing_bucket_raises_spec_error_instead_of_not_found() -> None:
    with s3_server() as server:
        store = open_store("s3://no-such-bucket/prefix", environment=server.environment)
        for call in (
            lambda: store.exists("a"),
            lambda: store.read("a"),
            store.list,
            lambda: store.write("a", b""),
            lambda: store.create("a", b""),
        ):
            with pytest.raises(SpecError, match="the bucket does not exist"):
                call()


def test_checksum_setting_enables_writes_to_object_lock_bucket() -> None:
    message = (
        "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"
    )

    def answer(request: Request) -> FakeResponse:
        has_checksum = "x-amz-checksum-sha256" in request.headers
        return (
            FakeResponse(headers={"ETag": '"1"'})
            if has_checksum
            else FakeResponse(status=400, body=error_document("InvalidRequest", message))
        )

    with http_server(answer) as server:
        with pytest.raises(SpecError, match="Object Lock") as refused:
            open_s3_store(server).write("a", b"1")
        open_s3_store(server, NODE_AGENTS_S3_CHECKSUM="SHA256").write("a", b"1")
        open_s3_store(server, NODE_AGENTS_S3_CHECKSUM="SHA256").create("a", b"1")

    assert "NODE_AGENTS_S3_CHECKSUM=SHA256" in refused.value.hint
    assert S3Settings.from_environment("s3", "bucket", {}).checksums, "checksums are on by default for AWS"


def test_expiring_an_object_deletes_all_of_its_versions() -> None:
    with s3_server() as server:
        enable_versioning(server)
        store = open_store(f"{server.url}/a b", environment=server.environment)
        for content in (b"1", b"2"):
            store.write("2026-01-01T00:00:00Z-000001/x", content)
        store.write("2026-01-01T00:00:00Z-000001/x.y", b"another")
        store.write("kept", b"1")

        store.expire("2026-01-01T00:00:00Z-000001/x")
        store.delete("kept")

        assert list_version_keys(server) == ["a b/2026-01-01T00:00:00Z-000001/x.y", "a b/kept", "a b/kept"], (
            "the deleted key keeps its delete marker and its hidden version"
        )


def test_failure_to_delete_versions_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def answer(request: Request) -> FakeResponse:
        return (
            FakeResponse(status=403)
            if "versions" in request.path
            else FakeResponse(headers={"ETag": '"1"', "x-amz-version-id": "v1"})
        )

    with http_server(answer) as server:
        store = open_s3_store(server)
        store.write("a", b"1")
        store.expire("a")
        store.child("b").expire("a")

    assert caplog.text.count("keeps object versions that cannot be deleted") == 1
    assert sum("versions" in request.path for request in server.requests) == 2, (
        "each expire must try again, because only the first object may be locked"
    )


def test_netrc_credentials_are_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "netrc").write_text("default login somebody password secret\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    with http_server(lambda _: FakeResponse(body=b"<ListVersionsResult/>")) as server:
        open_s3_store(server).expire("a")

    assert {request.headers["authorization"].split()[0] for request in server.requests} == {"AWS4-HMAC-SHA256"}


def test_non_ascii_redirect_location_raises_agent_error() -> None:
    """Captive portals and proxies respond with their own pages."""
    lost = FakeResponse(status=302, headers={"Location": "/gesch\xfctzt"})
    with http_server(lambda _: lost) as server:
        with pytest.raises(TransientError):
            fetch_bucket_region("bucket", endpoint=server.url)
        with pytest.raises(AgentError):
            open_s3_store(server).expire("a")


def test_expiring_an_object_keeps_its_delete_marker_if_a_version_is_locked() -> None:
    deleted: list[str] = []
    entry = "<{0}><Key>prefix/a</Key><VersionId>{1}</VersionId><IsLatest>{2}</IsLatest></{0}>"
    entries = entry.format("DeleteMarker", "m", "true") + entry.format("Version", "v", "false")
    listing = f"<ListVersionsResult>{entries}</ListVersionsResult>"

    def answer(request: Request) -> FakeResponse:
        if "versionId" in request.path:
            deleted.append(request.path.partition("versionId=")[2])
            return FakeResponse(status=403)
        return FakeResponse(body=listing.encode())

    with http_server(answer) as server:
        open_s3_store(server).expire("a")

    assert deleted == ["v"]


@pytest.mark.parametrize("page", ["1000", "2"])
def test_list_skips_and_logs_objects_with_invalid_keys(
    page: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOTO_S3_DEFAULT_MAX_KEYS", page)
    # moto stores a key with a control character, but its XML library would refuse to list it.
    monkeypatch.setattr("xmltodict._validate_text", lambda value, _: value)
    with s3_server() as server:
        store = open_store(f"{server.url}/a b", environment=server.environment)
        for name in ("backups/1/x", "backups/2/ü+ %20", "lock"):
            store.write(name, b"12")
        for name in ("a%20b/backups//x", "a%20b/backups/%01", "a%20b/shown/", "a%20bc//d"):
            assert requests.put(f"{server.endpoint}/{server.bucket}/{name}", data=b"", timeout=10).ok

        assert [(entry.key, entry.size_bytes) for entry in store.list("backups")] == [
            ("backups/1/x", 2),
            ("backups/2/ü+ %20", 2),
        ]
        assert [entry.key for entry in (*store.list(), *store.child("backups").list("1"))] == [
            "backups/1/x",
            "backups/2/ü+ %20",
            "lock",
            "1/x",
        ]

    assert caplog.text.count("skipping object 'a b/backups//x'") == 1
    assert "bc//d" not in caplog.text
    assert "shown" not in caplog.text


def test_error_keywords_in_store_url_do_not_affect_error_type() -> None:
    exists = FakeResponse(status=412, body=error_document("PreconditionFailed"))
    with http_server(lambda _: exists) as server, pytest.raises(ConflictError):
        open_store("s3://immutable/NoSuchBucket", environment={"S3_ENDPOINT": server.url, **KEYS}).create("lock", b"1")


@pytest.mark.parametrize(
    ("status", "code", "expected"), [(404, "NoSuchKey", NotFoundError), (503, "SlowDown", TransientError)]
)
def test_bucket_named_immutable_is_not_mistaken_for_retention_policy(
    status: int, code: str, expected: type[Exception]
) -> None:
    body = f"<Error><Code>{code}</Code><Resource>/immutable-backups/objectlocked/lock</Resource></Error>".encode()
    with http_server(lambda _: FakeResponse(status=status, body=body)) as server, pytest.raises(expected):
        open_s3_store(server).read("lock")


def test_connection_refused_raises_transient_error() -> None:
    with http_server(lambda _: FakeResponse()) as server:
        pass
    with pytest.raises(TransientError):
        open_s3_store(server).create("a", b"")


def test_truncated_download_raises_transient_error() -> None:
    headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
    with http_server(lambda _: FakeResponse(body=b"half", claimed_bytes=8, headers=headers)) as server:
        store = open_s3_store(server)
        with pytest.raises(TransientError):
            store.read("a")
        with pytest.raises(TransientError):
            list(store.stream("a"))


def test_requests_are_signed_with_key_and_region_from_environment() -> None:
    with http_server(lambda _: FakeResponse(headers={"ETag": '"1"'})) as server:
        open_s3_store(server, S3_REGION="fr-par").write("a", b"1")

    assert "Credential=AKIDEXAMPLE/" in server.requests[0].headers["authorization"]
    assert "/fr-par/s3/aws4_request" in server.requests[0].headers["authorization"]


def test_encryption_header_is_sent_only_if_configured() -> None:
    with http_server(lambda _: FakeResponse(headers={"ETag": '"1"'})) as server:
        open_s3_store(server).write("a", b"1")
        open_s3_store(server, NODE_AGENTS_S3_SSE="AES256").write("a", b"1")

    plain, encrypted = server.requests
    assert "x-amz-server-side-encryption" not in plain.headers
    assert encrypted.headers["x-amz-server-side-encryption"] == "AES256"


@pytest.mark.parametrize(
    ("scheme", "environment", "says"),
    [
        ("do", {}, "requires the environment variables S3_ENDPOINT"),
        ("scw", KEYS, "requires the environment variables S3_ENDPOINT"),
        ("s3", {"S3_ENDPOINT": "https://x"}, "S3_ACCESS_KEY_ID"),
        ("s3", {"S3_ENDPOINT": "https://x", "S3_ACCESS_KEY_ID": "a"}, "S3_SECRET_ACCESS_KEY"),
        ("s3", {"S3_ENDPOINT": "ftp://x", **KEYS}, "S3_ENDPOINT is 'ftp://x'"),
    ],
)
def test_open_store_rejects_incomplete_or_invalid_s3_environment(
    scheme: str, environment: Mapping[str, str], says: str
) -> None:
    with pytest.raises(SpecError, match=says):
        open_store(f"{scheme}://bucket/a", environment=environment)


def test_endpoint_without_scheme_defaults_to_https() -> None:
    assert (
        S3Settings.from_environment("do", "b", {"S3_ENDPOINT": "fra1.example.com", **KEYS}).endpoint
        == "https://fra1.example.com"
    )


def test_aws_profile_is_used_only_if_named_or_no_other_credentials_exist(tmp_path: Path) -> None:
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws" / "credentials").write_text("[default]\n")
    home = {"HOME": str(tmp_path)}

    def profile(environment: Mapping[str, str]) -> str | None:
        return S3Settings.from_environment("s3", "b", environment).profile

    assert profile({}) is None
    assert profile(home) == "default"
    assert profile({"AWS_PROFILE": "prod"}) == "prod"
    assert profile({**home, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}) is None
    assert profile({**home, "AWS_WEB_IDENTITY_TOKEN_FILE": "/token"}) is None


def test_settings_repr_hides_secret_key() -> None:
    assert "secret" not in repr(S3Settings.from_environment("s3", "b", {"S3_ENDPOINT": "https://x", **KEYS})).replace(
        "secret_access_key", ""
    )


def test_bucket_region_is_read_from_header_of_403_response() -> None:
    def answer(request: Request) -> FakeResponse:
        return FakeResponse(status=403, headers={"x-amz-bucket-region": "eu-west-3"})

    with http_server(answer) as server:
        assert fetch_bucket_region("bucket.example.com", endpoint=server.url) == "eu-west-3"
    assert (server.requests[0].method, server.requests[0].path) == ("HEAD", "/bucket.example.com")
    with pytest.raises(TransientError, match="cannot look up the region of bucket bucket") as failed:
        fetch_bucket_region("bucket", endpoint=server.url)
    assert "S3_REGION" in failed.value.hint


def test_bucket_region_lookup_uses_proxy() -> None:
    with http_server(lambda _: FakeResponse(status=301, headers={"x-amz-bucket-region": "eu-west-3"})) as proxy:
        proxies = ProxySettings.from_environment({"http_proxy": proxy.url})
        assert fetch_bucket_region("bucket", endpoint="http://s3.invalid", proxies=proxies) == "eu-west-3"


@pytest.mark.parametrize(
    ("region", "service"),
    [
        ("eu-west-3", "https://s3.dualstack.eu-west-3.amazonaws.com"),
        ("us-gov-west-1", "https://s3.dualstack.us-gov-west-1.amazonaws.com"),
        ("cn-north-1", "https://s3.dualstack.cn-north-1.amazonaws.com.cn"),
        ("eusc-de-east-1", "https://s3.dualstack.eusc-de-east-1.amazonaws.eu"),
    ],
)
def test_s3_endpoint_domain_depends_on_aws_partition(region: str, service: str) -> None:
    assert build_s3_endpoint(region) == service


@pytest.mark.parametrize(
    ("environment", "bucket", "node"),
    [
        ({}, None, "us-east-1"),
        ({"AWS_REGION": "cn-north-1"}, None, "cn-north-1"),
        ({"AWS_REGION": "eu-west-1", "S3_REGION": "eu-west-3"}, "eu-west-3", "eu-west-1"),
    ],
)
def test_node_region_comes_from_aws_region_variable_and_bucket_region_from_s3_region_variable(
    environment: Mapping[str, str], bucket: str | None, node: str
) -> None:
    settings = S3Settings.from_environment("s3", "bucket", environment)

    assert (settings.region, settings.node_region) == (bucket, node)


@contextmanager
def serve_s3_and_metadata(
    roles: list[str], objects: Callable[[Request], FakeResponse]
) -> Iterator[tuple[HttpServer, Store]]:
    """Serve S3 and instance metadata. The instance's access key is the last item of `roles`, if there is one."""

    def answer(request: Request) -> FakeResponse:
        if request.method == "PUT" and request.path == "/latest/api/token":
            return FakeResponse(body=b"token")
        if "security-credentials/node" in request.path:
            role = {
                "AccessKeyId": roles[-1],
                "SecretAccessKey": "k",
                "Token": "t",
                "Expiration": "2099-01-01T00:00:00Z",
                "Code": "Success",
            }
            return FakeResponse(body=json.dumps(role).encode())
        if "security-credentials" in request.path:
            return FakeResponse(body=b"node") if roles else FakeResponse(status=404)
        return objects(request)

    with http_server(answer) as server:
        environment = {"AWS_ENDPOINT_URL": server.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": server.url}
        yield server, open_store("s3://bucket/prefix", environment=environment)


def test_read_succeeds_once_instance_role_becomes_available() -> None:
    roles: list[str] = []
    with serve_s3_and_metadata(roles, lambda _: OBJECT_RESPONSE) as (server, store):
        with pytest.raises(TransientError, match="no cloud identity yet"):
            store.read("a")
        roles.append("AKIDLATE")

        assert store.read("a") == b"1"

    assert "Credential=AKIDLATE/" in server.requests[-1].headers["authorization"]


@pytest.mark.parametrize(
    "said",
    [
        FakeResponse(status=403),
        FakeResponse(status=405),
        FakeResponse(body=b'{"Code": "AssumeRoleUnauthorizedAccess", "Message": "cannot assume"}'),
    ],
)
def test_missing_instance_credentials_hint_points_to_instance_profile(said: FakeResponse) -> None:
    """The metadata service is disabled, belongs to another program, or cannot assume the instance's role."""

    def answer(request: Request) -> FakeResponse:
        return said if said.status != 200 or "credentials/node" in request.path else FakeResponse(body=b"node")

    with http_server(answer) as server:
        environment = {"AWS_ENDPOINT_URL": server.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": server.url}
        with pytest.raises(TransientError, match="no cloud identity") as refused:
            open_store("s3://bucket/prefix", environment=environment).read("a")

    assert "instance profile" in refused.value.hint


def test_hint_suggests_access_key_variables_if_metadata_service_is_unreachable() -> None:
    with closed_port_url() as url:
        store = open_store(
            "s3://bucket/prefix", environment={"AWS_ENDPOINT_URL": url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": url}
        )
        with pytest.raises(TransientError) as refused:
            store.read("a")

    assert "AWS_ACCESS_KEY_ID" in refused.value.hint


@pytest.mark.parametrize(
    "refusal",
    [
        FakeResponse(status=403, body=error_document("AccessDenied")),
        FakeResponse(status=400, body=error_document("ExpiredToken")),
    ],
)
def test_rejected_credentials_are_refreshed_for_next_request(refusal: FakeResponse) -> None:
    """The old credentials may not expire for hours, so expiry alone would not refresh them."""
    roles = ["AKIDWRONG"]
    with serve_s3_and_metadata(
        roles, lambda request: refusal if "AKIDWRONG" in request.headers["authorization"] else OBJECT_RESPONSE
    ) as (
        _,
        store,
    ):
        with pytest.raises(AccessError):
            store.read("a")
        roles.append("AKIDRIGHT")

        assert store.read("a") == b"1"


@pytest.mark.parametrize("status", [302, 429, 503])
def test_region_lookup_without_region_header_raises_transient_error(status: int) -> None:
    """Falling back to a default would send requests to the wrong region until the process exits."""
    with http_server(lambda _: FakeResponse(status=status)) as server, pytest.raises(TransientError, match=str(status)):
        fetch_bucket_region("bucket", endpoint=server.url)


def test_region_is_looked_up_again_after_bucket_is_recreated_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    regions = ["eu-west-1"]

    def s3(request: Request) -> FakeResponse:
        region, _, key = request.path.removeprefix("/").partition("/bucket")
        if not key:
            return FakeResponse(status=403, headers={"x-amz-bucket-region": regions[-1]})
        if region != regions[-1]:
            return FakeResponse(
                status=301, body=b"<Error><Code>PermanentRedirect</Code><Message>elsewhere</Message></Error>"
            )
        return FakeResponse(body=b"1", headers={"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"})

    with http_server(s3) as server:
        monkeypatch.setattr("agents.stores.s3.build_s3_endpoint", lambda region: f"{server.url}/{region}")
        store = open_store("s3://bucket", environment={"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"})
        assert store.read("a") == b"1"

        regions.append("eu-west-2")
        with pytest.raises(SpecError, match="returned a redirect"):
            store.read("a")

        assert store.read("a") == b"1"


def test_list_fails_if_service_repeats_same_page() -> None:
    """Some services return the same continuation token forever, which would exhaust the leader's memory."""
    one = "<Contents><Key>{}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
    objects = "".join(one.format(f"prefix/{number}") for number in range(1000))
    page = (
        "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>"
        f"{objects}</ListBucketResult>"
    )
    with (
        http_server(lambda _: FakeResponse(body=page.encode())) as server,
        pytest.raises(TransientError, match="same 1000 objects"),
    ):
        open_s3_store(server).list()


def test_bucket_region_is_requested_once_per_bucket_across_stores(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def s3(request: Request) -> FakeResponse:
        return (
            FakeResponse(status=403, headers={"x-amz-bucket-region": "eu-west-1"})
            if request.method == "HEAD"
            else OBJECT_RESPONSE
        )

    def read(url: str) -> bytes:
        return open_store(url, environment={"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}).read("a")

    with http_server(s3) as server, ThreadPoolExecutor(max_workers=8) as pool:
        monkeypatch.setattr("agents.stores.s3.build_s3_endpoint", lambda _region: server.url)
        assert set(
            pool.map(read, [f"s3://{bucket}/{number}" for bucket in ("state", "backups") for number in range(10)])
        ) == {b"1"}

    assert sorted(request.path for request in server.requests if request.method == "HEAD") == ["/backups", "/state"]
