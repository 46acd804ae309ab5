"""Released helpers of stores, volumes and resources that the product no longer uses."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING

from agents.stores.azure import AzureLocation, open_azure_location
from agents.stores.objects import ObjectStore
from agents.stores.protocol import REQUEST_TIMEOUT
from agents.stores.s3_requests import resolve_s3_keys
from agents.stores.s3_settings import S3Settings
from nodeup.resources._internal.long_command import STALL_TIMEOUT

if TYPE_CHECKING:
    from botocore.credentials import Credentials

#: The longest time for which a pull or an import can be stalled before it is killed.
IMPORT_DEADLINE = 2 * STALL_TIMEOUT
STORE_DEADLINE = timedelta(minutes=5)
STORE_ANSWER_LIFETIME = timedelta(seconds=30)


def open_azure(
    account: str,
    container: str,
    environment: Mapping[str, str],
    *,
    prefix: str = "",
    patience: timedelta = REQUEST_TIMEOUT,
) -> ObjectStore:
    """Open the store at a key prefix in an account's container. `patience` is the request timeout."""
    place = AzureLocation(
        account=account, container=container, prefix=prefix, root=f"azureblob://{account}/{container}"
    )
    return open_azure_location(place, environment, patience=patience)


def resolve_s3_credentials(settings: S3Settings) -> Credentials:
    """Return the result of `resolve_s3_keys` as botocore credentials."""
    from botocore.credentials import Credentials

    keys = resolve_s3_keys(settings)
    return Credentials(keys.access_key, keys.secret_key, keys.token)
