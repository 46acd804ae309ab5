"""A minimal Kubernetes API client. It does not retry requests or cache responses.

    with KubeApi(read_kubeconfig_access(host, "/var/lib/kops/kubeconfig")) as api:
        api.get("/api/v1/namespaces/kube-system")
        api.patch("/api/v1/nodes/node-0", {"metadata": {"labels": {"a": ""}}})

HTTP errors are converted to the errors in `agents.errors`. The client uses `agents.net.http`, because Kubernetes client
libraries need far more memory and startup time. `agents.kube.resources` maps object kinds to API paths.
"""

from __future__ import annotations

import copy
import json
import select
import socket
import ssl
import time
from collections.abc import Generator, Iterator, Mapping
from datetime import timedelta
from enum import Enum
from typing import Any, Self
from urllib.parse import SplitResult, urlencode, urlsplit

from agents.codec.documents import parse_json
from agents.errors import (
    AccessError,
    AgentError,
    ConflictError,
    NotFoundError,
    SpecError,
    TransientError,
    VerificationError,
)
from agents.host.memory_file import create_memory_file
from agents.kube.access import KubeAccess
from agents.net.http import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead, attach_connection

#: A Kubernetes API object or list, as parsed JSON.
Document = dict[str, Any]

CONNECT_TIMEOUT = timedelta(seconds=5)
#: Timeout for a whole request. The API server's own timeout is 60 s.
CALL_TIMEOUT = timedelta(seconds=30)
#: The same page size as client-go. An unpaginated list of 5,000 nodes would take 50 MB of memory.
PAGE_SIZE = 500
#: A watch that is silent for this long after its server-side timeout counts as a lost connection.
_WATCH_GRACE = timedelta(seconds=10)
#: TCP keepalive settings for watches. They detect a server that lost power after about 20 s, without any API request.
_KEEPALIVE = ((socket.TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 3), (socket.TCP_KEEPCNT, 3))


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
    """A client for one API server that reuses a single connection. It is not thread-safe."""

    def __init__(self, access: KubeAccess, *, timeout: timedelta = CALL_TIMEOUT) -> None:
        self._access, self._timeout = access, timeout
        self._url = _validate_server_url(access)
        self._context = _build_tls_context(access) if self._url.scheme == "https" else None
        self._connection: HTTPConnection | None = None

    @property
    def server(self) -> str:
        """The URL of the server."""
        return self._access.server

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

    def iter_objects(self, path: str, *, labels: str = "", fields: str = "") -> Iterator[Document]:
        """Yield all objects of a paginated list, filtered by the `labels` and `fields` selectors."""
        query = {"limit": str(PAGE_SIZE), "labelSelector": labels, "fieldSelector": fields}
        while True:
            page = self._request_json("GET", path, {name: value for name, value in query.items() if value})
            yield from page.get("items") or ()
            query["continue"] = (page.get("metadata") or {}).get("continue") or ""
            if not query["continue"]:
                return

    def watch(
        self, path: str, *, timeout: timedelta, fields: str = "", resource_version: str = ""
    ) -> Generator[tuple[str, Document], None, None]:
        """Yield the type and object of each change to a collection, until the server ends the watch after `timeout`.

        The types are ADDED, MODIFIED, DELETED and BOOKMARK. Without `resource_version`, the watch starts with an ADDED
        event for each existing object. The watch occupies this client's connection, so use a clone for other requests.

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
            connection = self._get_connection()
            stream = connection.sock
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEPALIVE:
                stream.setsockopt(socket.IPPROTO_TCP, option, value)
            target = self._build_target(path, {name: value for name, value in query.items() if value})
            connection.request("GET", target, headers=self._build_headers())
            with connection.getresponse() as response:
                if response.status >= 300:
                    raise self._make_response_error(f"WATCH {path}", response, response.read())
                stream.settimeout((timeout + _WATCH_GRACE).total_seconds())
                while line := response.readline():
                    yield _parse_watch_event(line, path)
        except (OSError, HTTPException) as error:
            raise _convert_connection_error(error, f"WATCH {path}", self.server) from error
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

    def delete(self, path: str, *, uid: str = "", immediately: bool = False) -> None:
        """Delete the object at `path`. Its dependents are deleted in the background.

        `immediately` skips the grace period, in which a kubelet would confirm that a Pod has stopped.

        Raises:
            ConflictError: If `uid` is given and does not match the object's UID.
        """
        preconditions = {"preconditions": {"uid": uid}} if uid else {}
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
        parsed = _parse_json_object(content)
        if parsed is None:
            raise TransientError(
                f"{method} {path} to {self.server} returned a response that is not a JSON object", code="kube-transient"
            )
        return parsed

    def _send_request(
        self, method: str, path: str, query: Mapping[str, str] | None, document: object, content_type: str
    ) -> bytes:
        """Send a request and return the response body, or raise an error if the request fails."""
        deadline = time.monotonic() + self._timeout.total_seconds()
        headers, body = self._build_headers(), None
        if document is not None:
            headers["Content-Type"] = content_type
            body = document if isinstance(document, bytes) else json.dumps(document).encode()
        try:
            connection = self._get_connection()
            connection.request(method, self._build_target(path, query), body=body, headers=headers)
            response = connection.getresponse()
            content = _read_body(connection.sock, response, deadline)
        except (OSError, HTTPException) as error:
            self.close()
            raise _convert_connection_error(error, f"{method} {path}", self.server) from error
        if response.will_close:
            self.close()
        if response.status >= 300:
            raise self._make_response_error(f"{method} {path}", response, content)
        return content

    def _build_headers(self) -> dict[str, str]:
        headers = {"Accept": "application/json", "User-Agent": "node-agents"}
        if self._access.token:
            headers["Authorization"] = f"Bearer {self._access.token.reveal().decode('latin-1')}"
        return headers

    def _build_target(self, path: str, query: Mapping[str, str] | None) -> str:
        return f"{self._url.path.rstrip('/')}{path}{'?' + urlencode(query) if query else ''}"

    def _make_response_error(self, call: str, response: HTTPResponse, content: bytes) -> AgentError:
        message = f"{call} to {self.server} failed with HTTP {response.status}: {_extract_error_message(content)}"
        if response.status == 429:
            seconds = response.getheader("Retry-After") or ""
            return ThrottledError(message, retry_after=timedelta(seconds=int(seconds) if seconds.isdecimal() else 1))
        return _make_http_error(response.status, message)

    def _get_connection(self) -> HTTPConnection:
        """Return the open connection, or a new one if there is none or the server has closed it."""
        if self._connection is not None and _is_closed_by_peer(self._connection.sock):
            self.close()
        if self._connection is None:
            host, port = self._url.hostname or "", self._url.port or (443 if self._context else 80)
            connected = socket.create_connection((host, port), timeout=CONNECT_TIMEOUT.total_seconds())
            connection = self._connection = attach_connection(connected, host, port)
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._context:
                connection.sock = self._context.wrap_socket(
                    connection.sock, server_hostname=self._access.server_name or host
                )
        self._connection.sock.settimeout(self._timeout.total_seconds())
        return self._connection


def _validate_server_url(access: KubeAccess) -> SplitResult:
    parts = urlsplit(access.server)
    if parts.scheme not in {"https", "http"} or not parts.hostname:
        raise SpecError(f"invalid API server URL: expected https://HOST:PORT, found {access.server!r}")
    if parts.scheme == "http" and (access.token or access.certificate):
        raise SpecError(f"refusing to send credentials to {access.server} without TLS; use an https:// URL")
    return parts


def _build_tls_context(access: KubeAccess) -> ssl.SSLContext:
    try:
        # The CA bundle may contain comments with non-ASCII characters, which the ssl module rejects.
        context = ssl.create_default_context(cadata=access.authority.decode("ascii", "ignore") or None)
        if access.certificate:
            with create_memory_file(access.certificate + b"\n" + access.key.reveal()) as path:
                context.load_cert_chain(path)
    except ssl.SSLError as error:
        raise SpecError(
            f"cannot load the CA, or the client certificate and key, for {access.server}: {error.reason}"
        ) from error
    return context


def _is_closed_by_peer(connection: socket.socket | None) -> bool:
    """Return True if an idle connection has been closed. Between requests, a readable socket means end of file."""
    if connection is None:
        return True
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))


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


def _parse_json_object(content: bytes) -> Document | None:
    try:
        parsed = parse_json(content)
    except ValueError:
        return None
    return parsed if isinstance(parsed, dict) else None


def _parse_watch_event(line: bytes, path: str) -> tuple[str, Document]:
    event = _parse_json_object(line) or {}
    kind, document = event.get("type"), event.get("object")
    if not isinstance(kind, str) or not isinstance(document, dict):
        raise TransientError(f"the watch of {path} ended with an incomplete event", code="kube-transient")
    if kind == "ERROR":
        message = f"the watch of {path} failed: {document.get('message') or 'no reason given'}"
        if document.get("code") == 410:
            raise WatchExpiredError(message)
        raise TransientError(message, code="kube-transient")
    return kind, document


def _convert_connection_error(error: Exception, call: str, server: str) -> AgentError:
    if isinstance(error, ssl.SSLCertVerificationError):
        message = f"cannot verify the TLS certificate of the API server at {server}: {error.verify_message}"
        return VerificationError(message, code="kube-certificate")
    reason = error.reason if isinstance(error, ssl.SSLError) and error.reason else str(error) or type(error).__name__
    return ApiServerUnreachableError(f"no response from {server} to {call}: {reason}")


def _extract_error_message(content: bytes) -> str:
    """Return the message of an error response: the message of its Status object, or otherwise its text.

    For /readyz, only the failed checks are included.
    """
    document = _parse_json_object(content)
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
