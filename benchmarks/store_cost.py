"""Measure what the store requests of a three-member cluster cost per month.

    python benchmarks/store_cost.py [--window 135] [--verbose]

Runs two clusters of real manager and etcd processes, each against its own versioned bucket in moto. One cluster gets
only Lease heartbeats, and the other a real change every second. Run packaging/fetch-etcd first.

Requests are counted for `--window` seconds. A window that is shorter than the backup interval contains no full backup,
so one backup is then requested, counted, and added once per interval. Only a window of an hour or more includes the
hourly work, which starts after five minutes. Prices are those of S3 Standard in us-east-1, without storage.

With the default window, one write more or less changes the result by $0.10.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import boto3

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table
from etcdmanager.stored.control.backup_request import BackupRequest
from tests.support.managers import ManagerGroup, manager_group
from tests.support.s3 import Application, S3Server, s3_server

DOLLARS_PER_REQUEST = {"write": 0.005 / 1000, "read": 0.0004 / 1000, "delete": 0.0}
MONTH_SECONDS = 30 * 86400
BACKUP_INTERVAL_SECONDS = 15 * 60
#: Time for the first backups and status reports of a new cluster.
SETTLING_SECONDS = 30
#: Time for the listings and reports that follow a backup.
BACKUP_AFTERMATH_SECONDS = 15
#: The key prefix that is written every second.
WORKLOADS = {"Lease heartbeats only": b"/registry/leases/", "a change every second": b"/registry/pods/"}


class RequestCounter:
    """WSGI middleware that counts requests by price class and by object."""

    def __init__(self) -> None:
        self.counts: Counter[tuple[str, str]] = Counter()

    def __call__(self, application: Application) -> Application:
        """Return the application with counting added."""

        def count(environ: dict[str, str], start_response: object) -> Iterable[bytes]:
            method = environ["REQUEST_METHOD"]
            key = environ["PATH_INFO"].strip("/").partition("/")[2]
            is_listing = method == "GET" and not key
            kind = "write" if is_listing or method in {"PUT", "POST"} else "delete" if method == "DELETE" else "read"
            name = re.sub(r"[-\w:]*\d{4}[-\w:]*", "*", key or environ["QUERY_STRING"].replace("%2F", "/"))
            self.counts[kind, f"{method} {name}"] += 1
            return application(environ, start_response)

        return count


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreUsage:
    """The requests per minute by price class and object, and the old versions before and after the window."""

    per_minute: dict[tuple[str, str], float]
    old_versions: tuple[int, int]

    def sum_per_minute(self, kind: str) -> float:
        """Return the number of requests per minute in one price class."""
        return sum(rate for (of_kind, _), rate in self.per_minute.items() if of_kind == kind)

    @property
    def dollars_per_month(self) -> float:
        """The cost of the requests in 30 days."""
        per_minute = sum(self.sum_per_minute(kind) * price for kind, price in DOLLARS_PER_REQUEST.items())
        return per_minute * MONTH_SECONDS / 60


class VersionedBucket:
    """A bucket with versioning, accessed through a second server so that these requests are not counted."""

    def __init__(self, uncounted: S3Server, bucket: str) -> None:
        self._bucket = bucket
        self._client = boto3.client(
            "s3",
            endpoint_url=uncounted.endpoint,
            region_name=uncounted.environment["S3_REGION"],
            aws_access_key_id=uncounted.environment["S3_ACCESS_KEY_ID"],
            aws_secret_access_key=uncounted.environment["S3_SECRET_ACCESS_KEY"],
        )
        self._client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

    def count_old_versions(self) -> int:
        """Return the number of versions that are not the current version of their object."""
        pages = self._client.get_paginator("list_object_versions").paginate(Bucket=self._bucket)
        return sum(not version["IsLatest"] for page in pages for version in page.get("Versions", ()))


async def write_every_second(group: ManagerGroup, prefix: bytes) -> None:
    """Rewrite one of ten keys every second, until canceled."""
    for number in itertools.count():
        await group.until_written("etcd-a", prefix + b"%d" % (number % 10), os.urandom(400))
        await asyncio.sleep(1)


async def count_backup_requests(group: ManagerGroup, counter: RequestCounter) -> Counter[tuple[str, str]]:
    """Return the requests of one full backup.

    Requests that concern the backup request itself, and those of the other periodic work, are left out.
    """
    known = len(group.managers[leader := group.leader()].log())
    group.control.request_backup(BackupRequest(id="cost", requested_by="benchmark", requested_at=datetime.now(UTC)))
    await group.until(lambda: "rule backup_on_request" in group.managers[leader].log()[known:])
    before = counter.counts.copy()
    await asyncio.sleep(BACKUP_AFTERMATH_SECONDS)
    counted = counter.counts - before
    # The leader has already listed the control store and the backups once, before it decided on the backup.
    counted["write", "GET listings before a backup"] += 2
    return Counter({key: count for key, count in counted.items() if not re.search(r" (control|deltas)/", key[1])})


async def measure(
    group: ManagerGroup, counter: RequestCounter, bucket: VersionedBucket, *, prefix: bytes, window: float
) -> StoreUsage:
    """Start a cluster, write to it, and return its use of the store."""
    group.start_all()
    await group.until_written("etcd-a", b"first", b"write", within=300)
    await group.until_healthy(within=300)
    writing = asyncio.create_task(write_every_second(group, prefix))
    await asyncio.sleep(SETTLING_SECONDS)
    old_before = bucket.count_old_versions()
    before = counter.counts.copy()
    await asyncio.sleep(window)
    per_minute = {key: count * 60 / window for key, count in (counter.counts - before).items()}
    old_after = bucket.count_old_versions()
    if window + SETTLING_SECONDS < BACKUP_INTERVAL_SECONDS:
        for (kind, name), count in (await count_backup_requests(group, counter)).items():
            per_minute[kind, f"full backup: {name}"] = count * 60 / BACKUP_INTERVAL_SECONDS
    if writing.done():
        writing.result()
    writing.cancel()
    return StoreUsage(per_minute=per_minute, old_versions=(old_before, old_after))


async def measure_workloads(window: float) -> list[StoreUsage]:
    """Measure all workloads at the same time."""
    with ExitStack() as stack:
        uncounted = stack.enter_context(s3_server())
        measurements = []
        for prefix in WORKLOADS.values():
            counter = RequestCounter()
            server = stack.enter_context(s3_server(middleware=counter))
            bucket = VersionedBucket(uncounted, server.bucket)
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            group = stack.enter_context(
                manager_group(directory, 3, store_url=server.url, environment=dict(server.environment))
            )
            measurements.append(measure(group, counter, bucket, prefix=prefix, window=window))
        return await asyncio.gather(*measurements)


def main() -> int:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--window", type=float, default=135.0, help="seconds for which requests are counted")
    parser.add_argument("--verbose", action="store_true", help="also print the requests per minute for each object")
    arguments = parser.parse_args()
    rows = []
    for name, usage in zip(WORKLOADS, asyncio.run(measure_workloads(arguments.window)), strict=True):
        if arguments.verbose:
            print(name, *(f"{rate:7.2f} {what}" for (_, what), rate in sorted(usage.per_minute.items())), sep="\n")
        rates = (f"{usage.sum_per_minute(kind):.1f}" for kind in ("write", "read"))
        cost = f"${usage.dollars_per_month:.2f}"
        rows.append((name, *rates, "{} to {}".format(*usage.old_versions), cost))
    print(format_table(("WORKLOAD", "WRITES AND LISTS/MIN", "READS/MIN", "OLD VERSIONS", "MONTH"), rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
