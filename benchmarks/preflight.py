"""Measure `nodeup preflight` for a cluster with ten instance groups in a distant S3 bucket.

    python benchmarks/preflight.py [--runs 3]

The bucket is moto on this machine, with a delay before each response. Exits non-zero if a median misses the target.
"""

from __future__ import annotations

import argparse
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table
from tests.nodeup.cluster.preflight.stores import CLUSTER, Bucket, run_bucket, write_cluster

ROOT = Path(__file__).resolve().parents[1]
GROUPS = 10
LATENCIES_MS = (0, 50, 100)
TARGET_SECONDS = 10


def main() -> int:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3, help="number of runs with each latency (default 3)")
    runs = parser.parse_args().runs
    rows = []
    slowest = 0.0
    with tempfile.TemporaryDirectory(prefix="bench-preflight-") as directory, run_bucket() as bucket:
        add_worker_groups(write_cluster(Path(directory), base=f"{bucket.url}/{CLUSTER}", control_planes=3))
        bucket.upload(Path(directory))
        for latency in LATENCIES_MS:
            bucket.latency_seconds = latency / 1000
            elapsed, cpu = map(statistics.median, zip(*(measure(bucket) for _ in range(runs)), strict=True))
            rows.append((f"{latency} ms", len(bucket.requests), f"{elapsed:.1f} s", f"{cpu:.1f} s"))
            slowest = max(slowest, elapsed)
    print(format_table(("latency", "requests", "elapsed", "CPU"), rows))
    return int(slowest >= TARGET_SECONDS)


def add_worker_groups(cluster: Path) -> None:
    """Copy a group of workers until the cluster has `GROUPS` groups."""
    source = next(cluster.glob("igconfig/node/*"))
    for number in range(len(list(cluster.glob("instancegroup/*"))), GROUPS):
        shutil.copytree(source, source.with_name(f"nodes-{number}"))
        shutil.copy(cluster / "instancegroup" / source.name, cluster / f"instancegroup/nodes-{number}")


def measure(bucket: Bucket) -> tuple[float, float]:
    """Run the command, which must find the cluster ready, and return its elapsed time and CPU time in seconds."""
    bucket.requests.clear()
    command = [sys.executable, "-m", "nodeup.cli", "preflight", CLUSTER, "--state", bucket.url]
    started = time.monotonic()
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=bucket.environment, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.monotonic() - started, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


if __name__ == "__main__":
    sys.exit(main())
