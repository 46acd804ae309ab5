"""Run a real etcd, and optionally kube-apiserver, while the product's own code records a full backup and deltas.

with recorded_cluster(tmp_path) as cluster, cluster.open_api() as api:
    ...                      # change objects
    revision = cluster.sync()
    run_command("log", "--backup-store", cluster.store_url)
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

from agents.clock import SystemClock
from agents.host.local import LocalHost
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from agents.stores.local import LocalStore
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.stored.backups.formats.encryption import KeySource, no_keys
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from etcdmanager.stored.deltas.collect import DeltaCollector
from etcdmanager.stored.deltas.store import DeltaStore
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_server import RunningEtcd, running_etcd
from tests.support.kube_api_server import running_api_server_on
from tests.support.waiting import wait_until

CLUSTER_NAME = "recorded.example.com"


class RecordedCluster:
    """An etcd whose changes are being recorded in a directory store. All methods block."""

    def __init__(self, directory: Path, etcd: RunningEtcd, keys: KeySource, loop: asyncio.AbstractEventLoop) -> None:
        self.etcd = etcd
        self.store_directory = directory / "store"
        self.store_url = f"file://{self.store_directory}"
        self.backups = BackupStore(LocalStore(self.store_directory), keys=keys)
        #: An admin kubeconfig. The file exists only if an API server runs.
        self.kubeconfig = directory / "kubeconfig"
        self._directory = directory
        self._loop = loop
        #: An etcd client, whose coroutines must be passed to `call`.
        self.client = self.call(_connect(etcd.url))
        self.collector = DeltaCollector(
            DeltaStore(self.backups.store, keys),
            self.backups,
            etcd=lambda: self.client,
            ask_full=lambda _reason: None,
            clock=SystemClock(),
            flush_after=timedelta(seconds=0.3),
        )

    def call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the collector's event loop, for example `call(client.put(key, value))`."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(timeout=120)

    def open_api(self) -> KubeApi:
        """Return an admin client for the API server."""
        return KubeApi(read_kubeconfig_access(LocalHost(), str(self.kubeconfig)))

    def revision(self) -> int:
        """Return etcd's current revision."""
        return self.call(self.client.read_page(limit=1)).revision

    def sync(self) -> int:
        """Wait until all changes so far are in the store, and return their last revision."""
        revision = self.revision()
        if self.collector.news.written_revision < revision:
            # Heartbeats alone would stay in the collector's buffer for a minute.
            self.call(self.client.put(b"/test/sync", b""))
            # Wait for this write too, so that it does not add a delta after the caller has started to read the store.
            wait_until(lambda: self.collector.news.written_revision > revision)
        return revision

    def back_up(self) -> str:
        """Take a full backup and return its name."""
        parameters = BackupParameters(
            etcd_cluster="etcd",
            spec=ClusterSpec(member_count=1, etcd_version=VERSION),
            reason="schedule",
            cluster=CLUSTER_NAME,
        )
        taker = BackupTaker(scratch=self._directory, clock=SystemClock(), by="test")
        return self.call(taker.take(self.client, self.backups, parameters)).name


@contextmanager
def recorded_etcd(directory: Path, *, keys: KeySource = no_keys) -> Iterator[RecordedCluster]:
    """Run and record an etcd without an API server. The store has one full backup when the block starts."""
    with running_etcd(directory) as etcd, _recording(directory, etcd, keys) as cluster:
        yield cluster


@contextmanager
def recorded_cluster(
    directory: Path, *, keys: KeySource = no_keys, api_server_arguments: Sequence[str] = ()
) -> Iterator[RecordedCluster]:
    """Run and record etcd and kube-apiserver. The first full backup has the API server's default objects."""
    with (
        running_etcd(directory) as etcd,
        running_api_server_on(directory, etcd.url, api_server_arguments),
        _recording(directory, etcd, keys) as cluster,
    ):
        yield cluster


@contextmanager
def _recording(directory: Path, etcd: RunningEtcd, keys: KeySource) -> Iterator[RecordedCluster]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    # Tests run commands in this process and check their stderr, so the collector must not log there.
    loggers = [
        logging.getLogger(f"etcdmanager.stored.deltas.{name}") for name in ("collect", "base_backups", "compaction")
    ]
    for logger in loggers:
        logger.setLevel(logging.CRITICAL)
    cluster = RecordedCluster(directory, etcd, keys, loop)
    task = cluster.call(_start(cluster.collector))
    try:
        wait_until(lambda: cluster.collector.news.collecting)
        cluster.back_up()
        yield cluster
    finally:
        cluster.call(_stop(task, cluster.client))
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
        for logger in loggers:
            logger.setLevel(logging.NOTSET)


async def _connect(url: str) -> EtcdClient:
    return EtcdClient([url])


async def _start(collector: DeltaCollector) -> asyncio.Task[None]:
    return asyncio.create_task(collector.run())


async def _stop(task: asyncio.Task[None], client: EtcdClient) -> None:
    task.cancel()
    await asyncio.wait({task})
    await client.close()
