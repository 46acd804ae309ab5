"""Measure the overhead of protokube's API load balancer on a worker: memory, latency and throughput.

    sudo python benchmarks/balancer.py [--protokube "COMMAND"]

Runs a real protokube with a worker configuration in its own mount namespace, between a client and three stub API
servers on loopback. The stubs respond immediately, and all traffic uses TLS. The same client is also measured without
the balancer.

Exits non-zero if protokube uses more than 35 MB. Takes two minutes.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table
from tests.fakes.api_server import ApiServers

ROOT = Path(__file__).resolve().parents[1]
PORT = 17445
TARGET_MB = 35
#: Slightly more connections than kubelet and kube-proxy open together.
CONNECTIONS = 10
REQUESTS = 1000
#: Seconds to wait until every protokube controller has run once and imported its modules.
WARMUP_SECONDS = 75
MIB = 256
_PREPARE = """
set -e
for path in /run/node-agents /var/lib/node-agents /var/lib/kubelet; do mkdir -p $path; mount -t tmpfs none $path; done
cp "$1/kubeconfig" /var/lib/kubelet/kubeconfig
mkdir /var/lib/kubelet/pki
cp "$1/ca.crt" /var/lib/kubelet/pki/kubelet.crt
exec $2 run --config "$1/protokube.yaml"
"""


def main() -> int:
    """Run the benchmark, print the results and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--protokube",
        default=f"{sys.executable} -m protokube.cli",
        help="protokube command to measure (default: the one in this checkout)",
    )
    program = parser.parse_args().protokube
    if os.geteuid() != 0:
        print("skipped: creating a mount namespace requires root")
        return 0
    with tempfile.TemporaryDirectory() as scratch, ApiServers(Path(scratch)) as cluster:
        servers = [cluster.start() for _ in range(3)]
        with run_protokube(Path(scratch), cluster, servers[0].address, program) as process:
            clients = [open_connection(cluster, PORT) for _ in range(CONNECTIONS)]
            direct = open_connection(cluster, int(servers[0].address.rpartition(":")[2]))
            rows = [
                ("latency (µs, median)", f"{measure_latency(direct):.0f}", f"{measure_latency(clients[0]):.0f}"),
                (
                    f"throughput for {MIB} MiB (MB/s)",
                    f"{measure_throughput(direct):.0f}",
                    f"{measure_throughput(clients[0]):.0f}",
                ),
            ]
            time.sleep(WARMUP_SECONDS)
            resident, proportional = read_memory_usage(process)
    print(format_table(("measurement", "direct", "balanced"), rows, right=("direct", "balanced")))
    print(
        f"protokube on a worker, {CONNECTIONS} connections: RSS {resident:.1f} MB, "
        f"PSS {proportional:.1f} MB (target {TARGET_MB})"
    )
    return int(resident > TARGET_MB)


@contextmanager
def run_protokube(scratch: Path, cluster: ApiServers, server: str, program: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run protokube with a worker configuration, and yield the process once its port accepts requests."""
    (scratch / "kubeconfig").write_bytes(cluster.kubeconfig.replace(b":7445", f":{PORT}".encode()))
    document = {
        "apiVersion": "node-agents/v1",
        "kind": "ProtokubeConfig",
        "clusterName": "c.example.com",
        "nodeName": "node-1",
        "role": "Node",
        "balancer": {"listen": f"127.0.0.1:{PORT}", "servers": [server]},
        "certificates": {"renew": True},
    }
    (scratch / "protokube.yaml").write_text(json.dumps(document))
    command = ["unshare", "--mount", "sh", "-c", _PREPARE, "sh", str(scratch), program]
    process = subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 30
        while not is_balancer_ready(cluster):
            if process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"protokube is not listening on 127.0.0.1:{PORT}; run it manually to see the error")
            time.sleep(0.1)
        yield process
    finally:
        process.terminate()
        process.wait()


def open_connection(cluster: ApiServers, port: int) -> http.client.HTTPSConnection:
    """Return a connection that has already completed one request."""
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=cluster.client(), timeout=30)
    send_request(connection, "/who")
    return connection


def is_balancer_ready(cluster: ApiServers) -> bool:
    """Return whether a request through the balancer succeeds."""
    try:
        open_connection(cluster, PORT).close()
    except ConnectionError:
        return False
    return True


def send_request(connection: http.client.HTTPSConnection, path: str) -> int:
    """Send a GET request and return the length of the response body."""
    connection.request("GET", path)
    response = connection.getresponse()
    length = 0
    while chunk := response.read(1 << 18):
        length += len(chunk)
    return length


def measure_latency(connection: http.client.HTTPSConnection) -> float:
    """Return the median time of a small request, in microseconds."""
    times = []
    for _ in range(REQUESTS):
        started = time.perf_counter()
        send_request(connection, "/who")
        times.append(time.perf_counter() - started)
    return statistics.median(times) * 1e6


def measure_throughput(connection: http.client.HTTPSConnection) -> float:
    """Return the throughput of one large response, in MB/s."""
    started = time.perf_counter()
    length = send_request(connection, f"/zeros/{MIB}")
    return length / 1e6 / (time.perf_counter() - started)


def read_memory_usage(process: subprocess.Popen[bytes]) -> tuple[float, float]:
    """Return RSS and PSS in MB (10⁶ bytes)."""
    lines = Path(f"/proc/{process.pid}/smaps_rollup").read_text().splitlines()[1:]
    fields = {name: int(rest.split()[0]) * 1024 / 1e6 for name, _, rest in (line.partition(":") for line in lines)}
    return fields["Rss"], fields["Pss"]


if __name__ == "__main__":
    sys.exit(main())
