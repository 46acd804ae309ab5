"""Follow the objects of one kind with a watch, through outages and restores."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.etcdmanager.workloads.client import ApiError, Client, uid_of


class Informer:
    def __init__(self, api: Client, kind: str) -> None:
        #: The objects by UID. Copy this before iterating.
        self.objects: dict[str, dict] = {}
        self._api = api
        self._kind = kind
        self._listed_at = 0.0
        self._changed_at: dict[str, float] = defaultdict(float)

    def changed_at(self, namespace: str) -> float:
        """Return the monotonic time at which an object in the namespace may last have changed."""
        return max(self._listed_at, self._changed_at[namespace])

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(0.2):
            with suppress(ApiError):
                listed = self._api.read_list(self._kind)
                self.objects = {uid_of(one): one for one in listed["items"]}
                self._listed_at = time.monotonic()
                self._follow(listed["metadata"]["resourceVersion"], stop)

    def _follow(self, version: str, stop: threading.Event) -> None:
        """Apply the changes until the version has expired. Short watches let the test end quickly."""
        while not stop.is_set():
            for event in self._api.watch(self._kind, version, seconds=2):
                if event["type"] == "ERROR":
                    return
                changed = event["object"]
                version = changed["metadata"]["resourceVersion"]
                if event["type"] == "DELETED":
                    self.objects.pop(uid_of(changed), None)
                else:
                    self.objects[uid_of(changed)] = changed
                self._changed_at[changed["metadata"]["namespace"]] = time.monotonic()


@contextmanager
def running_informers(api: Client, *kinds: str) -> Iterator[dict[str, Informer]]:
    informers = {kind: Informer(api, kind) for kind in kinds}
    stop = threading.Event()
    threads = [threading.Thread(target=informer.run, args=(stop,)) for informer in informers.values()]
    for thread in threads:
        thread.start()
    try:
        yield informers
    finally:
        stop.set()
        for thread in threads:
            thread.join()
