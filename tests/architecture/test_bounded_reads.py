"""Check that no file is read whole without a size limit, unless the kernel or the project itself wrote it."""

from __future__ import annotations

import re

from tests.architecture.packages import PACKAGES, ROOT

#: The modules that read only files of the kernel, of etcd or of the project, blobs of a store, or logs of a child.
EXEMPT = {
    "agents/clouds/aws/metadata.py",
    "agents/host/mount_table.py",
    "agents/stores/local.py",
    "etcdmanager/object_history/apiserver/launcher.py",
    "etcdmanager/object_history/rehearsal/run.py",
    "etcdmanager/stored/backups/formats/data_directory.py",
    "etcdmanager/stored/backups/formats/wal.py",
    "etcdmanager/stored/backups/restoring/scratch_etcd.py",
    "nodeup/assets/archive.py",
}


def test_files_are_read_with_read_user_file_or_a_host() -> None:
    unbounded = {
        str(path.relative_to(ROOT))
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for line in path.read_text().splitlines()
        if re.search(r"\.read_(bytes|text)\(", line) and not re.search(r"/proc/|/sys/|_PROC|\(process / ", line)
    }
    assert unbounded == EXEMPT
