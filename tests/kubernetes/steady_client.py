"""A client that continuously checks availability from one machine's network namespace.

    python -m tests.kubernetes.steady_client ADDRESS:PORT CREDENTIALS_DIRECTORY SERVICE LOG

Twice a second, it writes to the API, reads the value back, and sends a request to a pod. Each round uses new
connections, plus one persistent API connection that is reused until it fails. LOG gets one JSON line per result, with
the Unix time, the kind of request, its duration and any error.
"""

from __future__ import annotations

import http.client
import json
import ssl
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.kubernetes.addons import SERVICE_ADDRESS
from tests.machines.harness.machine import Machine
from tests.machines.harness.network import Network
from tests.machines.harness.shell import eventually

INTERVAL = 0.5
#: The request timeout in seconds. It is longer than any normal request here, and shorter than a person would wait.
TIMEOUT_SECONDS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeResult:
    """The result of one request, which is one line of the log."""

    at: float
    what: str
    seconds: float
    error: str


class SteadyClient:
    """Starts the client process and reads its log."""

    def __init__(self, network: Network, machine: Machine, api: str, credentials: Path, log: Path) -> None:
        self.name = f"{api} from {machine.name}"
        self._log = log
        log.touch()
        network.serve(
            sys.executable, "-m", __name__, api, credentials, SERVICE_ADDRESS, log,
            log=f"{log.stem}.err", environment={"PYTHONPATH": str(Path(__file__).resolve().parents[2])},
            namespace=machine.namespace,
        )  # fmt: skip

    def wait(self, within: float = 400) -> None:
        """Wait until both the API server and a pod have responded to the client."""

        def is_served() -> bool:
            return {"write", "pod"} <= {answer.what for answer in self.results() if not answer.error}

        eventually(is_served, within=within, what=f"responses to {self.name}", every=0.2)

    def results(self, since: float = 0) -> list[ProbeResult]:
        """Return the results logged since a Unix time, in order."""
        lines = self._log.read_text().split("\n")[:-1]
        return [answer for line in lines if (answer := ProbeResult(**json.loads(line))).at >= since]

    def longest_outage(self, what: str, since: float) -> float:
        """Return the longest time without a successful request of this kind, from `since` until now."""
        good = [answer.at for answer in self.results(since) if answer.what == what and not answer.error]
        return max(after - before for before, after in zip([since, *good], [*good, time.time()], strict=True))


class _Client:
    """The client that runs in the machine's network namespace."""

    def __init__(self, api: str, credentials: Path, service: str) -> None:
        self._api = api
        self._service = service
        self._turn = 0
        self._tls = ssl.create_default_context(cafile=str(credentials / "ca.crt"))
        self._tls.load_cert_chain(credentials / "client.crt", credentials / "client.key")
        self._object = f"steady-{time.time_ns()}"
        self._kept: http.client.HTTPConnection | None = None

    def next_round(self) -> dict[str, Callable[[], None]]:
        """Start a new round, and return its requests by name."""
        self._turn += 1
        return {
            "write": self._write,
            "write on a kept connection": self._write_on_persistent_connection,
            "pod": self._request_pod,
        }

    def _write(self) -> None:
        connection = self._connect()
        try:
            self._write_and_read(connection)
        finally:
            connection.close()

    def _write_on_persistent_connection(self) -> None:
        connection = self._kept or self._connect()
        self._kept = None
        try:
            self._write_and_read(connection)
        except BaseException:
            connection.close()
            raise
        self._kept = connection

    def _request_pod(self) -> None:
        connection = http.client.HTTPConnection(self._service, timeout=TIMEOUT_SECONDS)
        try:
            _send_request(connection, "GET", "/")
        finally:
            connection.close()

    def _connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPSConnection(self._api, timeout=TIMEOUT_SECONDS, context=self._tls)

    def _write_and_read(self, connection: http.client.HTTPConnection) -> None:
        path = f"/api/v1/namespaces/default/configmaps/{self._object}"
        data = {"turn": str(self._turn)}
        document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": self._object}, "data": data}
        _send_request(connection, "PATCH", f"{path}?fieldManager=steady&force=true", json.dumps(document))
        if (stored := json.loads(_send_request(connection, "GET", path))["data"]) != data:
            raise ValueError(f"read {stored}, wrote {data}")


def _send_request(connection: http.client.HTTPConnection, method: str, path: str, body: str | None = None) -> bytes:
    connection.request(method, path, body=body, headers={"Content-Type": "application/apply-patch+yaml"})
    answer = connection.getresponse()
    text = answer.read()
    if answer.status >= http.client.BAD_REQUEST:
        raise ValueError(f"{method} {path}: {answer.status} {text.decode(errors='replace')[:500]}")
    return text


def main(api: str, credentials: str, service: str, log: str) -> None:
    """Send requests until the process is terminated."""
    client = _Client(api, Path(credentials), service)
    with Path(log).open("a", buffering=1) as out:
        while True:
            round_start = time.monotonic()
            for what, act in client.next_round().items():
                start = time.monotonic()
                error = ""
                try:
                    act()
                except (OSError, http.client.HTTPException, ValueError) as failure:
                    error = f"{type(failure).__name__}: {failure}"
                line = {"at": time.time(), "what": what, "seconds": round(time.monotonic() - start, 3), "error": error}
                out.write(f"{json.dumps(line)}\n")
            time.sleep(max(0.0, INTERVAL - (time.monotonic() - round_start)))


if __name__ == "__main__":
    main(*sys.argv[1:])
