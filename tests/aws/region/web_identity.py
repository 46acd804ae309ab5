"""AssumeRoleWithWebIdentity, by which addons get their own roles. moto accepts any token for any role.

Sources: that action in the STS API Reference, and "Create an OpenID Connect (OIDC) identity provider in IAM" in the IAM
User Guide. The issuer must be a bucket of the account. Its keys are read for each request, whereas STS caches them.
"""

from __future__ import annotations

import base64
import json
import time
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicNumbers
from cryptography.hazmat.primitives.hashes import SHA256

from tests.aws.region.account import SESSION_SECONDS, Account
from tests.aws.region.calls import AwsError, Call
from tests.aws.region.policies import is_allowed
from tests.aws.region.server import Response

OPERATION = "AssumeRoleWithWebIdentity"
_RESPONSE = (
    "<{0}Response><{0}Result><Credentials><AccessKeyId>{1.key_id}</AccessKeyId><SecretAccessKey>{1.secret}"
    "</SecretAccessKey><SessionToken>{1.token}</SessionToken><Expiration>{2:%Y-%m-%dT%H:%M:%SZ}</Expiration>"
    "</Credentials></{0}Result></{0}Response>"
)


def assume_role(account: Account, call: Call) -> Response:
    """Exchange the token of a service account for the credentials of a role that trusts it, or raise AwsError."""
    claims = _verify(account, call.parameters["WebIdentityToken"])
    role = call.parameters["RoleArn"].rpartition("/")[2]
    context = {f"{claims['iss'].removeprefix('https://')}:sub": claims["sub"]}
    if not is_allowed([account.get_trust_policy(role)], f"sts:{OPERATION}", "*", context):
        raise AwsError(403, "AccessDenied", f"Not authorized to perform sts:{OPERATION}")
    credentials = account.start_session(role, call.parameters["RoleSessionName"])
    expiry = datetime.now(UTC) + timedelta(seconds=SESSION_SECONDS)
    return Response(200, _RESPONSE.format(OPERATION, credentials, expiry).encode(), {"content-type": "text/xml"})


def _verify(account: Account, token: str) -> dict[str, Any]:
    """Return the claims of a token that is current, and signed with a key that its issuer has published."""
    signed, _, signature = token.rpartition(".")
    header, claims = (json.loads(_decode(part)) for part in signed.split("."))
    issuer = urlsplit(claims["iss"])
    keys = json.loads(account.read_object(issuer.netloc.partition(".s3.")[0], f"{issuer.path[1:]}/openid/v1/jwks"))
    key = next((key for key in keys["keys"] if key["kid"] == header["kid"]), None)
    if key is None:
        raise AwsError(400, "InvalidIdentityToken", "The issuer has not published the token's key")
    public_key = RSAPublicNumbers(*(int.from_bytes(_decode(key[name])) for name in "en")).public_key()
    try:
        public_key.verify(_decode(signature), signed.encode(), PKCS1v15(), SHA256())
    except InvalidSignature:
        raise AwsError(400, "InvalidIdentityToken", "The token's signature is invalid") from None
    if claims["exp"] < time.time():
        raise AwsError(400, "ExpiredTokenException", "The token has expired")
    return claims


def _decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(f"{text}==")
