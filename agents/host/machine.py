"""Read facts about the machine, its current boot and its processes from /proc and os-release."""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from agents.host.protocol import Host
from agents.host.reading import read_host_text, read_text_if_exists

BOOT_ID = "/proc/sys/kernel/random/boot_id"

#: The kernel reports times in /proc in hundredths of a second (USER_HZ in proc(5)).
_TICKS_PER_SECOND = 100


class ProcessStat(NamedTuple):
    """Fields of /proc/PID/stat. Times are in clock ticks, and `start_ticks` counts from the boot."""

    state: str
    parent_pid: int
    major_faults: int
    cpu_ticks: int
    threads: int
    start_ticks: int


def read_hostname(host: Host) -> str:
    """Return the kernel's hostname, or the contents of /etc/hostname if the host is a directory without /proc."""
    for path in ("/proc/sys/kernel/hostname", "/etc/hostname"):
        named = read_text_if_exists(host, path).strip()
        if named:
            return named
    return socket.gethostname()


def read_boot_id(host: Host) -> str:
    """Return the kernel's id for the current boot, or "" if the host is a directory without /proc."""
    return read_text_if_exists(host, BOOT_ID).strip()


def read_boot_instance(host: Host) -> str:
    """Return a value that changes with every boot.

    It includes the start time of the init process, because a system container keeps its host's boot id when it reboots.
    """
    init = _read_init_stat(host)
    return f"{read_boot_id(host)}/{init.start_ticks}" if init else read_boot_id(host)


def _read_init_stat(host: Host) -> ProcessStat | None:
    """Return the status of PID 1, or None if /proc does not provide it."""
    return parse_process_stat(read_text_if_exists(host, "/proc/1/stat"))


def parse_process_stat(text: str) -> ProcessStat | None:
    """Parse /proc/PID/stat, or return None if the text is invalid. Source: proc_pid_stat(5)."""
    # The command name is in parentheses and may itself contain parentheses, so split after the last one.
    fields = text.rpartition(")")[2].split()
    try:
        parent, faults, user, system, threads, start = (int(fields[index]) for index in (1, 9, 11, 12, 17, 19))
    except IndexError, ValueError:
        return None
    return ProcessStat(fields[0], parent, faults, user + system, threads, start)


def read_uptime_seconds(host: Host) -> float:
    """Return the time since the kernel started, or 0 without /proc."""
    return float((read_text_if_exists(host, "/proc/uptime").split() or ["0"])[0])


def read_kernel_release(host: Host) -> str:
    """Return the release of the running kernel, or "" without /proc."""
    return read_text_if_exists(host, "/proc/sys/kernel/osrelease").strip()


def read_memory_bytes(host: Host, name: str) -> int | None:
    """Return a size from /proc/meminfo, such as MemTotal, or None if it is not listed."""
    found = re.search(rf"^{name}:\s+(\d+) kB$", read_text_if_exists(host, "/proc/meminfo"), re.MULTILINE)
    return int(found[1]) * 1024 if found else None


def read_swaps(host: Host) -> tuple[str, ...]:
    """Return the active swap devices and files. Raise NotFoundError if there is no /proc/swaps."""
    return tuple(line.split()[0] for line in read_host_text(host, "/proc/swaps").splitlines()[1:] if line.strip())


def read_os_release(host: Host) -> str:
    """Return the text of the os-release file, or "" if there is none."""
    return read_text_if_exists(host, "/etc/os-release") or read_text_if_exists(host, "/usr/lib/os-release")


def read_boot_time(host: Host, now: datetime) -> datetime:
    """Return the start time of PID 1, or the earliest possible time if /proc does not provide it."""
    init = _read_init_stat(host)
    with suppress(ValueError, OverflowError):
        if init and (uptime := read_uptime_seconds(host)):
            return now - timedelta(seconds=uptime - init.start_ticks / _TICKS_PER_SECOND)
    return datetime.min.replace(tzinfo=UTC)
