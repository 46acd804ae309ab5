"""Tests for the metrics and status HTTP server, bound to loopback or to all addresses."""

from __future__ import annotations

import contextlib
import http.client
import socket
import threading
import urllib.error
import urllib.request
from datetime import timedelta

import pytest

from agents.service.metrics import EndpointResponse, Metrics, MetricsServer, is_loopback_address
from tests.machines.harness.shell import eventually

pytestmark = pytest.mark.extended


def _get(port: int, path: str, *, host: str = "127.0.0.1") -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{host}:{port}{path}", timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def test_server_serves_metrics_and_readiness_and_returns_404_otherwise() -> None:
    metrics = Metrics()
    metrics.counter("node_agents_decisions", "Decisions by rule.", ["rule"]).labels(rule="defrag").inc()
    metrics.gauge("node_agents_members", "Members.").set(3)
    metrics.histogram("node_agents_backup_seconds", "Time that a backup takes.", buckets=[1, 10]).observe(2)
    handlers = {
        "/metrics": metrics.render_metrics,
        "/readyz": lambda: EndpointResponse(status=503, content=b"waiting for a leader\n"),
    }
    with MetricsServer(handlers, port=0) as endpoint:
        status, text = _get(endpoint.port, "/metrics?x=1")
        assert status == 200
        assert 'node_agents_decisions_total{rule="defrag"} 1.0' in text
        assert "node_agents_members 3.0" in text
        assert 'node_agents_backup_seconds_bucket{le="10.0"} 1.0' in text
        assert "process_resident_memory_bytes" in text
        assert _get(endpoint.port, "/readyz") == (503, "waiting for a leader\n")
        assert _get(endpoint.port, "/other") == (404, "not found\n")


def test_metrics_instances_have_separate_registries() -> None:
    for _ in range(2):
        Metrics().counter("node_agents_same_name", "x")


def test_server_fails_if_port_is_in_use() -> None:
    with MetricsServer({}, port=0) as endpoint, pytest.raises(OSError, match="in use"):
        MetricsServer({}, port=endpoint.port)


def _find_non_loopback_address() -> str:
    """Return a non-loopback address of this machine, or skip the test if there is none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe, contextlib.suppress(OSError):
        probe.connect(("192.0.2.1", 9))  # connecting a UDP socket sends no packet
        address: str = probe.getsockname()[0]
        # the address of an unconnected socket
        if not is_loopback_address(address) and address != "0.0.0.0":  # noqa: S104
            return address
    pytest.skip("this machine has only loopback addresses")


def test_local_only_paths_are_forbidden_to_remote_clients() -> None:
    outside = _find_non_loopback_address()
    handlers = {
        "/metrics": lambda: EndpointResponse(content=b"1\n"),
        "/status": lambda: EndpointResponse(content=b"names\n"),
    }
    with MetricsServer(handlers, port=0, address="", local=("/status",)) as endpoint:
        assert _get(endpoint.port, "/metrics", host=outside) == (200, "1\n")
        assert _get(endpoint.port, "/status", host=outside) == (403, "forbidden: available only from localhost\n")
        assert _get(endpoint.port, "/status") == (200, "names\n")
        if socket.has_dualstack_ipv6():
            assert _get(endpoint.port, "/status", host="[::1]") == (200, "names\n")


def test_loopback_server_refuses_remote_connections() -> None:
    outside = _find_non_loopback_address()
    with (
        MetricsServer({"/metrics": EndpointResponse}, port=0) as endpoint,
        pytest.raises(urllib.error.URLError, match="refused"),
    ):
        _get(endpoint.port, "/metrics", host=outside)


@pytest.mark.parametrize(
    ("address", "local"),
    [
        ("127.0.0.1", True),
        ("127.8.8.8", True),
        ("::1", True),
        ("::ffff:127.0.0.1", True),
        ("10.0.0.1", False),
        ("::ffff:10.0.0.1", False),
        ("fe80::1%eth0", False),
        ("", False),
        ("unix", False),
    ],
)
def test_is_loopback_address_accepts_only_loopback_ips(address: str, local: bool) -> None:
    assert is_loopback_address(address) is local


def test_server_closes_connections_beyond_its_thread_limit() -> None:
    with MetricsServer({"/metrics": EndpointResponse}, port=0) as endpoint, contextlib.ExitStack() as held:
        silent = [
            held.enter_context(socket.create_connection(("127.0.0.1", endpoint.port), timeout=60)) for _ in range(40)
        ]
        ended = sum(connection.recv(1) == b"" for connection in silent[20:])

        assert ended == 20
        for connection in silent:
            connection.close()
        eventually(lambda: _is_responding(endpoint), within=60, what="a response")


def _is_responding(endpoint: MetricsServer) -> bool:
    """Return whether one request succeeds. The server may be at its limit, or the request may miss its deadline."""
    try:
        return _get(endpoint.port, "/metrics")[0] == 200
    except urllib.error.URLError, ConnectionError, http.client.HTTPException:
        return False


def _send_slowly(connections: list[socket.socket], ended: threading.Event) -> None:
    """Keep sending one byte of an endless request on each connection until the server has closed them all."""
    remaining = list(connections)
    while remaining and not ended.wait(0.02):
        for connection in list(remaining):
            try:
                connection.sendall(b"G")
            except OSError:
                remaining.remove(connection)


def test_slow_clients_are_disconnected_at_deadline() -> None:
    deadline = timedelta(seconds=0.3)
    ended = threading.Event()
    with (
        MetricsServer({"/metrics": EndpointResponse}, port=0, deadline=deadline) as endpoint,
        contextlib.ExitStack() as held,
    ):
        slow = [
            held.enter_context(socket.create_connection(("127.0.0.1", endpoint.port), timeout=60)) for _ in range(16)
        ]
        sender = threading.Thread(target=_send_slowly, args=(slow, ended))
        sender.start()
        try:
            sender.join(timeout=60)
            assert not sender.is_alive()  # the server closed all connections
            eventually(lambda: _is_responding(endpoint), within=60, what="a response")
        finally:
            ended.set()
            sender.join()


def test_failed_thread_start_does_not_leak_connection_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    def fails(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with MetricsServer({"/metrics": EndpointResponse}, port=0) as endpoint:
        with monkeypatch.context() as patched:
            patched.setattr(threading.Thread, "start", fails)
            for _ in range(20):
                with socket.create_connection(("127.0.0.1", endpoint.port), timeout=60) as connection:
                    assert connection.recv(1) == b""

        assert _get(endpoint.port, "/metrics")[0] == 200
