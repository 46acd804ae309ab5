"""Measure how long the store takes to respond, and derive the election's timing from that (decision 0008).

The measurement affects only availability. Safety rests on the lifetime that is written in the lock record, which
managers of every release wait for.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from datetime import timedelta
from typing import Protocol

from agents.errors import ConflictError, NotFoundError
from agents.stores.concurrent import start_in_thread
from agents.stores.protocol import SHORT_REQUEST_TIMEOUT
from etcdmanager.daemon.election.lock_record import LOCK_REQUEST_TIMEOUT, LONG_TTL, TTL, LockRecord

#: Time for which a slow response counts. An overloaded store also responds quickly now and then.
_MEMORY_SECONDS = 30.0
#: A record's lifetime on a slow store is this base plus three response times: its own write, the check for the
#: majority marker, and the next write. The base covers a store that slows down to 10 s between two writes.
_BASE_LIFETIME_SECONDS = 20.0
_REQUESTS_PER_LIFETIME = 3
#: Less than `LONG_TTL`, which tells readers that the record is renewed rarely.
_MAX_LIFETIME_SECONDS = 75.0


class Sender(Protocol):
    """A way to run a store request that is safe to repeat."""

    def __call__[T](self, request: Callable[[], T], /, *, resend_after: timedelta) -> T:
        """Return the result of the request, or raise its error."""


def send_once[T](request: Callable[[], T], /, *, resend_after: timedelta) -> T:
    """Run a request in the calling thread."""
    del resend_after
    return request()


def send_hedged[T](request: Callable[[], T], /, *, resend_after: timedelta) -> T:
    """Run a request, send it again whenever `resend_after` passes without a response, and return the first outcome.

    A connection that hangs needs an early retry, and a slow store needs a long wait. The two look the same at first, so
    the earlier attempts keep running. The timeout of the store's client ends them.
    """
    attempts: list[Future[T]] = []
    while True:
        attempts.append(start_in_thread(request))
        wait(attempts, timeout=resend_after.total_seconds(), return_when=FIRST_COMPLETED)
        for attempt in attempts:
            if attempt.done():
                return attempt.result()


def choose_lock_client(store_url: str) -> tuple[timedelta, Sender]:
    """Return the request timeout of the lock's client, and the way to send its requests.

    Swift's conditional writes are emulated, and exclude each other only if requests are fast (`agents.stores.swift`).
    A repeated write would also conflict with its own first attempt.
    """
    if store_url.startswith("swift://"):
        return LOCK_REQUEST_TIMEOUT, send_once
    return SHORT_REQUEST_TIMEOUT, send_hedged


def is_for_slow_store(record: LockRecord) -> bool:
    """Return True if the record's lifetime shows that its holder found the store slow."""
    return record.lifetime.total_seconds() > _BASE_LIFETIME_SECONDS and record.lifetime != LONG_TTL


class StorePace:
    """The recent response times of the election's store requests. The properties may be read from any thread."""

    def __init__(self, elapsed: Callable[[], float], send: Sender = send_once) -> None:
        self._elapsed = elapsed
        self._send = send
        #: The arrival time and the duration of each recent slow response.
        self._slow_responses: tuple[tuple[float, float], ...] = ()
        #: The start of the running request, or None if no request is running.
        self._pending_since: float | None = None

    @property
    def is_slow(self) -> bool:
        """True if a recent response took longer than `LOCK_REQUEST_TIMEOUT`."""
        return self._find_slowest_seconds() > 0

    @property
    def is_stalled(self) -> bool:
        """True if the running request is overdue, so that the store must be assumed to be unavailable."""
        since = self._pending_since
        return since is not None and self._elapsed() - since > self._compute_patience().total_seconds()

    @property
    def lifetime(self) -> timedelta:
        """The time for which a leader may act after the start of a request, before the next one must have succeeded."""
        slowest = self._find_slowest_seconds()
        if not slowest:
            return TTL
        return timedelta(seconds=min(_BASE_LIFETIME_SECONDS + _REQUESTS_PER_LIFETIME * slowest, _MAX_LIFETIME_SECONDS))

    def run[T](self, request: Callable[[], T]) -> T:
        """Run and measure a request that is safe to repeat. A failure does not count as a slow response."""
        started = self._elapsed()
        self._pending_since = started
        try:
            result = self._send(request, resend_after=self._compute_patience())
        except ConflictError, NotFoundError:
            self._record_response(started)
            raise
        else:
            self._record_response(started)
            return result
        finally:
            self._pending_since = None

    def _record_response(self, started: float) -> None:
        now = self._elapsed()
        if now - started > LOCK_REQUEST_TIMEOUT.total_seconds():
            self._slow_responses = (*self._list_recent_responses(), (now, now - started))

    def _list_recent_responses(self) -> list[tuple[float, float]]:
        return [(at, seconds) for at, seconds in self._slow_responses if self._elapsed() - at < _MEMORY_SECONDS]

    def _find_slowest_seconds(self) -> float:
        return max((seconds for _, seconds in self._list_recent_responses()), default=0.0)

    def _compute_patience(self) -> timedelta:
        """Return the time after which a request is overdue."""
        return self.lifetime / 2 if self.is_slow else LOCK_REQUEST_TIMEOUT
