"""Keep a backup from filling etcd's disk if the store is a directory on that disk.

The compressed size is not known in advance, so the space is checked while the backup is written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

from agents.errors import TransientError
from agents.stores.protocol import STORE_FULL
from etcdmanager.etcd._internal.disk_space import SpaceNeed, find_shortage, read_free_bytes


def leave_space_for_etcd(pieces: Iterable[bytes], store_url: str, *, scratch: Path) -> Iterator[bytes]:
    """Yield the pieces of a backup. `scratch` is a directory on etcd's volume.

    Raises:
        TransientError: If the store is on that volume, and the next piece does not fit.
    """
    is_shared = _is_on_same_disk(store_url, scratch)
    for piece in pieces:
        need = SpaceNeed(purpose="continue the backup and keep etcd running", written_bytes=len(piece))
        if is_shared and (shortage := find_shortage(need, read_free_bytes(scratch))):
            raise TransientError(shortage.describe(store_url), code=STORE_FULL, hint=need.hint)
        yield piece


def _is_on_same_disk(store_url: str, scratch: Path) -> bool:
    if not store_url.startswith("file://"):
        return False
    try:
        return Path(store_url.removeprefix("file://")).stat().st_dev == scratch.stat().st_dev
    except OSError:
        return False  # The store reports its own errors, and a backup does not depend on `scratch`.
