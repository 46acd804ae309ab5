"""A fake Google Cloud Storage XML API on loopback, with the subset that obstore uses.

Preconditions are based on object generations. Two limits apply before them, which is the stricter order:

* An object can be created, replaced or deleted once per second. Faster changes get 429
  (https://cloud.google.com/storage/docs/gcs429, quoted in https://github.com/grafana/mimir/pull/12086).
* Under a retention policy, overwriting or deleting a young object gets 403 RetentionPolicyNotMet
  (https://github.com/treeverse/lakeFS/issues/1339).
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4
from xml.sax.saxutils import escape

from tests.support.gcs_versions import handle_json_request
from tests.support.http import FakeResponse, Request, http_server
from tests.support.objects import Bucket, Object, RequestTarget, content_response

BUCKET = "state"
#: Small, so that listings have several pages.
PAGE = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class GcsServer:
    url: str
    environment: Mapping[str, str]
    #: All requests received so far, for assertions.
    requests: list[Request]
    bucket: Bucket


@contextmanager
def gcs_server(
    *, retention: timedelta = timedelta(), write_interval: timedelta = timedelta(seconds=1), page: int = PAGE
) -> Iterator[GcsServer]:
    bucket = Bucket(retention=retention)
    changed_at: dict[str, float] = {}

    def answer(request: Request) -> FakeResponse:
        target = RequestTarget.from_request(request)
        with bucket.lock:
            if target.path[:4] == ("storage", "v1", "b", BUCKET):
                return handle_json_request(bucket, request.method, target, page)
            if target.path[0] != BUCKET:
                return _error_response(404, "NoSuchBucket")
            name = "/".join(target.path[1:])
            if not name:
                return _list(bucket, target.query, page)
            # Of the requests of a multipart upload, only the one that completes it changes the object.
            if request.method in ({"POST"} if "uploadId" in target.query else {"PUT", "DELETE"}):
                return _change_object(bucket, name, request, changed_at, write_interval)
            return _handle_object(bucket, name, request, target.query)

    with http_server(answer) as server:
        yield GcsServer(
            url=f"gs://{BUCKET}",
            environment={"STORAGE_EMULATOR_HOST": server.url},
            requests=server.requests,
            bucket=bucket,
        )


def _change_object(
    bucket: Bucket, name: str, request: Request, changed_at: dict[str, float], write_interval: timedelta
) -> FakeResponse:
    if time.monotonic() - changed_at.get(name, -math.inf) < write_interval.total_seconds():
        return _error_response(429, "SlowDown", "The object exceeded the rate limit for object mutation operations.")
    if bucket.is_retained(name):
        message = "Object overwrite or deletion is not allowed due to retention policy."
        return _error_response(403, "RetentionPolicyNotMet", message)
    response = _handle_object(bucket, name, request, RequestTarget.from_request(request).query)
    if response.status < 300:
        changed_at[name] = time.monotonic()
    return response


def _handle_object(bucket: Bucket, name: str, request: Request, query: Mapping[str, str]) -> FakeResponse:
    stored = bucket.objects.get(name)
    if "uploadId" in query or "uploads" in query:
        return _handle_multipart_upload(bucket, name, request, query)
    match request.method:
        case "PUT":
            return _put(bucket, name, request, stored)
        case "DELETE":
            return FakeResponse(status=204) if bucket.delete(name) else _error_response(404, "NoSuchKey")
        case _ if stored is None:
            return _error_response(404, "NoSuchKey")
        case _:
            return content_response(stored, _headers(stored))


def _put(bucket: Bucket, name: str, request: Request, stored: Object | None) -> FakeResponse:
    expected_generation = request.headers.get("x-goog-if-generation-match")
    if expected_generation is not None and int(expected_generation) != (stored.generation if stored else 0):
        return _error_response(412, "PreconditionFailed")
    return FakeResponse(headers=_headers(bucket.put(name, request.body)))


def _handle_multipart_upload(bucket: Bucket, name: str, request: Request, query: Mapping[str, str]) -> FakeResponse:
    if request.method == "DELETE":
        bucket.parts.pop(query["uploadId"], None)
        return FakeResponse(status=204)
    if request.method == "PUT":
        bucket.parts[query["uploadId"]][query["partNumber"]] = request.body
        return FakeResponse(headers={"ETag": f'"{query["partNumber"]}"'})
    if "uploads" in query:
        upload = uuid4().hex
        bucket.parts[upload] = {}
        fields = f"<Bucket>{BUCKET}</Bucket><Key>k</Key><UploadId>{upload}</UploadId>"
        return FakeResponse(body=f"<InitiateMultipartUploadResult>{fields}</InitiateMultipartUploadResult>".encode())
    parts = bucket.parts.pop(query["uploadId"])
    created = bucket.put(name, b"".join(parts[number] for number in sorted(parts, key=int)))
    text = f'<CompleteMultipartUploadResult><ETag>"{created.etag}"</ETag></CompleteMultipartUploadResult>'
    return FakeResponse(body=text.encode(), headers=_headers(created))


def _list(bucket: Bucket, query: Mapping[str, str], size: int) -> FakeResponse:
    names = sorted(
        name
        for name in bucket.objects
        if name.startswith(query.get("prefix", "")) and name > query.get("continuation-token", "")
    )
    page = names[:size]
    more = len(names) > size
    token = f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>" if more else ""
    return FakeResponse(
        body=(
            f"<ListBucketResult>{''.join(_listing_entry(n, bucket.objects[n]) for n in page)}{token}</ListBucketResult>"
        ).encode()
    )


def _listing_entry(name: str, stored: Object) -> str:
    modified = stored.modified.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    fields = (
        f"<Key>{escape(name)}</Key><LastModified>{modified}</LastModified>"
        f"<ETag>{stored.etag}</ETag><Size>{len(stored.content)}</Size>"
    )
    return f"<Contents>{fields}</Contents>"


def _headers(stored: Object) -> dict[str, str]:
    return {"ETag": f'"{stored.etag}"', "x-goog-generation": str(stored.generation)}


def _error_response(status: int, code: str, message: str = "") -> FakeResponse:
    return FakeResponse(
        status=status, body=f"<Error><Code>{code}</Code><Message>{message or code}</Message></Error>".encode()
    )
