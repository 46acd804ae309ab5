"""Return freed heap memory to the operating system. The C library would otherwise keep it indefinitely."""

from __future__ import annotations

import functools
from collections.abc import Callable

#: The mallopt parameter for the maximum number of arenas, from glibc's malloc.h.
_M_ARENA_MAX = -8


def share_heap_between_threads() -> None:
    """Make new threads allocate from the main heap. This does nothing if the C library lacks mallopt (musl).

    glibc otherwise gives each thread its own arena, whose free space other threads cannot use and malloc_trim releases
    only in part. Contention is low, because most allocations happen under the interpreter lock.
    """
    mallopt = _load_c_function("mallopt")
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Release free heap memory with malloc_trim.

    This takes microseconds if there is nothing to release, and does nothing if the C library lacks the function (musl).
    """
    trim = _load_c_function("malloc_trim")
    if trim is not None:
        trim(0)


@functools.cache
def _load_c_function(name: str) -> Callable[..., int] | None:
    # Import lazily, because most commands exit before they need to release memory.
    try:
        import ctypes

        return getattr(ctypes.CDLL(None), name, None)
    except ImportError, OSError, MemoryError:
        # Importing ctypes raises MemoryError if the systemd unit sets MemoryDenyWriteExecute=.
        return None
