"""A read-only store over HTTP or HTTPS, for published manifests, channels and discovery documents."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, NoReturn
from urllib.parse import quote

from agents.errors import AccessError, AgentError, NotFoundError, SpecError, TransientError
from agents.net.ca_bundle import find_system_ca_bundle
from agents.net.connection_errors import make_connection_error
from agents.net.proxies import ProxySettings
from agents.stores.keys import check_key
from agents.stores.protocol import StoreEntry, VersionedBlob

if TYPE_CHECKING:
    from requests import Response

CONNECT_TIMEOUT = timedelta(seconds=5)

#: Maximum time between two chunks of a response.
READ_TIMEOUT = timedelta(seconds=60)

#: Total time limit for reading a (small) document, so that a server that sends one byte per minute cannot block a node
#: forever.
READ_DEADLINE = timedelta(minutes=2)

#: Time limit for each `CHUNK_BYTES` of a stream. A stream may be a large backup, so it has no total limit.
STREAM_DEADLINE = timedelta(minutes=30)

CHUNK_BYTES = 1 << 20


class HttpStore:
    """A read-only store of the documents below a URL. Listing and all write methods raise SpecError.

    Keys are literal and are percent-encoded for the request. The empty key refers to the document at the base URL,
    which is requested unchanged.
    """

    def __init__(
        self,
        base: str,
        *,
        read_deadline: timedelta = READ_DEADLINE,
        stream_deadline: timedelta = STREAM_DEADLINE,
        environment: Mapping[str, str] | None = None,
        timeout: timedelta = READ_TIMEOUT,
    ) -> None:
        """Create the store. Proxy settings are read from `environment`, which defaults to `os.environ`."""
        self._original_url = base
        self._base = base.rstrip("/")
        self._environment = os.environ if environment is None else environment
        self._read_deadline = read_deadline
        self._stream_deadline = stream_deadline
        self._timeout = timeout

    @property
    def url(self) -> str:
        """The store's URL, without a trailing slash."""
        return self._base

    def read(self, key: str) -> bytes:
        """Return a whole document."""
        return self.read_versioned(key).content

    def read_versioned(self, key: str) -> VersionedBlob:
        """Return a whole document and its version: the ETag, or a digest of the content if there is no ETag."""
        with self._translate_errors(key), self._send_request("GET", key) as response:
            content = b"".join(self._iter_body(key, response, self._read_deadline))
            return VersionedBlob(
                content=content, version=response.headers.get("ETag") or hashlib.sha256(content).hexdigest()
            )

    def stream(self, key: str) -> Iterator[bytes]:
        """Yield a document in chunks."""
        with self._translate_errors(key):
            response = self._send_request("GET", key)
        return self._stream_chunks(key, response)

    def exists(self, key: str) -> bool:
        """Return True if the document exists. The response body is not downloaded."""
        try:
            with self._translate_errors(key), self._send_request("GET", key):
                return True
        except NotFoundError:
            return False

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        """Raise SpecError, because HTTP does not support listing."""
        return self._raise_read_only("list", prefix)

    # The unused argument is required by the `Store` protocol.
    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:  # noqa: ARG002
        """Raise SpecError, because the store is read-only."""
        self._raise_read_only("write", key)

    def create(self, key: str, content: bytes) -> str:  # noqa: ARG002 - required by the protocol's signature
        """Raise SpecError, because the store is read-only."""
        return self._raise_read_only("create", key)

    # The unused arguments are required by the `Store` protocol.
    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:  # noqa: ARG002
        """Raise SpecError, because the store is read-only."""
        return self._raise_read_only("replace", key)

    def delete(self, key: str) -> None:
        """Raise SpecError, because the store is read-only."""
        self._raise_read_only("delete", key)

    def expire(self, key: str) -> None:
        """Raise SpecError, because the store is read-only."""
        self.delete(key)

    def child(self, prefix: str) -> HttpStore:
        """Return the store below `prefix`."""
        child_url = f"{self._base}/{quote(check_key(prefix))}"
        return HttpStore(
            child_url,
            read_deadline=self._read_deadline,
            stream_deadline=self._stream_deadline,
            environment=self._environment,
        )

    def _send_request(self, method: str, key: str) -> Response:
        """Send a request and return the successful response with its body unread. The caller must close it."""
        from agents.net.requests_session import create_session

        where = f"{self._base}/{quote(check_key(key))}" if key else self._original_url
        timeouts = (min(CONNECT_TIMEOUT, self._timeout).total_seconds(), self._timeout.total_seconds())
        proxies = ProxySettings.from_environment(self._environment).build_requests_proxies(where)
        with create_session() as session:
            response = session.request(
                method, where, stream=True, timeout=timeouts, proxies=proxies, verify=find_system_ca_bundle()
            )
        # requests has already followed all valid redirects, so a remaining 3xx response is an error.
        if response.status_code >= 300:
            response.close()
            raise _make_http_error(response.status_code, f"{where}: {response.status_code} {response.reason}")
        return response

    def _stream_chunks(self, key: str, response: Response) -> Iterator[bytes]:
        with self._translate_errors(key), response:
            yield from self._iter_body(key, response, self._stream_deadline, per_chunk=True)

    def _iter_body(
        self, key: str, response: Response, deadline: timedelta, *, per_chunk: bool = False
    ) -> Iterator[bytes]:
        """Yield the response body as it arrives, and raise TransientError after `deadline`.

        If `per_chunk` is true, the deadline starts again after every `CHUNK_BYTES`.
        This does not wait for full chunks, because that would delay the detection of a slow server.
        """
        expires_at = time.monotonic() + deadline.total_seconds()
        size = 0
        while chunk := response.raw.read1(CHUNK_BYTES, decode_content=True):
            size += len(chunk)
            yield chunk
            if per_chunk and size % CHUNK_BYTES < len(chunk):
                expires_at = time.monotonic() + deadline.total_seconds()
            if time.monotonic() > expires_at:
                raise TransientError(
                    (
                        f"{self._base}/{key}: download timed out after {deadline.total_seconds():g} s with {size} "
                        "bytes received"
                    ),
                    code="store-slow",
                )

    def _raise_read_only(self, operation: str, key: str) -> NoReturn:
        raise SpecError(f"cannot {operation} {self._base}/{key}: an HTTP store is read-only", code="store-read-only")

    @contextmanager
    def _translate_errors(self, key: str) -> Iterator[None]:
        from requests import RequestException
        from urllib3.exceptions import HTTPError

        try:
            yield
        except ValueError as error:  # Both requests and Python's URL parser raise ValueError for an invalid URL.
            if _is_valid_url(self._base):  # The store's own URL is valid, so a redirect led to an invalid URL.
                raise make_connection_error(f"{self._base}/{key}", error, code="store-transient") from error
            raise SpecError(f"{self._base}/{key} is not a valid URL: {error}", code="store-malformed-url") from error
        except (RequestException, HTTPError) as error:
            raise make_connection_error(f"{self._base}/{key}", error, code="store-transient") from error


def _is_valid_url(text: str) -> bool:
    from requests import Request

    try:
        Request("GET", text).prepare()
    except ValueError:
        return False
    return True


def _make_http_error(status: int, message: str) -> AgentError:
    if status in {404, 410}:
        return NotFoundError(message, code="store-not-found")
    if status in {401, 403}:
        return AccessError(message, code="store-access")
    if status in {408, 425, 429} or status >= 500:
        return TransientError(message, code="store-transient")
    return SpecError(message, code="store-unusable")
