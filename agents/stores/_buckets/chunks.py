"""Chunk sizes, and the handling of a blob's chunks during an upload."""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Iterable, Iterator

from agents.errors import SpecError
from agents.host.os_errors import translate_os_errors

#: An upload uses about PART_BYTES * (MAX_CONCURRENT_PARTS + 1) of memory. S3 allows 10,000 parts, which limits a blob
#: to 80 GB.
PART_BYTES = 8 << 20
MAX_CONCURRENT_PARTS = 3

#: Minimum size of the chunks that `stream` yields, except for the last one.
CHUNK_BYTES = 1 << 20


def limit_size(pieces: Iterable[bytes], limit_bytes: int | None, url: str) -> Iterator[bytes]:
    """Yield the chunks of an upload, and raise SpecError as soon as they exceed the limit for a single request."""
    size = 0
    for piece in pieces:
        size += len(piece)
        if limit_bytes is not None and size > limit_bytes:
            raise SpecError(
                f"cannot write {url}: with an ACL, an object is sent in one request, "
                f"which S3 limits to {limit_bytes / (1 << 30):g} GiB",
                code="store-object-too-large",
                hint="unset KOPS_STATE_S3_ACL, and set the bucket's object ownership to BucketOwnerEnforced instead",
            )
        yield piece


def spool_to_temporary_file(pieces: Iterable[bytes]) -> memoryview:
    """Return the chunks as one buffer that is backed by an unnamed temporary file instead of the heap."""
    with translate_os_errors("buffer an upload in", tempfile.gettempdir()), tempfile.TemporaryFile() as file:
        file.writelines(pieces)
        file.flush()
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if file.tell() else b"")


class ChunkIterator:
    """A wrapper around the caller's chunk iterator that records whether it has started and any error it raised.

    obstore requests each chunk from inside its runtime, and panics if that thread calls obstore again. The chunks may
    come from another bucket, so they are read on a thread of their own, which ends when this object is released.
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        from concurrent.futures import ThreadPoolExecutor

        self._iterator = iter(pieces)
        self._reader = ThreadPoolExecutor(max_workers=1, thread_name_prefix="chunk-reader")
        self.failure: Exception | None = None
        self.is_started = False

    def __iter__(self) -> ChunkIterator:
        return self

    def __next__(self) -> bytes:
        self.is_started = True
        try:
            return self._reader.submit(self._iterator.__next__).result()
        except StopIteration:
            raise
        except Exception as error:
            self.failure = error
            raise
