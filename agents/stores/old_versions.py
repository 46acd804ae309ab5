"""Keep old object versions from accumulating in a versioned S3 bucket. With other stores, nothing is deleted."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Protocol, runtime_checkable

from agents.stores.protocol import Store


class VersionSweep(Protocol):
    """A repeatable pass over the object versions below a directory."""

    def sweep_page(self) -> bool:
        """Delete the old versions in one page of the listing. Return True if the pass has more pages."""
        ...


@runtime_checkable
class _Versioned(Protocol):
    def expire_deleted(self, keys: Collection[str]) -> None: ...

    def prune_on_overwrite(self, select: Callable[[str], bool]) -> None: ...

    def create_version_sweep(self, select: Callable[[str], bool]) -> VersionSweep | None: ...


def expire_deleted(store: Store, keys: Collection[str]) -> None:
    """Delete all versions of blobs that were just deleted. Unlike `Store.expire`, this needs one listing for all."""
    if keys and isinstance(store, _Versioned):
        store.expire_deleted(keys)


def prune_on_overwrite(store: Store, select: Callable[[str], bool]) -> None:
    """From now on, delete the previous version whenever a blob whose key `select` accepts is overwritten.

    This also applies to writes through the store's parent and children.
    """
    if isinstance(store, _Versioned):
        store.prune_on_overwrite(select)


def create_version_sweep(store: Store, select: Callable[[str], bool]) -> VersionSweep | None:
    """Return a sweep of the blobs whose keys `select` accepts, or None if the store cannot delete versions."""
    return store.create_version_sweep(select) if isinstance(store, _Versioned) else None
