"""`etcd-dump -data-dir=STORE/BACKUP [-out=FILE.tar.gz]`: export a backup's keys in upstream's format.

No etcd is needed. This is the same as `etcd-manager dump`, except that an existing -out file is overwritten unless it
belongs to the backup.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from agents.errors import AgentError
from agents.host import strict_paths
from agents.host.atomic import create_private_file
from etcdmanager.operations.backup_queries.open_backup import BackupAccess, open_full_backup
from etcdmanager.operations.target.lookup import find_target
from etcdmanager.operations.target.selection import ClusterSelection
from etcdmanager.stored.backups.contents.dump import write_archive, write_text
from etcdmanager.upstream_cli.runner import print_line, require_flag, run_upstream_program


def main(argv: Sequence[str] | None = None) -> int:
    """Run this process's command line and return the exit code."""
    return run_upstream_program(sys.argv[1:] if argv is None else argv, {"data-dir": "", "out": ""}, _dump_backup)


def _dump_backup(values: Mapping[str, str]) -> None:
    print_line("etcd-dump")
    store, slash, name = require_flag(values, "data-dir").rstrip("/").rpartition("/")
    if not slash:
        raise AgentError(f"expected slash in {name!r}: -data-dir must have the form STORE/BACKUP")
    if values["out"] and _is_file_of_backup(Path(values["out"]), Path(store.removeprefix("file://")) / name):
        raise AgentError(f"-out {values['out']} would overwrite a file of the backup that is being read")
    selection = ClusterSelection(backup_store=store)
    access = BackupAccess(find_target=lambda: find_target(selection, "main"), scratch=Path(tempfile.gettempdir()))
    with open_full_backup(access, name) as keys:
        if not values["out"]:
            write_text(keys, b"", sys.stdout.buffer)
            sys.stdout.buffer.flush()
            return
        with create_private_file(Path(values["out"])) as file:
            write_archive(keys, b"", file)


def _is_file_of_backup(out: Path, backup: Path) -> bool:
    """Return whether `out` is one of the files of a local backup, under any name."""
    return strict_paths.exists(out) and any(
        strict_paths.exists(file) and out.samefile(file) for file in backup.glob("*")
    )


if __name__ == "__main__":
    sys.exit(main())
