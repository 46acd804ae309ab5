"""Temporary work directories that are cleaned up even if their process is killed.

A directory is normally deleted after use. A directory left behind by a killed process is deleted when the next scratch
directory is created in the same parent directory.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import IO

from agents.host import strict_paths
from agents.host.atomic import sync_directory
from agents.host.locks import try_lock

log = logging.getLogger(__name__)

#: Only directories with this prefix are ever deleted, because the parent may be a shared directory such as /tmp.
PREFIX = "etcd-manager-scratch-"
_LOCK = "lock"
#: A scratch directory that has no lock file after this long counts as abandoned. Its process was killed while creating
#: it, or the machine lost power soon after.
_CREATION_GRACE = timedelta(minutes=1)


@asynccontextmanager
async def scratch_directory(parent: Path) -> AsyncIterator[Path]:
    """Yield a new temporary directory under `parent`, creating `parent` if needed. Both are created with mode 0700."""
    directory, lock = await asyncio.to_thread(_create_locked_directory, parent)
    try:
        yield directory
    finally:
        await asyncio.shield(asyncio.to_thread(lambda: shutil.rmtree(directory, ignore_errors=True)))
        lock.close()


@contextmanager
def blocking_scratch_directory(parent: Path) -> Iterator[Path]:
    """Yield a temporary directory like `scratch_directory`, for code that does not run in an event loop."""
    directory, lock = _create_locked_directory(parent)
    with lock:
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)


def _create_locked_directory(parent: Path) -> tuple[Path, IO[bytes]]:
    """Create a directory and return it with its open lock file.

    The lock is held until it is closed or the process exits.
    """
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    delete_abandoned_directories(parent)
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
    unnamed = directory / "new"
    lock = unnamed.open("wb")
    # On a file system without locks, directories in use cannot be detected, so none is ever deleted as abandoned.
    with suppress(OSError):
        try_lock(lock.fileno())  # No other process opens the file under this name.
        # Give the lock file its final name only after locking it, so that another process cannot mistake the new
        # directory for an abandoned one.
        unnamed.rename(directory / _LOCK)
        # Sync the directory so that the lock file survives a power failure. Without the lock file, the directory would
        # look newly created, and its copy of a database would not be cleaned up promptly.
        sync_directory(directory)
    return directory, lock


def delete_abandoned_directories(parent: Path) -> None:
    """Delete the scratch directories of killed processes, skipping those that are still in use."""
    for directory in parent.glob(f"{PREFIX}*"):
        lock = directory / _LOCK
        with suppress(OSError):
            if (
                not strict_paths.exists(lock)
                and time.time() - directory.stat().st_mtime < _CREATION_GRACE.total_seconds()
            ):
                continue
            with lock.open("ab") as held:
                if not try_lock(held.fileno()):
                    continue
                log.info("deleting abandoned scratch directory %s: the process that created it was killed", directory)
                shutil.rmtree(directory)
