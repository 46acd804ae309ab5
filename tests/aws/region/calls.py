"""Requests to AWS APIs, the errors that reject them, and the IAM permissions that they need.

Sources: the Service Authorization Reference, and "Required permissions for Amazon S3 API operations" in the S3 User
Guide.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote


class AwsError(Exception):
    """An error response of an AWS API."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.status = status
        self.code = code
        self.message = message


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """One HTTP request, exactly as it was sent. Header names are in lower case."""

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def host(self) -> str:
        return self.headers.get("host", "").partition(":")[0]

    @property
    def parameters(self) -> dict[str, str]:
        """The parameters of the query string and of a form body."""
        is_form = self.headers.get("content-type", "").startswith("application/x-www-form-urlencoded")
        return dict(parse_qsl(self.query, keep_blank_values=True)) | dict(
            parse_qsl(self.body.decode() if is_form else "")
        )

    @property
    def operation(self) -> str:
        """The operation of a query or JSON API, such as AttachVolume."""
        return self.parameters.get("Action") or self.headers.get("x-amz-target", "").rpartition(".")[2]

    @property
    def request_tags(self) -> dict[str, str]:
        """The tags that an EC2 request sets."""
        fields = self.parameters
        names = [name for name in fields if re.fullmatch(r"(TagSpecification\.\d+\.)?Tag\.\d+\.Key", name)]
        return {fields[name]: fields.get(f"{name.removesuffix('Key')}Value", "") for name in names}

    @property
    def s3_path(self) -> str:
        """/BUCKET/KEY, still percent-encoded, for both virtual-hosted and path-style requests."""
        bucket, found, _ = self.host.rpartition(".s3.")
        return f"/{bucket}{self.path}" if found else self.path


_BUCKET_SUBRESOURCES = {
    "versions": "ListBucketVersions",
    "uploads": "ListBucketMultipartUploads",
    "location": "GetBucketLocation",
    "encryption": "GetEncryptionConfiguration",
    "versioning": "GetBucketVersioning",
    "lifecycle": "GetLifecycleConfiguration",
    "object-lock": "GetBucketObjectLockConfiguration",
    "policy": "GetBucketPolicy",
    "acl": "GetBucketAcl",
}


def s3_permissions(call: Call) -> list[tuple[str, str]]:
    """Return the (action, resource ARN) pairs that an S3 request needs."""
    bucket, _, key = unquote(call.s3_path).removeprefix("/").partition("/")
    arn = f"arn:aws:s3:::{bucket}"
    query = dict(parse_qsl(call.query, keep_blank_values=True))
    if key:
        return [(f"s3:{action}", f"{arn}/{key}") for action in _object_actions(call, query)]
    if call.method == "POST" and "delete" in query:
        return [
            (f"s3:DeleteObject{'Version' if version else ''}", f"{arn}/{key}")
            for key, version in _listed_objects(call.body)
        ]
    if call.method not in {"GET", "HEAD"}:
        return [("s3:PutBucketConfiguration", arn)]  # Represents any change to a bucket. kops grants none.
    return [
        (f"s3:{next((action for name, action in _BUCKET_SUBRESOURCES.items() if name in query), 'ListBucket')}", arn)
    ]


def _object_actions(call: Call, query: Mapping[str, str]) -> list[str]:
    version = "Version" if "versionId" in query else ""
    if call.method in {"GET", "HEAD"}:
        return ["ListMultipartUploadParts" if "uploadId" in query else f"GetObject{version}"]
    if call.method == "DELETE":
        return ["AbortMultipartUpload" if "uploadId" in query else f"DeleteObject{version}"]
    extra = {"if-match": "GetObject", "x-amz-acl": "PutObjectAcl", "x-amz-tagging": "PutObjectTagging"}
    return ["PutObject", *(action for header, action in extra.items() if header in call.headers)]


def _listed_objects(body: bytes) -> list[tuple[str, str]]:
    """Return the keys and version IDs of a DeleteObjects request."""
    from xml.etree.ElementTree import fromstring

    objects = fromstring(body).iterfind("{*}Object")  # noqa: S314 - sent by the test's own machines
    return [(element.findtext("{*}Key", ""), element.findtext("{*}VersionId", "")) for element in objects]
