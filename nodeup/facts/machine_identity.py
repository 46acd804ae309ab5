"""Read the hostname and boot id, which identify the machine and the boot that nodeup's saved state belongs to."""

from __future__ import annotations

import socket

from agents.host.protocol import Host
from agents.host.reading import read_text_if_exists

BOOT_ID = "/proc/sys/kernel/random/boot_id"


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
    # The start time is field 22, and the fields after the command name start at 3. Source: proc_pid_stat(5).
    started = read_text_if_exists(host, "/proc/1/stat").rpartition(")")[2].split()[19:20]
    return "/".join((read_boot_id(host), *started))
