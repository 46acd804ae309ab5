#!/usr/bin/env python3
"""Measure `log --deleted` and the plan of `undelete --since` for many separate deletions among many objects.

    KUBE_APISERVER=PATH benchmarks/incidents.py [--objects 20000] [--deletions 200] [--json]

The objects are ConfigMaps, Secrets and Deployments in one namespace, so any of them could own any other. The deletions
are five seconds apart, and each has its own delta. Exits with 1 after a failure.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.clock import SystemClock
from agents.host.local import LocalHost
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from agents.stores.local import LocalStore
from benchmarks.history import CommandMeasurement, measure, run_benchmark
from benchmarks.history_data import CLUSTER, DELETED_NAMESPACE, create_templates
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from etcdmanager.stored.deltas.chain import DeltaChainId
from etcdmanager.stored.deltas.segment import Change, DeltaSegment, RevisionTime
from etcdmanager.stored.deltas.store import DeltaStore
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_server import RunningEtcd, running_etcd
from tests.support.kube_api_server import PROGRAM, running_api_server_on

_INTERVAL = timedelta(seconds=5)
_TIMEOUT = timedelta(minutes=2)
_TYPES = ("configmaps", "secrets", "deployments")


def main() -> int:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--objects", type=int, default=20_000)
    parser.add_argument("--deletions", type=int, default=200)
    return run_benchmark(parser, measure_all)


def measure_all(directory: Path, options: argparse.Namespace) -> list[CommandMeasurement]:
    """Fill a live cluster, record the deletions, and run both commands."""
    store = directory / CLUSTER / "backups/etcd/main"
    count = options.deletions
    with running_etcd(directory) as etcd, running_api_server_on(directory, etcd.url) as kubeconfig:
        with KubeApi(read_kubeconfig_access(LocalHost(), str(kubeconfig))) as api:
            templates = asyncio.run(create_templates(api, etcd))
        objects = [templates[_TYPES[n % 3]].copy(n, DELETED_NAMESPACE) for n in range(options.objects)]
        objects.append(templates["namespaces"].copy(0, DELETED_NAMESPACE))
        first = asyncio.run(_record(etcd, BackupStore(LocalStore(store)), objects, count, directory))
        source = ["--since", str(first), "--backup-store", f"file://{store}", "--scratch", directory]
        live = ["--kubeconfig", kubeconfig, "--kube-apiserver", os.environ[PROGRAM], "--binaries", etcd.binaries]
        return [
            measure("log --deleted", ["log", "--deleted", *source], expect=f"--until {first + count - 1}"),
            measure("undelete --plan", ["undelete", "--plan", *source, *live], expect=f"Bring back {count} obj"),
        ]


async def _record(
    etcd: RunningEtcd, backups: BackupStore, objects: Sequence[tuple[bytes, bytes]], count: int, scratch: Path
) -> int:
    """Store and back up the objects, delete `count` of them, and return the revision of the first deletion."""
    start = datetime.now(UTC).replace(microsecond=0) - count * _INTERVAL
    spec = ClusterSpec(member_count=1, etcd_version=VERSION)
    parameters = BackupParameters(etcd_cluster="etcd", spec=spec, reason="schedule", cluster=CLUSTER, taken_at=start)
    async with EtcdClient([etcd.url]) as client:
        for offset in range(0, len(objects), 128):
            await client.put_many(objects[offset : offset + 128], deadline=_TIMEOUT)
        taken = await BackupTaker(scratch=scratch, clock=SystemClock(), by="benchmark").take(
            client, backups, parameters
        )
        chain = DeltaChainId(cluster_id=(await client.status(deadline=_TIMEOUT)).cluster_id, started_at=start)
        for number, (key, _) in enumerate(objects[:count], start=1):
            await client.delete(key)
            revision = taken.revision + number
            segment = DeltaSegment(
                cluster_id=chain.cluster_id,
                first=revision,
                last=revision,
                changes=(Change(revision=revision, key=key, value=None),),
                moments=(RevisionTime(at=start + number * _INTERVAL, revision=revision),),
            )
            DeltaStore(backups.store).write(chain, segment)
    return taken.revision + 1


if __name__ == "__main__":
    sys.exit(main())
