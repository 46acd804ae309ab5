"""The part of the fake Cloud Storage JSON API that lists, reads, copies and restores earlier objects.

Source: objects.list, objects.get, objects.rewrite and objects.restore in the API's discovery document. A soft-deleted
object is listed only on request, and can be neither read nor copied. Every rewrite takes two requests.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from tests.support.http import FakeResponse
from tests.support.objects import Bucket, Object, RequestTarget


def handle_json_request(bucket: Bucket, method: str, target: RequestTarget, page: int) -> FakeResponse:
    query = target.query
    path = target.path[5:]
    if not path:
        return _list(bucket, query, page)
    name = path[0]
    verb = path[1] if len(path) > 1 else ""
    generation = int(query.get("sourceGeneration") or query["generation"])
    wants_soft_deleted = verb == "restore" or query.get("softDeleted") == "true"
    found = next((item for _, item in bucket.list_versions(name) if item.generation == generation), None)
    if found is None or _is_soft_deleted(bucket, found) != wants_soft_deleted or (method == "POST") != bool(verb):
        return FakeResponse(status=404)
    if query.get("alt") == "media":
        return FakeResponse(status=400) if wants_soft_deleted else FakeResponse(body=found.content)
    if not verb:
        return _respond(_describe(bucket, name, found) | {"crc32c": found.etag[:8]})
    return _bring_back(bucket, name, found, verb, query)


def _bring_back(bucket: Bucket, name: str, found: Object, verb: str, query: Mapping[str, str]) -> FakeResponse:
    if query.get("ifGenerationMatch") == "0" and name in bucket.objects:
        return FakeResponse(status=412)
    if verb == "rewriteTo" and "rewriteToken" not in query:
        return _respond({"done": False, "rewriteToken": "more"})
    created = _describe(bucket, name, bucket.put(name, found.content))
    return _respond(created if verb == "restore" else {"done": True, "resource": created})


def _list(bucket: Bucket, query: Mapping[str, str], size: int) -> FakeResponse:
    wants_soft_deleted = query.get("softDeleted") == "true"
    if wants_soft_deleted and (bucket.keeps != "soft-delete" or "versions" in query):
        return FakeResponse(status=400)
    items = [
        _describe(bucket, name, item)
        for name, item in bucket.list_versions(query.get("prefix", ""))
        if name >= query.get("startOffset", "") and _is_soft_deleted(bucket, item) == wants_soft_deleted
        if item.ended is None or wants_soft_deleted or query.get("versions") == "true"
    ]
    start = int(query.get("pageToken", 0))
    token = {"nextPageToken": str(start + size)} if len(items) > start + size else {}
    return _respond({"items": items[start : start + size], **token} if items else {})


def _is_soft_deleted(bucket: Bucket, item: Object) -> bool:
    return item.ended is not None and bucket.keeps == "soft-delete"


def _describe(bucket: Bucket, name: str, item: Object) -> dict[str, str]:
    times = {
        "timeCreated": item.modified,
        "softDeleteTime" if _is_soft_deleted(bucket, item) else "timeDeleted": item.ended,
    }
    return {"name": name, "generation": str(item.generation), "size": str(len(item.content))} | {
        field: at.isoformat(timespec="milliseconds").replace("+00:00", "Z") for field, at in times.items() if at
    }


def _respond(document: Mapping[str, object]) -> FakeResponse:
    return FakeResponse(body=json.dumps(document).encode())
