"""Send signed S3 requests for operations that obstore does not support, and parse the responses."""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING
from urllib.parse import quote
from xml.etree import ElementTree as ET

from agents.clouds.select import create_metadata_client
from agents.codec.documents import parse_json
from agents.errors import AccessError, TransientError
from agents.stores.http_request import send_store_request
from agents.stores.protocol import REQUEST_TIMEOUT
from agents.stores.s3_settings import ENDPOINT_VARIABLE, S3Settings

if TYPE_CHECKING:
    from botocore.credentials import Credentials
    from requests import Response


@dataclass(frozen=True, slots=True, kw_only=True)
class S3BucketClient:
    """A client for signed requests to one S3 bucket."""

    settings: S3Settings
    #: URL of the S3 endpoint in the bucket's region.
    service: str
    region: str
    timeout: timedelta = REQUEST_TIMEOUT

    def send_signed_request(self, method: str, below: str, *, needs: str, body: bytes = b"") -> Response:
        """Send a signed request and return the successful response.

        `below` is the path or query string to append to the bucket's URL.

        Raises:
            AccessError: If the request is denied. The hint names the permissions that the caller passed as `needs`.
        """
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest

        url = f"{self.service}/{quote(self.settings.bucket)}{below}"
        request = AWSRequest(method=method, url=url, data=body)
        if body:
            request.headers["Content-MD5"] = base64.b64encode(
                hashlib.md5(body, usedforsecurity=False).digest()
            ).decode()
        S3SigV4Auth(resolve_s3_credentials(self.settings), "s3", self.region).add_auth(request)
        return send_store_request(
            method,
            url,
            headers=dict(request.headers.items()),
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
    """Return the S3 credentials, from the same sources that obstore uses."""
    from botocore.credentials import Credentials

    if settings.access_key_id is not None and settings.secret_access_key is not None:
        token = settings.session_token.reveal().decode() if settings.session_token is not None else None
        return Credentials(settings.access_key_id, settings.secret_access_key.reveal().decode(), token)
    if settings.has_instance_role:
        metadata = create_metadata_client("aws", {ENDPOINT_VARIABLE: settings.metadata_endpoint or ""})
        role = metadata.get("iam/security-credentials/")
        document = parse_json(metadata.get(f"iam/security-credentials/{role.split()[0]}") or "{}") if role else {}
        if "AccessKeyId" not in document:
            raise TransientError("this machine has no cloud identity yet", code="store-no-identity")
        return Credentials(document["AccessKeyId"], document["SecretAccessKey"], document["Token"])
    from botocore.session import Session

    credentials = Session(profile=settings.profile).get_credentials()
    if credentials is None:
        raise AccessError("no S3 credentials found", code="store-access")
    return credentials
