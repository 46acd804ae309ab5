"""Send requests to the API server from several threads, and slow down if the server asks for that."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import timedelta
from typing import Self

from agents.clock import SystemClock
from agents.errors import ConflictError, NotFoundError, none_on_error
from agents.kube.api import KubeApi, ThrottledError
from agents.kube.resources import ApiResource
from agents.waiting import delays_within, no_delays, poll, retry
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.objects.writes import UNDELETE_MANAGER
from etcdmanager.object_history.undelete.model import Document

#: Enough to hide the latency of a remote cluster, and well below the API server's default limit of 200 parallel writes.
_WORKERS = 16
#: The same limit that client-go has for requests that the server throttles.
_MAX_ATTEMPTS = 10
_POLL_INTERVAL = timedelta(seconds=0.5)


class ParallelClient:
    """A client with one connection per thread. Leaving its context cancels the work that has not started."""

    def __init__(
        self, api: KubeApi, *, sleep: Callable[[float], None] = time.sleep, field_manager: str = UNDELETE_MANAGER
    ) -> None:
        #: The query that names the command in `managedFields`, and therefore in the output of `etcd-manager log`.
        self.field_manager = {"fieldManager": field_manager}
        self.server = api.server
        self._template = api
        self._sleep = sleep
        self._clients: dict[int, KubeApi] = {}
        self._pool = ThreadPoolExecutor(_WORKERS, thread_name_prefix="undelete")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown(cancel_futures=True)
        for api in self._clients.values():
            api.close()

    def map[Item, Result](self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """Call `function` for all items in parallel, and yield the results in order."""
        return self._pool.map(function, items)

    def run_all[Item](self, function: Callable[[Item], object], items: Iterable[Item]) -> None:
        """Call `function` for all items in parallel, even if some calls fail. Then raise one of the errors."""
        for future in wait([self._pool.submit(function, item) for item in items]).done:
            future.result()

    def call[Result](self, request: Callable[[KubeApi], Result]) -> Result:
        """Run a request with this thread's connection. After HTTP 429, wait as long as the server asks and repeat."""
        if (thread := threading.get_ident()) not in self._clients:
            self._clients[thread] = self._template.clone()
        return retry(
            lambda: request(self._clients[thread]),
            on=ThrottledError,
            delays=no_delays(attempts=_MAX_ATTEMPTS),
            on_wait=lambda error: self._sleep(error.retry_after.total_seconds()),
        )

    def get(self, path: str) -> Document:
        """Return the object at `path`. Raise NotFoundError if it does not exist."""
        return self.call(lambda api: api.get(path))

    def find(self, path: str) -> Document | None:
        """Return the object at `path`, or None if it does not exist."""
        return none_on_error(NotFoundError, lambda: self.get(path))

    def list_objects(self, path: str, *, labels: str = "") -> list[Document]:
        """Return the objects of the collection at `path`."""
        return self.call(lambda api: list(api.iter_objects(path, labels=labels)))

    def update(
        self, path: str, build_patch: Callable[[Document], Document | None], *, known: Document | None = None
    ) -> Document:
        """Apply the merge patch that `build_patch` returns for the current object, unless the object changes meanwhile.

        `build_patch` returns None to leave the object as it is. After a conflict, it is called again. `known` is a
        recent version of the object, which saves the first read.
        """
        unused = [known] if known else []

        def attempt(api: KubeApi) -> Document:
            current = unused.pop() if unused else api.get(path)
            if (patch := build_patch(current)) is None:
                return current
            metadata = {**patch.get("metadata", {}), "resourceVersion": current["metadata"]["resourceVersion"]}
            return api.patch(path, {**patch, "metadata": metadata}, query=self.field_manager)

        return retry(lambda: self.call(attempt), on=ConflictError, delays=no_delays(attempts=_MAX_ATTEMPTS))

    def wait_until(self, condition: Callable[[], object], timeout: timedelta) -> bool:
        """Poll until the condition holds. Return False if it still does not after `timeout`."""
        delays = delays_within(SystemClock(), timeout, _POLL_INTERVAL)
        return bool(poll(condition, until=bool, delays=delays, sleep=lambda delay: self._sleep(delay.total_seconds())))


def object_path(key: ObjectKey, api_version: str = "", *, collection: bool = False) -> str:
    """Return the API path of an object or of its collection. The default version is v1 of the object's group."""
    version = api_version or f"{key.group}/v1".removeprefix("/")
    base = f"/apis/{version}" if "/" in version else f"/api/{version}"
    resource = ApiResource(base=base, plural=key.resource, is_namespaced=bool(key.namespace))
    return resource.path(key.namespace, "" if collection else key.name)
