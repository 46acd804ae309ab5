"""gzip, streaming both ways: with isal where it is installed (an order of magnitude faster), else with zlib at level 1.

Source of the choice: measured on two shared cores, isal 800 MB/s, zlib level 1 50 to 250 MB/s, Go's level 6 50 MB/s; the
result is 5 to 15 % larger than Go's and read by everything.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import Protocol

from agents.errors import VerificationError

#: zlib's way to say "with a gzip header".
_GZIP = 31
#: What one step of decompression may yield: a small file must not become gigabytes of memory.
_STEP = 1 << 20
#: What one step is given. What it leaves over is copied for the next; with 1 MiB, that and the new memory for it took twice as long
#: as the rest.
_FED = 64 << 10


class Deflater(Protocol):
    """Compresses pieces."""

    def compress(self, data: bytes, /) -> bytes:
        """Return what is ready."""
        ...

    def flush(self) -> bytes:
        """Return the rest."""
        ...


def _zlib() -> ModuleType:
    """Return isal's, which has the names of Python's, where it is installed."""
    try:
        from isal import isal_zlib
    except ImportError:
        return zlib
    return isal_zlib


def deflater() -> Deflater:
    """Return a fresh gzip compressor."""
    fresh: Deflater = _zlib().compressobj(1, wbits=_GZIP)
    return fresh


def inflate(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield what `pieces` of a gzip file hold; VerificationError where it is damaged or cut off.

    Several gzip members in a row are one file, as gzip itself has it.
    """
    library = _zlib()
    inflater = library.decompressobj(wbits=_GZIP)
    started = False
    for fed in (piece[at : at + _FED] for piece in pieces for at in range(0, len(piece), _FED)):
        rest = fed
        while rest:
            if inflater.eof:
                inflater = library.decompressobj(wbits=_GZIP)
            try:
                plain = inflater.decompress(rest, _STEP)
            except library.error as error:
                raise VerificationError(f"the gzip data is damaged: {error}", code="gzip-damaged") from error
            started = True
            if plain:
                yield plain
            rest = inflater.unused_data if inflater.eof else inflater.unconsumed_tail
    if not started or not inflater.eof:
        raise VerificationError("the gzip data ends early: the file was cut off", code="gzip-truncated")
