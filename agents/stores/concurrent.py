"""Send independent store requests at the same time, so that a slow store costs one response time and not their sum.

Use `RequestBatch` for different requests, `map_requests` for one request per item, and `read_ahead` for downloads that
the caller may not need. Their threads are daemons, so that a store that hangs does not keep the process alive.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple, Self

from agents.stores.url import S3_SCHEMES

#: Limit on the requests of one batch that run at the same time.
MAX_RUNNING = 64
#: A lower limit for requests that change the store, because an interruption leaves this many half done.
MAX_CHANGES = 16
#: Limit on the data that was requested but not yet used. One more request may exceed it.
MAX_BYTES = 32 << 20
#: Time for which running requests may finish after Ctrl-C, or after the caller has stopped using their results.
_GRACE_SECONDS = 2
_REMOTE_SCHEMES = frozenset({*S3_SCHEMES, "gs", "azureblob", "swift", "http", "https"})


class RequestBatch:
    """Requests whose order does not matter. The end of the `with` block waits for those that have started.

    If all of `store_urls` are local, a request is not worth a thread. It then runs only when its result is needed.
    """

    def __init__(self, *store_urls: str, limit: int = MAX_RUNNING) -> None:
        is_remote = not store_urls or any(url.partition("://")[0] in _REMOTE_SCHEMES for url in store_urls)
        self._limit = limit if is_remote else 1
        self._running: set[Future[Any]] = set()
        self._is_abandoned = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._is_abandoned = error is not None
        wait(self._running, timeout=_GRACE_SECONDS if isinstance(error, KeyboardInterrupt | GeneratorExit) else None)

    def raise_if_abandoned(self) -> None:
        """End a long request if an exception has ended the `with` block."""
        if self._is_abandoned:
            raise InterruptedError("the request is no longer needed")

    def start[T](self, request: Callable[[], T]) -> Callable[[], T]:
        """Start a request, and return a function that returns its result or raises its error. Call that once."""
        if self._limit <= 1:
            return request
        self._running = {future for future in self._running if not future.done()}
        if len(self._running) >= self._limit:
            wait(self._running, return_when=FIRST_COMPLETED)
        future = start_in_thread(request)
        self._running.add(future)
        return future.result

    def map[Item, T](
        self,
        request: Callable[[Item], T],
        items: Iterable[Item],
        *,
        size_of: Callable[[Item], int] = lambda _: 0,
        max_bytes: int = MAX_BYTES,
    ) -> Iterator[T]:
        """Yield the result for each item, in order. The first error is raised in its place, and no more are started."""
        planned = ((item, Download(size_of(item), partial(request, item))) for item in items)
        for _, result in _run_ahead(planned, self.start, self._limit, limit=self._limit, max_bytes=max_bytes):
            yield result()


def map_requests[Item, T](
    request: Callable[[Item], T], items: Iterable[Item], *store_urls: str, limit: int = MAX_RUNNING
) -> Iterator[T]:
    """Run `RequestBatch.map` in a batch of its own."""
    with RequestBatch(*store_urls, limit=limit) as batch:
        yield from batch.map(request, items)


class Download(NamedTuple):
    """A request that has not been sent yet, and the size of its data."""

    size_bytes: int
    fetch: Callable[[], Any]


def read_ahead[Item](
    items: Iterable[tuple[Item, Download | None]], *, head_start: int = 0
) -> Generator[tuple[Item, Callable[[], bytes]]]:
    """Yield each item with a function that returns its file or raises the error of the download.

    The reader is never further ahead than the number of items that were used, so a caller that stops early wastes at
    most as many downloads as it needed. `head_start` adds to that number. An item without a download has an empty
    file.
    """
    return _run_ahead(
        items, lambda fetch: start_in_thread(fetch).result, head_start, limit=MAX_RUNNING, max_bytes=MAX_BYTES
    )


def _run_ahead[Item](
    items: Iterable[tuple[Item, Download | None]],
    start: Callable[[Callable[[], Any]], Callable[[], Any]],
    head_start: int,
    *,
    limit: int,
    max_bytes: int,
) -> Generator[tuple[Item, Callable[[], Any]]]:
    source = iter(items)
    waiting: deque[tuple[Item, Download | None, Callable[[], Any]]] = deque()
    used = head_start
    downloads = size_bytes = 0
    while True:
        while not waiting or (len(waiting) <= used and downloads < limit and size_bytes < max_bytes):
            if (following := next(source, None)) is None:
                break
            item, download = following
            if download is None:
                waiting.append((item, None, bytes))
                continue
            waiting.append((item, download, start(download.fetch) if used else download.fetch))
            downloads += 1
            size_bytes += download.size_bytes
        if not waiting:
            return
        item, download, result = waiting.popleft()
        yield item, result
        used += 1
        downloads -= download is not None
        size_bytes -= download.size_bytes if download else 0


def start_in_thread[T](request: Callable[[], T]) -> Future[T]:
    """Start a blocking request in a daemon thread."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(request())
        except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
            future.set_exception(error)

    threading.Thread(target=copy_context().run, args=(run,), name="store-request", daemon=True).start()
    return future
