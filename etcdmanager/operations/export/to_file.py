"""Export a snapshot to a file that only its owner can read. The file gets its name after it has been verified."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from agents.errors import NotFoundError, RefusedError, SpecError
from agents.host import strict_paths
from agents.host.atomic import sync_directory
from agents.host.os_errors import translate_os_errors
from etcdmanager.operations.export.snapshot import ExportedSnapshot, ExportJob, list_voters, write_snapshot
from etcdmanager.programs.cache import ProgramCache
from etcdmanager.stored.backups.formats.bolt import StoredMember
from etcdmanager.stored.backups.formats.keyspace import open_keyspace
from etcdmanager.stored.backups.scratch_directory import blocking_scratch_directory
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX

#: These distributions keep the key PROGRAM/apiaddresses (AddressKey in k3s' pkg/etcd/etcd.go).
_DISTRIBUTIONS = ("k3s", "rke2")
_SPACE_HINT = "free some space, or write the snapshot to a larger file system"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportedFile:
    """A snapshot file."""

    path: Path
    snapshot: ExportedSnapshot
    #: "k3s" or "rke2" if that program wrote the data, and otherwise "".
    distribution: str
    #: The members to restore on. Machines may have been replaced since the time of the data. Empty if they are unknown.
    members: tuple[StoredMember, ...]
    #: The commands for etcdutl and etcdctl on this machine. A tool that is not installed has None.
    tools: Mapping[str, str | None] = field(default_factory=dict)


def require_usable_path(path: Path, *, overwrite: bool) -> None:
    """Raise an error unless a snapshot may be written to `path`."""
    with translate_os_errors("write", str(path)):
        if strict_paths.is_symlink(path) or (strict_paths.exists(path) and not strict_paths.is_file(path)):
            raise RefusedError(
                f"cannot write {path}: it is a directory, a symlink or a special file",
                code="export-exists",
                hint="pass the name of a new file, such as snapshot.db",
            )
        if strict_paths.exists(path) and not overwrite:
            raise RefusedError(
                f"{path} already exists", code="export-exists", hint="choose another file, or pass --overwrite"
            )
        if not strict_paths.is_dir(path.parent):
            raise NotFoundError(f"cannot write {path}: directory {path.parent} does not exist", code="file-missing")
    # k3s and RKE2 choose by the suffix whether to unpack a snapshot (Restore in k3s' pkg/etcd/etcd.go).
    if path.suffix == ".zip":
        raise SpecError(f"cannot write {path}: the snapshot is not a zip archive; use a .db file", code="usage")


def export_to_file(job: ExportJob, path: Path, *, overwrite: bool) -> ExportedFile:
    """Write the snapshot to `path`. After an error, `path` is unchanged."""
    members = _find_newest_members(job.source.backups)
    # If this process is killed, the next export to the same directory deletes the partial copy.
    with translate_os_errors("write", str(path)), blocking_scratch_directory(path.parent) as work:
        temporary = work / "snapshot"
        with os.fdopen(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b") as file:
            snapshot = write_snapshot(job, file, directory=path.parent, keep_auth=True, space_hint=_SPACE_HINT)
            with open_keyspace(file, size_bytes=snapshot.digest.db_size_bytes, verified=snapshot.contents) as keys:
                distribution = next((name for name in _DISTRIBUTIONS if f"{name}/apiaddresses".encode() in keys), "")
            os.fsync(file.fileno())
        try:
            # Unlike a rename, a link cannot replace a file that appeared during the export.
            path.hardlink_to(temporary)
        except OSError:  # The file exists, or the file system has no hard links.
            require_usable_path(path, overwrite=overwrite)
            temporary.rename(path)
        sync_directory(path.parent)
    tools = {tool: ProgramCache(os.environ).find_etcd_tool(tool, job.etcd_version) for tool in ("etcdutl", "etcdctl")}
    return ExportedFile(
        path=path, snapshot=snapshot, distribution=distribution, members=members or snapshot.members, tools=tools
    )


def _find_newest_members(backups: BackupStore) -> tuple[StoredMember, ...]:
    """Return the voting members of the newest backup that was taken of the cluster, or () if they are unknown."""
    for listed in reversed(backups.list()):
        is_own = listed.has_manifest and not listed.text.endswith(IMPORTED_SUFFIX)
        if is_own and (voters := list_voters(backups.inspect_manifest(listed.text).manifest)):
            return voters
    return ()
