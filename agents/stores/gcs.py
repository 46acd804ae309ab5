"""Open stores in Google Cloud Storage. The store operations are implemented in `agents.stores.objects`.

Google's application default credentials are used: the file named by GOOGLE_APPLICATION_CREDENTIALS, the file from
`gcloud auth application-default login`, or the instance's metadata server. As in Google's libraries,
STORAGE_EMULATOR_HOST overrides the endpoint, which is then accessed without credentials.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from agents.codec.documents import parse_json
from agents.host.user_files import read_user_file
from agents.net.proxies import ProxySettings
from agents.stores.buckets import BucketClients
from agents.stores.client_options import build_retry_options, build_service_options
from agents.stores.objects import ObjectStore, VersionTokenKind
from agents.stores.protocol import REQUEST_TIMEOUT
from agents.stores.settings import make_setting_error, read_endpoint_setting

if TYPE_CHECKING:
    from obstore.store import ObjectStore as ObjectClient

    from agents.stores.history import StoreHistory
    from agents.stores.protocol import StoreEntry


_SERVICE = "https://storage.googleapis.com"
#: Relative to the home directory.
_GCLOUD_CREDENTIALS = ".config/gcloud/application_default_credentials.json"
#: The types of credentials that kops supports and obstore does not.
_GCLOUD_ONLY_TYPES = ("impersonated_service_account", "external_account", "external_account_authorized_user")


@dataclass(frozen=True, slots=True, kw_only=True)
class _GcsSettings:
    bucket: str
    #: Path of a credentials file, or "" to use the metadata server.
    credentials: str
    #: The custom endpoint, or "" for Google's service.
    endpoint: str
    proxies: ProxySettings


def open_gcs(
    bucket: str, environment: Mapping[str, str], *, prefix: str = "", patience: timedelta = REQUEST_TIMEOUT
) -> ObjectStore:
    """Open the store at a key prefix in a bucket. Conditional writes use `x-goog-if-generation-match`."""
    settings = _GcsSettings(
        bucket=bucket,
        credentials=_find_credentials_file(environment),
        endpoint=read_endpoint_setting(environment, "STORAGE_EMULATOR_HOST", default_scheme="http"),
        proxies=ProxySettings.from_environment(environment),
    )
    # Listing without obstore (the fallback for invalid object names) works only with the instance's identity, not with
    # a credentials file.
    list_all = (
        None if settings.credentials and not settings.endpoint else partial(_list_all, settings, environment, patience)
    )
    clients = BucketClients(
        make=partial(_make_client, settings),
        list_all=list_all,
        open_history=partial(_open_history, settings, environment, patience),
        patience=patience,
    )
    return ObjectStore(f"gs://{bucket}", clients, prefix=prefix, token=VersionTokenKind.GENERATION)


def _find_credentials_file(environment: Mapping[str, str]) -> str:
    if named := environment.get("GOOGLE_APPLICATION_CREDENTIALS", "").strip():
        return os.path.expanduser(named)  # noqa: PTH111 - obstore requires a str
    path = f"{environment.get('HOME')}/{_GCLOUD_CREDENTIALS}"
    return path if environment.get("HOME") and os.access(path, os.R_OK) else ""


def _needs_gcloud(credentials_file: str) -> bool:
    try:
        return parse_json(read_user_file(Path(credentials_file)))["type"] in _GCLOUD_ONLY_TYPES
    except OSError, ValueError, KeyError, TypeError:
        return False


def _fetch_authorization(settings: _GcsSettings, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the headers that authorize a request that is sent without obstore. A credentials file needs gcloud."""
    from agents.clouds.select import fetch_storage_token
    from agents.stores.cli_credentials import create_gcloud_provider

    if settings.endpoint:
        return {}
    if settings.credentials:
        return {"Authorization": f"Bearer {create_gcloud_provider(settings.credentials)()['token']}"}
    token = fetch_storage_token("gce", environment)
    return {} if token is None else {"Authorization": f"Bearer {token.reveal().decode()}"}


def _open_history(
    settings: _GcsSettings, environment: Mapping[str, str], timeout: timedelta, directory: str
) -> StoreHistory:
    from agents.stores.cli_credentials import reuse_briefly
    from agents.stores.gcs_history import GcsHistory

    return GcsHistory(
        service=settings.endpoint or _SERVICE,
        bucket=settings.bucket,
        directory=directory,
        authorize=reuse_briefly(partial(_fetch_authorization, settings, environment)),
        proxies=settings.proxies,
        timeout=timeout,
    )


def _list_all(
    settings: _GcsSettings, environment: Mapping[str, str], timeout: timedelta, directory: str
) -> Iterable[StoreEntry]:
    """List objects without obstore, including those with names that obstore rejects."""
    from agents.stores.http_request import send_store_request
    from agents.stores.s3_requests import list_bucket_objects

    headers = _fetch_authorization(settings, environment)
    bucket = f"{settings.endpoint or _SERVICE}/{settings.bucket}"

    def fetch_page(query: str) -> bytes:
        return send_store_request(
            "GET",
            f"{bucket}?{query}",
            headers=headers,
            proxies=settings.proxies,
            needs="storage.objects.list",
            timeout=timeout,
        ).content

    return list_bucket_objects(fetch_page, directory)


def _make_client(settings: _GcsSettings, timeout: timedelta, retries: int) -> ObjectClient:
    from obstore.exceptions import BaseError
    from obstore.store import GCSStore

    options: dict[str, object] = {
        "client_options": build_service_options(settings.endpoint or _SERVICE, timeout, settings.proxies),
        "retry_config": build_retry_options(retries, within=timeout),
    }
    if settings.endpoint:
        # obstore can skip credentials only for reads, so pass a dummy token. An emulator accepts any token.
        options |= {"base_url": settings.endpoint, "bearer_token": "none"}
    elif settings.credentials and _needs_gcloud(settings.credentials):
        from agents.stores.cli_credentials import create_gcloud_provider

        options["credential_provider"] = create_gcloud_provider(settings.credentials)
    elif settings.credentials:
        options["application_credentials"] = settings.credentials
    try:
        # obstore also reads its own variables, and prefers GOOGLE_SERVICE_ACCOUNT to these options.
        # The type check is skipped, because obstore validates the option names at run time.
        return GCSStore(settings.bucket, **options)  # type: ignore[arg-type]
    except BaseError as error:
        if "application_credentials" not in options or "failed to parse" in str(error):
            raise
        # Do not show the value, because users often set the key itself instead of a path by mistake.
        expected = "the path of a JSON file with a service account key or user credentials"
        raise make_setting_error(
            "GOOGLE_APPLICATION_CREDENTIALS", "does not name a readable credentials file", expected
        ) from None
