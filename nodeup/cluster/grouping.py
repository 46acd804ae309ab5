"""Group values that are not sorted by their key, which `itertools.groupby` cannot do. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable


def group_by[V, K](values: Iterable[V], key: Callable[[V], K]) -> defaultdict[K, list[V]]:
    """Return the values of each key in their original order. Any other key has an empty list."""
    groups = defaultdict(list)
    for value in values:
        groups[key(value)].append(value)
    return groups
