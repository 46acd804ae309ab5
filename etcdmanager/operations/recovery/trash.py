"""List the data directories in this node's trash, and create a backup from one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import NotFoundError, VerificationError
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from agents.values.counts import format_count
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.member.storage.layout import MemberLayout
from etcdmanager.operations.target.target import Target, current_user
from etcdmanager.stored.backups.progress import ProgressCallback

if TYPE_CHECKING:
    from etcdmanager.peering.messages import TakenBackup
    from etcdmanager.stored.backups.taking.take import BackupParameters


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashedDirectory:
    """A directory in the trash."""

    name: str
    path: Path
    size_bytes: int
    #: The time at which the directory was moved to the trash. `written_at` is the time of etcd's last write, or None if
    #: this is not a data directory.
    replaced_at: datetime
    written_at: datetime | None
    #: The database's revision, or None if it cannot be read. The write-ahead log may contain later revisions.
    revision: int | None


def list_trash(data_dir: str) -> list[TrashedDirectory]:
    """Return the directories in the trash, newest first. Computing their sizes walks each directory tree."""
    from etcdmanager.daemon.member.storage.disk import MemberDisk
    from etcdmanager.stored.backups.importing.salvage import read_last_write_time

    host = LocalHost()
    layout = MemberLayout(data_dir)
    directories = []
    for entry in MemberDisk(host, layout).list_trash():
        path = Path(host.local_path(f"{layout.trash}/{entry.name}"))
        with translate_os_errors("inspect", str(path)):
            # The rename into the trash sets the directory's ctime, and nothing changes it afterwards.
            replaced_at = datetime.fromtimestamp(path.stat().st_ctime, UTC)
            written_at = read_last_write_time(path)
        directories.append(
            TrashedDirectory(
                name=entry.name,
                path=path,
                size_bytes=entry.size_bytes,
                replaced_at=replaced_at,
                written_at=written_at,
                revision=_read_revision(path),
            )
        )
    return sorted(directories, key=lambda directory: (directory.replaced_at, directory.name), reverse=True)


def find_in_trash(trashed: Sequence[TrashedDirectory], name: str, *, etcd: str) -> TrashedDirectory:
    """Return the directory with this name, or raise NotFoundError."""
    chosen = next((directory for directory in trashed if directory.name == name), None)
    if chosen is None:
        known = ", ".join(directory.name for directory in trashed) or "nothing"
        raise NotFoundError(
            f"{name!r} not found in the trash, which contains {known}",
            hint=f"to list the trash, run: etcd-manager trash {etcd}",
        )
    return chosen


def build_backup_parameters(
    target: Target, chosen: TrashedDirectory, *, etcd_cluster: str, spec: ClusterSpec
) -> BackupParameters:
    """Return the description of a pinned backup that is dated by the directory's last write."""
    from etcdmanager.stored.backups.taking.take import BackupParameters

    return BackupParameters(
        etcd_cluster=etcd_cluster,
        spec=spec,
        reason="trash",
        cluster=target.kops_cluster,
        label=f"data-trashcan/{chosen.name}",
        keep=True,
        taken_at=chosen.written_at,
    )


def back_up_trashed_directory(
    target: Target,
    chosen: TrashedDirectory,
    parameters: BackupParameters,
    *,
    binaries: Sequence[str],
    scratch: Path,
    report: ProgressCallback,
) -> TakenBackup:
    """Create a pinned backup from a directory in the trash, and record that in the history."""
    import asyncio

    from agents.clock import SystemClock
    from etcdmanager.stored.backups.importing.salvage import DataDirectorySalvager

    salvager = DataDirectorySalvager(
        target.backups, directories=binaries, scratch=scratch, clock=SystemClock(), by=current_user()
    )
    taken = asyncio.run(salvager.back_up_stopped(chosen.path, parameters, report=report))
    target.control.ring_doorbell()
    target.record_event("trash", describe_trash_backup(chosen, taken))
    return taken


def describe_trash_backup(chosen: TrashedDirectory, taken: TakenBackup) -> str:
    """Return the sentence for the history and the operator."""
    stats = f"revision {taken.revision}, {format_count(taken.keys, 'key')}"
    return f"saved data-trashcan/{chosen.name} as pinned backup {taken.name}: {stats}"


def _read_revision(data_dir: Path) -> int | None:
    from etcdmanager.stored.backups.formats.bolt import read_summary

    try:
        with (data_dir / "member/snap/db").open("rb") as file:
            return read_summary(file).revision
    except OSError, VerificationError:
        return None
