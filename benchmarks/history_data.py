"""Build a backup store with a large database and a day of deltas, for `history.py`.

A real API server stores one object of each type. All other objects are copies of those stored values, in which
placeholders are replaced by text of the same length, so that they remain valid protobuf.

The database holds Pods, Deployments, ConfigMaps and Secrets. The changes are 70% Leases, 25% Pods and 5% ConfigMaps.
All deltas except those of the last 15 minutes are merged, as the leader merges them.
"""

from __future__ import annotations

import random
import subprocess
import uuid
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice
from pathlib import Path

from agents.clock import SystemClock
from agents.kube.api import KubeApi
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from etcdmanager.stored.control.store import ControlStore
from etcdmanager.stored.deltas.chain import DeltaChainId
from etcdmanager.stored.deltas.compaction import MERGE_AFTER
from etcdmanager.stored.deltas.segment import Change, DeltaSegment, RevisionTime
from etcdmanager.stored.deltas.store import DeltaStore
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_server import RunningEtcd, running_etcd

CLUSTER = "bench.example.com"
#: The namespace that is deleted, and the number of objects in it.
DELETED_NAMESPACE = "ns-999"
DELETED_OBJECTS = 1000
#: The time of the full backup and of the deletion, before the end of the deltas. Backups are 15 minutes apart.
BACKUP_AGE = timedelta(minutes=15)
DELETION_AGE = timedelta(minutes=1)
_NAMESPACES = 100
_NODES = 140
#: The collector writes a delta every 6 s, and compaction merges 200 of them.
_DELTA_SECONDS = 6
_MERGED_SECONDS = 1200
_NAME = "obj-0000000"
_NAMESPACE = "ns-000"
_RANDOM = "x" * 256
_CHANCE = random.Random(1)  # noqa: S311 - repeatable sample data
_TIMEOUT = timedelta(minutes=2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Template:
    """A stored object that contains placeholders."""

    key: bytes
    value: bytes
    uid: bytes

    def copy(self, number: int, namespace: str = "") -> tuple[bytes, bytes]:
        """Return the key and value of object `number`, with new content that does not compress well."""
        name = b"obj-%07d" % number
        space = (namespace or f"ns-{number % _NAMESPACES:03d}").encode()
        key, value = (
            text.replace(_NAME.encode(), name).replace(_NAMESPACE.encode(), space) for text in (self.key, self.value)
        )
        uid = str(uuid.UUID(int=zlib.crc32(key) * 0x9E3779B97F4A7C15F39CC061)).encode()
        return key, value.replace(self.uid, uid).replace(_RANDOM.encode(), _CHANCE.randbytes(128).hex().encode())


async def create_templates(api: KubeApi, etcd: RunningEtcd) -> dict[str, Template]:
    """Create one object of each type, and return their stored values by resource name."""
    metadata = {"name": _NAME, "labels": {"app": "web"}, "annotations": {"example.com/checksum": _RANDOM}}
    environment = [{"name": f"SETTING_{number}", "value": f"value-{number}"} for number in range(24)]
    pod = {"containers": [{"name": "web", "image": "registry.example.com/web:1.0", "env": environment}]}
    text = "".join(f"setting.{number} = a value of the application\n" for number in range(80))
    documents = {
        "configmaps": ("/api/v1", {"data": {"settings": text}}),
        "secrets": ("/api/v1", {"stringData": {"settings": text}}),
        "pods": ("/api/v1", {"spec": pod}),
        "leases": ("/apis/coordination.k8s.io/v1", {"metadata": {"name": _NAME}, "spec": {"holderIdentity": _NAME}}),
        "deployments": (
            "/apis/apps/v1",
            {"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": metadata, "spec": pod}}},
        ),
    }
    async with EtcdClient([etcd.url]) as client:

        async def read(key: str, uid: object) -> Template:
            return Template(key=key.encode(), value=(await client.get(key.encode())).value, uid=str(uid).encode())

        namespace_key = f"/registry/namespaces/{_NAMESPACE}"
        namespace_uid = api.create("/api/v1/namespaces", {"metadata": {"name": _NAMESPACE}})["metadata"]["uid"]
        api.create(f"/api/v1/namespaces/{_NAMESPACE}/serviceaccounts", {"metadata": {"name": "default"}})
        templates = {"namespaces": await read(namespace_key, namespace_uid)}
        for resource, (group, fields) in documents.items():
            created = api.create(f"{group}/namespaces/{_NAMESPACE}/{resource}", {"metadata": metadata, **fields})
            templates[resource] = await read(f"/registry/{resource}/{_NAMESPACE}/{_NAME}", created["metadata"]["uid"])
        api.delete(f"/api/v1/namespaces/{_NAMESPACE}")
        templates["terminating"] = await read(namespace_key, namespace_uid)
    return templates


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryBuilder:
    """Writes the full backup and the deltas of a day that ends at `end`, with `rate` changes per second."""

    templates: dict[str, Template]
    backups: BackupStore
    end: datetime
    rate: int
    hours: int

    async def build(self, live: RunningEtcd, directory: Path, *, size_bytes: int) -> None:
        """Fill a copy of the `live` etcd to `size_bytes`, back it up, and write deltas before and after the backup."""
        snapshot = str(directory / "snapshot")
        tools = live.binaries
        # The copy starts at a high revision, to leave room for the revisions of the earlier deltas.
        restore = [f"--data-dir={directory / 'data'}", f"--bump-revision={self.hours * 3600 * self.rate}"]
        for argv in (
            [tools / "etcdctl", f"--endpoints={live.url}", "snapshot", "save", snapshot],
            [tools / "etcdutl", "snapshot", "restore", snapshot, *restore, "--mark-compacted"],
        ):
            subprocess.run(argv, check=True, capture_output=True)  # noqa: ASYNC221 - no other task runs
        with running_etcd(directory, arguments=("--unsafe-no-fsync",)) as etcd:
            async with EtcdClient([etcd.url]) as client:
                objects = self._iter_objects()
                while (status := await client.status(deadline=_TIMEOUT)).db_size_bytes < size_bytes:
                    await client.put_many(list(islice(objects, 128)), deadline=_TIMEOUT)
                parameters = BackupParameters(
                    etcd_cluster="etcd",
                    spec=ClusterSpec(member_count=1, etcd_version=VERSION),
                    reason="schedule",
                    cluster=CLUSTER,
                    taken_at=self.end - BACKUP_AGE,
                )
                taker = BackupTaker(scratch=directory, clock=SystemClock(), by="benchmark")
                taken = await taker.take(client, self.backups, parameters)
        ControlStore(self.backups.store).write_spec(parameters.spec)
        self._write_deltas(status.cluster_id, taken.revision)

    def _list_deleted_objects(self) -> list[tuple[bytes, bytes]]:
        resources = ("configmaps", "secrets", "deployments")
        return [self.templates[resources[n % 3]].copy(n, DELETED_NAMESPACE) for n in range(DELETED_OBJECTS)]

    def _iter_objects(self) -> Iterator[tuple[bytes, bytes]]:
        yield self.templates["namespaces"].copy(0, DELETED_NAMESPACE)
        yield from self._list_deleted_objects()
        yield from (self.templates["namespaces"].copy(number) for number in range(_NAMESPACES))
        yield from (self.templates["leases"].copy(number) for number in range(_NODES))
        for number in range(10**7):
            for resource in ("pods", "configmaps", "secrets", "deployments"):
                yield self.templates[resource].copy(number)

    def _iter_writes(self) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the writes of a busy cluster: 70% Leases, 25% Pods and 5% ConfigMaps."""
        leases = [self.templates["leases"].copy(number) for number in range(_NODES)]
        while True:
            for _ in range(14):
                # Like a renewal time, a few bytes differ in each write.
                key, value = _CHANCE.choice(leases)
                yield key, b"%07d".join(value.replace(b"%", b"%%").rsplit(key[-7:], 1)) % _CHANCE.randrange(10**7)
            yield from (self.templates["pods"].copy(_CHANCE.randrange(3000)) for _ in range(5))
            yield self.templates["configmaps"].copy(_CHANCE.randrange(3000))

    def _write_deltas(self, cluster_id: int, backup_revision: int) -> None:
        total = self.hours * 3600
        deltas = DeltaStore(self.backups.store)
        writes = self._iter_writes()
        start = self.end - timedelta(seconds=total)
        chain = DeltaChainId(cluster_id=cluster_id, started_at=start)
        revision = backup_revision - (total - BACKUP_AGE.seconds) * self.rate
        namespace = self.templates["terminating"].copy(0, DELETED_NAMESPACE)
        deletion = [namespace, *((key, None) for key, _ in [*self._list_deleted_objects(), namespace])]
        merged_until = total - MERGE_AFTER.seconds
        starts = [*range(0, merged_until, _MERGED_SECONDS), *range(merged_until, total, _DELTA_SECONDS)]
        for first_second, end_second in zip(starts, [*starts[1:], total], strict=True):
            changes = []
            moments = []
            for second in range(first_second, end_second):
                batch = [*islice(writes, self.rate), *(deletion if second == total - DELETION_AGE.seconds else ())]
                for index, (key, value) in enumerate(batch):
                    revision += 1
                    version = 0 if value is None else 2
                    changes.append(
                        Change(revision=revision, key=key, value=value, create_revision=version, version=version)
                    )
                    at = start + timedelta(seconds=second + index / len(batch))
                    moments.append(RevisionTime(at=at, revision=revision))
            segment = DeltaSegment(
                cluster_id=cluster_id,
                first=changes[0].revision,
                last=revision,
                changes=tuple(changes),
                moments=tuple(moments),
            )
            deltas.write(chain, segment)
