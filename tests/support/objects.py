"""Shared state of the fake object stores: a dictionary of versioned objects behind one lock."""

from __future__ import annotations

import hashlib
import threading
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from urllib.parse import parse_qsl, unquote, urlsplit

from tests.support.http import FakeResponse, Request


@dataclass(frozen=True, slots=True, kw_only=True)
class Object:
    """One stored object."""

    content: bytes
    generation: int
    modified: datetime
    #: The time at which the object was overwritten or deleted, or None if it is current.
    ended: datetime | None = None

    @property
    def etag(self) -> str:
        return hashlib.md5(self.content, usedforsecurity=False).hexdigest()


@dataclass(slots=True)
class Bucket:
    """Objects by name. `lock` is held while a request is handled."""

    objects: dict[str, Object] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)
    #: The parts of multipart uploads, by upload ID and part ID.
    parts: dict[str, dict[str, bytes]] = field(default_factory=dict)
    generations: int = 0
    #: The time for which an object can be neither overwritten nor deleted.
    retention: timedelta = timedelta()
    #: "versions" or "soft-delete" if the bucket keeps deleted and overwritten objects, which are then in `earlier`.
    keeps: str = ""
    earlier: dict[str, list[Object]] = field(default_factory=dict)
    #: The names of the blobs that Azure's mock refuses to undelete.
    denied: set[str] = field(default_factory=set)

    def list_versions(self, prefix: str) -> list[tuple[str, Object]]:
        """Return the earlier and current objects, sorted by name and generation."""
        earlier = ((name, item) for name, items in self.earlier.items() for item in items)
        found = (pair for pair in (*earlier, *self.objects.items()) if pair[0].startswith(prefix))
        return sorted(found, key=lambda pair: (pair[0], pair[1].generation))

    def delete(self, name: str) -> bool:
        """Delete an object, and return whether it existed."""
        item = self.objects.pop(name, None)
        if item is not None and self.keeps:
            self.earlier.setdefault(name, []).append(replace(item, ended=datetime.now(UTC)))
        return item is not None

    def is_retained(self, name: str) -> bool:
        return name in self.objects and datetime.now(UTC) - self.objects[name].modified < self.retention

    def age(self, by: timedelta) -> None:
        """Make all objects older, as if time had passed."""
        with self.lock:
            self.objects = {name: replace(item, modified=item.modified - by) for name, item in self.objects.items()}
            for items in self.earlier.values():
                items[:] = [replace(item, modified=item.modified - by, ended=item.ended - by) for item in items]

    def put(self, name: str, content: bytes) -> Object:
        self.delete(name)
        self.generations += 1
        self.objects[name] = Object(content=content, generation=self.generations, modified=datetime.now(UTC))
        return self.objects[name]


@dataclass(frozen=True, slots=True)
class RequestTarget:
    """The decoded path segments and query parameters of a request."""

    path: tuple[str, ...]
    query: dict[str, str]

    @classmethod
    def from_request(cls, request: Request) -> RequestTarget:
        where = urlsplit(request.path)
        path = tuple(unquote(part) for part in where.path.lstrip("/").split("/"))
        return cls(path, dict(parse_qsl(where.query, keep_blank_values=True)))


def content_response(found: Object, headers: dict[str, str]) -> FakeResponse:
    return FakeResponse(
        body=found.content, headers={"Last-Modified": format_datetime(found.modified, usegmt=True), **headers}
    )
