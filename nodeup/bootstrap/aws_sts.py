"""Build identity tokens for EC2 instances from signed STS GetCallerIdentity requests.

The node only signs the request, and the verifier sends it to STS. The node contacts the metadata service but makes no
AWS API call. kops-controller checks which headers are signed. `tests/nodeup/bootstrap/test_tokens.py` has an example of
a version 1 token.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from agents.clouds.aws.partitions import get_partition_domain
from agents.clouds.protocol import Metadata
from agents.codec.documents import parse_json
from agents.errors import TransientError
from agents.secret import Secret

if TYPE_CHECKING:
    from botocore.credentials import Credentials

_QUERY = "Action=GetCallerIdentity&Version=2011-06-15"
#: The length of the signed request's body, as a header value.
CONTENT_LENGTH = str(len(_QUERY))
#: Lifetime of a presigned request. This is the maximum that the server allows, and it is long enough to tolerate clock
#: skew.
_PRESIGNED_SECONDS = 900


@dataclass(frozen=True, slots=True, kw_only=True)
class AwsCredentials:
    """Temporary credentials of the instance's IAM role, which are valid for several hours."""

    access_key_id: str
    secret_access_key: Secret
    #: None for an IAM user's long-term keys, which only tests use.
    session_token: Secret | None


def fetch_instance_credentials(metadata: Metadata) -> AwsCredentials:
    """Return the credentials of the instance's IAM role from the metadata service.

    Raises:
        TransientError: If the instance has no role or credentials yet. A new instance may get its role a minute late.
    """
    role = (metadata.get("iam/security-credentials/") or "").split("\n")[0].strip()
    if not role:
        raise TransientError(
            "cannot authenticate: this instance has no IAM role yet",
            code="bootstrap-no-role",
            hint=(
                "if this persists, attach the instance group's IAM instance profile: "
                "aws ec2 associate-iam-instance-profile"
            ),
        )
    try:
        document = parse_json(metadata.get(f"iam/security-credentials/{role}") or "")
        return AwsCredentials(
            access_key_id=str(document["AccessKeyId"]),
            secret_access_key=Secret(str(document["SecretAccessKey"])),
            session_token=Secret(str(document["Token"])),
        )
    except ValueError, KeyError, TypeError:
        # Use `from None`, because the chained exception would leak the credentials into a traceback.
        raise TransientError(
            f"the metadata service has no credentials for role {role} yet", code="bootstrap-no-credentials"
        ) from None


def sts_host(region: str) -> str:
    """Return the regional STS host. The server must use the same host, because the signature covers it."""
    return f"sts.{region}.{get_partition_domain(region)}"


def build_signed_headers(
    body: bytes, credentials: AwsCredentials, *, region: str, now: datetime, host: str = ""
) -> dict[str, list[str]]:
    """Return the headers for a version 1 token, which is a signed POST request bound to `body`.

    Header names use Go's canonical capitalization. Host and Content-Length are signed but not returned, because the
    verifier sets both itself.
    """
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest

    headers = {
        "Content-Length": CONTENT_LENGTH,
        "Content-Type": "application/x-www-form-urlencoded; charset=utf-8",
        "Host": host or sts_host(region),
        "X-Amz-Date": _format_amz_date(now),
        "X-Kops-Request-Sha": hash_request_body(body),
    }
    if credentials.session_token is not None:
        headers["X-Amz-Security-Token"] = credentials.session_token.reveal().decode()
    request = AWSRequest(method="POST", url=f"https://{headers['Host']}/", data=_QUERY, headers=headers)
    request.context["timestamp"] = headers["X-Amz-Date"]
    signer = SigV4Auth(_to_botocore_credentials(credentials), "sts", region)
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    names = signer.signed_headers(signer.headers_to_sign(request))
    authorization = f"AWS4-HMAC-SHA256 Credential={signer.scope(request)}, SignedHeaders={names}, Signature={signature}"
    sent = {name: value for name, value in headers.items() if name not in {"Host", "Content-Length"}}
    return {name: [value] for name, value in sorted({**sent, "Authorization": authorization}.items())}


def build_presigned_request(
    body: bytes, credentials: AwsCredentials, *, region: str, now: datetime
) -> dict[str, object]:
    """Return the request for a version 2 token, which is a presigned GET bound to `body` by a signed header."""
    from botocore.auth import SigV4QueryAuth
    from botocore.awsrequest import AWSRequest

    host = sts_host(region)
    headers = {"Host": host, "X-Kops-Request-Sha": hash_request_body(body)}
    scope = f"{credentials.access_key_id}/{now:%Y%m%d}/{region}/sts/aws4_request"
    query = {
        **dict(pair.split("=") for pair in _QUERY.split("&")),
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": scope,
        "X-Amz-Date": _format_amz_date(now),
        "X-Amz-Expires": str(_PRESIGNED_SECONDS),
        "X-Amz-SignedHeaders": "host;x-kops-request-sha",
    }
    if credentials.session_token is not None:
        query["X-Amz-Security-Token"] = credentials.session_token.reveal().decode()
    url = f"https://{host}/?{urlencode(sorted(query.items()))}"
    request = AWSRequest(method="GET", url=url, headers=headers)
    request.context["timestamp"] = _format_amz_date(now)
    signer = SigV4QueryAuth(_to_botocore_credentials(credentials), "sts", region, expires=_PRESIGNED_SECONDS)
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    return {
        "url": f"{url}&X-Amz-Signature={signature}",
        "method": "GET",
        "headers": {name: [value] for name, value in headers.items()},
    }


def hash_request_body(body: bytes) -> str:
    """Return the hash that binds a token to a request, which is the body's SHA-256 in unpadded base64."""
    return base64.b64encode(hashlib.sha256(body).digest()).decode().rstrip("=")


def _format_amz_date(now: datetime) -> str:
    return now.strftime("%Y%m%dT%H%M%SZ")


def _to_botocore_credentials(credentials: AwsCredentials) -> Credentials:
    from botocore.credentials import Credentials

    token = None if credentials.session_token is None else credentials.session_token.reveal().decode()
    return Credentials(credentials.access_key_id, credentials.secret_access_key.reveal().decode(), token)
