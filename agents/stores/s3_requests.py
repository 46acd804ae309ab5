"""Sign and send the S3 requests for operations that obstore does not support.

One of them is a listing, which obstore fails on names such as "a//b" or "a/../b". Google Cloud Storage lists objects in
the same format.

botocore can do the same, but importing it would add several megabytes to every etcd-manager.

Source: "Signature Calculations for the Authorization Header" in the Amazon S3 API Reference.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote_plus, urlsplit
from xml.etree import ElementTree as ET

from agents.clouds.aws.credentials import resolve_keys
from agents.clouds.aws.identity import AwsKeys
from agents.errors import AccessError, SpecError, TransientError
from agents.stores.http_request import retry_if_requested, send_store_request
from agents.stores.protocol import REQUEST_TIMEOUT, StoreEntry
from agents.stores.s3_settings import S3Settings

if TYPE_CHECKING:
    from agents.net.http import WholeResponse

_ALGORITHM = "AWS4-HMAC-SHA256"
_DEFAULT_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, kw_only=True)
class S3BucketClient:
    """A client for signed requests to one S3 bucket."""

    settings: S3Settings
    #: URL of the S3 endpoint in the bucket's region.
    service: str
    region: str
    timeout: timedelta = REQUEST_TIMEOUT

    def send_signed_request(
        self,
        method: str,
        below: str,
        *,
        needs: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        accepted: Collection[int] = (),
    ) -> WholeResponse:
        """Send a signed request and return the response if it is successful or its status is in `accepted`.

        `below` is the path or query string to append to the bucket's URL.

        Raises:
            AccessError: If the request is denied. The hint names the permissions that the caller passed as `needs`.
        """
        url = f"{self.service}/{quote(self.settings.bucket)}{below}"
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()

        def send() -> WholeResponse:
            signed = build_signed_headers(
                method,
                url,
                headers={**(headers or {}), **({"Content-MD5": checksum} if body else {})},
                body=body,
                keys=resolve_keys(self.settings.select_identity(), self.settings.get_aws_config()),
                region=self.region,
                now=datetime.now(UTC),
            )
            return send_store_request(
                method,
                url,
                headers=signed,
                proxies=self.settings.proxies,
                needs=needs,
                body=body,
                timeout=self.timeout,
                ca_bundle=self.settings.get_aws_config().find_ca_bundle(),
                accepted=accepted,
            )

        return retry_if_requested(send, within=self.timeout)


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


def list_bucket_objects(ask: Callable[[str], bytes], directory: str) -> Iterator[StoreEntry]:
    """Yield all objects below a directory ("" for the whole bucket), including those with invalid names.

    `ask` takes a query string and returns one page of the bucket's listing.
    """
    prefix = quote(f"{directory}/" if directory else "", safe="")
    continuation = ""
    seen = set[str]()
    while True:
        parts = parse_listing_xml(ask(f"list-type=2&prefix={prefix}{continuation}"))
        values = {kind: fields[""] for kind, fields in parts}
        is_encoded = values.get("EncodingType") == "url"
        for kind, fields in parts:
            if kind == "Contents":
                yield _parse_object_entry(fields, is_encoded=is_encoded)
        if values.get("IsTruncated") == "false" or not values.get("NextContinuationToken"):
            return
        if continuation in seen:
            raise TransientError(
                "cannot finish listing the bucket: the service keeps returning the same page", code="store-transient"
            )
        seen.add(continuation)
        continuation = f"&continuation-token={quote(values['NextContinuationToken'], safe='')}"


def may_request_aes256(bucket: S3BucketClient) -> bool:
    """Return False if the bucket's default encryption is SSE-KMS, and True if it is SSE-S3, unset or unreadable.

    kops sends `x-amz-server-side-encryption: AES256` unless it can confirm that the bucket has default encryption
    (getServerSideEncryption in util/pkg/vfs/s3fs.go), so some bucket policies require it. The header overrides the
    bucket's default, so a denied write must not be retried with it if the default is known to be SSE-KMS.
    """
    try:
        return (
            b"aws:kms"
            not in bucket.send_signed_request("GET", "?encryption=", needs="s3:GetEncryptionConfiguration").content
        )
    except AccessError, SpecError:
        return True
    except TransientError:  # The caller reports the denied write. The next write reads the setting again.
        return False


def build_signed_headers(  # noqa: PLR0913 - the parts of one request
    method: str, url: str, *, headers: Mapping[str, str], body: bytes, keys: AwsKeys, region: str, now: datetime
) -> dict[str, str]:
    """Return `headers` together with the headers that authenticate the request.

    The path and the query of `url` must already be percent-encoded, and must be sent unchanged.
    """
    parts = urlsplit(url)
    timestamp = f"{now.astimezone(UTC):%Y%m%dT%H%M%SZ}"
    body_hash = hashlib.sha256(body).hexdigest()
    signed = {
        **headers,
        "Host": parts.netloc.rpartition("@")[2].lower().removesuffix(f":{_DEFAULT_PORTS[parts.scheme]}"),
        "X-Amz-Content-SHA256": body_hash,
        "X-Amz-Date": timestamp,
        **({"X-Amz-Security-Token": keys.token} if keys.token else {}),
    }
    canonical_headers = sorted((name.lower(), " ".join(value.split())) for name, value in signed.items())
    names = ";".join(name for name, _ in canonical_headers)
    parameters = sorted(pair.partition("=") for pair in parts.query.split("&") if pair)
    canonical_request = "\n".join(
        (
            method,
            parts.path or "/",
            "&".join(f"{name}={value}" for name, _, value in parameters),
            "".join(f"{name}:{value}\n" for name, value in canonical_headers),
            names,
            body_hash,
        )
    )
    scope = (timestamp[:8], region, "s3", "aws4_request")
    text = "\n".join((_ALGORITHM, timestamp, "/".join(scope), hashlib.sha256(canonical_request.encode()).hexdigest()))
    # The scope's parts derive the signing key, and the last step signs the text with that key.
    digest = f"AWS4{keys.secret_key}".encode()
    for step in (*scope, text):
        digest = hmac.digest(digest, step.encode(), "sha256")
    credential = "/".join((keys.access_key, *scope))
    return signed | {
        "Authorization": f"{_ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={digest.hex()}"
    }


def _get_local_tag(element: ET.Element) -> str:
    """Return an element's name without its namespace."""
    return element.tag.rpartition("}")[2]


def _parse_object_entry(fields: dict[str, str], *, is_encoded: bool) -> StoreEntry:
    try:
        key = unquote_plus(fields["Key"]) if is_encoded else fields["Key"]
        return StoreEntry(
            key=key, size_bytes=int(fields["Size"]), modified=datetime.fromisoformat(fields["LastModified"])
        )
    except (KeyError, ValueError) as error:
        raise TransientError(f"the bucket listing has an invalid entry: {fields}", code="store-transient") from error
