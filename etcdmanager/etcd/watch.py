"""Watch all keys in etcd from a given revision, receiving every change in order and without gaps.

A membership change, an election or a lost connection ends the stream with an error. The caller then starts a new watch
at the revision after the last one that it received.

Read a blocking stream in a thread, so that a busy stream wakes the event loop only ten times a second.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import chain

import grpc
import grpc.aio
from google.protobuf.message import Message

from agents.errors import DeadlineError, NotFoundError, TransientError
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.errors import classify_grpc_error
from etcdmanager.etcd.proto import kv_pb2, rpc_pb2
from etcdmanager.etcd.responses import KeyChange
from etcdmanager.etcd.snapshot_stream import CallMetadata

#: In etcd's API, the range from "\0" to "\0" means all keys.
_ALL_KEYS = b"\0"
#: With this metadata, a member that loses contact with the raft leader closes the watch instead of going silent.
_REQUIRE_LEADER_METADATA = (("hasleader", "true"),)
_METHOD = ("/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest.SerializeToString, rpc_pb2.WatchResponse.FromString)
_DOING = "watch all keys"

_ResponseCheck = Callable[[object], rpc_pb2.WatchResponse]


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchBatch:
    """One or more watch responses. `changes` is empty if etcd is only reporting progress."""

    changes: tuple[KeyChange, ...]
    #: etcd's revision when it sent the response. Changes up to this revision may still arrive in later responses.
    revision: int


async def watch_all(
    client: EtcdClient, *, start: int, opened: timedelta = timedelta(seconds=5), merges_batches: bool = False
) -> AsyncGenerator[WatchBatch]:
    """Yield all changes from revision `start` as they arrive, until the caller stops iterating.

    The first batch is empty and signals that the watch is established. Fragmented responses are merged, so that the
    changes of one revision stay together.

    `merges_batches` saves CPU time under load. It takes a thread and a connection of its own, and delays the changes of
    a busy cluster by up to 0.1 s.

    Raises:
        NotFoundError: With code `etcd-compacted`, if `start` has already been compacted.
        DeadlineError: If the watch is not established within `opened`.
        TransientError: If the stream ends.
    """
    endpoints = ",".join(client.endpoints)
    create = rpc_pb2.WatchCreateRequest(
        key=_ALL_KEYS, range_end=_ALL_KEYS, start_revision=start, progress_notify=True, fragment=True
    )
    metadata = (*_REQUIRE_LEADER_METADATA, *await client.authenticate())
    check = partial(_check_watch_response, start=start, endpoints=endpoints)
    read = _read_in_thread if merges_batches else _read_in_event_loop
    async with aclosing(read(client, rpc_pb2.WatchRequest(create_request=create), metadata, check)) as groups:
        try:
            async with asyncio.timeout(opened.total_seconds()):
                first, *responses = await anext(groups)
        except TimeoutError as error:
            message = f"timed out after {opened} waiting for etcd at {endpoints} to start the watch"
            raise DeadlineError(message, code="etcd-watch-opening") from error
        yield WatchBatch(changes=(), revision=first.header.revision)
        while True:
            if end := max((count for count, one in enumerate(responses, start=1) if not one.fragment), default=0):
                changes = tuple(_convert_event(event) for response in responses[:end] for event in response.events)
                revision = responses[end - 1].header.revision
                responses = responses[end:]
                yield WatchBatch(changes=changes, revision=revision)
            responses += await anext(groups)


async def _read_in_event_loop(
    client: EtcdClient, request: rpc_pb2.WatchRequest, metadata: CallMetadata, check: _ResponseCheck
) -> AsyncGenerator[list[rpc_pb2.WatchResponse]]:
    call = client.channel.stream_stream(*_METHOD)(None, metadata=metadata)
    try:
        with client.translate_errors(_DOING):
            await call.write(request)
            while True:
                yield [check(await call.read())]
    finally:
        call.cancel()
        with suppress(asyncio.CancelledError, grpc.aio.AioRpcError):
            await call.code()


async def _read_in_thread(
    client: EtcdClient, request: rpc_pb2.WatchRequest, metadata: CallMetadata, check: _ResponseCheck
) -> AsyncGenerator[list[rpc_pb2.WatchResponse]]:
    """Read with half the context switches, which gRPC allows only for a call that ends its stream of requests.

    etcd continues such a watch. Its gRPC proxy cancels it at once, and is then read in the event loop instead.
    """
    channel = client.open_blocking_channel()
    has_events = False
    call = channel.unary_stream(*_METHOD)(request, metadata=metadata)
    try:
        async with aclosing(read_in_groups(map(check, chain(call, [None])), cancel=channel.close)) as groups:
            async for group in groups:
                has_events = has_events or any(response.events for response in group)
                yield group
    except grpc.RpcError as error:
        if has_events or error.details() != "context canceled":
            raise classify_grpc_error(
                error.code().name, error.details() or "", doing=_DOING, endpoint=",".join(client.endpoints)
            ) from error
    async with aclosing(_read_in_event_loop(client, request, metadata, check)) as groups:
        async for group in groups:
            yield group


def _check_watch_response(response: object, start: int, endpoints: str) -> rpc_pb2.WatchResponse:
    """Return the watch response, or raise an error if the stream has ended or etcd has canceled the watch."""
    if not isinstance(response, rpc_pb2.WatchResponse):  # grpc.aio.EOF or None marks the end of the stream.
        raise TransientError(f"etcd at {endpoints} closed the watch stream", code="etcd-watch-ended")
    if response.compact_revision:
        raise NotFoundError(
            f"cannot watch etcd at {endpoints} from revision {start}: history was compacted at revision "
            f"{response.compact_revision}",
            code="etcd-compacted",
        )
    if response.canceled:
        raise TransientError(
            f"etcd at {endpoints} canceled the watch: {response.cancel_reason or 'no reason given'}",
            code="etcd-watch-ended",
        )
    return response


def _convert_event(event: kv_pb2.Event) -> KeyChange:
    kv = event.kv
    return KeyChange(
        revision=kv.mod_revision,
        key=kv.key,
        value=None if event.type == kv_pb2.Event.DELETE else kv.value,
        lease=kv.lease,
        create_revision=kv.create_revision,
        version=kv.version,
    )


#: The longest delay of a message.
_WINDOW_SECONDS = 0.1
#: A stream is busy once this many messages have arrived within one window. Below that rate, nothing is delayed.
_BUSY_MESSAGES = 20
#: Reading pauses at this size until the consumer has taken the messages.
_MAX_PENDING_BYTES = 1 << 20


async def read_in_groups[M: Message](stream: Iterable[M], *, cancel: Callable[[], object]) -> AsyncGenerator[list[M]]:
    """Yield the stream's messages in order, and raise its error after the last of them.

    `cancel` is called at the end, and must unblock the thread that reads the stream.
    """
    reader = _Reader[M]()
    thread = asyncio.get_running_loop().run_in_executor(None, reader.read, stream)
    thread.add_done_callback(lambda _: reader.has_news.set())
    try:
        while reader.pending or not thread.done():
            await reader.has_news.wait()
            if messages := reader.take():
                yield messages
        thread.result()
    finally:
        reader.stop()
        cancel()
        await asyncio.gather(thread, return_exceptions=True)


class _Reader[M: Message]:
    """The messages between the thread, which calls `read`, and the event loop, which calls the other methods."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._changed = threading.Condition()
        self._pending_bytes = 0
        self._is_stopped = False
        self.pending: list[M] = []
        self.has_news = asyncio.Event()

    def read(self, stream: Iterable[M]) -> None:
        arrivals = deque[float](maxlen=_BUSY_MESSAGES)
        for message in stream:
            arrivals.append(time.monotonic())
            with self._changed:
                self.pending.append(message)
                self._pending_bytes += message.ByteSize()
                if self._pending_bytes >= _MAX_PENDING_BYTES:
                    self._loop.call_soon_threadsafe(self.has_news.set)
                    self._changed.wait_for(lambda: self._is_stopped or not self.pending)
                elif len(self.pending) == 1:
                    is_busy = len(arrivals) == _BUSY_MESSAGES and arrivals[-1] - arrivals[0] < _WINDOW_SECONDS
                    delay = _WINDOW_SECONDS if is_busy else 0
                    self._loop.call_soon_threadsafe(self._loop.call_later, delay, self.has_news.set)

    def take(self) -> list[M]:
        self.has_news.clear()
        with self._changed:
            messages = self.pending
            self.pending = []
            self._pending_bytes = 0
            self._changed.notify()
        return messages

    def stop(self) -> None:
        with self._changed:
            self._is_stopped = True
            self._changed.notify()
