"""Test paths without mistaking an unreadable file for a missing one.

pathlib's methods of the same names return False after any error, so a failing disk would look empty. These functions
raise every OSError that does not mean that the path is missing.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path

_MISSING = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


def exists(path: Path) -> bool:
    """Return True if the path leads to anything."""
    return _read_type(path) is not None


def is_file(path: Path) -> bool:
    """Return True if the path leads to a regular file."""
    return _read_type(path) == stat.S_IFREG


def is_dir(path: Path) -> bool:
    """Return True if the path leads to a directory."""
    return _read_type(path) == stat.S_IFDIR


def is_fifo(path: Path) -> bool:
    """Return True if the path leads to a pipe."""
    return _read_type(path) == stat.S_IFIFO


def is_socket(path: Path) -> bool:
    """Return True if the path leads to a Unix socket."""
    return _read_type(path) == stat.S_IFSOCK


def is_symlink(path: Path) -> bool:
    """Return True if the path itself is a symbolic link."""
    return _read_type(path, follow_symlinks=False) == stat.S_IFLNK


def _read_type(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return stat.S_IFMT(path.stat(follow_symlinks=follow_symlinks).st_mode)
    except ValueError:  # No file has a NUL in its name.
        return None
    except OSError as error:
        if error.errno in _MISSING:
            return None
        raise
