"""A fake Azure Blob service on loopback, with the subset of the API that obstore uses.

It has one account and one container, and does not check signatures. Versioning and soft delete follow
https://learn.microsoft.com/azure/storage/blobs/soft-delete-blob-overview: a previous version has no deletion time, a
soft-deleted blob cannot be read, and writing to its name turns it into a snapshot, which is not listed here.

Under a time-based immutability policy, a young blob cannot be deleted, and no blob can ever be overwritten. Both get
409 BlobImmutableDueToPolicy (https://github.com/Azure/azure-powershell/issues/9195), here even before preconditions.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from email.utils import format_datetime
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

from tests.support.http import FakeResponse, Request, http_server
from tests.support.objects import Bucket, Object, RequestTarget, content_response

ACCOUNT = "account"
CONTAINER = "state"
PAGE = 3
_SOURCE = "x-ms-copy-source"
_IMMUTABLE = "This operation is not permitted as the blob is immutable due to a policy."


@dataclass(frozen=True, slots=True, kw_only=True)
class AzureServer:
    url: str
    environment: Mapping[str, str]
    requests: list[Request]
    bucket: Bucket


@contextmanager
def azure_server(*, retention: timedelta = timedelta(), page: int = PAGE) -> Iterator[AzureServer]:
    bucket = Bucket(retention=retention)

    def answer(request: Request) -> FakeResponse:
        target = RequestTarget.from_request(request)
        with bucket.lock:
            if target.path[0] != CONTAINER:
                return _error_response(404, "ContainerNotFound")
            name = "/".join(target.path[1:])
            if target.query.get("comp") == "batch":
                return _handle_batch(bucket, request)
            is_overwrite = request.method == "PUT" and name in bucket.objects
            if (is_overwrite and bucket.retention) or (request.method == "DELETE" and bucket.is_retained(name)):
                return _error_response(409, "BlobImmutableDueToPolicy", _IMMUTABLE)
            if target.query.get("comp") == "undelete" or "versionid" in target.query or _SOURCE in request.headers:
                return _handle_earlier_blob(bucket, name, request, target.query)
            return _list(bucket, target.query, page) if not name else _handle_blob(bucket, name, request, target.query)

    key = base64.b64encode(b"a key of the account").decode()
    with http_server(answer) as server:
        environment = {"AZURE_STORAGE_ENDPOINT": server.url, "AZURE_STORAGE_ACCOUNT_KEY": key}
        yield AzureServer(
            url=f"azureblob://{ACCOUNT}/{CONTAINER}", environment=environment, requests=server.requests, bucket=bucket
        )


def _handle_blob(bucket: Bucket, name: str, request: Request, query: Mapping[str, str]) -> FakeResponse:
    blob = bucket.objects.get(name)
    match request.method, query.get("comp"):
        case "PUT", "block":
            bucket.parts.setdefault(name, {})[query["blockid"]] = request.body
            return FakeResponse(status=201)
        case "PUT", "blocklist":
            blocks = bucket.parts.pop(name, {})
            requested = re.findall(rb"<Uncommitted>([^<]*)<", request.body) + re.findall(
                rb"<Latest>([^<]*)<", request.body
            )
            return FakeResponse(
                status=201, headers=_headers(bucket.put(name, b"".join(blocks[block.decode()] for block in requested)))
            )
        case "PUT", _:
            return _put(bucket, name, request, blob)
        case "DELETE", _:
            return FakeResponse(status=202) if bucket.delete(name) else _error_response(404, "BlobNotFound")
        case _ if blob is None:
            return _error_response(404, "BlobNotFound")
        case _:
            return content_response(blob, _headers(blob))


def _handle_earlier_blob(bucket: Bucket, name: str, request: Request, query: Mapping[str, str]) -> FakeResponse:
    """Handle Undelete Blob, and reading or copying a version."""
    blob = bucket.objects.get(name)
    if query.get("comp") == "undelete":
        if name in bucket.denied:
            return _error_response(403, "AuthorizationPermissionMismatch")
        if blob is None and bucket.keeps == "soft-delete" and bucket.earlier.get(name):
            bucket.objects[name] = replace(bucket.earlier.pop(name)[-1], ended=None)
        return FakeResponse()
    source = urlsplit(request.headers.get(_SOURCE, request.path))
    found = _find_version(bucket, unquote(source.path).split("/", 2)[2], parse_qs(source.query)["versionid"][0])
    if found is None:
        return _error_response(404, "BlobNotFound")
    if request.method == "GET":
        return content_response(found, _headers(found))
    response = _put(bucket, name, replace(request, body=found.content), blob)
    return response if response.status > 201 else FakeResponse(status=202, headers={"x-ms-copy-status": "success"})


def _handle_batch(bucket: Bucket, request: Request) -> FakeResponse:
    """Handle a batch delete, which obstore uses even for a single blob."""
    responses = []
    for number, line in enumerate(re.findall(rb"\r\nDELETE (\S+) HTTP/1.1\r\n", request.body)):
        name = "/".join(unquote(part) for part in line.decode().split("?")[0].split("/")[2:])
        if bucket.is_retained(name):
            status = f"409 {_IMMUTABLE}"
            code = "x-ms-error-code: BlobImmutableDueToPolicy\r\n"
        elif not bucket.delete(name):
            status = "404 The specified blob does not exist."
            code = "x-ms-error-code: BlobNotFound\r\n"
        else:
            status = "202 Accepted"
            code = ""
        head = f"--b\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\n"
        responses.append(f"{head}HTTP/1.1 {status}\r\n{code}x-ms-version: 2023-11-03\r\n\r\n")
    return FakeResponse(
        status=202,
        body=("".join(responses) + "--b--\r\n").encode(),
        headers={"Content-Type": "multipart/mixed; boundary=b"},
    )


def _put(bucket: Bucket, name: str, request: Request, blob: Object | None) -> FakeResponse:
    if request.headers.get("if-none-match") == "*" and blob is not None:
        return _error_response(409, "BlobAlreadyExists")
    requested = request.headers.get("if-match")
    if requested is not None and (blob is None or requested != f'"{blob.generation}"'):
        return _error_response(412, "ConditionNotMet")
    return FakeResponse(status=201, headers=_headers(bucket.put(name, request.body)))


def _list(bucket: Bucket, query: Mapping[str, str], size: int) -> FakeResponse:
    if "include" in query:
        return _list_versions(bucket, query, size)
    names = sorted(
        name for name in bucket.objects if name.startswith(query.get("prefix", "")) and name > query.get("marker", "")
    )
    page = names[:size]
    marker = escape(page[-1]) if len(names) > size else ""
    blobs = "".join(_listing_entry(name, bucket.objects[name]) for name in page)
    return FakeResponse(
        body=(
            f"<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker>{marker}</NextMarker></EnumerationResults>"
        ).encode()
    )


def _list_versions(bucket: Bucket, query: Mapping[str, str], size: int) -> FakeResponse:
    found = bucket.list_versions(query.get("prefix", ""))
    entries = []
    included = query["include"].split(",")
    for name, blob in found if bucket.keeps == "versions" and "versions" in included else dict(found).items():
        if bucket.keeps == "versions":
            current = "" if blob.ended else "<IsCurrentVersion>true</IsCurrentVersion>"
            entries.append(_listing_entry(name, blob, f"<VersionId>{_format_version(blob)}</VersionId>{current}"))
        elif blob.ended is None:
            entries.append(_listing_entry(name, blob))
        elif "deleted" in included:
            deleted = f"<DeletedTime>{format_datetime(blob.ended, usegmt=True)}</DeletedTime></Properties>"
            entries.append(_listing_entry(name, blob, "<Deleted>true</Deleted>").replace("</Properties>", deleted))
    start = int(query.get("marker", 0))
    blobs = "".join(entries[start : start + size])
    marker = start + size if len(entries) > start + size else ""
    text = f"<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker>{marker}</NextMarker></EnumerationResults>"
    return FakeResponse(body=text.encode())


def _find_version(bucket: Bucket, name: str, version: str) -> Object | None:
    versions = bucket.list_versions(name) if bucket.keeps == "versions" else ()
    return next((blob for found, blob in versions if found == name and _format_version(blob) == version), None)


def _format_version(blob: Object) -> str:
    return f"{blob.modified:%Y-%m-%dT%H:%M:%S.%f}0Z"


def _listing_entry(name: str, blob: Object, fields: str = "") -> str:
    properties = (
        f"<Last-Modified>{format_datetime(blob.modified, usegmt=True)}</Last-Modified><Etag>{blob.generation}</Etag>"
        f"<Content-Length>{len(blob.content)}</Content-Length><Content-Type>application/octet-stream</Content-Type>"
    )
    return f"<Blob><Name>{escape(name)}</Name>{fields}<Properties>{properties}</Properties></Blob>"


def _headers(blob: Object) -> dict[str, str]:
    return {"ETag": f'"{blob.generation}"', "x-ms-version": "2023-11-03"}


def _error_response(status: int, code: str, message: str = "") -> FakeResponse:
    text = f"<?xml version='1.0'?><Error><Code>{code}</Code><Message>{message or code}</Message></Error>"
    return FakeResponse(status=status, body=text.encode(), headers={"x-ms-error-code": code})
