"""Write a backup store as upstream's Go etcd-manager does.

tests/etcdmanager/test_upstream_store.py compares these files with the ones that the real program writes.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from datetime import datetime

from agents.stores.protocol import Store
from tests.support.snapshot import snapshot


def write_upstream_store(store: Store, backup_times: Iterable[datetime], *, members: int = 3) -> list[str]:
    """Write the control files and one backup for each time, and return the backups' names."""
    spec = {"memberCount": members, "etcdVersion": "3.5.16"}
    names = []
    store.write("control/etcd-cluster-spec", json.dumps(spec).encode())
    store.write("control/etcd-cluster-created", b'{"timestamp":1767225600000000000}')
    for number, time in enumerate(backup_times, start=1):
        names.append(f"{time:%Y-%m-%dT%H:%M:%S}Z-{number:06d}")
        meta = {"etcdVersion": "3.5.16", "timestamp": str(int(time.timestamp())), "clusterSpec": spec}
        store.write(f"{names[-1]}/etcd.backup.gz", snapshot(number))
        store.write(f"{names[-1]}/_etcd_backup.meta", json.dumps(meta).encode())
    return names
