"""Inspect the member's data directory, and perform the moves and deletions that the control loop requests.

This module makes no decisions. Every operation is either a single rename or safe to repeat.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from agents.errors import SpecError
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import FileKind, Host
from agents.host.reading import list_names_if_exists
from agents.values.timestamps import MICROSECOND, from_unix
from etcdmanager.daemon.member.storage.layout import INCOMING_PREFIX, UNFINISHED_PREFIX, UNFINISHED_SUFFIX, MemberLayout
from etcdmanager.daemon.member.storage.state import CorruptState, StateFile
from etcdmanager.daemon.member.storage.trash import (
    TrashEntry,
    choose_trash_name,
    select_trash_to_delete,
    token_from_trash_name,
)
from etcdmanager.peering.messages import DiskReport
from etcdmanager.stored.backups.formats.wal import has_only_header_records

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskContents:
    """The entries in the member's data directory, mostly identified by cluster token.

    The `data` field lists etcd's data directories, and `logged` is the subset that has a write-ahead log. The
    `incoming` field lists fully unpacked restores, and `unfinished` lists those that are being unpacked or were
    interrupted. The `trash` field lists archived data.
    """

    data: frozenset[str]
    logged: frozenset[str]
    incoming: frozenset[str]
    unfinished: frozenset[str]
    trash: frozenset[str]


class MemberDisk:
    """The data directory of one member."""

    def __init__(self, host: Host, layout: MemberLayout) -> None:
        self._host = host
        self._layout = layout

    def read_contents(self) -> DiskContents:
        """List the entries in the data directory.

        AccessError and TransientError are propagated, so that an unreadable directory is never mistaken for an empty
        one.
        """
        names = list_names_if_exists(self._host, self._layout.data)
        # A regular file, such as a snapshot that an operator left there, is not a data directory.
        data = frozenset(
            name for name in names if not name.startswith(".") and not self._is_file(f"{self._layout.data}/{name}")
        )
        return DiskContents(
            data=data,
            logged=frozenset(token for token in data if self._has_write_ahead_log(token)),
            incoming=frozenset(
                name.removeprefix(INCOMING_PREFIX) for name in names if name.startswith(INCOMING_PREFIX)
            ),
            unfinished=frozenset(
                name.removeprefix(UNFINISHED_PREFIX).removesuffix(UNFINISHED_SUFFIX)
                for name in names
                if name.startswith(UNFINISHED_PREFIX)
            ),
            trash=frozenset(list_names_if_exists(self._host, self._layout.trash)),
        )

    def build_report(self, *, trash_bytes: int = 0, contents: DiskContents | None = None) -> DiskReport:
        """Build the disk report for the leader, including the free space. `contents` is read if it is not given."""
        view = contents or self.read_contents()
        stats = self._stat_file_system()
        return DiskReport(
            has_state=self._host.stat(self._layout.state) is not None,
            data_tokens=tuple(sorted(view.data)),
            trash=tuple(sorted(view.trash)),
            incoming=tuple(sorted(view.incoming)),
            free_bytes=stats.f_bavail * stats.f_frsize,
            total_bytes=stats.f_blocks * stats.f_frsize,
            trash_bytes=trash_bytes,
        )

    def is_empty(self) -> bool:
        """Return whether the disk is empty by upstream's definition: no state file, no data and no trash."""
        has_data = any(list_names_if_exists(self._host, path) for path in (self._layout.data, self._layout.trash))
        return not has_data and self._host.stat(self._layout.state) is None

    def read_database_size(self, token: str) -> int:
        """Return the size of a cluster's database file, or 0 if it cannot be read."""
        try:
            return Path(self._host.local_path(f"{self._layout.data_path(token)}/member/snap/db")).stat().st_size
        except OSError, SpecError:  # An adopted etcd's directory may not be named after a valid token.
            return 0

    def archive(self, token: str) -> str:
        """Move a data directory to the trash and return its name there. Do nothing if it no longer exists."""
        # Do not check that `token` is a valid cluster token. An operator may have left a copy with any name in this
        # directory, and a restore moves that copy to the trash too.
        source = f"{self._layout.data}/{token}"
        if self._host.stat(source) is None:
            return token
        self._host.make_directory(self._layout.trash)
        name = choose_trash_name(token, list_names_if_exists(self._host, self._layout.trash))
        self._host.rename(source, f"{self._layout.trash}/{name}")
        log.info("moved data of cluster %s to %s/%s", token, self._layout.trash, name)
        return name

    def swap_in(self, token: str) -> None:
        """Switch to the restored data by renaming its directory to be etcd's data directory."""
        self._host.rename(self._layout.incoming_path(token), self._layout.data_path(token))
        log.info("swapped in the restored data of cluster %s", token)

    def drop_incoming(self, token: str) -> None:
        """Delete the prepared or partially prepared data of a restore."""
        self._delete_tree(self._layout.unfinished_path(token))
        self._delete_tree(self._layout.incoming_path(token))
        log.info("deleted the staged restore data of cluster %s", token)

    def ensure_data_root(self) -> None:
        """Create the parent of etcd's data directories. etcd creates its own directory in it with mode 0700."""
        if self._host.stat(self._layout.data) is None:
            self._host.make_directory(self._layout.data, mode=0o700)

    def drop_data_without_log(self, token: str) -> None:
        """Delete the data directory of an etcd that exited before it wrote any log entry.

        An etcd that is restarted on such a directory would wait for its peers forever.
        """
        path = self._layout.data_path(token)
        if self._host.stat(path) is not None and not self._has_write_ahead_log(token):
            self._delete_tree(path)
            log.info("deleted %s: etcd exited before it wrote any data there", path)

    def prune_trash(
        self, *, keep: int, free_bytes_wanted: int, is_paused: Callable[[], bool] = lambda: False
    ) -> tuple[str, ...]:
        """Delete old trash entries and unused certificates, and return the names of the deleted entries.

        See `etcdmanager.daemon.member.storage.trash` for the rule.
        """
        entries = self.list_trash()
        stats = self._stat_file_system()
        expired = select_trash_to_delete(
            entries, keep=keep, free_bytes=stats.f_bavail * stats.f_frsize, free_bytes_wanted=free_bytes_wanted
        )
        if expired and is_paused():
            return ()
        for entry in expired:
            path = f"{self._layout.trash}/{entry.name}"
            self._delete_tree(path)
            moved = from_unix(entry.modified_ns // 1000, MICROSECOND)
            log.info("deleted %s (%d MiB, in the trash since %s)", path, entry.size_bytes >> 20, moved)
        self._prune_certificates()
        return tuple(entry.name for entry in expired)

    def _prune_certificates(self) -> None:
        """Delete the certificates and keys of cluster tokens that have no data left on this disk.

        Nothing is deleted if the state file is corrupt.
        """
        stored = StateFile(self._host, self._layout).read()
        if isinstance(stored, CorruptState):
            return
        view = self.read_contents()
        in_use = {*view.data, *view.incoming, *view.unfinished, *view.trash, *map(token_from_trash_name, view.trash)}
        if stored.state is not None and stored.state.cluster is not None:
            in_use.add(stored.state.cluster.token)
        for token in list_names_if_exists(self._host, self._layout.pki):
            if token not in in_use:
                self._delete_tree(f"{self._layout.pki}/{token}")
                log.info("deleted %s/%s: no data of that cluster is left on this disk", self._layout.pki, token)

    def list_trash(self) -> tuple[TrashEntry, ...]:
        """Return the trash entries with their sizes, which requires walking each directory."""
        entries = []
        for name in list_names_if_exists(self._host, self._layout.trash):
            path = f"{self._layout.trash}/{name}"
            if self._host.stat(path) is not None:
                with translate_os_errors("inspect", path):
                    moved = os.lstat(self._host.local_path(path)).st_ctime_ns
                entries.append(TrashEntry(name=name, modified_ns=moved, size_bytes=self._tree_size(path)))
        return tuple(entries)

    def _stat_file_system(self) -> os.statvfs_result:
        with translate_os_errors("inspect", self._layout.base):
            return os.statvfs(self._host.local_path(self._layout.base))

    def _is_file(self, path: str) -> bool:
        stat = self._host.stat(path)
        return stat is not None and stat.kind is FileKind.FILE

    def _has_write_ahead_log(self, token: str) -> bool:
        directory = f"{self._layout.data}/{token}/member/wal"
        logs = [name for name in list_names_if_exists(self._host, directory) if name.endswith(".wal")]
        if len(logs) != 1:
            return bool(logs)
        with translate_os_errors("read", f"{directory}/{logs[0]}"):
            return not has_only_header_records(Path(self._host.local_path(f"{directory}/{logs[0]}")))

    def _tree_size(self, path: str) -> int:
        stat = self._host.stat(path)
        if stat is None:
            return 0
        if stat.kind is not FileKind.DIRECTORY:
            return stat.size_bytes
        return sum(self._tree_size(f"{path}/{name}") for name in list_names_if_exists(self._host, path))

    def _delete_tree(self, path: str) -> None:
        stat = self._host.stat(path)
        if stat is not None and stat.kind is FileKind.DIRECTORY:
            for name in list_names_if_exists(self._host, path):
                self._delete_tree(f"{path}/{name}")
        self._host.remove(path)
