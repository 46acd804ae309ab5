"""Short-lived files, for passing private keys to libraries that accept only a file path."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from agents.host import strict_paths

_DESCRIPTORS = Path("/proc/self/fd")
_SHARED_MEMORY = "/dev/shm"  # noqa: S108 - the file is private


@contextmanager
def create_memory_file(content: bytes) -> Iterator[str]:
    """Yield the path of a private file with `content`. The path is valid only in this process and inside the block.

    On Linux the file has no name, so not even a killed process leaves it behind. Without /proc, as on macOS, it is a
    temporary file that is deleted when the block ends. macOS' /dev/fd is no alternative: its files share one offset,
    and OpenSSL opens a file twice.
    """
    is_named = not strict_paths.is_dir(_DESCRIPTORS)
    with _open_private_file(is_named=is_named) as file:
        file.write(content)
        file.flush()
        yield file.name if is_named else str(_DESCRIPTORS / str(file.fileno()))


def _open_private_file(*, is_named: bool) -> IO[bytes]:
    # conda's Python lacks memfd_create, because it is built for an old C library.
    if not is_named and hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("node-agents"), "wb")
    import tempfile

    create = tempfile.NamedTemporaryFile if is_named else tempfile.TemporaryFile
    return create(prefix="node-agents-", dir=_SHARED_MEMORY if os.access(_SHARED_MEMORY, os.W_OK) else None)
