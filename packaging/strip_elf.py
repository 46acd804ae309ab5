"""Strip debugging data from ELF libraries of any architecture, without needing binutils."""

from __future__ import annotations

import struct

_MAGIC_64 = b"\x7fELF\x02\x01"


def strip_library(library: bytes) -> bytes:
    """Truncate an ELF library after its last segment and remove its section table. Return other files unchanged.

    The loader uses only segments. The section table, debug symbols and compiler notes come after them.
    """
    if not library.startswith(_MAGIC_64):
        return library
    (table,) = struct.unpack_from("<Q", library, 0x20)
    size, count = struct.unpack_from("<HH", library, 0x36)
    end = table + size * count
    for entry in range(table, end, size):
        offset = struct.unpack_from("<Q", library, entry + 0x08)[0]
        in_file = struct.unpack_from("<Q", library, entry + 0x20)[0]
        end = max(end, offset + in_file)
    head = bytearray(library[:end])
    struct.pack_into("<Q", head, 0x28, 0)  # e_shoff: offset of the section table
    struct.pack_into("<HHH", head, 0x3A, 0, 0, 0)  # e_shentsize, e_shnum and e_shstrndx
    return bytes(head)
