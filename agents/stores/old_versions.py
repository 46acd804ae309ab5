"""Keep old object versions from accumulating in a versioned S3 bucket. With other stores, nothing is deleted."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from datetime import datetime
from typing import Protocol, runtime_checkable

from agents.errors import AgentError
from agents.stores.protocol import Store

log = logging.getLogger(__name__)


class VersionSweep(Protocol):
    """A repeatable pass over the object versions below a directory."""

    def sweep_page(self) -> bool:
        """Delete the old versions in one page of the listing. Return True if the pass has more pages."""
        ...


@runtime_checkable
class _Versioned(Protocol):
    def expire_deleted(self, keys: Collection[str]) -> None: ...

    def find_undoable_deletion(self, directory: str) -> datetime | None: ...

    def prune_on_overwrite(self, select: Callable[[str], bool]) -> None: ...

    def create_version_sweep(self, select: Callable[[str], bool]) -> VersionSweep | None: ...


def expire_deleted(store: Store, keys: Collection[str]) -> None:
    """Delete all versions of blobs that were just deleted. Unlike `Store.expire`, this needs one listing for all."""
    if keys and isinstance(store, _Versioned):
        store.expire_deleted(keys)


def delete_with_versions(store: Store, key: str) -> None:
    """Delete a document, and then try to delete its versions so that undeleting the bucket cannot bring it back.

    Unlike `Store.expire`, this succeeds whenever `Store.delete` does.
    """
    store.delete(key)
    try:
        expire_deleted(store, [key])
    except AgentError as error:
        log.warning("failed to delete the old versions of %s/%s: %s", store.url, key, error)


def find_undoable_deletion(store: Store, directory: str) -> datetime | None:
    """Return the time of the last deletion in a directory that can still be undone, or None if there is none.

    A store that cannot list versions also returns None. Such a store cannot delete any versions either.
    """
    return store.find_undoable_deletion(directory) if isinstance(store, _Versioned) else None


def prune_on_overwrite(store: Store, select: Callable[[str], bool]) -> None:
    """From now on, delete the previous version whenever a blob whose key `select` accepts is overwritten.

    This also applies to writes through the store's parent and children.
    """
    if isinstance(store, _Versioned):
        store.prune_on_overwrite(select)


def create_version_sweep(store: Store, select: Callable[[str], bool]) -> VersionSweep | None:
    """Return a sweep of the blobs whose keys `select` accepts, or None if the store cannot delete versions."""
    return store.create_version_sweep(select) if isinstance(store, _Versioned) else None
