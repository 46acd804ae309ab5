"""A fake Azure Blob service on loopback, with the subset of the API that obstore uses.

It has one account and one container, and does not check signatures.

Under a time-based immutability policy, a young blob cannot be deleted, and no blob can ever be overwritten. Both get
409 BlobImmutableDueToPolicy (https://github.com/Azure/azure-powershell/issues/9195), here even before preconditions.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from email.utils import format_datetime
from urllib.parse import unquote
from xml.sax.saxutils import escape

from tests.support.http import FakeResponse, Request, http_server
from tests.support.objects import Bucket, Object, RequestTarget, content_response

ACCOUNT = "account"
CONTAINER = "state"
PAGE = 3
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
            return FakeResponse(status=202) if bucket.objects.pop(name, None) else _error_response(404, "BlobNotFound")
        case _ if blob is None:
            return _error_response(404, "BlobNotFound")
        case _:
            return content_response(blob, _headers(blob))


def _handle_batch(bucket: Bucket, request: Request) -> FakeResponse:
    """Handle a batch delete, which obstore uses even for a single blob."""
    responses = []
    for number, line in enumerate(re.findall(rb"\r\nDELETE (\S+) HTTP/1.1\r\n", request.body)):
        name = "/".join(unquote(part) for part in line.decode().split("?")[0].split("/")[2:])
        if bucket.is_retained(name):
            status, code = f"409 {_IMMUTABLE}", "x-ms-error-code: BlobImmutableDueToPolicy\r\n"
        elif bucket.objects.pop(name, None) is None:
            status, code = "404 The specified blob does not exist.", "x-ms-error-code: BlobNotFound\r\n"
        else:
            status, code = "202 Accepted", ""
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


def _listing_entry(name: str, blob: Object) -> str:
    properties = (
        f"<Last-Modified>{format_datetime(blob.modified, usegmt=True)}</Last-Modified><Etag>{blob.generation}</Etag>"
        f"<Content-Length>{len(blob.content)}</Content-Length><Content-Type>application/octet-stream</Content-Type>"
    )
    return f"<Blob><Name>{escape(name)}</Name><Properties>{properties}</Properties></Blob>"


def _headers(blob: Object) -> dict[str, str]:
    return {"ETag": f'"{blob.generation}"', "x-ms-version": "2023-11-03"}


def _error_response(status: int, code: str, message: str = "") -> FakeResponse:
    text = f"<?xml version='1.0'?><Error><Code>{code}</Code><Message>{message or code}</Message></Error>"
    return FakeResponse(status=status, body=text.encode(), headers={"x-ms-error-code": code})
