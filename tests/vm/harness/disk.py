"""A VM's disk, which loses unflushed writes in a power cut."""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from tests.vm.harness.process import kill, spawn


class Disk:
    """A raw image behind a volatile write cache. It outlives the VM to which it is attached."""

    def __init__(self, image: Path, sockets: Path, *, serial: str) -> None:
        #: The flushed contents. Do not write to this file while the disk is attached to a running VM.
        self.image = image
        self.name = image.stem
        self.serial = serial
        self._socket = sockets / f"{self.name}.nbd"
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(self._socket))
            listener.listen()
            self._server = spawn(
                sys.executable, "-I", Path(__file__).with_name("write_cache.py"), image, listener.fileno(),
                log=image.with_suffix(".log"), pass_fds=[listener.fileno()],
            )  # fmt: skip

    def block_device(self) -> dict[str, object]:
        """Return the disk's options for qemu's `-blockdev` and `blockdev-add`."""
        return {"driver": "nbd", "node-name": self.name, "server": {"type": "unix", "path": str(self._socket)}}

    def close(self) -> None:
        """Stop serving the disk."""
        kill(self._server)
