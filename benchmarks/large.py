#!/usr/bin/env python3
"""Measure the backup and restore of a large database on volumes of a realistic size. Requires root.

    benchmarks/large.py --size-gib 8 --members 1 --store-mbps 50 --volume-gib 20

Each member has a loop-mounted ext4 volume. With --store-mbps, the store is a local S3 server behind a link that all
members share. Without it, the store is a directory. The backup is compared with `etcdctl snapshot save`, and the
restore with `etcdutl snapshot restore` and a start of etcd (`bare_restore.py`). Each is measured once. Times are in
seconds, and the results are printed as JSON.

Everything runs in private network, mount and PID namespaces, and in a directory under BENCH_DIR or TMPDIR that is
removed afterwards.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.errors import TransientError
from benchmarks.backup import measure_seconds, save_snapshot, snapshot_path
from benchmarks.bare_restore import measure_baseline_restore
from benchmarks.eager_client import write_until_revision_exceeds
from benchmarks.restore import (
    REVISION_BUMP,
    find_newest_receipt,
    generate_object_value,
    wait_for_machine_to_settle,
    write_node_config,
)
from benchmarks.single_file import install_executable
from benchmarks.slow_link import run_slow_link
from tests.support.etcd_binaries import VERSION
from tests.support.managers import ManagerGroup, manager_group
from tests.support.s3 import s3_server

_GIB = 1 << 30
_VALUE_BYTES = 1850
_KEYS_PER_TRANSACTION = 128
#: Values repeat after 7 MB, which is far beyond gzip's window, so they compress like distinct values.
_DISTINCT_VALUES = 4001
_WRITERS = 4
_PATIENCE = timedelta(minutes=30)

Results = dict[str, object]


def main() -> int:
    """Start the benchmark in its own namespaces, or run it if this process is already in them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size-gib", type=float, default=0.4, help="size of the database")
    parser.add_argument("--members", type=int, default=1, choices=(1, 3, 5))
    parser.add_argument(
        "--store-mbps", type=float, default=0, help="bandwidth of the store in MB/s (default: no limit)"
    )
    parser.add_argument("--volume-gib", type=float, default=20, help="size of each member's volume")
    parser.add_argument("--logs", type=Path, help="write the managers' logs to this file")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        return run_benchmark(options, options.inside)
    if os.geteuid():
        parser.error("mounting volumes requires root")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory(prefix="large-", dir=os.environ.get("BENCH_DIR")) as directory:
        # The shell is the namespace's init process. When it exits, the kernel ends all processes and mounts in there.
        unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        init = ["sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"]
        return subprocess.call([*unshare, *init, sys.executable, __file__, *sys.argv[1:], f"--inside={directory}"])


def run_benchmark(options: argparse.Namespace, directory: Path) -> int:
    """Set up the store and the volumes, take all measurements, and print the results, even if they are incomplete."""
    size_bytes = int(options.size_gib * _GIB)
    results: Results = {"members": options.members, "store_mbps": options.store_mbps, "volume_gib": options.volume_gib}
    # Each raft entry holds 128 keys. With the default snapshot count, the log would grow as large as the database.
    environment = {"ETCD_QUOTA_BACKEND_BYTES": str(size_bytes + _GIB), "ETCD_SNAPSHOT_COUNT": "500"}
    with ExitStack() as stack:
        stack.callback(lambda: print(json.dumps(results, indent=2)))
        store_url = ""
        if options.store_mbps:
            server = stack.enter_context(s3_server())
            link = run_slow_link(int(server.endpoint.rpartition(":")[2]), bytes_per_second=options.store_mbps * 1e6)
            environment |= {**server.environment, "S3_ENDPOINT": f"http://127.0.0.1:{stack.enter_context(link)}"}
            store_url = f"{server.url}/store/backups/etcd/main"
        with ExitStack() as volumes:
            group = stack.enter_context(
                manager_group(directory, options.members, store_url=store_url, environment=environment)
            )
            for name in group.names:
                volumes.enter_context(mount_volume(directory / "data" / name, int(options.volume_gib * _GIB)))
            volumes.callback(group.stop_all)
            if options.logs:
                volumes.callback(lambda: options.logs.write_text("".join(m.log() for m in group.managers.values())))
            group.program = (str(install_executable("etcd-manager", directory / "opt")),)
            asyncio.run(measure_managers(group, size_bytes, results))
        with mount_volume(directory / "bare", options.members * (size_bytes + 2 * _GIB) * 11 // 10) as volume:
            asyncio.run(measure_bare_restore(group, volume, results))
    return 0


@contextmanager
def mount_volume(path: Path, size_bytes: int) -> Iterator[Path]:
    """Mount an empty ext4 volume at `path`, and delete it afterwards."""
    image = path.with_suffix(".img")
    path.mkdir(parents=True)
    with image.open("wb") as file:
        file.truncate(size_bytes)
    subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, path], check=True)
    try:
        # Without direct I/O, every block would be cached twice.
        device = subprocess.check_output(["findmnt", "-no", "SOURCE", path], text=True).strip()
        subprocess.run(["losetup", "--direct-io=on", device], check=True)
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)
        image.unlink()


async def measure_managers(group: ManagerGroup, size_bytes: int, results: Results) -> None:
    """Fill the cluster, then measure a backup and a restore."""
    # Deltas would copy the whole fill to the store, so they are enabled only afterwards.
    group.extra = ("--no-deltas", "--backup-interval=24h")
    group.start_all()
    await group.until_healthy(within=120)
    results["fill"] = round(await measure_seconds(fill_database(group, size_bytes)), 1)
    group.extra = ("--backup-interval=24h",)
    for name in group.names:
        group.kill(name)
        group.start(name)
    peaks: dict[str, int] = {}
    results["manager_peak_mib"] = peaks
    sampler = asyncio.create_task(record_peak_memory(group, peaks))
    # Wait for the full backup that the deltas start from, so that it does not overlap a measurement.
    await group.until(lambda: any("is based on full backup" in m.log() for m in group.managers.values()), within=1800)
    await measure_restore(group, await measure_backup(group, results), results)
    sampler.cancel()


async def fill_database(group: ManagerGroup, size_bytes: int) -> None:
    """Write keys until the database has the given size."""
    chance = random.Random(7)  # noqa: S311 - seeded so that every run writes the same data
    values = [generate_object_value(chance, _VALUE_BYTES) for _ in range(_DISTINCT_VALUES)]
    starts = count(0, _KEYS_PER_TRANSACTION)
    async with group.client(group.names[0]) as client:

        async def write() -> None:
            while (await client.status(deadline=_PATIENCE)).db_size_bytes < size_bytes:
                for _ in range(8):
                    numbers = range(start := next(starts), start + _KEYS_PER_TRANSACTION)
                    pairs = [(b"key/%09d" % number, values[number % _DISTINCT_VALUES]) for number in numbers]
                    # etcd times out on a busy machine. Only the size of the database matters, so the keys are skipped.
                    with suppress(TransientError):
                        await client.put_many(pairs, deadline=_PATIENCE)

        await asyncio.gather(*(write() for _ in range(_WRITERS)))


async def measure_backup(group: ManagerGroup, results: Results) -> str:
    """Measure `etcdctl snapshot save` and `backup-now`, and return the name of the backup."""
    await wait_for_machine_to_settle()
    results["load"] = round(os.getloadavg()[0], 1)
    save = await measure_seconds(save_snapshot(group))
    await wait_for_machine_to_settle()
    command = await measure_seconds(run_command(group, "backup-now", "main"))
    name = group.backups.list()[-1].text
    manifest = group.backups.read_manifest(name)
    if manifest is None or not manifest.is_verified:
        raise SystemExit(f"backup {name} was not verified")
    results.update(
        keys=manifest.keys,
        db_mb=round(manifest.db_size_bytes / 1e6),
        stored_mb=round(manifest.gz_size_bytes / 1e6),
        snapshot_save=round(save, 1),
        backup=round(manifest.took_seconds, 1),
        backup_command=round(command, 1),
        backup_ratio=round(manifest.took_seconds / save, 2),
    )
    return name


async def measure_restore(group: ManagerGroup, backup: str, results: Results) -> None:
    """Measure the time from the restore command to the first write, and from there to the pre-restore backup."""
    await wait_for_machine_to_settle()
    clients = [partial(group.client, name) for name in group.names]
    writer = asyncio.create_task(write_until_revision_exceeds(clients, above=REVISION_BUMP // 2))
    started = time.monotonic()
    confirmation = ("--yes", "--cluster=store", "--name=store", "--discard-newer")
    await run_command(group, "restore-backup", "main", backup, *confirmation)
    ended = time.monotonic()
    last_old, first_new = await asyncio.wait_for(writer, 60)
    receipt = find_newest_receipt(group)
    undo = group.control.read_backup_response(receipt.undo_request)
    if receipt.keys != results["keys"]:
        raise SystemExit(f"restored {receipt.keys} of {results['keys']} keys")
    results.update(
        restore=round(first_new - started, 1),
        outage=round(first_new - last_old, 1),
        phases={phase: round(seconds, 1) for phase, seconds in receipt.took.items()},
        first_write_to_undo=round(ended - first_new, 1) if undo and undo.backup else f"no pre-restore backup: {undo}",
    )


async def measure_bare_restore(group: ManagerGroup, volume: Path, results: Results) -> None:
    """Measure the baseline restore of the snapshot that etcdctl saved."""
    await wait_for_machine_to_settle()
    bare = await measure_baseline_restore(snapshot_path(group), volume, members=len(group.names), version=VERSION)
    results.update(
        bare_restore=round(bare.restore, 1),
        bare_boot=round(bare.boot, 1),
        restore_ratio=round(float(str(results["restore"])) / bare.total, 2),
    )


async def run_command(group: ManagerGroup, *words: str) -> None:
    """Run an etcd-manager command as on a control-plane node, with its output on stderr."""
    argv = [*group.program, *words, f"--backup-store={group.store_url}", f"--config={write_node_config(group)}"]
    process = await asyncio.create_subprocess_exec(*argv, stdout=sys.stderr, env=os.environ | group.environment)
    if await process.wait():
        raise SystemExit(f"etcd-manager {words[0]} failed with exit code {process.returncode}\n{group.logs()}")


async def record_peak_memory(group: ManagerGroup, peaks: dict[str, int]) -> None:
    """Record the highest anonymous and total resident memory of any manager, in MiB, until canceled."""
    while True:
        for manager in group.managers.values():
            status = Path(f"/proc/{manager.process.pid}/status").read_text()  # noqa: ASYNC240 - procfs does not block
            for label, field in (("anonymous", "RssAnon:"), ("resident", "VmHWM:")):
                peaks[label] = max(peaks.get(label, 0), int(status.partition(field)[2].split()[0]) >> 10)
        await asyncio.sleep(0.1)


if __name__ == "__main__":
    sys.exit(main())
