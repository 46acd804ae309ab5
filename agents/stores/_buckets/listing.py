"""Remove duplicates and directory markers from the listing of a bucket."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from agents.errors import TransientError
from agents.stores.protocol import (
    StoreEntry,
)
from agents.values._counts import count_of

if TYPE_CHECKING:
    from obstore import ObjectMeta


#: Maximum number of duplicate entries in a listing before it is considered an endless loop. An S3 page has 1,000
#: entries.
MAX_DUPLICATE_ENTRIES = 5000


def deduplicate_pages(pages: Iterable[Sequence[ObjectMeta]], url: str) -> Iterable[ObjectMeta]:
    """Return the distinct objects of all pages of a listing.

    Raises:
        TransientError: If the listing repeats endlessly, which is a known bug of some services.
    """
    objects: dict[str, ObjectMeta] = {}
    listed = 0
    for page in pages:
        listed += len(page)
        objects |= {meta["path"]: meta for meta in page}
        if listed - len(objects) > MAX_DUPLICATE_ENTRIES:
            raise TransientError(
                f"{url}: cannot finish listing objects: "
                f"the service keeps returning the same {count_of(len(objects), 'object')}",
                code="store-transient",
            )
    return objects.values()


def skip_directory_markers(entries: Iterable[StoreEntry], listed: str) -> Iterator[StoreEntry]:
    """Yield the entries, except the empty objects that web consoles and rclone create as directory markers.

    obstore lists the marker "a/" as "a".
    """
    entries = tuple(entries)
    directories = {listed, *(entry.key[: match.start()] for entry in entries for match in re.finditer("/", entry.key))}
    return (entry for entry in entries if entry.size_bytes or entry.key not in directories)
