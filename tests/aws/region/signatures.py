"""Verification of AWS Signature Version 4, which moto does not do.

Source: "Create a signed AWS API request" in the IAM User Guide. Error codes are those of S3 and STS.
S3's required headers: github.com/curl/curl/issues/8810 and github.com/bradleyg/django-s3direct/issues/249.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qsl, quote, unquote

from tests.aws.region.calls import AwsError, Call

#: AWS rejects requests whose time differs from its own by more than this.
MAX_CLOCK_SKEW = timedelta(minutes=15)


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """An access key and its owner."""

    key_id: str
    secret: str
    #: Empty for long-term keys.
    token: str = ""
    #: Empty for the administrator, who may do everything.
    role: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Signer:
    """The owner and scope of a valid signature."""

    credentials: Credentials
    region: str
    service: str


def verify(call: Call, keys: Mapping[str, Credentials], now: datetime) -> Signer:
    """Verify the signature in a request's Authorization header or query string, and return the signer.

    Raises:
        AwsError: If the request is unsigned, expired, signed with an unknown key, or does not match its signature.
    """
    fields = _signature_fields(call)
    key_id, day, region, service, _ = fields["Credential"].split("/")
    credentials = keys.get(key_id)
    if credentials is None or fields["Security-Token"] != credentials.token:
        raise AwsError(403, "InvalidClientTokenId", "The security token included in the request is invalid.")
    signed_at = datetime.strptime(fields["Date"], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
    if abs(now - signed_at) > MAX_CLOCK_SKEW:
        raise AwsError(
            403, "RequestTimeTooSkewed", "The difference between the request time and the current time is too large."
        )
    if service == "s3":
        _check_s3_headers(call, fields["SignedHeaders"].split(";"))

    scope = f"{day}/{region}/{service}/aws4_request"
    digest = hashlib.sha256(_canonical_request(call, service, fields["SignedHeaders"]).encode()).hexdigest()
    signature = f"AWS4{credentials.secret}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{fields['Date']}\n{scope}\n{digest}"):
        signature = hmac.digest(signature, part.encode(), "sha256")
    if not hmac.compare_digest(signature.hex(), fields["Signature"]):
        raise AwsError(
            403,
            "SignatureDoesNotMatch",
            "The request signature we calculated does not match the signature you provided.",
        )
    return Signer(credentials=credentials, region=region, service=service)


def _signature_fields(call: Call) -> dict[str, str]:
    if header := call.headers.get("authorization"):
        fields = dict(re.findall(r"(\w+)=([^,\s]+)", header))
        fields |= {
            "Date": call.headers.get("x-amz-date", ""),
            "Security-Token": call.headers.get("x-amz-security-token", ""),
        }
    else:
        fields = {"Security-Token": ""} | {name.removeprefix("X-Amz-"): value for name, value in parse_qsl(call.query)}
    if not all(fields.get(name) for name in ("Credential", "SignedHeaders", "Signature", "Date")):
        raise AwsError(403, "AccessDenied", "Request is missing Authentication Token")
    return fields


def _check_s3_headers(call: Call, signed: list[str]) -> None:
    """Require the payload's hash, which curl 7 does not send by itself, and a signature over all of AWS's headers."""
    if "authorization" in call.headers and "x-amz-content-sha256" not in call.headers:
        raise AwsError(400, "InvalidRequest", "Missing required header for this request: x-amz-content-sha256")
    if any(name not in signed for name in call.headers if name == "host" or name.startswith("x-amz-")):
        raise AwsError(403, "AccessDenied", "There were headers present in the request which were not signed")


def _canonical_request(call: Call, service: str, signed_headers: str) -> str:
    # S3 encodes the path once; all other services encode it twice.
    path = quote(unquote(call.path) if service == "s3" else call.path)
    pairs = [
        (quote(name, safe=""), quote(value, safe="")) for name, value in parse_qsl(call.query, keep_blank_values=True)
    ]
    query = "&".join(f"{name}={value}" for name, value in sorted(pairs) if name != "X-Amz-Signature")
    headers = "".join(f"{name}:{' '.join(call.headers.get(name, '').split())}\n" for name in signed_headers.split(";"))
    return f"{call.method}\n{path}\n{query}\n{headers}\n{signed_headers}\n{_payload_hash(call, service)}"


def _payload_hash(call: Call, service: str) -> str:
    actual = hashlib.sha256(call.body).hexdigest()
    if service != "s3":
        return actual
    claimed = call.headers.get("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
    if "PAYLOAD" not in claimed and claimed != actual:
        raise AwsError(
            400,
            "XAmzContentSHA256Mismatch",
            "The provided 'x-amz-content-sha256' header does not match what was computed.",
        )
    return claimed
