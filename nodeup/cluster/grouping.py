"""Group values that are not sorted by their key, which `itertools.groupby` cannot do. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import TypeVar

_K = TypeVar("_K")
_V = TypeVar("_V")


def group_by(values: Iterable[_V], key: Callable[[_V], _K]) -> defaultdict[_K, list[_V]]:
    """Return the values of each key in their original order. Any other key has an empty list."""
    groups = defaultdict(list)
    for value in values:
        groups[key(value)].append(value)
    return groups
