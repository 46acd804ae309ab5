"""The HTTPS endpoint for all *.amazonaws.com names.

It checks the signature, the region and the IAM policy of each request, then passes the request to moto.
"""

from __future__ import annotations

import json
import re
import ssl
import tempfile
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from io import BytesIO
from pathlib import Path
from xml.sax.saxutils import escape

from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug.test import EnvironBuilder, run_wsgi_app

from agents.pki.issue import CertificateRequest, CertificateUsage, create_self_signed_ca, issue_certificate
from agents.pki.keypair import Keypair, generate_ec_key
from tests.aws.region import web_identity
from tests.aws.region.account import REGION, Account
from tests.aws.region.calls import AwsError, Call
from tests.aws.region.public_access import PublicAccess
from tests.aws.region.server import Response, read_chunks
from tests.aws.region.signatures import Signer, verify

#: Services that have one endpoint for all regions.
_GLOBAL_SERVICES = frozenset({"iam", "route53"})
#: The operations that the real addons call and can do without. moto lacks them.
_UNSUPPORTED = frozenset({"DescribeInstanceTopology"})
_REGION_IN_HOST = re.compile(r"\b[a-z]{2}-[a-z]+-\d\b")


class Endpoint:
    """The AWS APIs of one account."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._moto = DomainDispatcherApplication(create_backend_app)
        #: Public files that are served without a signature, by "HOST/PATH".
        self.files: dict[str, bytes] = {}
        self.public_access = PublicAccess()
        #: The function to call after each request to a service, while the account is still locked.
        self.after_request: dict[str, Callable[[], None]] = {}

    def respond(self, call: Call, client: str) -> Response:
        if (content := self.files.get(f"{call.host}{call.path}")) is not None:
            return Response(200, content)
        service = "s3" if "s3" in call.host.split(".") else call.host.partition(".")[0]
        with self._account.lock:
            bucket_headers = self._bucket_headers(call) if service == "s3" else {}
            try:
                if service == "sts" and call.operation == web_identity.OPERATION:
                    return web_identity.assume_role(self._account, call)
                signer = self._authorize(call, is_bucket=bool(bucket_headers))
                response = self._call_moto(call, signer)
            except AwsError as error:
                return _error_response(call, service, error, bucket_headers)
            if signer.service in self.after_request:
                self.after_request[signer.service]()
        return Response(response.status, response.body, {**response.headers, **bucket_headers})

    def _authorize(self, call: Call, *, is_bucket: bool) -> Signer:
        """Return the identity with which moto serves a request, or raise AwsError."""
        if is_bucket and self.public_access.allows(call):
            return Signer(credentials=self._account.administrator, region=REGION, service="s3")
        signer = verify(call, self._account.keys, datetime.now(UTC))
        _check_region(call, signer, is_bucket=is_bucket)
        self._account.authorize(call, signer)
        if is_bucket:
            self.public_access.apply(call)
        return signer

    def _bucket_headers(self, call: Call) -> dict[str, str]:
        """Return the header by which S3 names a bucket's region, even in error responses to anonymous requests."""
        return {"x-amz-bucket-region": REGION} if self._account.has_bucket(call.s3_path.split("/")[1]) else {}

    def _call_moto(self, call: Call, signer: Signer) -> Response:
        if call.operation in _UNSUPPORTED:
            raise AwsError(400, "UnsupportedOperation", "The operation is not available in this region.")
        headers = {
            name: value
            for name, value in call.headers.items()
            if name not in {"host", "content-length", "transfer-encoding"}
        }
        body = call.body
        if headers.get("x-amz-content-sha256", "").startswith("STREAMING-"):
            body = read_chunks(BytesIO(body))
            headers = {
                name: value for name, value in headers.items() if name not in {"content-encoding", "x-amz-trailer"}
            }
            headers["x-amz-content-sha256"] = "UNSIGNED-PAYLOAD"
        # With a neutral host name, moto selects the service and region by the credential scope. Presigned URLs need the
        # header, too.
        scope = f"{signer.credentials.key_id}/20000101/{signer.region}/{signer.service}/aws4_request"
        headers |= {
            "authorization": f"AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature=0",
            "content-length": str(len(body)),
        }
        path = call.s3_path if signer.service == "s3" else call.path
        environ = EnvironBuilder(
            path, query_string=call.query, method=call.method, headers=headers, data=body
        ).get_environ()
        environ |= {"RAW_URI": f"{path}?{call.query}", "CONTENT_LENGTH": str(len(body))}
        chunks, status, response_headers = run_wsgi_app(self._moto, environ, buffered=True)
        return Response(int(status.split()[0]), b"".join(chunks), dict(response_headers))


def _check_region(call: Call, signer: Signer, *, is_bucket: bool) -> None:
    """Reject a request whose signing region differs from the endpoint's, or whose bucket is in another region."""
    if signer.service in _GLOBAL_SERVICES or not call.host.endswith(".amazonaws.com"):
        return
    named = _REGION_IN_HOST.findall(call.host)
    endpoint_region = named[-1] if named else "us-east-1"
    if signer.region != endpoint_region:
        raise AwsError(
            400, "AuthorizationHeaderMalformed", f"the region '{signer.region}' is wrong; expecting '{endpoint_region}'"
        )
    if is_bucket and endpoint_region != REGION and "location" not in call.parameters:
        raise AwsError(
            301,
            "PermanentRedirect",
            "The bucket you are attempting to access must be addressed using the specified endpoint.",
        )


def _error_response(call: Call, service: str, error: AwsError, headers: dict[str, str]) -> Response:
    """Encode an error in the protocol of the service."""
    if "x-amz-target" in call.headers:
        return Response(400, json.dumps({"__type": f"{error.code}Exception", "message": error.message}).encode())
    element = f"<Error><Code>{error.code}</Code><Message>{escape(error.message)}</Message></Error>"
    wrappers = {"s3": "{}", "ec2": "<Response><Errors>{}</Errors></Response>"}
    body = wrappers.get(service, "<ErrorResponse>{}</ErrorResponse>").format(element)
    return Response(error.status, body.encode(), {"content-type": "text/xml", **headers})


def create_ca() -> Keypair:
    """Return a throwaway CA that stands in for the public CAs."""
    key = generate_ec_key()
    now = datetime.now(UTC)
    pem = create_self_signed_ca(
        "mock AWS", key=key, not_before=now - timedelta(days=1), not_after=now + timedelta(days=7)
    )
    return Keypair(certificate_pem=pem, key=key)


def tls_context(authority: Keypair, *other_names: str) -> ssl.SSLContext:
    """Return the endpoint's TLS settings.

    A wildcard covers only one label, so each level of AWS names needs its own.
    """
    regional = [
        f"{prefix}{region}."
        for region in (REGION, "us-east-1")
        for prefix in ("", "dualstack.", "s3.", "s3.dualstack.")
    ]
    names = (*(f"*.{part}amazonaws.com" for part in ("", "s3.", *regional)), *other_names)
    key = generate_ec_key()
    now = datetime.now(UTC)
    request = CertificateRequest(common_name="amazonaws.com", alternate_names=names, usage=CertificateUsage.SERVER)
    pem = issue_certificate(
        request, signer=authority, key=key, not_before=now - timedelta(days=1), not_after=now + timedelta(days=7)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "server.pem"
        path.write_bytes(key.reveal() + pem)
        context.load_cert_chain(path)
    return context
