"""A TCP relay on loopback that limits the total bandwidth of its connections, to emulate a distant object store."""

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
def run_slow_link(target_port: int, *, bytes_per_second: float) -> Iterator[int]:
    """Relay connections to a local port, and yield the port of the relay."""
    lock, free_at = threading.Lock(), 0.0

    def copy(source: socket.socket, target: socket.socket) -> None:
        nonlocal free_at
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(_CHUNK_BYTES):
                with lock:
                    due = free_at = max(free_at, time.monotonic() - _BURST_SECONDS) + len(chunk) / bytes_per_second
                time.sleep(max(0.0, due - time.monotonic()))
                target.sendall(chunk)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", target_port)) as upstream:
                upload = threading.Thread(target=copy, args=(self.request, upstream), daemon=True)
                upload.start()
                copy(upstream, self.request)
                upload.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
