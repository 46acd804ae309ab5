"""Compare keys by character, whereas `os.path.commonpath` compares whole path components."""

from __future__ import annotations

from collections.abc import Collection


def find_common_prefix[Key: (str, bytes)](keys: Collection[Key]) -> Key:
    """Return the longest prefix of one or more keys."""
    first = min(keys)
    differences = (at for at, (one, other) in enumerate(zip(first, max(keys), strict=False)) if one != other)
    return first[: next(differences, len(first))]
