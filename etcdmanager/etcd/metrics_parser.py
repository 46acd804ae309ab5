"""Parse the histograms in etcd's Prometheus metrics, which report disk and network latency. No I/O.

The input is the Prometheus text exposition format, version 0.0.4. Lines that are not valid samples are ignored.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass

#: Latency histograms for WAL fsyncs and database commits, in seconds (see "Metrics" in the etcd documentation).
FSYNC = "etcd_disk_wal_fsync_duration_seconds"
COMMIT = "etcd_disk_backend_commit_duration_seconds"

_SAMPLE = re.compile(r"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{([^}]*)\})?\s+(\S+)")
_BOUND = re.compile(r'(?:^|,)\s*le="([^"]+)"')


@dataclass(frozen=True, slots=True)
class Histogram:
    """A cumulative histogram since the process started.

    `buckets` holds (upper bound in seconds, count) pairs in ascending order. The last bucket has no upper bound.
    """

    buckets: tuple[tuple[float, float], ...] = ()

    @property
    def count(self) -> float:
        """The total number of observations."""
        return self.buckets[-1][1] if self.buckets else 0.0

    def quantile(self, share: float) -> float | None:
        """Return the `share` quantile in seconds, or None if there are no observations.

        The value is interpolated as Prometheus does. A quantile above the last finite bound is reported as that bound,
        so the true value may be higher.
        """
        rank = share * self.count
        below = 0.0
        before = 0.0
        if not self.count:
            return None
        for bound, count in self.buckets:
            if count >= rank:
                if math.isinf(bound):
                    return below
                within = count - before
                return below + (bound - below) * ((rank - before) / within if within else 1.0)
            below = bound
            before = count
        return below

    def subtract(self, earlier: Histogram) -> Histogram:
        """Return the observations made after `earlier`, or all observations if the process has restarted since then."""
        old = dict(earlier.buckets)
        if earlier.count > self.count:
            return self
        return Histogram(tuple((bound, count - old.get(bound, 0.0)) for bound, count in self.buckets))


def parse_histograms(text: str, *names: str) -> Mapping[str, Histogram]:
    """Parse the named histograms from Prometheus metrics text.

    Samples that differ only in labels other than `le` are summed. A histogram that is not in the text is returned
    empty.
    """
    buckets_by_name: dict[str, dict[float, float]] = {name: {} for name in names}
    for line in text.splitlines():
        match = _SAMPLE.match(line) if line.startswith(names) else None
        if match is None or not match[1].endswith("_bucket"):
            continue
        counts = buckets_by_name.get(match[1].removesuffix("_bucket"))
        bound = _BOUND.search(match[2] or "")
        if counts is None or bound is None:
            continue
        try:
            limit, value = float(bound[1]), float(match[3])
        except ValueError:
            continue
        if math.isfinite(value) and not math.isnan(limit):
            counts[limit] = counts.get(limit, 0.0) + value
    return {name: Histogram(tuple(sorted(counts.items()))) for name, counts in buckets_by_name.items()}
