"""Read a file that a user named or wrote, up to a size limit. It may be a pipe such as `<(command)` or /dev/stdin."""

from __future__ import annotations

import errno
import os
import stat
import threading
from pathlib import Path

from agents.codec.limits import MAX_DOCUMENT_BYTES

_CHUNK_BYTES = 64 << 10
#: The content of the pipes that this process has read, by device and inode. None means that it exceeded the limit.
_pipes: dict[tuple[int, int], bytes | None] = {}
_lock = threading.Lock()


def read_user_file(path: Path, *, max_bytes: int = MAX_DOCUMENT_BYTES) -> bytes:
    """Return a file's current content. A pipe can be read only once, so later calls return the same content.

    Raises:
        OSError: If the file is unreadable, or with EMSGSIZE if it is larger than `max_bytes`.
    """
    status = path.stat()
    if stat.S_ISREG(status.st_mode):
        content = _read_up_to(path, max_bytes) if status.st_size <= max_bytes else None
    else:
        with _lock:
            if (key := (status.st_dev, status.st_ino)) not in _pipes:
                _pipes[key] = _read_up_to(path, max_bytes)
            content = _pipes[key]
    if content is None:
        reason = f"the file is larger than {max_bytes >> 20} MiB, which is too large for a configuration file"
        raise OSError(errno.EMSGSIZE, reason, os.fspath(path))
    return content


def _read_up_to(path: Path, max_bytes: int) -> bytes | None:
    """Return the content, or None if there is more. Pipes, devices and the files in /proc do not report a size."""
    content = bytearray()
    with path.open("rb", buffering=0) as file:
        while chunk := file.read(_CHUNK_BYTES):
            content += chunk
            if len(content) > max_bytes:
                return None
    return bytes(content)
