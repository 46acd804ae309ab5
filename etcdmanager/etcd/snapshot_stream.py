"""Read etcd's snapshot stream with gRPC's blocking API.

etcd sends 32 KiB messages. Passing each one through the event loop takes almost twice the CPU time of reading it in a
thread, and delays the manager's other work.
"""

from __future__ import annotations

import time

import grpc

from etcdmanager.etcd.proto import rpc_pb2

#: The headers of a gRPC call.
CallMetadata = tuple[tuple[str, str], ...]

#: Options in addition to those of the client's main channel.
SNAPSHOT_CHANNEL_OPTIONS: tuple[tuple[str, int | str], ...] = (
    # Receive in the calling thread. By default, gRPC hands each message over from a thread of its own.
    ("SingleThreadedUnaryStream", 1),
    # A fixed flow control window limits the memory that gRPC uses while the reader waits for a slow store.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
)

_CHUNK_BYTES = 1 << 20
#: A chunk is returned incomplete after this time, so that a slow stream is not mistaken for a stalled one.
_CHUNK_SECONDS = 0.25


class SnapshotStream:
    """One Maintenance.Snapshot call, which owns its channel."""

    def __init__(self, channel: grpc.Channel, *, timeout_seconds: float | None, metadata: CallMetadata = ()) -> None:
        self._channel = channel
        self._responses = channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            request_serializer=rpc_pb2.SnapshotRequest.SerializeToString,
            response_deserializer=rpc_pb2.SnapshotResponse.FromString,
        )(rpc_pb2.SnapshotRequest(), timeout=timeout_seconds, metadata=metadata)

    def read_chunk(self) -> bytes:
        """Block until the next chunk has arrived and return it, or return b"" at the end of the stream.

        Raises:
            grpc.RpcError: If the call fails or `close` is called.
        """
        blobs: list[bytes] = []
        size = 0
        return_at = time.monotonic() + _CHUNK_SECONDS
        for response in self._responses:
            blobs.append(response.blob)
            size += len(blobs[-1])
            if size >= _CHUNK_BYTES or (size and time.monotonic() >= return_at):
                break
        return b"".join(blobs)

    def close(self) -> None:
        """Cancel the call. This unblocks a thread that is waiting in `read_chunk`."""
        self._channel.close()
