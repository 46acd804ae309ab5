"""Check what the application's client and the API's client see while a command changes the cluster."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.aws.application import Application
from tests.aws.checks import assert_nothing_lost_or_denied
from tests.aws.cluster import Cluster
from tests.machines.harness.shell import eventually

#: The longest allowed time between two acknowledged writes. The target is 2 s, but pods that start after an eviction
#: can saturate the two cores that all machines share, and then delay a write by almost 3 s.
_MAX_GAP_SECONDS = 5
WRITE_PAUSE_SECONDS = 0.2
#: The first part of the names of the instance groups behind each port.
_GROUPS_BY_PORT = {443: "control-plane-", 3988: "control-plane-", 30080: "nodes-"}


def start_traffic(cluster: Cluster, application: Application) -> None:
    """Install the application on a healthy cluster, and start its client when all targets are healthy."""
    application.install()
    cluster.check.assert_works()
    eventually(lambda: not _list_unhealthy_targets(cluster), within=120, what="healthy targets", every=2)
    application.start_client()


@contextmanager
def assert_clients_undisturbed(cluster: Cluster, application: Application) -> Iterator[None]:
    """Assert that the block disturbs neither client, and ends with every instance healthy in its target groups."""
    started = time.time()
    yield
    print(f"{time.time() - started:.0f} s, load average {os.getloadavg()[1]:.1f}")
    unhealthy = _list_unhealthy_targets(cluster)
    cluster.check.assert_works()

    requests = [(at, error) for at, error in list(application.requests) if at >= started]
    dropped = [f"{at - started:.1f} s: {error}" for at, error in requests if error]
    print(f"application: {len(dropped)} of {len(requests)} requests failed", *dropped[:20], sep="\n")

    writer = cluster.writer
    failed = [f"{at - started:.1f} s: {error}" for at, error in list(writer.failures) if at >= started]
    gaps = [
        f"{at - started:.1f} s: no write for {seconds:.1f} s"
        for at, seconds in writer.list_gaps(started)
        if seconds > _MAX_GAP_SECONDS
    ]
    summary = f"{writer.count_since(started)} writes, {len(failed)} failed"
    print(f"API: {summary}, longest gap {writer.longest_gap(started):.1f} s", *failed[:20], *gaps, sep="\n")

    assert requests
    assert (dropped, failed, gaps, unhealthy) == ([], [], [], [])
    assert_nothing_lost_or_denied(cluster)


def _list_unhealthy_targets(cluster: Cluster) -> list[str]:
    """Return the instances that are not healthy in a target group that they belong in."""
    elb = cluster.region.client("elbv2")
    return [
        f"{item['Target']} is {item['TargetHealth']['State']}"
        for group in elb.describe_target_groups()["TargetGroups"]
        for item in elb.describe_target_health(
            TargetGroupArn=group["TargetGroupArn"],
            Targets=[{"Id": instance.id} for instance in cluster.instances(_GROUPS_BY_PORT[group["Port"]])],
        )["TargetHealthDescriptions"]
        if item["TargetHealth"]["State"] != "healthy"
    ]
