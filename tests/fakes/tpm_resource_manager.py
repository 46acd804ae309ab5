"""A fake of /dev/tpmrm0, the kernel's TPM resource manager, in front of a real or software TPM.

Each open file has its own transient handles, which are discarded when the file is closed. A write fails with EINVAL if
the command is incomplete or names a handle that the file does not own, and with EBUSY if the previous response has not
been read.

Source: Linux, drivers/char/tpm/tpm2-space.c and tpm-dev-common.c.
"""

from __future__ import annotations

import errno
import io
import os
import struct

from nodeup.bootstrap.tpm import Tpm

_HEADER_BYTES = 10
_CREATE_PRIMARY = 0x131
_FLUSH = 0x165
#: The number of handles of each supported command (TPM 2.0 Library, part 3). The kernel also treats the parameter of
#: FlushContext as a handle.
_HANDLE_COUNTS = {_CREATE_PRIMARY: 1, 0x14E: 2, 0x15D: 1, _FLUSH: 1, 0x169: 1, 0x17D: 0}
#: The kernel numbers a file's virtual handles downwards from this value.
_FIRST_VIRTUAL_HANDLE = 0x80FFFFFF


class ResourceManager:
    """The device node. `files` lists every file that was opened."""

    def __init__(self, tpm: Tpm) -> None:
        self._tpm = tpm
        self.files: list[io.RawIOBase] = []

    def open(self) -> io.RawIOBase:
        self.files.append(_OpenFile(self._tpm))
        return self.files[-1]


class _OpenFile(io.RawIOBase):
    def __init__(self, tpm: Tpm) -> None:
        self._tpm = tpm
        #: The TPM's own handle for each virtual handle.
        self._handles: dict[bytes, bytes] = {}
        self._response = b""

    def write(self, command: bytes) -> int:
        if self._response:
            raise _os_error(errno.EBUSY)
        if len(command) < _HEADER_BYTES or len(command) < int.from_bytes(command[2:6], "big"):
            raise _os_error(errno.EINVAL)
        code = int.from_bytes(command[6:10], "big")
        end = _HEADER_BYTES + 4 * _HANDLE_COUNTS[code]
        handles = [command[offset : offset + 4] for offset in range(_HEADER_BYTES, end, 4)]
        if any(handle[0] == 0x80 and handle not in self._handles for handle in handles):
            raise _os_error(errno.EINVAL)
        physical = b"".join(self._handles.get(handle, handle) for handle in handles)
        response = self._tpm.exchange(command[:_HEADER_BYTES] + physical + command[end:])
        succeeded = response[6:10] == bytes(4)
        if succeeded and code == _CREATE_PRIMARY:
            candidates = (struct.pack(">I", _FIRST_VIRTUAL_HANDLE - slot) for slot in range(3))
            virtual = next(handle for handle in candidates if handle not in self._handles)
            self._handles[virtual] = response[10:14]
            response = response[:10] + virtual + response[14:]
        elif succeeded and code == _FLUSH:
            del self._handles[handles[0]]
        self._response = response
        return len(command)

    def read(self, size: int = -1) -> bytes:
        chunk = self._response if size < 0 else self._response[:size]
        self._response = self._response[len(chunk) :]
        return chunk

    def close(self) -> None:
        while self._handles:
            self._tpm.exchange(struct.pack(">HII", 0x8001, 14, _FLUSH) + self._handles.popitem()[1])
        super().close()


def _os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
