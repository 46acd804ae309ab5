"""Read a file that a user named, which may be a pipe such as `<(command)` or /dev/stdin."""

from __future__ import annotations

import stat
import threading
from pathlib import Path

#: The content of the pipes that this process has read, by device and inode.
_pipes: dict[tuple[int, int], bytes] = {}
_lock = threading.Lock()


def read_user_file(path: Path) -> bytes:
    """Return a file's current content. A pipe can be read only once, so later calls return the same content."""
    status = path.stat()
    if stat.S_ISREG(status.st_mode):
        return path.read_bytes()
    with _lock:
        if (key := (status.st_dev, status.st_ino)) not in _pipes:
            _pipes[key] = path.read_bytes()
        return _pipes[key]
