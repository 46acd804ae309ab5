"""Ten-minute certificates are renewed on both machines of a cluster without any client error.

CERTIFICATES_MINUTES sets the duration of the test: `make test-certificates MINUTES=60`.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.control_plane import collect_diagnostics
from tests.kubernetes.steady_client import SteadyClient
from tests.machines.control_plane_node import WITH_CREDENTIALS
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import HarnessError, eventually

#: The shortest lifetime that nodeup allows.
LIFETIME = timedelta(minutes=10)
MINUTES = float(os.environ.get("CERTIFICATES_MINUTES", "12"))
CERTS = f"{WITH_CREDENTIALS}/opt/kops/bin/nodeup certs --conf /opt/kops/conf/kube_env.yaml"

pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(60 * MINUTES + 1200)]


@pytest.fixture
def cluster(executable: Path) -> Iterator[tuple[Cluster, list[SteadyClient]]]:
    """Yield a cluster whose certificates are all valid for ten minutes, and a client on each machine."""
    with Bed("certificates") as bed:
        cluster = Cluster(bed, executable)
        try:
            cluster.first_boot(lives=LIFETIME)
            machine = cluster.control_plane.machine
            names = " ".join(sorted({str(row["name"]) for row in certificates(machine)}))
            machine.run(f"{CERTS} renew {names} --valid-for {LIFETIME.seconds // 60}m --yes", timeout=300)
            credentials = cluster.control_plane.site.administrator
            endpoints = ((machine, "127.0.0.1:443"), (cluster.worker, "127.0.0.1:7445"))
            clients = [
                SteadyClient(bed.network, each, api, credentials, bed.directory / f"{each.name}.jsonl")
                for each, api in endpoints
            ]
            for client in clients:
                client.wait()
            yield cluster, clients
        except HarnessError:
            print(*(collect_diagnostics(machine) for machine in cluster.machines), sep="\n")
            raise


def test_certificate_renewal_causes_no_client_errors(cluster: tuple[Cluster, list[SteadyClient]]) -> None:
    machines = cluster[0].machines
    clients = cluster[1]
    started = time.time()

    eventually(
        lambda: time.time() > started + 60 * MINUTES, within=60 * MINUTES + 60, what="the test period to end", every=5
    )

    for client in clients:
        answers = client.results(started)
        slowest = max(answers, key=lambda answer: answer.seconds)
        print(
            f"{client.name}: {len(answers)} requests in {MINUTES:g} minutes, the slowest took {slowest.seconds:.1f} s"
        )
        assert not [answer for answer in answers if answer.error]
    for machine in machines:
        expiries = {str(row["name"]): datetime.fromisoformat(str(row["notAfter"])) for row in certificates(machine)}
        assert all(datetime.now(UTC) < end < datetime.now(UTC) + LIFETIME for end in expiries.values()), expiries
    cluster[0].check.assert_works()


def certificates(machine: Machine) -> list[dict[str, object]]:
    """Return every certificate that nodeup manages on a machine. Exit code 2 only means that one is due."""
    items = json.loads(machine.run(f"{CERTS} --json", check=False).stdout)["items"]
    assert isinstance(items, list)
    return items
