"""The Host implementation for the local machine.

`agents.host.atomic` implements durable writes, and `agents.host.command` runs commands.
"""

from __future__ import annotations

import grp
import os
import pwd
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

from agents.codec.limits import MAX_DOCUMENT_BYTES
from agents.errors import ConflictError, NotFoundError
from agents.host import atomic
from agents.host.command import run_command
from agents.host.locks import lock_directory
from agents.host.os_errors import convert_os_error, translate_os_errors
from agents.host.protocol import CommandResult, FileKind, FileStat
from agents.host.user_files import read_user_file

#: These files have a higher size limit. They grow with the machine or the site, for example to 100,000 mounts.
_SYSTEM_TABLES = ("/proc/", "/etc/hosts", "/etc/passwd", "/etc/group")
#: Timeout for acquiring a directory lock. A process holds the lock only to write a file or two, so a longer wait means
#: that the process is stuck.
_LOCK_TIMEOUT = timedelta(seconds=10)


class LocalHost:
    """A Host that operates directly on this machine's file system and processes."""

    def __init__(self) -> None:
        self._users = AccountNameCache("/etc/passwd", lambda uid: pwd.getpwuid(uid).pw_name)
        self._groups = AccountNameCache("/etc/group", lambda gid: grp.getgrgid(gid).gr_name)

    def stat(self, path: str) -> FileStat | None:
        """Return the lstat result for `path`, or None if it does not exist or a parent is not a directory."""
        try:
            return self._read_file_stat(path)
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            raise convert_os_error(error, wanted="stat", path=path) from error

    def read(self, path: str) -> bytes:
        """Return a file's content. Use `read_chunks` for a file that may be larger than a document."""
        max_bytes = MAX_DOCUMENT_BYTES * (16 if path.startswith(_SYSTEM_TABLES) else 1)
        with translate_os_errors("read", path):
            return read_user_file(Path(path), max_bytes=max_bytes)

    def list(self, path: str) -> tuple[str, ...]:
        """Return the names in a directory, sorted."""
        with translate_os_errors("list", path):
            return tuple(sorted(os.listdir(path)))  # noqa: PTH208 (only the names are needed)

    def write(
        self, path: str, content: bytes, *, mode: int = 0o644, owner: str | None = None, group: str | None = None
    ) -> None:
        """Replace a file atomically and durably."""
        uid = resolve_user_id(owner)
        gid = resolve_group_id(group)
        with translate_os_errors("write", path):
            atomic.make_directories(Path(path).parent)
            atomic.durable_write(Path(path), (content,), mode=mode, uid=uid, gid=gid)

    def write_in_place(self, path: str, content: bytes) -> None:
        """Overwrite a file, keeping its inode."""
        with translate_os_errors("overwrite", path):
            atomic.overwrite_in_place(Path(path), content)

    @contextmanager
    def alone_in(self, directory: str) -> Iterator[None]:
        """Hold an exclusive advisory lock on a directory while the block runs."""
        with translate_os_errors("lock", directory):
            atomic.make_directories(Path(directory))
            with lock_directory(Path(directory), within=_LOCK_TIMEOUT):
                yield

    def install(self, source: str, path: str, *, mode: int, owner: str | None = None, group: str | None = None) -> None:
        """Atomically replace `path` with a copy of `source`."""
        uid = resolve_user_id(owner)
        gid = resolve_group_id(group)
        with translate_os_errors(f"copy {source} to", path):
            atomic.make_directories(Path(path).parent)
            atomic.durable_copy(Path(source), Path(path), mode=mode, uid=uid, gid=gid)

    def make_directory(
        self, path: str, *, mode: int = 0o755, owner: str | None = None, group: str | None = None
    ) -> None:
        """Create a directory, or correct the mode and ownership of an existing one. Symlinks are followed."""
        with translate_os_errors("create directory", path):
            atomic.make_directories(Path(path))
            directory = str(Path(path).resolve())
        self.set_attributes(directory, mode=mode, owner=owner, group=group)

    def symlink(self, path: str, target: str) -> None:
        """Create or replace a symlink."""
        info = self.stat(path)
        if info is not None and info.kind is not FileKind.SYMLINK:
            raise ConflictError(
                (
                    f"cannot create a symlink at {path}: a {info.kind.value} already exists there; "
                    "move it to another location"
                ),
                code="not-a-symlink",
            )
        with translate_os_errors("link", path):
            atomic.make_directories(Path(path).parent)
            atomic.durable_symlink(Path(path), target)

    def set_attributes(
        self, path: str, *, mode: int | None = None, owner: str | None = None, group: str | None = None
    ) -> None:
        """Change a file's mode and ownership. For a symlink, only the ownership is changed."""
        uid = resolve_user_id(owner)
        gid = resolve_group_id(group)
        with translate_os_errors("change owner or mode of", path):
            info = os.lstat(path)
            if uid not in {-1, info.st_uid} or gid not in {-1, info.st_gid}:
                os.chown(path, uid, gid, follow_symlinks=False)
            if mode is not None and not stat.S_ISLNK(info.st_mode) and stat.S_IMODE(os.lstat(path).st_mode) != mode:
                Path(path).chmod(mode)

    def remove(self, path: str) -> None:
        """Remove a file, symlink or empty directory. Raise ConflictError for a directory that is not empty."""
        info = self.stat(path)
        if info is None:
            return
        with translate_os_errors("remove", path):
            if info.kind is FileKind.DIRECTORY:
                Path(path).rmdir()
            else:
                Path(path).unlink(missing_ok=True)
            atomic.sync_directory(Path(path).parent)

    def rename(self, source: str, path: str) -> None:
        """Rename a file and flush both directories to disk."""
        with translate_os_errors(f"rename {source} to", path):
            Path(source).rename(path)
            for directory in {Path(source).parent, Path(path).parent}:
                atomic.sync_directory(directory)

    def run(
        self,
        argv: Sequence[str],
        *,
        timeout: timedelta,
        stdin: bytes | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> CommandResult:
        """Run a command and wait for it."""
        return run_command(argv, timeout=timeout, stdin=stdin, environment=environment)

    def read_chunks(self, path: str, *, size: int = 1 << 20) -> Iterator[bytes]:
        """Return an iterator over a file's chunks. Errors from opening the file are raised immediately."""
        with translate_os_errors("read", path):
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        return _iter_chunks(descriptor, path, size)

    def local_path(self, path: str) -> str:
        """Return `path` unchanged."""
        return path

    def _read_file_stat(self, path: str) -> FileStat:
        info = os.lstat(path)
        kind = _get_file_kind(info.st_mode)
        return FileStat(
            kind=kind,
            mode=stat.S_IMODE(info.st_mode),
            owner=self._users.look_up_name(info.st_uid),
            group=self._groups.look_up_name(info.st_gid),
            size_bytes=info.st_size,
            mtime_ns=info.st_mtime_ns,
            # Use os.readlink, because pathlib would normalize the symlink's target.
            target=os.readlink(path) if kind is FileKind.SYMLINK else None,  # noqa: PTH115
            device=(os.major(info.st_dev), os.minor(info.st_dev)),
            rdev=(os.major(info.st_rdev), os.minor(info.st_rdev))
            if stat.S_ISBLK(info.st_mode) or stat.S_ISCHR(info.st_mode)
            else None,
            inode=info.st_ino,
        )


class AccountNameCache:
    """A cache of user or group names by numeric ID.

    A name lookup costs more than a stat call, and etcd-manager stats dozens of files per second. Names are cached until
    the account file (`database`, such as /etc/passwd) changes. An ID without a name is looked up every time, because
    another name service may provide the name later.
    """

    def __init__(self, database: str, ask: Callable[[int], str]) -> None:
        """Create the cache. `ask` is the lookup function, which returns the name for an ID or raises KeyError."""
        self._database = database
        self._lookup = ask
        self._cache: tuple[tuple[int, int, int] | None, dict[int, str]] = (None, {})

    def look_up_name(self, number: int) -> str:
        """Return the name for an ID, or the ID as a string if it has no name."""
        state = _get_file_fingerprint(self._database)
        cached_state, names = self._cache
        if state is None or state != cached_state:
            names = {}
            self._cache = (state, names)
        if number not in names:
            try:
                names[number] = self._lookup(number)
            except KeyError:
                return str(number)
        return names[number]


def _get_file_fingerprint(path: str) -> tuple[int, int, int] | None:
    try:
        info = os.stat(path)  # noqa: PTH116 (os.stat is faster than pathlib, and this is a hot path)
    except OSError:
        return None
    return info.st_ino, info.st_mtime_ns, info.st_size


def resolve_user_id(owner: str | None) -> int:
    """Return the UID of a user given by name or number, or -1 (leave unchanged) for None.

    Raises:
        NotFoundError: If the user does not exist.
    """
    return _resolve_id(owner, lambda name: pwd.getpwnam(name).pw_uid, kind="user", code="no-user")


def resolve_group_id(group: str | None) -> int:
    """Like `resolve_user_id`, for a group."""
    return _resolve_id(group, lambda name: grp.getgrnam(name).gr_gid, kind="group", code="no-group")


def _resolve_id(name: str | None, look_up: Callable[[str], int], *, kind: str, code: str) -> int:
    if name is None:
        return -1
    try:
        return int(name) if name.isdigit() else look_up(name)
    except KeyError as error:
        raise NotFoundError(f"{kind} {name!r} not found on this machine", code=code) from error


def _get_file_kind(mode: int) -> FileKind:
    kinds = {
        stat.S_IFREG: FileKind.FILE,
        stat.S_IFDIR: FileKind.DIRECTORY,
        stat.S_IFLNK: FileKind.SYMLINK,
        stat.S_IFBLK: FileKind.BLOCK_DEVICE,
    }
    return kinds.get(stat.S_IFMT(mode), FileKind.OTHER)


def _iter_chunks(descriptor: int, path: str, size: int) -> Iterator[bytes]:
    try:
        while True:
            with translate_os_errors("read", path):
                chunk = os.read(descriptor, size)
            if not chunk:
                return
            yield chunk
    finally:
        os.close(descriptor)
