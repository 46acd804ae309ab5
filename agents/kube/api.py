"""A minimal Kubernetes API client. It does not cache responses, and repeats a request only with new credentials.

    with KubeApi(read_kubeconfig_access(host, "/var/lib/kops/kubeconfig")) as api:
        api.get("/api/v1/namespaces/kube-system")
        api.patch("/api/v1/nodes/node-0", {"metadata": {"labels": {"a": ""}}})

HTTP errors are converted to the errors in `agents.errors`. The client uses `http.client`, because Kubernetes client
libraries need far more memory and startup time. `agents.kube.resources` maps object kinds to API paths.
"""

from __future__ import annotations

import copy
import json
import socket
import ssl
import threading
import time
from collections.abc import Generator, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from enum import Enum
from http.client import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead
from typing import TYPE_CHECKING, Any, Self

from agents.codec.documents import try_parse_json_object
from agents.errors import (
    AccessError,
    AgentError,
    ConflictError,
    NotFoundError,
    SpecError,
    TransientError,
    VerificationError,
)
from agents.kube.access import KubeAccess
from agents.kube.client_connection import Connector, enable_keepalive, is_closed_by_peer
from agents.values.retry_after import parse_requested_delay

if TYPE_CHECKING:
    from agents.kube.login import KubeconfigLogin

#: A Kubernetes API object or list, as parsed JSON.
Document = dict[str, Any]

CONNECT_TIMEOUT = timedelta(seconds=5)
#: Timeout for a whole request. The API server's own timeout is 60 s.
CALL_TIMEOUT = timedelta(seconds=30)
#: The same page size as client-go. An unpaginated list of 5,000 nodes would take 50 MB of memory.
PAGE_SIZE = 500
#: A watch that is silent for this long after its server-side timeout counts as a lost connection.
_WATCH_GRACE = timedelta(seconds=10)


class ApiServerUnreachableError(TransientError):
    """The API server did not respond at all, so further requests will probably fail too.

    A temporary error response raises a plain TransientError instead, because a request for another object may still
    succeed.
    """

    code = "kube-silent"


class ThrottledError(TransientError):
    """The API server is overloaded (HTTP 429) and did not process the request."""

    code = "kube-transient"

    def __init__(self, message: str, *, retry_after: timedelta) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class WatchExpiredError(TransientError):
    """The API server no longer has the resource version that a watch started from. List the objects again."""

    code = "kube-transient"


class PatchType(Enum):
    """The Kubernetes patch types. Each value is the content type of the request."""

    #: Server-side apply. The patch lists all fields that this client manages, and requires the query parameter
    #: fieldManager.
    APPLY = "application/apply-patch+yaml"
    MERGE = "application/merge-patch+json"
    STRATEGIC = "application/strategic-merge-patch+json"
    JSON = "application/json-patch+json"


class KubeApi:
    """A client for one API server that reuses a single connection. It is not thread-safe.

    If the credentials expire or the server rejects them, the client and its clones get new ones from `source`.
    """

    def __init__(
        self, access: KubeAccess, *, timeout: timedelta = CALL_TIMEOUT, source: KubeconfigLogin | None = None
    ) -> None:
        self.server = access.server
        self._timeout = timeout
        self._credentials = SharedCredentials(access, source)
        #: The connector of the last request, which opened the connection.
        self._connector = self._credentials.connector
        self._connection: HTTPConnection | None = None
        #: The header Accept of every request.
        self.accept = "application/json, */*"

    @property
    def access(self) -> KubeAccess:
        """The CA and the credentials that the client uses now."""
        return self._credentials.connector.access

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def clone(self) -> Self:
        """Return a client with the same credentials and its own connection, for use in another thread."""
        clone = copy.copy(self)
        clone._connection = None  # noqa: SLF001
        return clone

    def close(self) -> None:
        """Close the connection; the next call opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def get(self, path: str, query: Mapping[str, str] | None = None) -> Document:
        """Return the object at `path`. Raise NotFoundError if it does not exist."""
        return self._request_json("GET", path, query)

    def iter_objects(
        self, path: str, *, labels: str = "", fields: str = "", page_size: int = PAGE_SIZE
    ) -> Iterator[Document]:
        """Yield all objects of a paginated list, filtered by the `labels` and `fields` selectors."""
        for page in self.iter_pages(path, labels=labels, fields=fields, page_size=page_size):
            yield from page.get("items") or ()

    def iter_pages(
        self, path: str, *, labels: str = "", fields: str = "", page_size: int = PAGE_SIZE
    ) -> Iterator[Document]:
        """Yield the pages of a collection, at least one. Each has the resourceVersion from which a watch can start."""
        query = {"limit": str(page_size), "labelSelector": labels, "fieldSelector": fields}
        while query.get("continue") != "":
            page = self.get(path, {name: value for name, value in query.items() if value})
            yield page
            query["continue"] = (page.get("metadata") or {}).get("continue") or ""

    def watch(
        self, path: str, *, timeout: timedelta, fields: str = "", resource_version: str = ""
    ) -> Generator[tuple[str, Document]]:
        """Yield the type and object of each change to a collection, until the server ends the watch after `timeout`.

        The types are ADDED, MODIFIED, DELETED and BOOKMARK. Without `resource_version`, the watch starts with an ADDED
        event for each existing object. The watch occupies this client's connection, so use a clone for other requests.
        `agents.kube.watch_loop` continues a watch after its end.

        Raises:
            WatchExpiredError: If `resource_version` is too old.
        """
        query = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(max(1, round(timeout.total_seconds()))),
            "fieldSelector": fields,
            "resourceVersion": resource_version,
        }
        try:
            response, stream, _ = self._start_request("GET", path, {name: text for name, text in query.items() if text})
            with response:
                stream.settimeout((timeout + _WATCH_GRACE).total_seconds())
                while line := response.readline():
                    yield _parse_watch_event(line, path)
        except (OSError, HTTPException) as error:
            raise self._make_connection_error(f"WATCH {path}", error) from error
        finally:
            self.close()

    def create(self, path: str, document: Document | bytes, query: Mapping[str, str] | None = None) -> Document:
        """Create an object, or encoded JSON, in the collection at `path`. Raise ConflictError if it exists."""
        return self._request_json("POST", path, query, document)

    def replace(self, path: str, document: Document) -> Document:
        """Replace the object at `path`. Raise ConflictError if `document` has an outdated resourceVersion."""
        return self._request_json("PUT", path, None, document)

    def patch(
        self, path: str, document: object, kind: PatchType = PatchType.MERGE, query: Mapping[str, str] | None = None
    ) -> Document:
        """Patch the object at `path`. Raise ConflictError if `document` has an outdated resourceVersion."""
        return self._request_json("PATCH", path, query, document, kind.value)

    def delete(self, path: str, *, uid: str = "", resource_version: str = "", immediately: bool = False) -> None:
        """Delete the object at `path`. Its dependents are deleted in the background.

        `immediately` skips the grace period, in which a kubelet would confirm that a Pod has stopped.

        Raises:
            ConflictError: If `uid` or `resource_version` is given and does not match the object.
        """
        required = {name: value for name, value in (("uid", uid), ("resourceVersion", resource_version)) if value}
        preconditions = {"preconditions": required} if required else {}
        grace = {"gracePeriodSeconds": 0} if immediately else {}
        self._request_json("DELETE", path, None, {"propagationPolicy": "Background", **preconditions, **grace})

    def get_text(self, path: str) -> str:
        """Return the response of a plain-text endpoint such as /readyz."""
        return self._send_request("GET", path, None, None, "").decode(errors="replace")

    def _request_json(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None,
        document: object = None,
        content_type: str = "application/json",
    ) -> Document:
        content = self._send_request(method, path, query, document, content_type)
        parsed = try_parse_json_object(content)
        if parsed is None:
            raise TransientError(
                f"{method} {path} to {self.server} returned a response that is not a JSON object", code="kube-transient"
            )
        return parsed

    def _send_request(
        self, method: str, path: str, query: Mapping[str, str] | None, document: object, content_type: str
    ) -> bytes:
        """Send a request and return the response body, or raise an error if the request fails."""
        body = None
        if document is not None:
            body = content_type, document if isinstance(document, bytes) else json.dumps(document).encode()
        try:
            response, stream, deadline = self._start_request(method, path, query or {}, body)
            content = _read_body(None if response.will_close else stream, response, deadline)
        except (OSError, HTTPException) as error:
            self.close()
            raise self._make_connection_error(f"{method} {path}", error) from error
        if response.will_close:
            self.close()
        return content

    def _start_request(
        self, method: str, path: str, query: Mapping[str, str], body: tuple[str, bytes] | None = None
    ) -> tuple[HTTPResponse, socket.socket, float]:
        """Send a request, and return the successful response, its socket and the deadline for reading its body.

        The server has not processed a request that fails with HTTP 401, so it is safe to repeat even a write.
        """
        is_watch = "watch" in query
        connector = self._credentials.get_connector()
        may_renew = True
        while True:
            # A login can take minutes, which do not count toward the timeout.
            deadline = time.monotonic() + self._timeout.total_seconds()
            connection = self._get_connection(connector)
            stream = connection.sock
            if is_watch:
                enable_keepalive(connection)
            connector.send(connection, method, path, query, body, self.accept)
            response = connection.getresponse()
            if response.status < 300:
                return response, stream, deadline
            content = _read_body(connection.sock, response, deadline)
            renewed = self._credentials.renew(connector) if response.status == 401 and may_renew else connector
            if renewed is connector:
                raise self._make_response_error(f"{'WATCH' if is_watch else method} {path}", response, content)
            connector = renewed
            may_renew = False

    def _get_connection(self, connector: Connector) -> HTTPConnection:
        """Return the open connection, or a new one if the server has closed it or the credentials have changed."""
        if self._connection is not None and (connector is not self._connector or is_closed_by_peer(self._connection)):
            self.close()
        self._connector = connector
        if self._connection is None:
            self._connection = connector.connect(timeout=CONNECT_TIMEOUT, proxy_timeout=self._timeout)
        self._connection.sock.settimeout(self._timeout.total_seconds())
        return self._connection

    def _make_response_error(self, call: str, response: HTTPResponse, content: bytes) -> AgentError:
        if response.status == 401 and (cause := self._credentials.explain_rejection(self._connector)):
            return AccessError(f"cannot log in to {self.server} (HTTP 401): {cause}", code="kube-access")
        message = f"{call} to {self.server} failed with HTTP {response.status}: {_extract_error_message(content)}"
        if response.status == 429:
            delay = parse_requested_delay(response.getheader("Retry-After"), datetime.now(UTC))
            return ThrottledError(message, retry_after=timedelta(seconds=1) if delay is None else delay)
        if response.status == 410 and call.startswith("WATCH"):
            return WatchExpiredError(message)
        return _make_http_error(response.status, message)

    def _make_connection_error(self, call: str, error: Exception) -> AgentError:
        route = self._connector.route
        if isinstance(error, ssl.SSLCertVerificationError):
            message = f"cannot verify the TLS certificate of the API server at {route}: {error.verify_message}"
            return VerificationError(message, code="kube-certificate")
        reason = getattr(error, "reason", None) or str(error) or type(error).__name__
        # A load balancer that verifies client certificates rejects them during the handshake.
        if "ALERT_CERTIFICATE" in reason and (cause := self._credentials.explain_rejection(self._connector)):
            return AccessError(f"cannot log in to {self.server} ({reason}): {cause}", code="kube-access")
        return ApiServerUnreachableError(f"no response from {route} to {call}: {reason}")


def _read_body(connection: socket.socket | None, response: HTTPResponse, deadline: float) -> bytes:
    chunks = []
    with response:
        while chunk := response.read1(1 << 20):
            chunks.append(chunk)
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise TimeoutError("timed out reading the response")
            if connection is not None:
                connection.settimeout(remaining)
        if response.length:
            raise IncompleteRead(b"".join(chunks), response.length)
    return b"".join(chunks)


def _parse_watch_event(line: bytes, path: str) -> tuple[str, Document]:
    event = try_parse_json_object(line) or {}
    kind = event.get("type")
    document = event.get("object")
    if not isinstance(kind, str) or not isinstance(document, dict):
        raise TransientError(f"the watch of {path} ended with an incomplete event", code="kube-transient")
    if kind == "ERROR":
        message = f"the watch of {path} failed: {document.get('message') or 'no reason given'}"
        if document.get("code") == 410:
            raise WatchExpiredError(message)
        raise TransientError(message, code="kube-transient")
    return kind, document


def _extract_error_message(content: bytes) -> str:
    """Return the message of an error response: the message of its Status object, or otherwise its text.

    For /readyz, only the failed checks are included.
    """
    document = try_parse_json_object(content)
    if document is not None:
        return str(document.get("message") or "no reason given")
    lines = [
        line for line in content.decode(errors="replace").splitlines() if line.strip() and not line.startswith("[+]")
    ]
    return "; ".join(lines)[:500] or "no reason given"


def _make_http_error(status: int, message: str) -> AgentError:
    """Return the error that corresponds to an HTTP status code."""
    match status:
        case 401 | 403:
            return AccessError(message, code="kube-access")
        case 404:
            return NotFoundError(message, code="kube-not-found")
        case 409:
            return ConflictError(message, code="kube-conflict")
        case 400 | 405 | 406 | 413 | 415 | 422:
            return SpecError(message, code="kube-refused")
        case _:
            # The remaining statuses may be temporary: 408, 5xx, and 410 (a list's continue token has expired).
            return TransientError(message, code="kube-transient")


class SharedCredentials:
    """The current credentials. Threads that need new ones at the same time share one reload, and so one login."""

    def __init__(self, access: KubeAccess, source: KubeconfigLogin | None) -> None:
        self.connector = Connector(access)
        self._source = source
        self._lock = threading.Lock()
        self._reloads = 0
        #: The error of the last reload, or None if it succeeded.
        self._failure: AgentError | None = None

    def get_connector(self) -> Connector:
        """Return the connector for the next request.

        Credentials that are still expired after a reload are used anyway, because the local clock may be wrong.
        """
        connector = self.connector
        expires = connector.access.expires
        return self.renew(connector) if expires and expires <= datetime.now(UTC) else connector

    def renew(self, outdated: Connector) -> Connector:
        """Return a connector with newer credentials, or `outdated` if there are none."""
        if self._source is None:
            return outdated
        reloads = self._reloads
        with self._lock:
            if self.connector is not outdated:
                return self.connector
            if self._reloads == reloads:
                self._reload(self._source)
            if self._failure:
                raise self._failure
            return self.connector

    def explain_rejection(self, connector: Connector) -> str:
        """Return the probable cause and the fix of a failed authentication, or "" if they are unknown."""
        return self._source.explain_rejection(connector.access) if self._source else ""

    def _reload(self, source: KubeconfigLogin) -> None:
        self._failure = None
        try:
            if (access := source.reload()) != self.connector.access:
                self.connector = Connector(access)
        except AgentError as error:
            self._failure = error
        self._reloads += 1
