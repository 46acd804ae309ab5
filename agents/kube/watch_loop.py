"""Keep a watch of the Kubernetes API going through timeouts and outages. This is the only loop that does so.

    watch = Watch("/api/v1/nodes", clock, stopping=stopping)

    def attempt() -> None:
        if not watch.version:
            watch.start_after_list(list_nodes(api))
        for kind, node in watch.iter_events(api):
            ...

    watch.run(attempt, on_error=report)

The loop follows client-go's Reflector (tools/cache/reflector.go), except that it expects etcd to be restored. A server
whose revision has gone back accepts a watch from a later version, and sends nothing until it reaches that version. So
by default, the loop starts over after every interruption, and otherwise checks the server's version before it resumes.

`KubeApi.watch` detects a connection that has gone silent. `watch_timing` chooses the timeouts and delays.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from datetime import timedelta
from threading import Event

from agents.clock import Clock
from agents.errors import AccessError, AgentError, TransientError
from agents.kube.api import Document, KubeApi, ThrottledError, WatchExpiredError
from agents.kube.watch_timing import Interruption, choose_delay, choose_timeout

_Errors = tuple[type[AgentError], ...]

#: A watch that lasted this long was working, so its end starts a new outage.
_STABLE_WATCH = timedelta(seconds=30)
#: The server takes its timeout in whole seconds.
_TIMEOUT_TOLERANCE = timedelta(seconds=1)


class WatchClosedError(TransientError):
    """The API server ended a watch before its timeout, for example to shut down or because the client was too slow."""

    code = "kube-transient"


class Watch:
    """The position of one client in the changes of a collection. Only one thread may use it.

    Args:
        version: The resource version after which the first watch starts.
        resume_after: The errors after which the watch continues at its version, so that it misses no event.
        retry_interval: See `choose_delay`. It must be None for a watch that every node runs.
        stopping: Ends a delay at once, and a watch at its next event, which is not delivered. Without it, the
            delays use `clock`.
        deadline: The monotonic time after which no further attempt starts.
    """

    def __init__(  # noqa: PLR0913
        self,
        path: str,
        clock: Clock,
        *,
        fields: str = "",
        version: str = "",
        resume_after: _Errors = (),
        retry_interval: timedelta | None = None,
        stopping: Event | None = None,
        deadline: float = math.inf,
    ) -> None:
        self._path = path
        self._clock = clock
        self._fields = fields
        self._resume_after = resume_after
        self._retry_interval = retry_interval
        self._stopping = stopping
        self._deadline = deadline
        #: The version of the last list or handled event, or "" if the client must start over. The client then lists the
        #: collection. If `fields` selects a single object, it may instead rely on the watch's first ADDED event.
        self.version = version
        #: When the current attempt requested its watch, or None if it has not done so.
        self._watch_start: float | None = None
        #: When the attempts started to fail, or None if the last watch reached its timeout.
        self._outage_start: float | None = None
        self._lists_since_event = 0
        self._must_check_version = False

    @property
    def outage(self) -> timedelta:
        """The time since the first of the attempts that have failed in a row."""
        return self._measure_since(self._outage_start)

    def run[Result](
        self,
        attempt: Callable[[], Result | None],
        *,
        on_error: Callable[[AgentError], object],
        retry_on: _Errors = (AgentError,),
    ) -> Result | None:
        """Repeat `attempt` until it returns a result. Return None if the watch is stopped or its deadline passes.

        `attempt` reads `iter_events` once. It is called at least once, even if the deadline has already passed.
        `on_error` is called before each delay, and may raise an exception to give up.
        """
        while not self._is_stopped():
            is_resumed = bool(self.version)
            delay = None
            self._watch_start = None
            try:
                if (result := attempt()) is not None:
                    return result
            except retry_on as error:
                interruption = self._record_interruption(error, is_resumed=is_resumed)
                on_error(error)
                delay = choose_delay(interruption, random.random(), interval=self._retry_interval)  # noqa: S311
            # The error's traceback can hold a whole list in memory, so the delay comes after the handler.
            if delay is not None:
                self._sleep(delay)
            if self._clock.monotonic() >= self._deadline:
                break
        return None

    def start_after_list(self, version: str) -> None:
        """Make the next watch start at the resource version of a list, which must be a consistent read."""
        self.version = version
        self._lists_since_event += 1

    def iter_events(self, api: KubeApi, *, timeout: timedelta | None = None) -> Generator[tuple[str, Document]]:
        """Yield the events of one watch request, including bookmarks. `timeout` defaults to a random one.

        `version` advances only after the caller has handled an event, so a resumed watch repeats an event that failed.

        Raises:
            WatchClosedError: If the server ends the watch early.
            WatchExpiredError: If the server does not have `version`.
        """
        if self._is_stopped():
            return
        if self._must_check_version:
            self._check_version(api)
        timeout = self._limit_to_deadline(timeout or choose_timeout(random.random()))  # noqa: S311
        # One attempt is made even after the deadline.
        timeout = max(timeout, timedelta(seconds=1))
        self._watch_start = self._clock.monotonic()
        events = api.watch(self._path, timeout=timeout, fields=self._fields, resource_version=self.version)
        with closing(events):
            for kind, document in events:
                if self._is_stopped():
                    return
                self._lists_since_event = 0
                yield kind, document
                self.version = document["metadata"]["resourceVersion"]
        if self._measure_since(self._watch_start) < max(timeout - _TIMEOUT_TOLERANCE, timeout / 2):
            raise WatchClosedError("the API server ended the watch")
        self._outage_start = None

    def _check_version(self, api: KubeApi) -> None:
        """Raise WatchExpiredError if the server is behind `version`, because etcd was restored."""
        query = {"limit": "1", "fieldSelector": self._fields}
        # A user may have the permission to watch, but not to list.
        with suppress(AccessError):
            current = api.get(self._path, query)["metadata"]["resourceVersion"]
            if int(current) < int(self.version):
                raise WatchExpiredError(f"the version of {self._path} went back from {self.version} to {current}")
        self._must_check_version = False

    def _record_interruption(self, error: AgentError, *, is_resumed: bool) -> Interruption:
        is_expired = isinstance(error, WatchExpiredError)
        if is_expired or not isinstance(error, self._resume_after):
            self.version = ""
        self._must_check_version = bool(self.version)
        if self._outage_start is None or self._measure_since(self._watch_start) > _STABLE_WATCH:
            self._outage_start = self._clock.monotonic()
        has_wasted_list = self._watch_start is not None and not self.version
        return Interruption(
            outage=self.outage,
            retry_after=error.retry_after if isinstance(error, ThrottledError) else timedelta(),
            wasted_lists=self._lists_since_event if has_wasted_list else 0,
            is_expired=is_expired and is_resumed,
        )

    def _is_stopped(self) -> bool:
        return self._stopping is not None and self._stopping.is_set()

    def _sleep(self, delay: timedelta) -> None:
        delay = self._limit_to_deadline(delay)
        if self._stopping is None:
            self._clock.sleep(delay)
        else:
            self._stopping.wait(delay.total_seconds())

    def _limit_to_deadline(self, duration: timedelta) -> timedelta:
        return timedelta(seconds=min(duration.total_seconds(), self._deadline - self._clock.monotonic()))

    def _measure_since(self, start: float | None) -> timedelta:
        return timedelta() if start is None else timedelta(seconds=self._clock.monotonic() - start)
