"""Write files atomically, so that readers see either the old or the new content.

Each write creates .name.<pid>-<time>.node-agents-new in the same directory, writes the content, sets the owner and
mode, calls fsync, renames the file and calls fsync on the directory.

The leading dot makes kubelet, containerd and cron ignore the temporary file. A temporary file left by a killed process
is removed by the next write to the same path. The functions take real paths, and OSErrors propagate to the Host, which
converts them.

Opening the destination directly would keep an existing file's mode, and would follow a symlink planted by another user.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from agents.errors import RefusedError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors

#: FICLONE = _IOW(0x94, 9, int) from linux/fs.h. This ioctl shares the blocks of another file (btrfs, xfs).
_FICLONE = 0x40049409
_COPY_CHUNK_BYTES = 1 << 26
#: Suffix of temporary file names.
_TEMPORARY_SUFFIX = ".node-agents-new"


def durable_write(path: Path, pieces: Iterable[bytes], *, mode: int, uid: int = -1, gid: int = -1) -> None:
    """Atomically replace `path` with a file that contains the given chunks.

    A `uid` or `gid` of -1 keeps the process's default. If `path` is a symlink, it is replaced, not followed.
    """
    with _replacing(path, mode=mode, uid=uid, gid=gid) as descriptor:
        for chunk in pieces:
            write_all(descriptor, chunk)


def durable_copy(source: Path, path: Path, *, mode: int, uid: int = -1, gid: int = -1) -> None:
    """Atomically replace `path` with a copy of `source`, using a reflink if possible or else an in-kernel copy."""
    with open_descriptor(source, os.O_RDONLY) as original, _replacing(path, mode=mode, uid=uid, gid=gid) as target:
        _copy_file_content(original, target)


def durable_symlink(path: Path, target: str) -> None:
    """Atomically create or replace the symlink `path`."""
    with _renaming_into_place(path) as temporary:
        temporary.symlink_to(target)


def overwrite_in_place(path: Path, content: bytes) -> None:
    """Overwrite a file and keep its inode, as bind-mounted files require.

    This is not atomic. A reader may briefly see a mix of the old and new content.
    """
    with open_descriptor(path, os.O_WRONLY | os.O_CREAT, 0o644) as descriptor:
        # Truncate after writing, so that a crash in between leaves extra content instead of an empty file.
        write_all(descriptor, content)
        os.ftruncate(descriptor, len(content))
        os.fsync(descriptor)


def make_directories(path: Path, *, mode: int = 0o755) -> None:
    """Durably create `path` and its missing parents with exactly `mode`, regardless of the umask.

    Existing directories are not changed.
    """
    if strict_paths.is_dir(path):
        return
    make_directories(path.parent, mode=mode)
    try:
        # Pass `mode` to mkdir as well as to chmod. If the process is killed between the two calls, no later run
        # corrects the mode, so the directory must never be more permissive than `mode`.
        path.mkdir(mode)
    except FileExistsError:
        if not strict_paths.is_dir(path):
            raise
        return
    path.chmod(mode)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Flush a directory's entries to disk, so that they survive a power failure."""
    with open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        os.fsync(descriptor)


def write_all(descriptor: int, content: bytes) -> None:
    """Write all bytes to a descriptor, continuing after short writes."""
    view = memoryview(content)
    while view:
        view = view[os.write(descriptor, view) :]


@contextmanager
def open_descriptor(path: Path | str, flags: int, mode: int = 0o600) -> Iterator[int]:
    """Open a file descriptor that child processes do not inherit, and close it after the block."""
    descriptor = os.open(path, flags | os.O_CLOEXEC, mode)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def create_private_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a temporary file that replaces `path` when the block completes.

    If the block raises an exception, the temporary file is deleted and `path` is unchanged.

    Raises:
        RefusedError: If `path` exists and is not a regular file, for example a symlink or a device such as /dev/null.
    """
    _require_regular_file(path)
    temporary = path.with_name(f".{path.name[:100]}.{secrets.token_hex(8)}.new")
    with translate_os_errors("write", str(path)):
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
        with translate_os_errors("write", str(path)):
            temporary.rename(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


@contextmanager
def _replacing(path: Path, *, mode: int, uid: int, gid: int) -> Iterator[int]:
    """Yield the descriptor of a new file, which replaces `path` if the block succeeds."""
    with (
        _renaming_into_place(path) as temporary,
        open_descriptor(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as descriptor,
    ):
        yield descriptor
        if uid != -1 or gid != -1:
            os.fchown(descriptor, uid, gid)
        # Call chmod after chown, because chown clears the setuid and setgid bits.
        os.fchmod(descriptor, mode)
        os.fsync(descriptor)


@contextmanager
def _renaming_into_place(path: Path) -> Iterator[Path]:
    """Yield a temporary path, which is renamed to `path` if the block succeeds, and removed otherwise."""
    # Use a timestamp instead of a counter. After a power failure, a new process may get the same PID and collide with a
    # leftover file.
    temporary = path.with_name(f"{_get_temporary_prefix(path)}{os.getpid()}-{time.time_ns()}{_TEMPORARY_SUFFIX}")
    try:
        yield temporary
        temporary.rename(path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    _remove_leftovers(path)
    sync_directory(path.parent)


def _get_temporary_prefix(path: Path) -> str:
    """Return the name prefix of the temporary files for `path`."""
    # Common file systems limit names to 255 bytes. Truncating to 200 leaves space for the suffix.
    return f".{os.fsdecode(os.fsencode(path.name)[:200])}."


def _remove_leftovers(path: Path) -> None:
    # Avoid a regular expression, because the first apply writes hundreds of files and would compile a pattern for each.
    prefix = _get_temporary_prefix(path)
    for name in os.listdir(path.parent):  # noqa: PTH208 (only the names are needed)
        if name.startswith(prefix) and name.endswith(_TEMPORARY_SUFFIX):
            process, _, timestamp = name[len(prefix) : -len(_TEMPORARY_SUFFIX)].partition("-")
            if process.isdecimal() and timestamp.isdecimal() and not _is_process_running(int(process)):
                path.with_name(name).unlink(missing_ok=True)


def _is_process_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True
    except ProcessLookupError, OverflowError:
        return False
    return True


def _copy_file_content(source: int, target: int) -> None:
    with suppress(OSError):
        fcntl.ioctl(target, _FICLONE, source)
        return
    try:
        while os.copy_file_range(source, target, _COPY_CHUNK_BYTES):
            pass
    except OSError, AttributeError:
        # copy_file_range fails across file systems before Linux 5.3, and on file systems that do not support it. macOS
        # and conda's Python lack it. Start over with read and write.
        os.lseek(source, 0, os.SEEK_SET)
        os.lseek(target, 0, os.SEEK_SET)
        os.ftruncate(target, 0)
        while chunk := os.read(source, 1 << 20):
            write_all(target, chunk)


def _require_regular_file(path: Path) -> None:
    with translate_os_errors("stat", str(path)):
        try:
            mode = path.lstat().st_mode
        except FileNotFoundError:
            return
    if not stat.S_ISREG(mode):
        file_type = "a symlink" if stat.S_ISLNK(mode) else "a directory" if stat.S_ISDIR(mode) else "a special file"
        raise RefusedError(
            f"cannot write {path}: it is {file_type}, not a regular file; nothing was written",
            hint="choose a different output path",
        )
