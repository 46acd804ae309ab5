"""Open HTTP(S), file and state store URLs as byte streams, optionally starting at an offset.

This module only transfers bytes. Hash checks, mirrors and resumption are handled by `nodeup.assets.download`.

A restart of systemd-networkd keeps addresses and open connections, but all lookups fail until the DHCP server has
responded again. nodeup restarts networkd for some network plugins, and needrestart does so after an update.
"""

from __future__ import annotations

import os
import re
import socket
import urllib.parse
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus
from pathlib import Path

from agents.clock import Clock, SystemClock
from agents.errors import AccessError, AgentError, NotFoundError, RefusedError, SpecError, TransientError
from agents.host import strict_paths
from agents.net.http import HttpClient, Response, StatusError
from agents.net.proxies import ProxySettings
from agents.waiting import delays_within, retry
from nodeup.assets.registry_access import RegistryAccess

#: Timeout for connecting, and for each read. Upstream allows 30 s for each, and 3 minutes for the whole body.
TIMEOUT_SECONDS = 30.0
#: Read size of 512 KiB. This needs fewer system calls than 256 KiB, and a chunk is still in the CPU cache when it is
#: hashed after being written.
CHUNK_BYTES = 1 << 19
#: Error code for a download that is refused because the transport is offline.
OFFLINE = "offline"


_RESOLVED_DIRECTORY = Path("/run/systemd/resolve")
#: The gap is usually shorter than a second. This also allows for a DHCP request that has to be repeated.
_TIMEOUT = timedelta(seconds=5)
_INTERVAL = timedelta(milliseconds=100)
_SYSTEM_CLOCK = SystemClock()


@dataclass(frozen=True, slots=True, kw_only=True)
class DownloadStream:
    """An open response body."""

    #: File offset at which the body starts. This is the requested offset, or 0 if the server does not support ranges.
    offset: int
    #: Total size of the file, or None if the server does not report it.
    total_bytes: int | None
    pieces: Iterator[bytes]
    #: Closes the connection. A read that is in progress in another thread fails with an error.
    close: Callable[[], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteFileInfo:
    """The metadata that a mirror reports for a file."""

    #: File size, or None if the mirror does not report it.
    size_bytes: int | None
    #: Whether the mirror supports range requests, so that an interrupted download can be resumed.
    accepts_ranges: bool


class DownloadTransport:
    """A client that opens asset URLs.

    It uses the proxy settings (HTTPS_PROXY, NO_PROXY) of the given environment, which defaults to this process's
    environment.
    """

    def __init__(
        self,
        environment: Mapping[str, str] | None = None,
        *,
        timeout_seconds: float = TIMEOUT_SECONDS,
        offline: bool = False,
        access: RegistryAccess | None = None,
    ) -> None:
        """Create the transport.

        `access` holds the credentials and proxy settings for container registries. If it is given, the proxy variables
        are read from `access.environment` instead of `environment`.
        """
        self.access = access or RegistryAccess(environment=dict(os.environ if environment is None else environment))
        self._environment = self.access.environment
        self._timeout = timeout_seconds
        self._offline = offline

    def open(self, url: str, *, offset: int = 0) -> DownloadStream:
        """Open a URL and return its body starting at `offset`, or at 0 if the source does not support offsets.

        Raises:
            NotFoundError: For HTTP 404 and 410.
            AccessError: For HTTP 401 and 403.
            TransientError: For failures that may be temporary. The code is "range" if `offset` is past the end of the
                file.
            RefusedError: With code "offline" if the transport is offline.
        """
        scheme = urllib.parse.urlsplit(url).scheme
        self.refuse_if_offline(url)
        if scheme in {"http", "https"}:
            return self._open_http(url, offset)
        if scheme == "file":
            return _open_file(Path(urllib.parse.unquote(urllib.parse.urlsplit(url).path)), offset)
        if scheme:
            return self._open_store(url)
        raise SpecError(f"invalid asset URL {url!r}")

    def refuse_if_offline(self, what: str) -> None:
        """Raise RefusedError with code "offline" if downloads are disabled. `what` names the requested item."""
        if self._offline:
            raise RefusedError(
                f"{what} is not in the cache, and downloads are disabled because this node is configured from a bundle",
                code=OFFLINE,
                hint=(
                    "run `nodeup bundle apply FILE` again, with the same --cache as this command; "
                    "if that does not help, recreate the bundle for this node's configuration and architecture"
                ),
            )

    def probe(self, url: str) -> RemoteFileInfo:
        """Return a file's metadata, reading at most one byte of it. The errors are the same as for `open`.

        This requests the first byte instead of using HEAD, because some object stores sign only GET requests, and only
        a ranged response proves that ranges work.
        """
        scheme = urllib.parse.urlsplit(url).scheme
        if scheme not in {"http", "https"}:
            stream = self.open(url)
            stream.close()
            return RemoteFileInfo(size_bytes=stream.total_bytes, accepts_ranges=scheme == "file")
        with self._request(url, "bytes=0-0") as response:
            is_partial = response.status == HTTPStatus.PARTIAL_CONTENT
            return RemoteFileInfo(size_bytes=_parse_range(response, 0)[1], accepts_ranges=is_partial)

    def _open_http(self, url: str, offset: int) -> DownloadStream:
        response = self._request(url, f"bytes={offset}-" if offset else "")
        start, total = _parse_range(response, offset)
        return DownloadStream(
            offset=start, total_bytes=total, pieces=_iter_http_chunks(url, response), close=response.close
        )

    def _request(self, url: str, range_: str) -> Response:
        headers = {"Range": range_} if range_ else {}
        client = HttpClient(timeout_seconds=self._timeout, proxies=ProxySettings.from_environment(self._environment))
        try:
            return send_despite_dns_gap(lambda: client.open(url, headers=headers))
        except StatusError as error:
            raise _error_for_status(url, error.code) from error
        except (OSError, ValueError) as error:
            raise TransientError(f"{url}: {error}") from error

    def _open_store(self, url: str) -> DownloadStream:
        from agents.stores.url import open_store

        # kops percent-encodes asset URLs, but stores expect literal keys.
        parent, _, name = urllib.parse.unquote(url).rpartition("/")
        return DownloadStream(
            offset=0,
            total_bytes=None,
            pieces=open_store(parent, environment=self._environment).stream(name),
            close=lambda: None,
        )


def send_despite_dns_gap[T](
    send: Callable[[], T], *, clock: Clock = _SYSTEM_CLOCK, resolved_directory: Path = _RESOLVED_DIRECTORY
) -> T:
    """Return the result of `send`. Only temporary lookup failures are retried, and only on a machine with resolved."""
    return retry(
        send,
        on=OSError,
        is_final=lambda error: not (_is_temporary_lookup_failure(error) and strict_paths.exists(resolved_directory)),
        delays=_delays_from_first_failure(clock),
        sleep=clock.sleep,
    )


def with_default_proxy(environment: Mapping[str, str], proxy: tuple[tuple[str, str], ...]) -> dict[str, str]:
    """Return a copy of the environment, adding the cluster's proxy variables if it sets no proxy itself."""
    own = ProxySettings.from_environment(environment)
    return dict(environment) if own.http or own.https else {**environment, **dict(proxy)}


def _iter_http_chunks(url: str, response: Response) -> Iterator[bytes]:
    try:
        with response:
            yield from response.iter_chunks(CHUNK_BYTES)
    except (OSError, ValueError, AttributeError) as error:
        # ValueError and AttributeError are raised if another thread has closed the response.
        raise TransientError(f"{url}: connection failed during the download: {error}") from error


def _parse_range(response: Response, offset: int) -> tuple[int, int | None]:
    """Return the offset at which the body starts and the total file size, if known."""
    if response.status == HTTPStatus.PARTIAL_CONTENT:
        match = re.fullmatch(r"bytes (\d+)-\d+/(\d+|\*)", response.headers.get("Content-Range", ""))
        if match is not None and int(match[1]) == offset:
            return offset, None if match[2] == "*" else int(match[2])
        response.close()
        raise TransientError(
            f"requested bytes from offset {offset}, but got Content-Range {response.headers.get('Content-Range')!r}",
            code="range",
        )
    return 0, response.size_bytes


def _error_for_status(url: str, status: int) -> AgentError:
    match status:
        case 401 | 403:
            return AccessError(f"{url}: access denied (HTTP {status})")
        case 404 | 410:
            return NotFoundError(f"{url}: not found (HTTP {status})")
        case 416:
            return TransientError(f"{url}: the requested range is not satisfiable (HTTP 416)", code="range")
        case _:
            return TransientError(f"{url}: the server returned HTTP {status}")


def _open_file(path: Path, offset: int) -> DownloadStream:
    try:
        file = path.open("rb")
        file.seek(offset)
    except FileNotFoundError as error:
        raise NotFoundError(f"{path} does not exist") from error
    except OSError as error:
        raise TransientError(f"{path}: {error.strerror}") from error

    def pieces() -> Iterator[bytes]:
        with file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    return DownloadStream(offset=offset, total_bytes=path.stat().st_size, pieces=pieces(), close=file.close)


def _delays_from_first_failure(clock: Clock) -> Iterator[timedelta]:
    """Start the timeout when the first delay is needed, so that a slow redirect does not use it up."""
    yield from delays_within(clock, _TIMEOUT, _INTERVAL)


def _is_temporary_lookup_failure(error: OSError) -> bool:
    return isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN
