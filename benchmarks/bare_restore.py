"""Baseline for the restore benchmark: `etcdutl snapshot restore` for each member, then starting all members.

This is the minimum work for any restore. The snapshot is already on disk, and there is no verification, pre-restore
backup, TLS or coordination.
"""

from __future__ import annotations

import asyncio
import subprocess
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.eager_client import write_until_revision_exceeds
from etcdmanager.etcd.client import EtcdClient
from tests.support.etcd_binaries import etcd_binaries
from tests.support.ports import free_ports

_BOOT_SECONDS = 900


@dataclass(frozen=True, slots=True, kw_only=True)
class BaselineTiming:
    """Duration of each phase of the baseline restore, in seconds."""

    restore: float
    boot: float

    @property
    def total(self) -> float:
        """The sum of the restore time and the startup time."""
        return self.restore + self.boot


async def measure_baseline_restore(snapshot: Path, room: Path, *, members: int, version: str) -> BaselineTiming:
    """Restore `snapshot` for all members in parallel, start them, and wait until one accepts a write.

    The revision is bumped, as in a real restore.
    """
    binaries = etcd_binaries(version)
    ports = free_ports(2 * members)
    peers = {f"m{n}": f"http://127.0.0.1:{ports[n]}" for n in range(members)}
    clients = {f"m{n}": f"http://127.0.0.1:{ports[members + n]}" for n in range(members)}
    cluster = [
        f"--initial-cluster={','.join(f'{name}={url}' for name, url in peers.items())}",
        "--initial-cluster-token=bare",
    ]
    started = time.monotonic()
    bump_flags = ["--bump-revision=1000000000", "--mark-compacted", "--skip-hash-check=true"]
    restores = [
        [
            str(binaries / "etcdutl"),
            "snapshot",
            "restore",
            str(snapshot),
            f"--data-dir={room / name}",
            f"--name={name}",
            *cluster,
            f"--initial-advertise-peer-urls={url}",
            *bump_flags,
        ]
        for name, url in peers.items()
    ]
    await asyncio.gather(*(_run_or_exit(argv) for argv in restores))
    restored = time.monotonic()
    running = [_start_etcd(binaries, room, name, url, clients[name], cluster) for name, url in peers.items()]
    try:
        async with asyncio.timeout(_BOOT_SECONDS):
            await write_until_revision_exceeds([partial(EtcdClient, [url]) for url in clients.values()])
        return BaselineTiming(restore=restored - started, boot=time.monotonic() - restored)
    finally:
        for process in running:
            process.kill()
            process.wait()


def _start_etcd(
    binaries: Path, work_dir: Path, name: str, peer: str, client: str, cluster: list[str]
) -> subprocess.Popen[bytes]:
    argv = [
        str(binaries / "etcd"),
        f"--data-dir={work_dir / name}",
        f"--name={name}",
        *cluster,
        f"--initial-advertise-peer-urls={peer}",
        f"--listen-peer-urls={peer}",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        "--quota-backend-bytes=-1",
    ]
    return subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


async def _run_or_exit(argv: list[str]) -> None:
    process = await asyncio.create_subprocess_exec(
        *argv, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    _, stderr = await process.communicate()
    if process.returncode:
        raise SystemExit(
            f"{argv[0]} failed with exit code {process.returncode}: {stderr.decode(errors='replace')[-1000:]}"
        )
