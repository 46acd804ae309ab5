"""A client that creates ConfigMaps throughout the test and remembers which writes were acknowledged."""

from __future__ import annotations

import itertools
import time

from tests.aws.kubernetes_api import ApiError, KubernetesApi

_PATH = "/api/v1/namespaces/default/configmaps"


class Writer:
    """Creates one ConfigMap per call to `write`, which the test calls in a loop."""

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api
        self._numbers = itertools.count()
        #: The time of each acknowledgement, by ConfigMap name.
        self.acknowledged: dict[str, float] = {}
        #: The time and error of each request that failed.
        self.failures: list[tuple[float, str]] = []
        self._discarded: set[str] = set()

    def write(self) -> None:
        name = f"write-{next(self._numbers)}"
        try:
            self._api.request("POST", _PATH, {"metadata": {"name": name}})
        except ApiError as error:
            self.failures.append((time.time(), str(error)))
        else:
            self.acknowledged[name] = time.time()

    def find_lost_writes(self) -> dict[str, float]:
        """Return the acknowledged writes that the cluster does not have."""
        acknowledged = dict(self.acknowledged)
        present = {item["metadata"]["name"] for item in self._api.items(_PATH)}
        return {name: at for name, at in acknowledged.items() if name not in present and name not in self._discarded}

    def forget_lost_writes(self) -> None:
        """Stop expecting the writes that a restore has discarded on purpose."""
        self._discarded.update(self.find_lost_writes())

    def count_since(self, start: float) -> int:
        return sum(at >= start for at in list(self.acknowledged.values()))

    def longest_gap(self, start: float) -> float:
        """Return the longest time in seconds without an acknowledged write, from `start` until now."""
        return max(seconds for _, seconds in self.list_gaps(start))

    def list_gaps(self, start: float) -> list[tuple[float, float]]:
        """Return the start and the duration of each time between two acknowledged writes, from `start` until now."""
        times = [start, *(at for at in list(self.acknowledged.values()) if at >= start), time.time()]
        return [(before, after - before) for before, after in itertools.pairwise(times)]
