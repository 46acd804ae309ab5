"""Measure how long `etcd-manager view` takes to start on a 400 MB database, and how long decoding objects takes.

    KUBE_APISERVER=… python benchmarks/view.py

The database has 20,000 pods, 20,000 Secrets and 60,000 ConfigMaps of about 3.5 kB each. They are copies of objects that
a real API server stored. A tenth of them are written after the full backup, and so come from deltas.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from etcdmanager.apiserver.decoder import open_decoder
from etcdmanager.apiserver.locate import ApiServerSetup
from etcdmanager.timeline.timeline import Timeline
from tests.support.kube_api_server import PROGRAM, running_api_server_on
from tests.support.recorded_cluster import RecordedCluster, recorded_etcd

COUNTS = {"pods": 20_000, "secrets": 20_000, "configmaps": 60_000}
TARGET_SECONDS = 30
_TEMPLATE_NAME = "object-xxxxxx"


def main() -> int:
    """Print the figures, and return 1 if the view misses its target."""
    with tempfile.TemporaryDirectory() as name, recorded_etcd(Path(name)) as cluster:
        _fill(cluster, Path(name))
        setup = ApiServerSetup(kube_apiserver=Path(os.environ[PROGRAM]).absolute(), etcd=cluster.etcd.binaries / "etcd")
        print(f"database: {cluster.call(cluster.client.status()).db_size_bytes / 1e6:.0f} MB")
        _measure_decoder(cluster, setup, Path(name))
        seconds = _measure_view(cluster, setup)
    print(f"load average: {os.getloadavg()[0]:.1f}")
    return int(seconds > TARGET_SECONDS)


def _fill(cluster: RecordedCluster, directory: Path) -> None:
    with running_api_server_on(directory, cluster.etcd.url), cluster.open_api() as api:
        api.create("/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "default"}})
        for resource, padding_bytes in zip(COUNTS, (2200, 3300, 3300), strict=True):
            metadata = {"name": _TEMPLATE_NAME, "annotations": {"padding": secrets.token_hex(padding_bytes // 2)}}
            spec = {"spec": {"containers": [{"name": "web", "image": "web"}]}} if resource == "pods" else {}
            api.create(f"/api/v1/namespaces/default/{resource}", {"metadata": metadata, **spec})
    _write_copies(cluster, range(9))
    cluster.sync()
    cluster.back_up()
    _write_copies(cluster, range(9, 10))
    cluster.sync()


def _write_copies(cluster: RecordedCluster, tenths: range) -> None:
    for resource, count in COUNTS.items():
        prefix, template = f"/registry/{resource}/default/".encode(), _TEMPLATE_NAME.encode()
        value = cluster.call(cluster.client.get(prefix + template)).value
        names = (b"object-%06d" % at for at in range(tenths.start * count // 10, tenths.stop * count // 10))
        while batch := [(prefix + name, value.replace(template, name)) for name in islice(names, 100)]:
            cluster.call(cluster.client.put_many(batch))


def _measure_decoder(cluster: RecordedCluster, setup: ApiServerSetup, scratch: Path) -> None:
    timeline = Timeline(cluster.backups)
    with timeline.open_state(timeline.resolve("latest", now=datetime.now(UTC)), scratch=scratch) as state:
        pods = [state.get(key) for key in state.keys(b"/registry/pods/")[:1000]]
    with open_decoder(lambda: setup, scratch=scratch) as decoder:
        for label, values in (("start the decoder and decode 1 pod", pods[:1]), ("decode 1,000 more", pods)):
            started = time.monotonic()
            decoder.decode(values)
            print(f"{label}: {time.monotonic() - started:.1f} s")


def _measure_view(cluster: RecordedCluster, setup: ApiServerSetup) -> float:
    command = [
        *(sys.executable, "-m", "etcdmanager.cli", "view", "--quiet", f"--backup-store={cluster.store_url}"),
        *(f"--kube-apiserver={setup.kube_apiserver}", f"--binaries={setup.etcd.parent}"),
    ]
    started = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        if not process.stdout.readline():
            raise SystemExit("the view did not start")
        seconds, view = time.monotonic() - started, psutil.Process(process.pid)
        print(f"view ready: {seconds:.1f} s (target: {TARGET_SECONDS} s)")
        for part in (view, *view.children()):
            memory, cpu = part.memory_info(), part.cpu_times()
            print(f"  {part.name()}: {cpu.user + cpu.system:.1f} s of CPU, {(memory.rss - memory.shared) >> 20} MiB")
        process.terminate()
    return seconds


if __name__ == "__main__":
    sys.exit(main())
