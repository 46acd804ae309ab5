"""Read process information from /proc, to find the etcd processes that use this member's data.

This module never starts or stops a process. `etcdmanager.daemon.member.runtime.data_dir_users` decides whether an etcd
belongs to another manager.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from agents.host import strict_paths
from agents.host.machine import ProcessStat, parse_process_stat

_PROC = Path("/proc")


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdProcessInfo:
    """A process found in /proc. `start_ticks` distinguishes it from a later process with the same PID."""

    pid: int
    start_ticks: int
    executable: str
    data_dir: str


def read_start_ticks(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot, or None if it does not exist or is a zombie."""
    stat = _read_stat(pid)
    return None if stat is None or stat.state in {"Z", "X"} else stat.start_ticks


def has_exited(pid: int, start_ticks: int) -> bool:
    """Return True if all threads of the process with this PID and start time have exited.

    `start_ticks` is 0 if the start time is unknown.
    """
    stat = _read_stat(pid)
    if stat is None:
        # The read also fails if this process has run out of file descriptors.
        return not strict_paths.exists(_PROC / str(pid))
    # The main thread can be a zombie while other threads still hold the process's files and ports.
    return (stat.state in {"Z", "X"} and stat.threads <= 1) or start_ticks not in {stat.start_ticks, 0}


def inspect_etcd_process(pid: int) -> EtcdProcessInfo | None:
    """Describe a process that has ETCD_DATA_DIR in its environment. Return None for any other or unreadable process."""
    ticks = read_start_ticks(pid)
    data_dir = read_environment(pid).get("ETCD_DATA_DIR")
    if ticks is None or data_dir is None:
        return None
    executable = next(iter(read_command_line(pid)), "")
    return EtcdProcessInfo(pid=pid, start_ticks=ticks, executable=executable, data_dir=data_dir)


def read_environment(pid: int) -> dict[str, str]:
    """Return the environment that a process was started with, or an empty dict if it has exited or is unreadable."""
    try:
        entries = (_PROC / str(pid) / "environ").read_bytes().split(b"\0")
    except OSError:
        return {}
    return {
        name: value for name, _, value in (entry.decode(errors="replace").partition("=") for entry in entries) if name
    }


def find_etcds(data_root: str) -> tuple[EtcdProcessInfo, ...]:
    """Return the etcd processes whose data directory is in `data_root`, sorted by PID.

    This scans all of /proc, so avoid calling it while the managed etcd is running. Directories are compared by device
    and inode, because an etcd in a container sees them under /rootfs.
    """
    root = read_file_identity(data_root)
    # Filter by command name first for speed. This scan runs before each step of switching to restored data, while
    # clients are waiting.
    processes = (
        inspect_etcd_process(pid)
        for pid in list_pids()
        if next(iter(read_command_line(pid)), "").rpartition("/")[2] == "etcd"
    )
    etcds = (item for item in processes if item is not None and item.data_dir)
    matching = [
        item
        for item in etcds
        if root is not None and read_file_identity(path_as_seen_by(item.pid, str(Path(item.data_dir).parent))) == root
    ]
    return tuple(sorted(matching, key=lambda item: item.pid))


def list_pids() -> tuple[int, ...]:
    """Return the PIDs of all current processes."""
    return tuple(int(entry.name) for entry in _PROC.iterdir() if entry.name.isdigit())


def read_command_line(pid: int) -> tuple[str, ...]:
    """Return a process's command line, or an empty tuple for a kernel thread or a process that has exited."""
    try:
        with open(f"{_PROC}/{pid}/cmdline", "rb") as file:  # noqa: PTH123 - building a Path takes as long as the read
            parts = file.read().split(b"\0")
    except OSError:
        return ()
    return tuple(part.decode(errors="replace") for part in parts if part)


def read_parent_pid(pid: int) -> int | None:
    """Return the parent's PID, or None if the process has exited or its parent is not visible in this namespace."""
    stat = _read_stat(pid)
    return stat.parent_pid or None if stat else None


def _read_stat(pid: int) -> ProcessStat | None:
    """Return a process's status, or None if the process has exited."""
    try:
        return parse_process_stat((_PROC / str(pid) / "stat").read_text(encoding="utf-8", errors="replace"))
    except OSError:
        return None


def path_as_seen_by(pid: int, path: str) -> str:
    """Return a /proc path that resolves `path` in the root directory and mount namespace of process `pid`."""
    return f"{_PROC}/{pid}/{'root' if path.startswith('/') else 'cwd'}/{path.lstrip('/')}"


def read_file_identity(path: str) -> tuple[int, int] | None:
    """Return the (device, inode) that identifies a file under any of its paths, or None if stat fails."""
    try:
        # Use os.stat, because the path may be a /proc magic link, which pathlib would treat as a plain path.
        stat_result = os.stat(path)  # noqa: PTH116
    except OSError:
        return None
    return stat_result.st_dev, stat_result.st_ino


def list_open_files(pid: int) -> tuple[tuple[int, int], ...]:
    """Return the (device, inode) of each file that a process has open, or nothing if they cannot be listed."""
    directory = _PROC / str(pid) / "fd"
    try:
        names = os.listdir(directory)  # noqa: PTH208 - only the names are needed
    except OSError:
        return ()
    return tuple(file_id for name in names if (file_id := read_file_identity(f"{directory}/{name}")) is not None)


def list_descriptors(pid: int) -> dict[Path, Path]:
    """Return the last path of each file that a process has open, and the /proc path that opens it even if deleted."""
    descriptors = {}
    with suppress(OSError):
        for link in (_PROC / str(pid) / "fd").iterdir():
            with suppress(OSError):
                descriptors[Path(str(link.readlink()).removesuffix(" (deleted)"))] = link
    return descriptors


def is_suspended(pid: int) -> bool:
    """Return whether a signal has stopped every thread of a process. Raise OSError if the process has exited."""
    threads = (_read_stat(int(entry.name)) for entry in (_PROC / str(pid) / "task").iterdir())
    return all(stat is None or stat.state == "T" for stat in threads)
