"""Time out a long operation only if it stops making progress.

The duration of a restore depends on the database, the disk and the network, so any fixed deadline is too short for some
cluster.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from pathlib import Path

from agents.host import strict_paths
from agents.host.machine import (
    parse_process_stat,
)

_SAMPLE_SECONDS = 0.5
#: A process that uses less than this share of a core is only running timers and answering polls.
_BUSY_CPU_SHARE = 0.05


@asynccontextmanager
async def timeout_on_stall(limit: timedelta) -> AsyncIterator[Callable[[], None]]:
    """Yield a function that records progress, and raise TimeoutError if it is not called for the time `limit`.

    The function may be called from any thread.
    """
    loop = asyncio.get_running_loop()
    is_open = True

    def extend() -> None:
        if is_open and not timeout.expired():
            timeout.reschedule(loop.time() + limit.total_seconds())

    def record_progress() -> None:
        if is_open:
            loop.call_soon_threadsafe(extend)

    try:
        async with asyncio.timeout(limit.total_seconds()) as timeout:
            yield record_progress
    finally:
        is_open = False


@asynccontextmanager
async def watch_process_activity(pid: int, on_activity: Callable[[], None]) -> AsyncIterator[None]:
    """Call `on_activity` about twice a second while a process computes or reads from disk.

    etcd and etcdutl report no progress while they scan a database.
    """

    async def watch() -> None:
        # The files disappear when the process exits.
        with suppress(OSError):
            cpu_before, reads_before, before = 0.0, 0, time.monotonic()
            while True:
                await asyncio.sleep(_SAMPLE_SECONDS)
                (cpu, reads), now = _read_usage(pid), time.monotonic()
                if reads > reads_before or cpu - cpu_before >= _BUSY_CPU_SHARE * (now - before):
                    on_activity()
                cpu_before = cpu
                reads_before = reads
                before = now

    watcher = asyncio.create_task(watch())
    try:
        yield
    finally:
        watcher.cancel()
        await asyncio.gather(watcher, return_exceptions=True)


def _read_usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU seconds, and a counter that grows when it reads from disk. Source: proc(5)."""
    if not strict_paths.exists(Path("/proc/self")):
        return _read_cpu_seconds(pid), 0
    stat = parse_process_stat(Path(f"/proc/{pid}/stat").read_text(errors="replace"))
    if stat is None:
        raise ProcessLookupError(pid)
    reads = stat.major_faults
    # Readahead causes no major faults, but not every kernel has I/O accounting.
    with suppress(OSError):
        reads += int(Path(f"/proc/{pid}/io").read_text().partition("read_bytes:")[2].split()[0])
    return stat.cpu_ticks / os.sysconf("SC_CLK_TCK"), reads


def _read_cpu_seconds(pid: int) -> float:
    """Return a process's CPU seconds on a system without /proc, such as macOS. Raise OSError if they are unknown."""
    import psutil

    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error as error:
        raise ProcessLookupError(pid) from error
    return times.user + times.system
