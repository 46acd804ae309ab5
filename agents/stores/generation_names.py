"""Interpret a listing that contains generations of documents.

Generation N of the document `key` is the object `key.gen-N`, and the object `key` itself is generation 0. A generation
holds the document followed by a newline, or is empty if the document was deleted (a tombstone).
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta

from agents.stores.protocol import StoreEntry

#: Time for which a generation is kept after it was superseded. Readers find the newest generation by counting up from
#: the last one that they listed, so no generation may disappear while such a listing is still in use.
KEEP_SUPERSEDED = timedelta(hours=1)

_NAME = re.compile(r"(.+)\.gen-([0-9]{8,})")


@dataclass(frozen=True, slots=True, kw_only=True)
class NewestGeneration:
    """The highest generation of a document."""

    number: int
    #: True if another tool, such as kops, has overwritten generation 0 since. Generation 0 is then the current one.
    is_outdated: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedListing:
    """A listing in which each document's generations are reduced to the current one."""

    #: The existing blobs under their own keys, sorted by key.
    entries: tuple[StoreEntry, ...]
    #: The documents that have generations above 0.
    newest: Mapping[str, NewestGeneration]
    #: The objects that are no longer needed, oldest first. Delete them in this order and stop at the first failure, so
    #: that a tombstone outlives the generations that it hides.
    garbage: tuple[str, ...]


def format_generation_key(key: str, number: int) -> str:
    """Return the key of the object that holds one generation of a document."""
    return f"{key}.gen-{number:08d}" if number else key


def resolve_listing(listed: Iterable[StoreEntry]) -> ResolvedListing:
    """Reduce a listing to the current generations. Ages are measured against the newest object in it."""
    listed = tuple(listed)
    entries: dict[str, StoreEntry] = {}
    generations: dict[str, dict[int, StoreEntry]] = defaultdict(dict)
    for entry in listed:
        if match := _NAME.fullmatch(entry.key):
            generations[match[1]][int(match[2])] = entry
        else:
            entries[entry.key] = entry
    if not generations:
        return ResolvedListing(entries=listed, newest={}, garbage=())

    settled_before = max(entry.modified for entry in listed) - KEEP_SUPERSEDED
    newest: dict[str, NewestGeneration] = {}
    garbage: list[StoreEntry] = []
    for key, by_number in generations.items():
        number = max(by_number)
        original = entries.get(key)
        last = by_number[number]
        is_outdated = original is not None and original.modified > last.modified
        newest[key] = NewestGeneration(number=number, is_outdated=is_outdated)
        # Generation 0 is kept while the document exists, because other tools read it.
        garbage += (
            entry
            for older, entry in by_number.items()
            if older < number and by_number.get(older + 1, last).modified < settled_before
        )
        if is_outdated:
            continue
        if last.size_bytes:
            entries[key] = replace(last, key=key, size_bytes=last.size_bytes - 1)
            continue
        entries.pop(key, None)
        if last.modified < settled_before:
            garbage += [last] if original is None else [original, last]
    return ResolvedListing(
        entries=tuple(entries[key] for key in sorted(entries)),
        newest=newest,
        garbage=tuple(entry.key for entry in sorted(garbage, key=lambda entry: (entry.modified, entry.key))),
    )
