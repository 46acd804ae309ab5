"""Test failover when a control-plane machine loses its network link, so that no connection is closed or reset."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from protokube.balancer.component import DISCOVERY_INTERVAL
from tests.fakes.api_server import ApiServers
from tests.machines.harness.network import PREFIX, Network
from tests.machines.harness.shell import eventually, host

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

ROOT = Path(__file__).resolve().parents[3]
SERVERS = (11, 12, 13)
PORT = 7445
#: kubelet renews its node's lease every 10 s, and the node is marked NotReady after 40 s without a renewal.
MAX_FAILOVER_SECONDS = 25.0

_PREPARE = """
set -e
for path in /run/node-agents /var/lib/node-agents /var/lib/kubelet; do mkdir -p $path; mount -t tmpfs none $path; done
cp "$1/kubeconfig" /var/lib/kubelet/kubeconfig
exec "$2" -m protokube.cli run --config "$1/protokube.yaml"
"""
#: A client that sends a request every 0.1 s and prints which server responded. It reconnects only if the connection
#: fails.
_CLIENT = """
import http.client, ssl, sys, time
context = ssl.create_default_context(cafile=sys.argv[1])
while True:
    try:
        client = http.client.HTTPSConnection("127.0.0.1", 7445, context=context, timeout=60)
        while True:
            client.request("GET", "/who")
            print(client.getresponse().read().decode(), flush=True)
            time.sleep(0.1)
    except (OSError, http.client.HTTPException) as error:
        print("lost", flush=True)
        time.sleep(0.1)
"""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    made = Network(f"{os.getpid()}-balancer", tmp_path)
    yield made
    made.close()
    for log in tmp_path.glob("*.log"):
        print(f"{log.name}:\n{log.read_text()[-2000:]}")


def test_failover_after_link_loss_completes_before_node_becomes_not_ready(network: Network, tmp_path: Path) -> None:
    environment = {"PYTHONPATH": str(ROOT)}
    (tmp_path / "kubeconfig").write_bytes(ApiServers(tmp_path).kubeconfig)
    addresses = [f"{PREFIX}.{number}" for number in SERVERS]
    for number in (*SERVERS, 21):
        network.plug(f"{network.namespace}-{number}", number)
    for number, address in zip(SERVERS, addresses, strict=True):
        program = (sys.executable, "-m", "tests.fakes.api_server", tmp_path, address, *addresses)
        network.serve(*program, log="api.log", environment=environment, namespace=f"{network.namespace}-{number}")
    balancer = {"listen": f"127.0.0.1:{PORT}", "servers": [f"{addresses[0]}:443"]}
    config = {
        "apiVersion": "node-agents/v1",
        "kind": "ProtokubeConfig",
        "clusterName": "c.example.com",
        "balancer": balancer,
    }
    (tmp_path / "protokube.yaml").write_text(json.dumps(config))
    node = f"{network.namespace}-21"
    protokube = ("unshare", "--mount", "sh", "-c", _PREPARE, "sh", tmp_path, sys.executable)
    network.serve(*protokube, log="protokube.log", environment=environment, namespace=node)
    network.serve(sys.executable, "-c", _CLIENT, tmp_path / "ca.crt", log="client.log", namespace=node)

    def read_responses() -> list[str]:
        return (tmp_path / "client.log").read_text().split()

    eventually(
        lambda: "API servers of the cluster" in (tmp_path / "protokube.log").read_text() or None,
        # If the first request for the list times out, the next one comes after the interval.
        within=60 + DISCOVERY_INTERVAL.total_seconds(),
        what="the server list",
    )
    used = eventually(
        lambda: next((one for one in read_responses()[-1:] if one != "lost"), None), within=60, what="a response"
    )
    host("ip", "-n", network.namespace, "link", "set", f"m{used.split(':')[0].rpartition('.')[2]}", "down")
    started = time.monotonic()
    eventually(
        lambda: read_responses()[-1] not in {used, "lost"} or None,
        within=MAX_FAILOVER_SECONDS,
        what="a response from another server",
    )
    print(f"failover took {time.monotonic() - started:.1f} s")
