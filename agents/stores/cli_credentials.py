"""Credential providers for obstore that take a user's access token from gcloud or az."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache, partial

from agents.clouds.login import RenewedCredential, make_login_error, run_credential_program
from agents.codec.documents import parse_json

TokenProvider = Callable[[], dict[str, object]]
_Token = tuple[str, datetime]

_GCLOUD = "gcloud auth application-default print-access-token"
#: gcloud prints a new token without its expiry. Tokens normally last an hour.
_GCLOUD_TOKEN_LIFETIME = timedelta(minutes=15)
_AZ = "az account get-access-token"


def create_gcloud_provider(credentials_file: str) -> TokenProvider:
    """Return a provider for a file of application default credentials. Raise AccessError if gcloud cannot use it."""
    return _start_provider(_fetch_gcloud_token, "GOOGLE_APPLICATION_CREDENTIALS", credentials_file)


def create_az_provider(config_directory: str) -> TokenProvider:
    """Return a provider for the account from `az login`. Raise AccessError if that login has expired."""
    return _start_provider(_fetch_az_token, "AZURE_CONFIG_DIR", config_directory)


def reuse_briefly[Value](fetch: Callable[[], Value]) -> Callable[[], Value]:
    """Return a function that calls `fetch` at most once a minute, for a token whose expiry is unknown."""
    lock = threading.Lock()
    fetch_in_minute = lru_cache(maxsize=1)(lambda _minute: fetch())

    def get() -> Value:
        with lock:
            return fetch_in_minute(time.monotonic() // 60)

    return get


@cache  # Both programs take about a second, so all clients share one token.
def _start_provider(fetch: Callable[[Mapping[str, str]], _Token], variable: str, value: str) -> TokenProvider:
    credential = RenewedCredential(partial(_fetch_for_obstore, fetch, {**os.environ, variable: value}))
    credential.get()
    return credential.get


def _fetch_for_obstore(
    fetch: Callable[[Mapping[str, str]], _Token], environment: Mapping[str, str]
) -> tuple[dict[str, object], datetime]:
    token, expires = fetch(environment)
    return {"token": token, "expires_at": expires}, expires


def _fetch_gcloud_token(environment: Mapping[str, str]) -> _Token:
    fix = "these credentials need gcloud and a current login: gcloud auth application-default login"
    token = run_credential_program(_GCLOUD.split(), environment, name=_GCLOUD, fix=fix).strip()
    if not token.isascii() or len(token.split()) != 1:
        raise make_login_error(f"{_GCLOUD} printed no token", fix)
    return token, datetime.now(UTC) + _GCLOUD_TOKEN_LIFETIME


def _fetch_az_token(environment: Mapping[str, str]) -> _Token:
    command = [*_AZ.split(), "--output=json", "--resource=https://storage.azure.com"]
    output = run_credential_program(command, environment, name=_AZ, fix="run: az login")
    try:
        document = parse_json(output)
        # Older versions of az print only expiresOn, in local time.
        seconds = document.get("expires_on") or datetime.fromisoformat(document["expiresOn"]).timestamp()
        return document["accessToken"], datetime.fromtimestamp(int(seconds), UTC)
    except ValueError, KeyError, TypeError, AttributeError:
        raise make_login_error(f"{_AZ} printed no token", "run: az login") from None
