"""Detect the CPU architecture of a single-file nodeup, which is a shell script followed by a compressed archive."""

from __future__ import annotations

import io
import lzma
import tarfile
from pathlib import Path

from agents.host.os_errors import translate_os_errors

#: The last line of the script that packaging/bundle.py writes.
_ARCHIVE_MARKER = b"\n#=== archive ===\n"
#: The script has a few kilobytes, and the archive starts with the interpreter in an xz stream.
_HEAD_BYTES = 1 << 20
#: The values of e_machine, at offset 18 of an ELF header: EM_X86_64 and EM_AARCH64 in little-endian order.
_ELF_MACHINES = {b"\x3e\x00": "amd64", b"\xb7\x00": "arm64"}


def read_executable_architecture(path: Path) -> str | None:
    """Return the architecture of the first binary in the executable's archive, or None for a file of another format."""
    with translate_os_errors("read", str(path)), path.open("rb") as file:
        compressed = file.read(_HEAD_BYTES).partition(_ARCHIVE_MARKER)[2]
    try:
        head = lzma.LZMADecompressor().decompress(compressed, _HEAD_BYTES)
        with tarfile.open(fileobj=io.BytesIO(head), mode="r:") as archive:
            for member in archive:
                header = head[member.offset_data :][:20]
                if member.isfile() and header.startswith(b"\x7fELF"):
                    return _ELF_MACHINES.get(header[18:])
    except (lzma.LZMAError, tarfile.TarError):
        return None
    return None
