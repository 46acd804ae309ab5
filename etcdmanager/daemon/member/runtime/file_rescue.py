"""Put back files that were deleted or moved away under a running etcd.

etcd keeps acknowledging writes to such files, and loses them all when it exits. Until then, /proc opens its database
and the segments of its log that it still needs. etcd does not keep its raft snapshot open, so that small file is kept
in memory.

    suspend etcd ─▶ copy the files ─▶ rename them into place ─▶ kill etcd

The result is the data directory after a power failure. etcd must not resume once the copies are in place, because its
later writes would not reach them. Nothing is put back next to another database or log, because the mix would not start.
"""

from __future__ import annotations

import logging
import os
import shutil
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from agents.errors import TransientError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from etcdmanager.daemon.member.runtime import procfs
from etcdmanager.etcd.disk_space import SpaceNeed, require_space
from etcdmanager.stored.backups.formats.data_directory import DataDirectory

log = logging.getLogger(__name__)

#: A thread stops only after its current write to the disk.
_SUSPEND_TIMEOUT_SECONDS = 10


class FileRescue:
    """Watches the data directory of the running etcd. All methods block."""

    def __init__(self) -> None:
        #: The PID and the directories' modification times when nothing was last found missing.
        self._intact: object = None
        #: The PID, and the path and content of the newest raft snapshot. None if there is no snapshot.
        self._snapshot: tuple[int, Path, bytes] | None = None
        #: The log segments when nothing was last found missing. etcd closes old ones long before it deletes them.
        self._segments: set[tuple[Path, int]] = set()

    def list_deleted(self, pid: int, directory: DataDirectory) -> tuple[str, ...]:
        """Return the names of the missing files. Open files are only listed after a change of the directories."""
        state = None
        with suppress(OSError):
            state = (pid, directory.snap.stat().st_mtime_ns, directory.wal.stat().st_mtime_ns)
        if state is not None and state == self._intact:
            return ()
        missing = self._find_missing(pid, directory)
        self._intact = None
        if missing is None:
            return ()
        self._remember_snapshot(pid, directory)
        if not missing:
            self._intact = state
            self._segments = _list_segments(directory)
        return tuple(sorted(path.name for path in missing))

    def put_back(self, pid: int, directory: DataDirectory) -> bool:
        """Put the missing files back and kill etcd. Return False if none is missing.

        Raises:
            AgentError: If the files cannot be copied. etcd then keeps running.
        """
        with translate_os_errors("put back the deleted files of etcd in", str(directory.snap.parent)):
            if not (missing := self._find_missing(pid, directory)):
                return False
            size = sum(source.stat().st_size for source in missing.values() if isinstance(source, Path))
            for path in (directory.snap.parents[1], directory.snap.parent, directory.snap, directory.wal):
                path.mkdir(mode=0o700, parents=True, exist_ok=True)
            require_space(directory.snap, SpaceNeed(purpose="put back etcd's deleted files", written_bytes=size))
            next_signal = signal.SIGCONT
            try:
                _suspend(pid)
                if missing := self._find_missing(pid, directory):
                    _install(missing)
                    next_signal = signal.SIGKILL
            finally:
                os.kill(pid, next_signal)
            if missing:
                os.sync()
                log.warning("put back files that were deleted under etcd: %s", ", ".join(map(str, missing)))
        return bool(missing)

    def _remember_snapshot(self, pid: int, directory: DataDirectory) -> None:
        if self._snapshot is not None and self._snapshot[0] != pid:
            self._snapshot = None
        with suppress(OSError):
            for path in directory.list_raft_snapshots()[-1:]:
                if self._snapshot is None or path >= self._snapshot[1]:
                    self._snapshot = (pid, path, read_user_file(path))

    def _find_missing(self, pid: int, directory: DataDirectory) -> dict[Path, Path | bytes] | None:
        """Return the source of each missing file, or None if the directory has a database or log that is not etcd's."""
        needed: dict[Path, Path | bytes] = {}
        for path, link in procfs.list_descriptors(pid).items():
            if path.name == "db":
                needed[directory.database] = link
            # etcd creates its first segment in wal.tmp.
            elif path.suffix == ".wal" and path.parent.name != "wal.tmp":
                needed[directory.wal / path.name] = link
        if self._has_foreign_files(directory, needed):
            return None
        if needed and (snapshot := self._snapshot) is not None and snapshot[0] == pid:
            needed[snapshot[1]] = snapshot[2]
        return {path: source for path, source in needed.items() if not strict_paths.exists(path)}

    def _has_foreign_files(self, directory: DataDirectory, opened: Mapping[Path, Path | bytes]) -> bool:
        """Return True if a database or log segment is not etcd's own. That is briefly so while etcd replaces one."""
        present = {path for path in (directory.database, *opened) if strict_paths.exists(path)}
        for path in present:
            if path not in opened or procfs.read_file_identity(str(path)) != procfs.read_file_identity(
                str(opened[path])
            ):
                return True
        open_segments = present - {directory.database}
        unknown = {path for path, _ in _list_segments(directory) - self._segments} - open_segments
        # etcd closes its segments in order, so one that precedes an open segment is part of the same log.
        return any(not open_segments or path > min(open_segments) for path in unknown)


def _list_segments(directory: DataDirectory) -> set[tuple[Path, int]]:
    """Return the path and modification time of each log segment. An inode number could be reused."""
    segments = set()
    for path in directory.list_wal_files():
        with suppress(FileNotFoundError):
            segments.add((path, path.stat().st_mtime_ns))
    return segments


def _suspend(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    deadline = time.monotonic() + _SUSPEND_TIMEOUT_SECONDS
    while not procfs.is_suspended(pid):
        if time.monotonic() > deadline:
            raise TransientError(f"etcd (pid {pid}) did not stop after SIGSTOP", code="etcd-unkillable")
        time.sleep(0.01)


def _install(files: Mapping[Path, Path | bytes]) -> None:
    """Copy all files before renaming any, so that a failed copy changes nothing."""
    copies = {path: path.with_name(f"{path.name}.rescued.tmp") for path in files}
    try:
        for path, source in files.items():
            copies[path].touch(mode=0o600)
            if isinstance(source, bytes):
                copies[path].write_bytes(source)
            else:
                shutil.copyfile(source, copies[path])
            with copies[path].open("rb") as file:
                os.fsync(file.fileno())
        for path, copy in copies.items():
            copy.replace(path)
    finally:
        for copy in copies.values():
            copy.unlink(missing_ok=True)
