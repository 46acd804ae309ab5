"""Compare programs over several rounds, so that neither their order nor one noisy run decides the result."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Spread:
    """The median and the range of a measurement."""

    median: float
    lowest: float
    highest: float

    def __str__(self) -> str:
        digits = 3 if self.median < 0.1 else 2
        if self.lowest == self.highest:
            return f"{self.median:.{digits}f}"
        return f"{self.median:.{digits}f} ({self.lowest:.{digits}f} to {self.highest:.{digits}f})"


def alternate[T](contenders: Sequence[T], rounds: int) -> Iterator[T]:
    """Yield every contender once per round. Each round starts one contender later than the previous round."""
    for number in range(rounds):
        first = number % len(contenders)
        yield from (*contenders[first:], *contenders[:first])


def summarize(values: Iterable[float]) -> Spread:
    """Return the median and the range of the values."""
    ordered = sorted(values)
    return Spread(median=statistics.median(ordered), lowest=ordered[0], highest=ordered[-1])


def summarize_ratios(ours: Iterable[float], theirs: Iterable[float]) -> Spread:
    """Divide the values of the same round, because the machine's speed drifts between rounds."""
    return summarize(own / other for own, other in zip(ours, theirs, strict=True))
