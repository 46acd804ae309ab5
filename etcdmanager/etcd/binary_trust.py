"""Check that a binary is safe to execute, meaning that no other user could have planted it or can modify it.

Upstream etcd-manager searches /tmp for etcd, and subcommands run as root. Without this check, any user who created
`/tmp/etcd-v3.5.9/etcd` first could run code as root. The check covers only ownership and permissions, not the content
of the binary.
"""

from __future__ import annotations

import os
import posixpath
import pwd

from agents.host.protocol import FileKind, FileStat, Host

#: World-writable directories, in which any user can create files. On macOS, the first two are links to the last two.
_WORLD_WRITABLE_DIRECTORIES = ("/tmp/", "/var/tmp/", "/dev/shm/", "/private/tmp/", "/private/var/tmp/")  # noqa: S108
_ROOT = "root"
_WRITABLE_BY_OTHERS = 0o022
_STICKY = 0o1000
#: Maximum number of symlinks to follow in one path, the same limit as in Linux.
_MAX_SYMLINKS = 40


def get_current_user() -> str:
    """Return the effective user in the format of `FileStat.owner`: the user name, or the UID as a string."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def find_trust_problem(host: Host, path: str, *, user: str, seen: dict[str, FileStat] | None = None) -> str:
    """Return the reason why `user` must not execute `path`, or "" if the file is trusted or does not exist.

    Root executes only files that root owns. Two more rules apply to a path inside a world-writable directory such as
    /tmp. Every path component from that directory down, including symlinks, must be owned by root or by `user`. Each of
    those directories must either not be writable by others or have the sticky bit, which stops other users from
    replacing its entries.

    Calls that share the dictionary `seen` read each path component only once.
    """
    resolved = "/"
    remaining = _split_path(path)
    links = 0
    stat: FileStat | None = None
    seen = {} if seen is None else seen
    while remaining:
        name = remaining.pop(0)
        if name == "..":
            resolved = posixpath.dirname(resolved)
            continue
        current = posixpath.join(resolved, name)
        stat = seen.get(current) or host.stat(current)
        if stat is None:
            return ""
        seen[current] = stat
        if problem := _check_path_component(stat, current, user, is_shared=_is_in_shared_directory(current)):
            return problem
        if stat.kind is not FileKind.SYMLINK:
            resolved = current
            continue
        links += 1
        if links > _MAX_SYMLINKS:
            return f"{path} has too many levels of symbolic links"
        target = stat.target or ""
        resolved = "/" if target.startswith("/") else resolved
        remaining = [*_split_path(target), *remaining]
    # Root executes only files that root owns, even outside the world-writable directories.
    return _check_path_component(stat, resolved, user, is_shared=user == _ROOT) if stat is not None else ""


def _split_path(path: str) -> list[str]:
    return [name for name in path.split("/") if name not in {"", "."}]


def _is_in_shared_directory(path: str) -> bool:
    return f"{path}/".startswith(_WORLD_WRITABLE_DIRECTORIES)


def _check_path_component(stat: FileStat, path: str, user: str, *, is_shared: bool) -> str:
    """Return the reason why one directory, symlink or file on the path is untrusted, or "" if it is trusted."""
    if not is_shared:
        return ""
    if stat.owner not in {_ROOT, user}:
        return f"{path} is owned by {stat.owner}"
    # The kernel ignores the mode of a symlink.
    if (
        stat.kind is not FileKind.SYMLINK
        and stat.mode & _WRITABLE_BY_OTHERS
        and not (stat.kind is FileKind.DIRECTORY and stat.mode & _STICKY)
    ):
        return f"{path} is writable by other users"
    return ""
