"""Send signed S3 requests for operations that obstore does not support, and parse the responses."""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING
from urllib.parse import quote
from xml.etree import ElementTree as ET

from agents.clouds.select import create_metadata_client
from agents.codec.documents import parse_json
from agents.errors import AccessError, TransientError
from agents.stores.http_request import send_store_request
from agents.stores.protocol import REQUEST_TIMEOUT
from agents.stores.s3_settings import ENDPOINT_VARIABLE, S3Settings
from agents.stores.s3_signature import S3Keys, build_signed_headers

if TYPE_CHECKING:
    from botocore.credentials import Credentials

    from agents.net.exchange import WholeResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class S3BucketClient:
    """A client for signed requests to one S3 bucket."""

    settings: S3Settings
    #: URL of the S3 endpoint in the bucket's region.
    service: str
    region: str
    timeout: timedelta = REQUEST_TIMEOUT

    def send_signed_request(self, method: str, below: str, *, needs: str, body: bytes = b"") -> WholeResponse:
        """Send a signed request and return the successful response.

        `below` is the path or query string to append to the bucket's URL.

        Raises:
            AccessError: If the request is denied. The hint names the permissions that the caller passed as `needs`.
        """
        url = f"{self.service}/{quote(self.settings.bucket)}{below}"
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        headers = build_signed_headers(
            method,
            url,
            headers={"Content-MD5": checksum} if body else {},
            body=body,
            keys=resolve_s3_keys(self.settings),
            region=self.region,
            now=datetime.now(UTC),
        )
        return send_store_request(
            method,
            url,
            headers=headers,
            proxies=self.settings.proxies,
            needs=needs,
            body=body,
            timeout=self.timeout,
        )


def parse_listing_xml(listing: bytes) -> list[tuple[str, dict[str, str]]]:
    """Parse an XML listing into a (tag, fields) pair for each top-level element, in order.

    `fields` maps each child's tag to its text. The key "" holds the element's own text.
    """
    try:
        # The standard XML parser is safe here, because the response comes from the store, which is already trusted with
        # all cluster secrets.
        elements = [*ET.fromstring(listing)]  # noqa: S314
    except ET.ParseError as error:
        raise TransientError("S3 returned a listing that is not valid XML", code="store-transient") from error
    return [
        (
            _get_local_tag(element),
            {"": element.text or "", **{_get_local_tag(part): part.text or "" for part in element}},
        )
        for element in elements
    ]


def _get_local_tag(element: ET.Element) -> str:
    """Return an element's name without its namespace."""
    return element.tag.rpartition("}")[2]


def resolve_s3_credentials(settings: S3Settings) -> Credentials:
    """Return the result of `resolve_s3_keys` as botocore credentials."""
    from botocore.credentials import Credentials

    keys = resolve_s3_keys(settings)
    return Credentials(keys.access_key, keys.secret_key, keys.token)


def resolve_s3_keys(settings: S3Settings) -> S3Keys:
    """Return the S3 credentials, from the same sources that obstore uses.

    Static keys and instance roles, which nodes use, do not load botocore.
    """
    if settings.access_key_id is not None and settings.secret_access_key is not None:
        token = settings.session_token.reveal().decode() if settings.session_token is not None else None
        secret_key = settings.secret_access_key.reveal().decode()
        return S3Keys(access_key=settings.access_key_id, secret_key=secret_key, token=token)
    if settings.has_instance_role:
        metadata = create_metadata_client("aws", {ENDPOINT_VARIABLE: settings.metadata_endpoint or ""})
        role = metadata.get("iam/security-credentials/")
        document = parse_json(metadata.get(f"iam/security-credentials/{role.split()[0]}") or "{}") if role else {}
        if "AccessKeyId" not in document:
            raise TransientError("this machine has no cloud identity yet", code="store-no-identity")
        return S3Keys(
            access_key=document["AccessKeyId"], secret_key=document["SecretAccessKey"], token=document["Token"]
        )
    from botocore.session import Session

    credentials = Session(profile=settings.profile).get_credentials()
    if credentials is None:
        raise AccessError("no S3 credentials found", code="store-access")
    frozen = credentials.get_frozen_credentials()
    return S3Keys(access_key=frozen.access_key, secret_key=frozen.secret_key, token=frozen.token)
