"""A TCP relay that limits the total bandwidth of its connections, to emulate a distant server."""

from __future__ import annotations

import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

_CHUNK_BYTES = 256 << 10
#: Unused bandwidth carries over for this long, which makes up for sleeps that end late.
_BURST_SECONDS = 0.05


@contextmanager
def run_slow_link(
    target_port: int,
    *,
    bytes_per_second: float,
    request_seconds: float = 0,
    address: tuple[str, int] = ("127.0.0.1", 0),
) -> Iterator[int]:
    """Relay connections from `address` to a port on loopback, and yield the port of the relay.

    Every chunk that a client sends is delayed by `request_seconds`, which suits only small requests.
    """
    lock = threading.Lock()
    free_at = 0.0

    def copy(source: socket.socket, target: socket.socket, delay_seconds: float = 0) -> None:
        nonlocal free_at
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(_CHUNK_BYTES):
                with lock:
                    due = free_at = max(free_at, time.monotonic() - _BURST_SECONDS) + len(chunk) / bytes_per_second
                time.sleep(max(0.0, due - time.monotonic()) + delay_seconds)
                target.sendall(chunk)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", target_port)) as upstream:
                upload = threading.Thread(target=copy, args=(self.request, upstream, request_seconds), daemon=True)
                upload.start()
                copy(upstream, self.request)
                upload.join()

    with socketserver.ThreadingTCPServer(address, Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
