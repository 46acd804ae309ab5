"""A TCP proxy on loopback that simulates a bad network: it can stall, drop, delay or half-close each direction.

It always accepts connections, like a host whose kernel is alive while its process is unresponsive. It runs its own
thread and event loop, so a blocking test does not stall it. All methods are thread-safe.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum

_CHUNK_BYTES = 65536
_NO_LINGER = struct.pack("ii", 1, 0)


class Direction(Enum):
    """One direction of a connection."""

    #: From the client to the target.
    THERE = "there"
    #: From the target to the client.
    BACK = "back"


BOTH = (Direction.THERE, Direction.BACK)


@dataclass(slots=True, eq=False)
class _DirectionState:
    """The current faults of one direction, for all connections."""

    open: asyncio.Event
    drops: bool = False
    delay_seconds: float = 0.0

    def lose(self) -> None:
        self.drops = True

    def slow_down(self, seconds: float) -> None:
        self.delay_seconds = seconds


@dataclass(slots=True, eq=False)
class TcpProxy:
    """A listener that forwards connections to one target. Create it with `tcp_proxy`."""

    host: str
    port: int
    target: tuple[str, int]
    _loop: asyncio.AbstractEventLoop
    _ways: dict[Direction, _DirectionState]
    _connections: set[_Connection] = field(default_factory=set)
    _serving: set[asyncio.Task[None]] = field(default_factory=set)

    def stall(self, *directions: Direction) -> None:
        """Hold back all data in the given directions (default: both) until `heal` is called."""
        self._update_directions(directions, lambda way: way.open.clear())

    def drop(self, *directions: Direction) -> None:
        """Discard all data. A connection that lost data is unusable, so `heal` resets it."""
        self._update_directions(directions, _DirectionState.lose)

    def delay(self, seconds: float, *directions: Direction) -> None:
        """Delay each chunk by `seconds`, one after another, as a slow link does."""
        self._update_directions(directions, lambda way: way.slow_down(seconds))

    def half_close(self, direction: Direction) -> None:
        """Close one direction of every open connection, and leave the other open."""
        self._run_in_loop(lambda: self._end(direction))

    def cut(self) -> None:
        """Reset every open connection. New connections are still accepted."""
        self._run_in_loop(self._cut)

    def heal(self) -> None:
        """Remove all faults."""
        self._run_in_loop(self._heal)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._run_in_loop(lambda: len(self._connections))

    def _update_directions(self, directions: tuple[Direction, ...], change: Callable[[_DirectionState], None]) -> None:
        """Apply a change to the given directions, or to both if none is given."""

        def changed() -> None:
            for direction in directions or BOTH:
                change(self._ways[direction])

        self._run_in_loop(changed)

    def _heal(self) -> None:
        lost = any(way.drops for way in self._ways.values())
        for way in self._ways.values():
            way.drops = False
            way.delay_seconds = 0.0
            way.open.set()
        if lost:
            self._cut()

    def _cut(self) -> None:
        for connection in tuple(self._connections):
            connection.abort()

    def _end(self, direction: Direction) -> None:
        for connection in tuple(self._connections):
            connection.end(direction)

    def _run_in_loop[T](self, what: Callable[[], T]) -> T:
        """Run a function in the proxy's thread and return its result."""

        async def done() -> T:
            return what()

        return asyncio.run_coroutine_threadsafe(done(), self._loop).result(timeout=60)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Register a new connection immediately, because a task that is canceled before it starts closes nothing."""
        connection = _Connection(writers={Direction.BACK: writer})
        self._connections.add(connection)
        task = self._loop.create_task(self._serve(reader, connection))
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def _serve(self, reader: asyncio.StreamReader, connection: _Connection) -> None:
        writer = connection.writers[Direction.BACK]
        try:
            there_reader, there_writer = await asyncio.open_connection(*self.target)
            connection.writers[Direction.THERE] = there_writer
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(_pump(reader, there_writer, self._ways[Direction.THERE]))
                pumps.create_task(_pump(there_reader, writer, self._ways[Direction.BACK]))
        except* OSError, RuntimeError:
            pass  # One side disconnected or the target is not listening, so the connection ends.
        finally:
            self._connections.discard(connection)
            connection.abort()

    async def _listen(self) -> asyncio.Server:
        for direction in BOTH:
            self._ways[direction] = _DirectionState(open=asyncio.Event())
            self._ways[direction].open.set()
        server = await asyncio.start_server(self._accept, self.host, self.port)
        self.port = server.sockets[0].getsockname()[1]
        return server

    async def _close(self, server: asyncio.Server) -> None:
        # Stop accepting first. asyncio's server leaks a connection that it accepts just before it is closed.
        for listener in server.sockets:
            self._loop.remove_reader(listener.fileno())
        current = asyncio.current_task()
        while others := [task for task in asyncio.all_tasks() if task is not current]:
            for task in tuple(self._serving):
                task.cancel()
            await asyncio.wait(others, return_when=asyncio.FIRST_COMPLETED)
        server.close()
        self._cut()


@dataclass(slots=True, eq=False)
class _Connection:
    writers: dict[Direction, asyncio.StreamWriter]

    def end(self, direction: Direction) -> None:
        writer = self.writers.get(direction)
        if writer is not None and writer.can_write_eof() and not writer.is_closing():
            writer.write_eof()

    def abort(self) -> None:
        """Reset both sides. Closing a socket with a linger time of zero sends a reset."""
        for writer in self.writers.values():
            if not writer.transport.is_closing():
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            writer.transport.abort()


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: _DirectionState) -> None:
    """Forward one direction until the sender closes it. Raises RuntimeError if `half_close` closed it first."""
    while chunk := await reader.read(_CHUNK_BYTES):
        if way.delay_seconds:
            await asyncio.sleep(way.delay_seconds)
        await way.open.wait()
        if not way.drops:
            writer.write(chunk)
            await writer.drain()
    await way.open.wait()
    if not writer.is_closing():
        writer.write_eof()


@contextlib.contextmanager
def tcp_proxy(target: tuple[str, int], *, host: str = "127.0.0.1", port: int = 0) -> Iterator[TcpProxy]:
    """Proxy from `host` and `port` (0 for a free one) until the block exits. The target need not be listening yet."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name=f"proxy-{host}:{port}", daemon=True)
    thread.start()
    proxy = TcpProxy(host=host, port=port, target=target, _loop=loop, _ways={})
    try:
        server = asyncio.run_coroutine_threadsafe(proxy._listen(), loop).result(timeout=60)
        try:
            yield proxy
        finally:
            asyncio.run_coroutine_threadsafe(proxy._close(server), loop).result(timeout=60)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(timeout=60)
        loop.close()
