"""Settings and faults for the tests of etcd's maintenance."""

from __future__ import annotations

from tests.support.managers import ManagerGroup

QUOTA = 24 << 20
#: By default, the leader waits two minutes before defragmenting and ten before compacting. These settings reduce the
#: delays to seconds.
FAST_MAINTENANCE_ENV = {
    "ETCD_QUOTA_BACKEND_BYTES": str(QUOTA),
    "ETCD_MANAGER_DEFRAGMENT_AFTER": "1s",
    "ETCD_MANAGER_COMPACT_OLDER_THAN": "5s",
    "ETCD_MANAGER_HASH_COMPARISON_INTERVAL": "3s",
}


def corrupt_value(group: ManagerGroup, name: str, before: bytes, after: bytes) -> None:
    """Change a value in a running member's database file.

    etcd serves the changed value, because the file is memory-mapped and its pages have no checksums.
    """
    (path,) = (group.managers[name].data_dir / "data").glob("*/member/snap/db")
    content = path.read_bytes()
    assert before in content
    with path.open("r+b") as file:
        at = content.find(before)
        while at >= 0:
            file.seek(at)
            file.write(after)
            at = content.find(before, at + 1)
