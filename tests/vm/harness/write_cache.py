"""Serve a disk image over NBD, with a volatile write cache.

Killing qemu does not lose what it has already written to a file, whether or not the guest asked for a flush. This
server keeps writes in memory until the guest flushes them, and drops them when the connection ends.

    python write_cache.py IMAGE SOCKET_DESCRIPTOR

The protocol is the fixed newstyle handshake with simple replies, from doc/proto.md of the NBD project.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
from io import BufferedRWPair

_BLOCK = 4096
_READ, _WRITE, _DISCONNECT, _FLUSH = range(4)
_OPTION_EXPORT_NAME = 1
_REPLY_UNSUPPORTED = 2**31 + 1
#: HAS_FLAGS and SEND_FLUSH. Without SEND_FUA, qemu follows each forced write with a flush.
_TRANSMISSION_FLAGS = 0b101


class _CachedDisk:
    """An image file and the blocks that were written since the last flush."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._dirty: dict[int, bytes] = {}

    def read(self, offset: int, length: int) -> bytes:
        start = offset - offset % _BLOCK
        data = b"".join(
            self._dirty.get(block) or os.pread(self._descriptor, _BLOCK, block)
            for block in range(start, offset + length, _BLOCK)
        )
        return data[offset - start :][:length]

    def write(self, offset: int, data: bytes) -> None:
        start = offset - offset % _BLOCK
        end = offset + len(data)
        padded = self.read(start, offset - start) + data + self.read(end, -end % _BLOCK)
        for position in range(0, len(padded), _BLOCK):
            self._dirty[start + position] = padded[position : position + _BLOCK]

    def flush(self) -> None:
        for block, data in self._dirty.items():
            os.pwrite(self._descriptor, data, block)
        self._dirty.clear()


def serve(image: str, listener: socket.socket) -> None:
    """Serve one connection after another, each with an empty cache."""
    descriptor = os.open(image, os.O_RDWR)
    while True:
        connection, _ = listener.accept()
        with contextlib.suppress(EOFError, ConnectionError), connection, connection.makefile("rwb") as stream:
            _negotiate(stream, os.fstat(descriptor).st_size)
            _transmit(stream, _CachedDisk(descriptor))


def _negotiate(stream: BufferedRWPair, size: int) -> None:
    stream.write(b"NBDMAGICIHAVEOPT" + struct.pack(">H", 1))
    _receive(stream, 4)
    while True:
        _, option, length = struct.unpack(">QII", _receive(stream, 16))
        _receive(stream, length)
        if option == _OPTION_EXPORT_NAME:
            stream.write(struct.pack(">QH124x", size, _TRANSMISSION_FLAGS))
            return
        stream.write(struct.pack(">QIII", 0x3E889045565A9, option, _REPLY_UNSUPPORTED, 0))


def _transmit(stream: BufferedRWPair, disk: _CachedDisk) -> None:
    while True:
        _, _, command, handle, offset, length = struct.unpack(">IHHQQI", _receive(stream, 28))
        data = b""
        if command == _READ:
            data = disk.read(offset, length)
        elif command == _WRITE:
            disk.write(offset, _receive(stream, length))
        elif command == _FLUSH:
            disk.flush()
        elif command == _DISCONNECT:
            return
        else:
            raise ValueError(f"unsupported NBD command {command}")
        stream.write(struct.pack(">IIQ", 0x67446698, 0, handle) + data)


def _receive(stream: BufferedRWPair, length: int) -> bytes:
    """Send any pending reply, and then read exactly `length` bytes."""
    stream.flush()
    data = stream.read(length)
    if len(data) < length:
        raise EOFError
    return data


if __name__ == "__main__":
    serve(sys.argv[1], socket.socket(fileno=int(sys.argv[2])))
