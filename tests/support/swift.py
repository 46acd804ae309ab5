"""Fake Keystone v3 and Swift services on loopback, with one container and tokens that a test can revoke.

As in real Swift (`_pre_create_checks` and `PUT` in swift/obj/server.py, 2.38), `If-None-Match` is checked before the
object is written, not atomically. Several concurrent creates can all succeed, and the last write wins. An object whose
`X-Delete-After` has passed counts as absent, also for that check.
"""

from __future__ import annotations

import json
import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from uuid import uuid4

from tests.support.http import FakeResponse, Request, http_server
from tests.support.objects import Bucket, RequestTarget, content_response

CONTAINER = "state"
PAGE = 3
#: The duration of a write in real Swift on an idle machine.
_WRITING_SECONDS = 0.01
#: How long an overtaken creation lags behind the one that overtook it.
_OVERTAKEN_SECONDS = 0.2


class PendingCreations:
    """The objects that are being created.

    A request that arrives after a creation is due always sees the object, even if the writing thread is delayed.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._due: dict[str, list[float]] = defaultdict(list)
        self._overtaken: dict[str, float | None] = {}

    def is_waiting(self, name: str) -> bool:
        """Return whether a creation of this object waits to be overtaken."""
        return name in self._overtaken and self._overtaken[name] is None

    @contextmanager
    def settled(self, name: str) -> Iterator[None]:
        """Wait for overdue creations of this object, and keep creations from starting or finishing during the block."""
        with self._changed:
            self._changed.wait_for(lambda: all(due > time.monotonic() for due in self._due[name]))
            yield

    def create(
        self, name: str, is_there: Callable[[], bool], write: Callable[[], FakeResponse], *, is_overtaken: bool
    ) -> FakeResponse:
        """Check that the object does not exist, and then write it after a delay.

        An overtaken creation waits for the next creation of the object, and is written shortly after that one.
        """
        with self.settled(name):
            if is_there():
                return FakeResponse(status=412)
            if is_overtaken:
                due = self._wait_until_overtaken(name)
            else:
                due = time.monotonic() + _WRITING_SECONDS
                self._due[name].append(due)
                self._schedule_overtaken(name, due + _OVERTAKEN_SECONDS)
        time.sleep(max(0, due - time.monotonic()))
        with self._changed:
            self._changed.wait_for(lambda: min(self._due[name]) == due)
            answer = write()
            self._due[name].remove(due)
            self._changed.notify_all()
        return answer

    def _wait_until_overtaken(self, name: str) -> float:
        self._overtaken[name] = None
        self._changed.wait_for(lambda: self._overtaken[name] is not None)
        return self._overtaken.pop(name)

    def _schedule_overtaken(self, name: str, due: float) -> None:
        if self.is_waiting(name):
            self._overtaken[name] = due
            self._due[name].append(due)
            self._changed.notify_all()


@dataclass(slots=True, kw_only=True)
class SwiftServer:
    url: str = f"swift://{CONTAINER}"
    environment: Mapping[str, str] = field(default_factory=dict)
    tokens: set[str] = field(default_factory=set)
    requests: list[Request] = field(default_factory=list)
    bucket: Bucket = field(default_factory=Bucket)
    #: The creation of an object with this content finishes after one that starts later.
    slow_content: bytes | None = None
    creations: PendingCreations = field(default_factory=PendingCreations)
    #: The clock for object expiry, in seconds.
    clock: Callable[[], float] = time.monotonic
    expiries: dict[str, float] = field(default_factory=dict)

    def delete_if_expired(self, name: str) -> None:
        with self.bucket.lock:
            if self.expiries.get(name, math.inf) <= self.clock():
                self.bucket.objects.pop(name, None)


@contextmanager
def swift_server() -> Iterator[SwiftServer]:
    swift = SwiftServer()
    base: list[str] = []

    def answer(request: Request) -> FakeResponse:
        target = RequestTarget.from_request(request)
        if target.path[:2] == ("v3", "auth"):
            return _handle_keystone(swift, request, base[0])
        if request.headers.get("x-auth-token") not in swift.tokens:
            return FakeResponse(status=401)
        if target.path[:2] != ("v1", "AUTH_p") or target.path[2] != CONTAINER:
            return FakeResponse(status=404)
        name = "/".join(target.path[3:])
        swift.delete_if_expired(name)

        def respond() -> FakeResponse:
            with swift.bucket.lock:
                return (
                    _handle_object(swift, name, request)
                    if name
                    else _handle_container(swift.bucket, request, target.query)
                )

        if request.method == "PUT" and "if-none-match" in request.headers:
            is_slow = request.body == swift.slow_content
            return swift.creations.create(name, lambda: name in swift.bucket.objects, respond, is_overtaken=is_slow)
        with swift.creations.settled(name):
            return respond()

    with http_server(answer) as server:
        base.append(server.url)
        swift.requests = server.requests
        swift.environment = {
            "OS_AUTH_URL": f"{server.url}/v3",
            "OS_USERNAME": "kops",
            "OS_PASSWORD": "swordfish",
            "OS_PROJECT_NAME": "p",
            "OS_DOMAIN_NAME": "Default",
            "OS_REGION_NAME": "one",
        }
        yield swift


def _handle_keystone(swift: SwiftServer, request: Request, base: str) -> FakeResponse:
    identity = json.loads(request.body)["auth"]["identity"]
    secrets = [
        identity.get("password", {}).get("user", {}).get("password"),
        identity.get("application_credential", {}).get("secret"),
    ]
    if "swordfish" not in secrets:
        return FakeResponse(status=401)
    token = uuid4().hex
    swift.tokens.add(token)
    endpoints = [
        {"interface": interface, "region": region, "url": f"{base}/v1/{account}"}
        for interface, region, account in (
            ("internal", "one", "x"),
            ("public", "two", "y"),
            ("public", "one", "AUTH_p"),
        )
    ]
    document = {
        "token": {"catalog": [{"type": "compute", "endpoints": []}, {"type": "object-store", "endpoints": endpoints}]}
    }
    return FakeResponse(status=201, body=json.dumps(document).encode(), headers={"X-Subject-Token": token})


def _handle_object(swift: SwiftServer, name: str, request: Request) -> FakeResponse:
    bucket = swift.bucket
    existing = bucket.objects.get(name)
    if request.method == "PUT":
        swift.expiries[name] = swift.clock() + float(request.headers.get("x-delete-after", math.inf))
        return FakeResponse(status=201, headers={"ETag": bucket.put(name, request.body).etag})
    if existing is None:
        return FakeResponse(status=404)
    if request.method == "DELETE":
        del bucket.objects[name]
        return FakeResponse(status=204)
    return content_response(existing, {"ETag": existing.etag})


def _handle_container(bucket: Bucket, request: Request, query: Mapping[str, str]) -> FakeResponse:
    if request.method == "HEAD":
        return FakeResponse(status=204)
    if int(query.get("limit", "0")) > PAGE:
        # Same as `constrain_req_limit` in swift/common/request_helpers.py. Each cloud chooses its own maximum.
        return FakeResponse(status=412)
    names = sorted(
        name for name in bucket.objects if name.startswith(query.get("prefix", "")) and name > query.get("marker", "")
    )
    entries = [
        {"name": name, "bytes": len(found.content), "last_modified": found.modified.strftime("%Y-%m-%dT%H:%M:%S.%f")}
        for name, found in ((name, bucket.objects[name]) for name in names[:PAGE])
    ]
    return FakeResponse(body=json.dumps(entries).encode())
