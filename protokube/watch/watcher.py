"""Keep a watch connected, and the latest state of one Kubernetes object in memory."""

from __future__ import annotations

import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import timedelta
from threading import Event
from typing import Generic, TypeVar

from agents.clock import Clock
from agents.errors import AgentError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import Document, KubeApi, ThrottledError
from agents.service.daemon import Daemon
from protokube.background import run_in_background, wrap_for_threads
from protokube.watch.reconnect import choose_reconnect_delay, choose_watch_timeout

log = logging.getLogger(__name__)

_T = TypeVar("_T")

#: A shorter outage is not logged, because every restart of an API server causes one.
_QUIET_OUTAGE = timedelta(minutes=1)
#: A watch that lasted this long was working, so its end starts a new outage.
_STABLE_WATCH = timedelta(seconds=30)
#: Interval for checking whether nodeup has written the kubeconfig.
_KUBECONFIG_POLL_INTERVAL = timedelta(seconds=2)


class ReconnectingWatcher(ABC):
    """A watch that continues after timeouts and outages. `subject` names the watched objects in logs."""

    def __init__(self, host: Host, clock: Clock, *, kubeconfig: str, subject: str) -> None:
        self._host, self._clock, self._kubeconfig, self._subject = host, clock, kubeconfig, subject
        #: The reason why the watch is not connected, or "".
        self.error = ""
        self._resource_version = ""
        self._outage_start: float | None = None
        self._is_outage_logged = False

    async def run(self, daemon: Daemon, on_change: Callable[[], object]) -> None:
        """Watch until `daemon.stopping` is set. The event loop calls `on_change` after each event."""
        notify = wrap_for_threads(on_change)
        await run_in_background(daemon, f"watch-{self._subject}", lambda stopping: self._watch_until(stopping, notify))

    def _watch_until(self, stopping: Event, on_change: Callable[[], object]) -> None:
        """Run one watch after another in the calling thread, until a watch ends after `stopping` was set."""
        while not stopping.is_set():
            stopping.wait(self._watch_once(on_change).total_seconds())

    def _watch_once(self, on_change: Callable[[], object]) -> timedelta:
        """Run one watch and return the delay before the next one."""
        started, timeout = self._clock.monotonic(), choose_watch_timeout(random.random())  # noqa: S311 - jitter
        try:
            if self._host.stat(self._kubeconfig) is None:
                self.error = f"{self._kubeconfig} does not exist yet"
                return _KUBECONFIG_POLL_INTERVAL
            # The kubeconfig is read for every watch, because its certificate may have been renewed.
            with KubeApi(read_kubeconfig_access(self._host, self._kubeconfig)) as api:
                self._receive_events(api, timeout, on_change)
        except AgentError as error:
            return self._handle_interruption(started, error)
        if self._clock.monotonic() - started < timeout.total_seconds() - 1:
            return self._handle_interruption(started, None)
        self._outage_start = None
        return timedelta()

    @abstractmethod
    def _receive_events(self, api: KubeApi, timeout: timedelta, on_change: Callable[[], object]) -> None:
        """Watch from `_resource_version` and keep it current. If it is "", list the objects first."""

    def _handle_interruption(self, started: float, error: AgentError | None) -> timedelta:
        """Record that a watch ended before its timeout, and return the delay before the next one."""
        # A restarted API server rejects the resource version, and after a restore of etcd it would send no events until
        # it reached that version again.
        self._resource_version = ""
        now = self._clock.monotonic()
        if self._outage_start is None or now - started > _STABLE_WATCH.total_seconds():
            self._outage_start, self._is_outage_logged = now, False
        outage = timedelta(seconds=now - self._outage_start)
        self.error = str(error or "the API server ended the watch")
        if outage > _QUIET_OUTAGE and not self._is_outage_logged:
            log.warning("cannot watch %s, retrying: %s", self._subject, self.error)
            self._is_outage_logged = True
        retry_after = error.retry_after if isinstance(error, ThrottledError) else timedelta()
        return choose_reconnect_delay(outage, random.random(), retry_after=retry_after)  # noqa: S311 - jitter


class ObjectWatcher(ReconnectingWatcher, Generic[_T]):
    """A watch on the object `name` in the collection at `path`. Only the result of `parse` is kept in memory."""

    def __init__(
        self, host: Host, clock: Clock, *, kubeconfig: str, path: str, name: str, parse: Callable[[Document], _T]
    ) -> None:
        super().__init__(host, clock, kubeconfig=kubeconfig, subject=f"{path}/{name}")
        self._path, self._selector, self._parse = path, f"metadata.name={name}", parse
        #: The object's last known state, or None if the object does not exist or has not been received yet.
        self.latest: _T | None = None
        #: `latest` together with the etcd revision at which it was current. The revision is 0 before the first list.
        self.snapshot: tuple[_T | None, int] = (None, 0)

    def _receive_events(self, api: KubeApi, timeout: timedelta, on_change: Callable[[], object]) -> None:
        def publish(document: Document) -> None:
            self._resource_version, self.error = document["metadata"]["resourceVersion"], ""
            self.snapshot = self.latest, int(self._resource_version)
            on_change()

        if not self._resource_version:
            # A new watch would report neither the current revision nor that the object is gone.
            listing = api.get(self._path, {"fieldSelector": self._selector})
            self.latest = next(map(self._parse, listing["items"]), None)
            publish(listing)
        events = api.watch(self._path, timeout=timeout, fields=self._selector, resource_version=self._resource_version)
        for kind, document in events:
            if kind != "BOOKMARK":
                self.latest = None if kind == "DELETED" else self._parse(document)
            publish(document)
