"""Sign S3 requests with AWS Signature Version 4. No I/O.

botocore can do the same, but importing it would add several megabytes to every etcd-manager.

Source: "Signature Calculations for the Authorization Header" in the Amazon S3 API Reference.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from urllib.parse import urlsplit

_ALGORITHM = "AWS4-HMAC-SHA256"
_DEFAULT_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Keys:
    """An access key pair, and the session token if the pair is temporary."""

    access_key: str
    secret_key: str = field(repr=False)
    token: str | None = field(default=None, repr=False)


def build_signed_headers(  # noqa: PLR0913 - the parts of one request
    method: str, url: str, *, headers: Mapping[str, str], body: bytes, keys: S3Keys, region: str, now: datetime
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
