"""Tests for the renewal of credentials, and for logins with gcloud and az."""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.clouds.login import RenewedCredential
from agents.errors import AccessError, SpecError
from agents.stores.url import open_store
from tests.fakes.aws_login import create_tls_context, redirecting_proxy
from tests.support.http import FakeResponse, http_server

OBJECT = FakeResponse(body=b"a", headers={"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"})


def install_program(directory: Path, monkeypatch: pytest.MonkeyPatch, name: str, script: str) -> None:
    (directory / name).write_text(f"#!/bin/sh\n{script}\n")
    (directory / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}{os.pathsep}{os.environ['PATH']}")


def test_credential_is_used_until_it_expires_if_renewal_fails_and_recovers_after_a_login() -> None:
    now = start = datetime(2026, 1, 1, tzinfo=UTC)
    results = ["first", "", "", "second"]

    def fetch() -> tuple[str, datetime]:
        if not (value := results.pop(0)):
            raise AccessError("log in")
        return value, now + timedelta(hours=1)

    credential = RenewedCredential(fetch, now=lambda: now)
    for minutes in (0, 54, 56, 57):
        now = start + timedelta(minutes=minutes)
        assert credential.get() == "first"
    now = start + timedelta(minutes=60)
    for _ in range(2):
        with pytest.raises(AccessError):
            credential.get()
    now += timedelta(minutes=1)
    assert credential.get() == "second"


def open_azure_with_az(home: Path, endpoint: str) -> bytes:
    (home / ".azure").mkdir()
    (home / ".azure/azureProfile.json").write_text("{}")
    # The last variable makes the test independent of whether it runs on an Azure VM.
    environment = {"HOME": str(home), "AZURE_STORAGE_ENDPOINT": endpoint, "AZURE_TOKEN_CREDENTIALS": "dev"}
    return open_store("azureblob://account/container", environment=environment).read("a")


def test_azure_certificate_is_refused_instead_of_using_the_login_of_az(tmp_path: Path) -> None:
    (tmp_path / "azureProfile.json").write_text("{}")
    environment = {"AZURE_CONFIG_DIR": str(tmp_path), "AZURE_CLIENT_CERTIFICATE_PATH": "/client.pem"}

    with pytest.raises(SpecError, match="AZURE_CLIENT_CERTIFICATE_PATH"):
        open_store("azureblob://account/container", environment=environment)


def test_azure_store_uses_the_login_of_az(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_program(tmp_path, monkeypatch, "az", """echo '{"accessToken": "FROMAZ", "expires_on": 4102444800}'""")

    with http_server(lambda _: OBJECT) as server:
        open_azure_with_az(tmp_path, server.url)

    assert server.requests[0].headers["authorization"] == "Bearer FROMAZ"


def test_expired_az_login_gives_one_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_program(tmp_path, monkeypatch, "az", "printf 'ERROR: expired\\nTrace ID: 1' >&2; exit 1")

    with http_server(lambda _: OBJECT) as server, pytest.raises(AccessError, match=r"expired\); run: az login$"):
        open_azure_with_az(tmp_path, server.url)


@pytest.mark.parametrize("kind", ["impersonated_service_account", "external_account"])
def test_google_credentials_that_obstore_lacks_are_passed_to_gcloud(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    path = tmp_path / ".config/gcloud/application_default_credentials.json"
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps({"type": kind}))
    monkeypatch.setenv("HOME", str(tmp_path))
    install_program(tmp_path, monkeypatch, "gcloud", 'test -f "$GOOGLE_APPLICATION_CREDENTIALS" && echo token')

    with http_server(lambda _: OBJECT, tls=create_tls_context(tmp_path)) as server:
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        monkeypatch.setenv("GOOGLE_BASE_URL", server.url)  # obstore's own variable, which keeps the credentials
        monkeypatch.setenv("HTTPS_PROXY", server.url)  # No request may reach Google.
        open_store("gs://state", environment=os.environ).read("a")

    assert server.requests[0].headers["authorization"] == "Bearer token"


def test_expired_google_login_names_the_gcloud_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / ".config/gcloud/application_default_credentials.json"
    path.parent.mkdir(parents=True)
    path.write_text('{"type": "authorized_user", "client_id": "i", "client_secret": "s", "refresh_token": "r"}')
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    body = b'{"error": "invalid_grant", "error_description": "reauth related error (invalid_rapt)"}'
    tls = create_tls_context(tmp_path, "accounts.google.com")

    with (
        http_server(lambda _: FakeResponse(status=400, body=body), tls=tls) as server,
        redirecting_proxy(server.url) as proxy,
        pytest.raises(AccessError, match=r"^the Google Cloud login has expired; run: gcloud auth application-default"),
    ):
        open_store("gs://state", environment={"HOME": str(tmp_path), "HTTPS_PROXY": proxy}).read("a")

    assert len(server.requests) == 1
